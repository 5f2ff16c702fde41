//! The results that arrive after a quorum was reached.
//!
//! The attempts that are still in flight then, the *stragglers*, push their results into
//! `LateResults`, and the caller reads them through `Votes::stragglers`. A result may be pushed
//! from a connection's task, where no code of the application may run, so the reader decodes it.

use std::collections::VecDeque;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::stream::{self, BoxStream, Stream, StreamExt as _};
use nebula_util::sync::Mutex;
use tokio::sync::Notify;

use super::{Entry, NodeRef, Votes};
use crate::call::error::CallError;
use crate::call::error::attempt::{Attempt, Ending, Executed, Outcome, Phase};
use crate::call::error::attempt_log::AttemptLog;
use crate::cluster::logic::snapshot::Path;
use crate::contract::payload::codec::CallCodec;
use crate::contract::payload::values::CallPayload;

/// Restores the types of a reply.
pub(crate) type ReplyDecoder<T, E> = fn(&mut dyn CallPayload) -> Result<T, CallError<E>>;

/// Decodes a result in the task that reads it.
pub(crate) type LateEntry = Box<dyn FnOnce() -> Entry<Box<dyn CallPayload>> + Send>;

/// A late success, as it has arrived.
pub(crate) struct EncodedReply {
    /// In postcard.
    pub(crate) body: Bytes,
    pub(crate) elapsed: Duration,
    pub(crate) is_idempotent: bool,
    pub(crate) new_payload: fn() -> Box<dyn CallPayload>,
}

impl EncodedReply {
    pub(crate) fn into_late_entry(self, node: NodeRef) -> LateEntry {
        // A copy, because the body would keep its connection's whole read buffer alive.
        let Self { body, elapsed, is_idempotent, new_payload } = self;
        let body = body.to_vec();

        Box::new(move || {
            let mut payload = new_payload();
            let decoded = CallCodec::Postcard.read_reply(&body.into(), &mut *payload);
            let result = decoded.map(|()| payload).map_err(|why| {
                let ending = Ending {
                    phase: Phase::Reply,
                    outcome: Outcome::Malformed(why.into()),
                    executed: Executed::Yes,
                };
                let attempt = Attempt::finished(&node, Path::Direct, elapsed, ending);
                CallError::Protocol(AttemptLog::from(attempt).with_idempotence(is_idempotent))
            });
            Entry { node, result, elapsed }
        })
    }
}

/// A queue for a known number of results. Unlike a channel, it reserves no space in advance, which
/// matters because most callers never read it.
pub(crate) struct LateResults {
    queue: Mutex<Queue>,
    arrived: Notify,
}

struct Queue {
    unread: VecDeque<LateEntry>,
    /// The number of results that have yet to arrive.
    outstanding: usize,
}

impl LateResults {
    pub(crate) fn new(expected: usize) -> Arc<Self> {
        let queue = Queue { unread: VecDeque::new(), outstanding: expected };
        Arc::new(Self { queue: Mutex::new(queue), arrived: Notify::new() })
    }

    pub(crate) fn push(&self, entry: LateEntry) {
        let mut queue = self.queue.lock();
        queue.unread.push_back(entry);
        queue.outstanding -= 1;
        drop(queue);
        self.arrived.notify_waiters();
    }

    /// Waits for the next result. Returns `None` once all have arrived and been read.
    async fn pop(&self) -> Option<LateEntry> {
        loop {
            let arrived = self.arrived.notified();
            {
                let mut queue = self.queue.lock();
                if !queue.unread.is_empty() || queue.outstanding == 0 {
                    return queue.unread.pop_front();
                }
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
    /// [budget](crate::Options::straggler_budget), if the call [cancels](crate::call::Stragglers::Cancel)
    /// its stragglers, or if this node has stopped. Values are not checked by `success`. Each entry
    /// is yielded once, even among several streams or clones of the votes.
    ///
    /// A late value is decoded only here. If that fails, its entry has the error, but the node's
    /// statistics have already counted a success.
    ///
    /// ```
    /// # use futures_util::StreamExt;
    /// # async fn run(votes: nebula::call::Votes<()>) {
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
            late.stream().map(move |entry| {
                let Entry { node, result, elapsed } = entry();
                let result = result.map_err(CallError::widen);
                Entry { node, result: result.and_then(|mut reply| decode(&mut *reply)), elapsed }
            })
        });
        stream::iter(typed).flatten()
    }
}
