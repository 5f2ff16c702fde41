#![deny(clippy::disallowed_methods, clippy::disallowed_types)]
//! The replies of nodes.

pub(crate) mod metadata;
pub(crate) mod replies;
pub(crate) mod votes;

use std::convert::Infallible;
use std::time::Duration;

use macula::identity::NodeId;
use macula::rpc::Headers;

use crate::client::error::CallError;
pub use crate::cluster::node_ref::NodeRef;

/// The name that a service called without a node has in logs and replies.
pub(crate) const IN_PROCESS: &str = "local";

impl NodeRef {
    /// The reference for the service of a client without a node.
    pub(crate) fn in_process() -> Self {
        Self { id: NodeId::from_bytes([0; 32]), name: IN_PROCESS.into() }
    }

    /// The id, if it is a node.
    pub(crate) fn node(&self) -> Option<NodeId> {
        (self.id != NodeId::from_bytes([0; 32])).then_some(self.id)
    }
}

/// The result of the call on one of the nodes.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct Entry<T, E = Infallible> {
    /// The node.
    pub node: NodeRef,
    /// The reply, or the error of the call to this node.
    pub result: Result<T, CallError<E>>,
    /// The time from the start of the whole call to this result.
    pub elapsed: Duration,
}

/// A successful reply, and the node that sent it.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct Reply<T> {
    /// The node.
    pub node: NodeRef,
    /// The value that the method returned; for a method that returns a `Result`, its `Ok`.
    pub value: T,
    /// The time from the start of the whole call to this reply.
    pub elapsed: Duration,
}

/// A reply with its node and headers: see [`Call::reply`](crate::Call::reply).
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct FullReply<T> {
    /// The node.
    pub node: NodeRef,
    /// The value that the method returned; for a method that returns a `Result`, its `Ok`.
    pub value: T,
    /// The time from the start of the whole call to this reply.
    pub elapsed: Duration,
    /// The headers that the node [sent back](crate::Context::reply_header). The node sets them, so
    /// they are only as reliable as the node, and bounded as [`Headers`] are.
    pub headers: Headers,
}

impl<T> From<FullReply<T>> for Reply<T> {
    fn from(FullReply { node, value, elapsed, .. }: FullReply<T>) -> Self {
        Self { node, value, elapsed }
    }
}

/// The reply headers of several nodes, without nodes that sent none.
#[derive(Clone, Debug, Default)]
pub(crate) struct ReplyHeadersByNode(Vec<(NodeId, Headers)>);

impl ReplyHeadersByNode {
    pub(crate) fn put(&mut self, node: NodeId, headers: Headers) {
        if !headers.is_empty() {
            self.0.push((node, headers));
        }
    }

    pub(crate) fn get(&self, node: NodeId) -> Option<&Headers> {
        self.0.iter().find(|(known, _)| *known == node).map(|(_, headers)| headers)
    }
}

impl<T, E> From<Reply<T>> for Entry<T, E> {
    fn from(Reply { node, value, elapsed }: Reply<T>) -> Self {
        Self { node, result: Ok(value), elapsed }
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    /// Returns a node whose name and id follow from a number.
    pub(crate) fn node(number: u8) -> NodeRef {
        NodeRef { id: NodeId::from_bytes([number; 32]), name: format!("n{number}@h").into() }
    }

    #[test]
    fn full_reply_converts_into_an_entry() {
        let mut headers = Headers::new();
        headers.insert("rows", "7").unwrap();
        let elapsed = Duration::from_millis(3);
        let full = FullReply { node: node(1), value: 7, elapsed, headers };
        let reply = Reply::from(full);
        assert_eq!(reply.node.to_string(), "n1@h");
        let entry: Entry<i32> = reply.into();
        assert_eq!((entry.node, entry.result), (node(1), Ok(7)));
        assert_eq!(entry.elapsed, elapsed);
    }

    #[test]
    fn reply_headers_are_found_by_node() {
        let mut headers = Headers::new();
        headers.insert("rows", "7").unwrap();
        let mut sent = ReplyHeadersByNode::default();
        sent.put(node(1).id, Headers::new());
        sent.put(node(2).id, headers.clone());
        assert_eq!((sent.get(node(1).id), sent.get(node(2).id)), (None, Some(&headers)));
    }
}
