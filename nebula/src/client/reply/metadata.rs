//! The node and the headers of the reply to a call to one node.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use macula::rpc::Headers;

use crate::client::reply::{FullReply, NodeRef};

/// The place where a call to one node stores the node that replied and the reply headers. Only
/// calls for which they were requested have one. All clones belong to one call.
#[derive(Clone, Debug, Default)]
pub(crate) struct ReplyMetadataSlot(Arc<OnceLock<(NodeRef, Headers)>>);

impl ReplyMetadataSlot {
    /// Stores the reply headers of this node.
    pub(crate) fn put(&self, node: NodeRef, headers: Headers) {
        // A call has one reply.
        let _ = self.0.set((node, headers));
    }

    /// The reply header of this key.
    pub(crate) fn header(&self, key: &str) -> Option<&str> {
        self.0.get()?.1.get(key)
    }

    /// Returns the full reply with this value, which took this time.
    pub(crate) fn reply<T>(&self, value: T, elapsed: Duration) -> FullReply<T> {
        let metadata = self.0.get().cloned();
        let (node, headers) = metadata.unwrap_or_else(|| (NodeRef::in_process(), Headers::new()));
        FullReply { node, value, elapsed, headers }
    }
}
