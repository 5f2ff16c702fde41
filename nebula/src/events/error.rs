//! The errors of publishing and subscribing.

use std::fmt;
use std::time::Duration;

use super::outcomes::logic::receipt::{DeliveryOutcome, EventDestination};
use super::wire::keys::BadPattern;
use crate::call::reply::NodeRef;
use crate::contract::codec::CodecError;
use crate::contract::status::{IntoStatus, Status};
use crate::node::support::{impl_from_service_error, impl_into_status_and_error};

/// An event was not published, or some receivers did not get it.
#[derive(Clone, Debug, Eq, PartialEq, thiserror::Error)]
#[non_exhaustive]
pub enum PublishError {
    /// The event cannot be encoded. It was not published.
    #[error("cannot encode the event: {0}")]
    Unencodable(#[from] CodecError),
    /// The encoded event is too large. It was not published.
    #[error(
        "event too large: {bytes} bytes, but the limit is {limit}; publish a reference \
         to the data, and serve the data through a method"
    )]
    TooLarge {
        /// The encoded size, in bytes.
        bytes: usize,
        /// The limit.
        limit: usize,
    },
    /// The key is too long. The event was not published.
    #[error("event key too large: {bytes} bytes, but the limit is {limit}")]
    KeyTooLarge {
        /// The size of the key, in bytes.
        bytes: usize,
        /// The limit.
        limit: usize,
    },
    /// The topic is invalid. The event was not published.
    #[error("invalid topic: {0}")]
    Topic(#[from] BadPattern),
    /// The topic contains wildcards. The event was not published.
    #[error("invalid topic {0:?}: wildcards are only for subscribers; name a single topic")]
    TopicWithWildcards(String),
    /// Timed out waiting for queue capacity. The event was not published.
    #[error(
        "event not published: timed out after {waited:?} waiting for slow subscribers; \
         retry later, or let them miss events by publishing without `.wait()` and \
         subscribing without `.lossless()`"
    )]
    NoRoom {
        /// How long the publisher waited.
        waited: Duration,
    },
    /// Timed out waiting for enough subscribing nodes and groups with workers. The event was not
    /// published.
    #[error(
        "event not published: found {found} subscribing nodes and groups, but {wanted} \
         are required"
    )]
    NoSubscribers {
        /// The number of nodes and groups requested.
        wanted: usize,
        /// The number of nodes and groups found.
        found: usize,
    },
    /// The event was published, but not all receivers acknowledged it.
    #[error("not all subscribers acknowledged the event: {}", list(.0))]
    NotReceived(Vec<NotReceived>),
    /// Another event type has the same name. The event was not published.
    #[error(transparent)]
    SameName(#[from] SameName),
    /// The node cannot publish. The event was not published.
    #[error("cannot publish events: {0}")]
    Service(Box<str>),
    /// The node has stopped. The event was not published.
    #[error("event not published: the node has stopped")]
    NodeStopped,
    /// The node's [access policy](crate::guide::policy) does not let it publish events of this
    /// type. The event was not published.
    #[error("event not published: {0}")]
    Denied(Box<str>),
    /// A [required](crate::pubsub::Publish::acknowledged_by) queue group has no worker. The event
    /// was not published.
    #[error("event not published: the queue group `{group}` has no worker")]
    NoWorker {
        /// The name of the group.
        group: Box<str>,
    },
}

/// A receiver that has not acknowledged an event. `Display` describes the delivery status.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct NotReceived {
    pub(super) receiver: EventDestination,
    pub(super) delivery: DeliveryOutcome,
}

impl NotReceived {
    /// The receiving node, or `None` if the receiver is a queue group.
    pub fn node(&self) -> Option<&NodeRef> {
        match &self.receiver {
            EventDestination::Node(node) => Some(node),
            EventDestination::Group(_) => None,
        }
    }

    /// The receiving queue group, or `None` if the receiver is a node.
    pub fn group(&self) -> Option<&str> {
        match &self.receiver {
            EventDestination::Node(_) => None,
            EventDestination::Group(group) => Some(group),
        }
    }

    /// Whether the receiver definitely did not get the event. If `false`, the outcome is unknown.
    pub fn is_certain(&self) -> bool {
        matches!(self.delivery, DeliveryOutcome::NotDelivered | DeliveryOutcome::Denied(_))
    }
}

