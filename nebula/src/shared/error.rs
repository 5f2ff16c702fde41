//! The errors of shared objects.

use crate::builtin::{impl_from_service_error, impl_into_status_and_error};
use crate::client::reply::NodeRef;
use crate::codec::CodecError;
use crate::status::{IntoStatus, Status};

/// An operation on a shared object failed or timed out.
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
    /// A key's encoding is not deterministic, so lookups would miss it. Nothing has changed.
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
    /// The total size of all nodes' shared objects is at its limit. Nothing has changed.
    #[error(
        "the shared objects of all nodes take up {limit} bytes: remove some entries, or store them \
         elsewhere"
    )]
    Full {
        /// The limit in bytes.
        limit: usize,
    },
    /// The change is applied locally, but too few other nodes acknowledged it in time.
    #[error(
        "{reached} of {wanted} other nodes have confirmed the change in time; a node takes part from its \
         first `node.shared(..)` on"
    )]
    NotConfirmed {
        /// The number of nodes that acknowledged the change.
        reached: usize,
        /// The number of acknowledgements requested.
        wanted: usize,
    },
    /// Timed out waiting for the entries of some nodes.
    #[error("the shared objects of these nodes have not arrived yet: {}", names(.0))]
    NotSynced(Vec<NodeRef>),
    /// The initial state transfer is missing or incomplete, because the source node left.
    #[error(
        "{0} has left before this node had its shared state: if no other node and no copy on disk has it, \
         write it again"
    )]
    SourceLeft(NodeRef),
    /// The on-disk copy cannot be read or written.
    #[error("{} cannot be used for shared state: {reason}", .path.display())]
    Storage {
        /// The file.
        path: Box<std::path::Path>,
        /// The cause of the failure.
        reason: Box<str>,
    },
    /// The node cannot replicate, because its service for shared objects failed to start.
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

/// Oversized and unencodable keys and values map to specific statuses. Full objects and missing
/// nodes map to "unavailable".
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
