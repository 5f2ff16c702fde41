//! The results that arrive after a quorum was reached.

use std::collections::VecDeque;
use std::fmt;
use std::sync::Arc;

use futures_util::stream::{self, BoxStream, Stream, StreamExt as _};
use macula::sync::Mutex;
use tokio::sync::Notify;

use super::{Entry, Votes};
use crate::client::error::CallError;
use crate::payload::values::CallPayload;

/// Restores the types of a reply.
pub(crate) type ReplyDecoder<T, E> = fn(&mut dyn CallPayload) -> Result<T, CallError<E>>;

type LateEntry = Entry<Box<dyn CallPayload>>;

/// A queue for a known number of results. Unlike a channel, it reserves no space in advance, which
/// matters because most callers never read it.
pub(crate) struct LateResults {
    /// The unread results, and the number of results that have yet to arrive.
    queue: Mutex<(VecDeque<LateEntry>, usize)>,
    arrived: Notify,
}

impl LateResults {
    pub(crate) fn new(expected: usize) -> Arc<Self> {
        Arc::new(Self { queue: Mutex::new((VecDeque::new(), expected)), arrived: Notify::new() })
    }

    pub(crate) fn push(&self, entry: LateEntry) {
        let mut queue = self.queue.lock();
        queue.0.push_back(entry);
        queue.1 -= 1;
        drop(queue);
        self.arrived.notify_waiters();
    }

    async fn pop(&self) -> Option<LateEntry> {
        loop {
            let arrived = self.arrived.notified();
            match &mut *self.queue.lock() {
                (unread, 1..) if unread.is_empty() => {}
                (unread, _) => return unread.pop_front(),
            }
            arrived.await;
        }
    }

    fn stream(self: Arc<Self>) -> BoxStream<'static, LateEntry> {
        stream::unfold(self, |late| async move { Some((late.pop().await?, late)) }).boxed()
    }
}

impl fmt::Debug for LateResults {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("LateResults").finish_non_exhaustive()
    }
}

impl<T, E> Votes<T, E> {
    /// Yields one entry for each called node that had not replied when the quorum was reached, as
    /// the results arrive. The stream ends by the call's deadline, and does not borrow the votes.
    ///
    /// A straggler has [`CallError::Cancelled`] if it exceeded the
    /// [budget](crate::Options::straggler_budget), if the call [cancels](crate::Stragglers::Cancel)
    /// its stragglers, or if this node has stopped. Values are not checked by `success`. Each entry
    /// is yielded once, even among several streams or clones of the votes.
    ///
    /// ```
    /// # use futures_util::StreamExt;
    /// # async fn run(votes: nebula::Votes<()>) {
    /// let mut stragglers = votes.stragglers();
    /// while let Some(entry) = stragglers.next().await {
    ///     if entry.result.is_err() {
    ///         println!("{} may have missed the write", entry.node);
    ///     }
    /// }
    /// # }
    /// ```
    ///
    /// # Cancel safety
    ///
    /// A dropped `next()` loses no entry. The stragglers run whether or not the stream is read.
    pub fn stragglers(&self) -> impl Stream<Item = Entry<T, E>> + Send + Unpin + use<T, E> {
        let typed = self.late.clone().map(|(late, decode)| {
            late.stream().map(move |Entry { node, result, elapsed }| Entry {
                node,
                result: result.map_err(CallError::widen).and_then(|mut it| decode(&mut *it)),
                elapsed,
            })
        });
        stream::iter(typed).flatten()
    }
}
