//! The errors of subscribing.

use nebula::codec::CodecError;
use nebula::{IntoStatus, Status};

use super::hub::SameName;
use super::pattern::BadPattern;
use crate::builtin::{impl_from_service_error, impl_into_status_and_error};

/// A subscription did not begin.
#[derive(Clone, Debug, Eq, PartialEq, thiserror::Error)]
#[non_exhaustive]
pub enum SubscribeError {
    /// A pattern is invalid.
    #[error(transparent)]
    Pattern(#[from] BadPattern),
    /// A key cannot be encoded.
    #[error("the key cannot be encoded: {0}")]
    Key(#[from] CodecError),
    /// A key is too long.
    #[error("a key may have {limit} bytes at most")]
    KeyTooLarge {
        /// The limit.
        limit: usize,
    },
    /// The key has a hash table with several entries, whose order changes.
    #[error(
        "events `{event}` cannot be found by this key of the type `{key_type}`: its parts have no fixed order; \
         use a `BTreeSet` or a `BTreeMap` in it"
    )]
    UnorderedKey {
        /// The name of the events.
        event: &'static str,
        /// The type of the key.
        key_type: &'static str,
    },
    /// The node has too many subscriptions to this type of events.
    #[error(
        "this node has {limit} subscriptions to these events: subscribe once, and distribute the \
         events in the program"
    )]
    TooMany {
        /// The limit.
        limit: usize,
    },
    /// The node has too many subscriptions with patterns to this type of events.
    #[error(
        "this node has {limit} subscriptions with patterns to these events: ask for keys instead"
    )]
    TooManyPatterns {
        /// The limit.
        limit: usize,
    },
    /// The name of a group is invalid.
    #[error(
        "{0:?} is no name for a group: write a short text without white space, hidden characters, `@` and `/`"
    )]
    GroupName(String),
    /// Options were set that groups do not have.
    #[error(
        "a group has no `.buffer(..)`, `.lossless()` and `.from_others()`: its events wait where they \
         were published; leave these out"
    )]
    GroupOptions,
    /// This node has a worker of the group.
    #[error(
        "this node has a worker in the group {0:?}: to handle several events at once, give that one \
         `.concurrency(..)`"
    )]
    InGroup(String),
    /// Another type has the same name.
    #[error(transparent)]
    SameName(#[from] SameName),
    /// The service that receives the events does not start.
    #[error("the node cannot receive events: {0}")]
    Service(Box<str>),
    /// The node has stopped.
    #[error("the node has stopped")]
    NodeStopped,
}

/// Invalid keys and patterns, and too many subscriptions, have a status of their own; everything else is
/// an internal error.
impl IntoStatus for SubscribeError {
    fn status(&self) -> Status {
        let message = self.to_string();
        match self {
            Self::Pattern(_)
            | Self::Key(_)
            | Self::KeyTooLarge { .. }
            | Self::UnorderedKey { .. } => Status::bad_request(message),
            Self::TooMany { .. } | Self::TooManyPatterns { .. } | Self::NodeStopped => {
                Status::service_not_available(message)
            }
            _ => Status::internal_error(message),
        }
    }
}

impl_from_service_error!(SubscribeError);
impl_into_status_and_error!(SubscribeError);