impl fmt::Display for NotReceived {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.receiver {
            EventDestination::Node(node) => write!(f, "{node}")?,
            EventDestination::Group(group) => write!(f, "group {group:?}")?,
        }
        match &self.delivery {
            DeliveryOutcome::NotDelivered => f.write_str(" did not receive it"),
            DeliveryOutcome::Failed(error) | DeliveryOutcome::Denied(error) => {
                write!(f, " failed: {error:?}")
            }
            DeliveryOutcome::Done | DeliveryOutcome::Unknown => {
                f.write_str(" may have received it")
            }
        }
    }
}

fn list(all: &[NotReceived]) -> String {
    all.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ")
}

/// Oversized events, invalid topics, slow subscribers and denials map to specific statuses.
/// Everything else is an internal error.
impl IntoStatus for PublishError {
    fn status(&self) -> Status {
        let message = self.to_string();
        match self {
            Self::TooLarge { .. } | Self::KeyTooLarge { .. } => Status::too_large(message),
            Self::Topic(_) | Self::TopicWithWildcards(_) => Status::bad_request(message),
            Self::NoRoom { .. }
            | Self::NoSubscribers { .. }
            | Self::NoWorker { .. }
            | Self::NodeStopped => Status::service_not_available(message),
            Self::Denied(_) => Status::forbidden("").with_internal_message(message),
            _ => Status::internal_error(message),
        }
    }
}

impl_from_service_error!(PublishError);
impl_into_status_and_error!(PublishError);

/// A subscription failed to start.
#[derive(Clone, Debug, Eq, PartialEq, thiserror::Error)]
#[non_exhaustive]
pub enum SubscribeError {
    /// A pattern is invalid.
    #[error(transparent)]
    Pattern(#[from] BadPattern),
    /// A key cannot be encoded.
    #[error("cannot encode the key: {0}")]
    Key(#[from] CodecError),
    /// A key is too long.
    #[error("key must be at most {limit} bytes")]
    KeyTooLarge {
        /// The limit.
        limit: usize,
    },
    /// The key contains a hash table with several entries, so its encoding is not deterministic.
    #[error(
        "cannot filter `{event}` events by this key of type `{key_type}`: its elements \
         have no deterministic order; use a `BTreeSet` or `BTreeMap` in the key"
    )]
    UnorderedKey {
        /// The event name.
        event: &'static str,
        /// The type of the key.
        key_type: &'static str,
    },
    /// The node has too many subscriptions to this event type.
    #[error(
        "this node has reached the limit of {limit} subscriptions to this event type; \
         subscribe once, and fan the events out in the program"
    )]
    TooMany {
        /// The limit.
        limit: usize,
    },
    /// The node has too many pattern subscriptions to this event type.
    #[error(
        "this node has reached the limit of {limit} pattern subscriptions to this event \
         type; subscribe to keys instead"
    )]
    TooManyPatterns {
        /// The limit.
        limit: usize,
    },
    /// The name of a group is invalid.
    #[error(
        "invalid group name {0:?}: must be a short string without whitespace, hidden \
         characters, `@` or `/`"
    )]
    GroupName(String),
    /// Options were set that queue groups do not support.
    #[error(
        "queue groups do not support `.buffer(..)`, `.lossless()` or `.from_others()`, \
         because their events are queued at the publisher; remove these options"
    )]
    GroupOptions,
    /// This node already has a worker in the group.
    #[error(
        "this node already has a worker in group {0:?}; to handle events concurrently, \
         set `.concurrency(..)` on that worker"
    )]
    InGroup(String),
    /// Another event type has the same name.
    #[error(transparent)]
    SameName(#[from] SameName),
    /// The service that receives the events failed to start.
    #[error("cannot receive events: {0}")]
    Service(Box<str>),
    /// The node has stopped.
    #[error("the node has stopped")]
    NodeStopped,
    /// The node's [access policy](crate::guide::policy) does not let it subscribe to events of this
    /// type.
    #[error("{0}")]
    Denied(Box<str>),
}

/// Invalid keys, invalid patterns, too many subscriptions and denials map to specific statuses.
/// Everything else is an internal error.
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
            Self::Denied(_) => Status::forbidden("").with_internal_message(message),
            _ => Status::internal_error(message),
        }
    }
}

impl_from_service_error!(SubscribeError);
impl_into_status_and_error!(SubscribeError);

/// Another event type has the same name.
#[derive(Clone, Debug, Eq, PartialEq, thiserror::Error)]
#[error(
    "event types `{0}` and `{1}` have the same name; rename one with \
     `#[event(name = \"..\")]`"
)]
pub struct SameName(pub(crate) &'static str, pub(crate) &'static str);
