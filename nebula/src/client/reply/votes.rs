#![deny(clippy::disallowed_methods, clippy::disallowed_types)]
//! The result of a quorum that was reached.

use std::convert::Infallible;

use macula::identity::NodeId;
use macula::rpc::Headers;

use crate::client::reply::{Entry, Reply, ReplyHeadersByNode};

/// The result of a quorum that was reached: the successes, at least as many as required, each from
/// another node, and all other results that had arrived by then.
///
/// It does not contain nodes that had not replied when the quorum was reached. Iterating by value
/// returns the successes first, then the rest.
#[derive(Clone, Debug)]
pub struct Votes<T, E = Infallible> {
    pub(crate) successes: Vec<Reply<T>>,
    pub(crate) failures: Vec<Entry<T, E>>,
    pub(crate) required: usize,
    pub(crate) reply_headers: ReplyHeadersByNode,
}

impl<T, E> Votes<T, E> {
    /// The replies that count, in the order of their arrival; never empty.
    pub fn successes(&self) -> &[Reply<T>] {
        &self.successes
    }

    /// The results that do not count, in the order of their arrival: failed calls, and replies that
    /// `.success(..)` rejected (`Ok` in their entry).
    pub fn failures(&self) -> &[Entry<T, E>] {
        &self.failures
    }

    /// The headers that this node [sent back](crate::Context::reply_header); `None` if it sent
    /// none. The node sets them, so they are only as reliable as the node, and bounded as
    /// [`Headers`] are.
    pub fn headers(&self, node: NodeId) -> Option<&Headers> {
        self.reply_headers.get(node)
    }

    /// The number of successes that were needed.
    pub fn required(&self) -> usize {
        self.required
    }

    /// The number of results that arrived: successes and failures.
    pub fn len(&self) -> usize {
        self.successes.len() + self.failures.len()
    }

    /// Always false: a quorum has at least one success.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }
}

impl<T, E> IntoIterator for Votes<T, E> {
    type Item = Entry<T, E>;
    type IntoIter = std::vec::IntoIter<Entry<T, E>>;

    fn into_iter(self) -> Self::IntoIter {
        let mut entries: Vec<_> = self.successes.into_iter().map(Entry::from).collect();
        entries.extend(self.failures);
        entries.into_iter()
    }
}
