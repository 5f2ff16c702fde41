//! The errors of shared objects.

use crate::builtin::{impl_from_service_error, impl_into_status_and_error};
use crate::client::reply::NodeRef;
use crate::codec::CodecError;
use crate::status::{IntoStatus, Status};

/// A shared object was not changed, or not in time.
#[derive(Clone, Debug, Eq, PartialEq, thiserror::Error)]
#[non_exhaustive]
pub enum SharedError {
    /// The name of an object is too long or empty. Nothing has changed.
    #[error("the name of a shared object has 1 to {limit} bytes, and this one has {length}")]
    Name {
        /// Its length in bytes.
        length: usize,
        /// The maximum length.
        limit: usize,
    },
    /// A key or a value cannot be encoded. Nothing has changed.
    #[error("it cannot be sent to other nodes: {0}")]
    Encoding(#[from] CodecError),
    /// A key is encoded differently each time, so that it would not be found. Nothing has changed.
    #[error(
        "it has no fixed order, so that it would not be found again: use `BTreeSet` and `BTreeMap` in it instead \
         of `HashSet` and `HashMap`"
    )]
    Unordered,
    /// A key or a value is too large. Nothing has changed.
    #[error(
        "a {part} of a shared object has {limit} bytes at most, and this one has {length}: share a \
         short name, and store the rest elsewhere"
    )]
    TooLarge {
        /// `key` or `value`.
        part: &'static str,
        /// Its encoded length in bytes.
        length: usize,
        /// The maximum length.
        limit: usize,
    },
    /// The shared objects of all nodes together are too large. Nothing has changed.
    #[error(
        "the shared objects of all nodes take up {limit} bytes: remove some entries, or store them \
         elsewhere"
    )]
    Full {
        /// The limit in bytes.
        limit: usize,
    },
    /// This node has the change, but too few other nodes have confirmed it in time.
    #[error(
        "{reached} of {wanted} other nodes have confirmed the change in time; a node takes part from its \
         first `node.shared(..)` on"
    )]
    NotConfirmed {
        /// How many have confirmed it.
        reached: usize,
        /// How many were asked for.
        wanted: usize,
    },
    /// The entries of some nodes have not arrived in time.
    #[error("the shared objects of these nodes have not arrived yet: {}", names(.0))]
    NotSynced(Vec<NodeRef>),
    /// This node got no shared state when it started, or only a part, because the node that had it has left.
    #[error(
        "{0} has left before this node had its shared state: if no other node and no copy on disk has it, \
         write it again"
    )]
    SourceLeft(NodeRef),
    /// The copy on disk cannot be read or written.
    #[error("{} cannot be used for shared state: {reason}", .path.display())]
    Storage {
        /// The file.
        path: Box<std::path::Path>,
        /// What is wrong.
        reason: Box<str>,
    },
    /// The node does not take part, because its service for shared objects does not start.
    #[error("the node cannot share objects: {0}")]
    Service(Box<str>),
    /// The node has stopped.
    #[error("the node has stopped")]
    NodeStopped,
}

fn names(nodes: &[NodeRef]) -> String {
    let names: Vec<_> = nodes.iter().map(ToString::to_string).collect();
    names.join(", ")
}

/// Keys and values that are too large or cannot be encoded have a status of their own; full objects and
/// missing nodes are a service that is not available.
impl IntoStatus for SharedError {
    fn status(&self) -> Status {
        let message = self.to_string();
        match self {
            Self::Name { .. } | Self::Encoding(_) | Self::Unordered | Self::TooLarge { .. } => {
                Status::bad_request(message)
            }
            _ => Status::service_not_available(message),
        }
    }
}

impl_from_service_error!(SharedError);
impl_into_status_and_error!(SharedError);
