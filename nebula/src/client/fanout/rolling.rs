//! Multicast calls that reach their targets a few at a time, and stop on failure.

use std::convert::Infallible;
use std::fmt;

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use futures_util::stream::{self, BoxStream, FuturesUnordered, StreamExt};
use macula::rpc::Headers;

use super::multicast::{Multicast, Spans};
use super::targets::PreparedCall;
use super::{FanoutAttemptResult, Judge};
use crate::client::calling_node::in_runtime;
use crate::client::error::CallError;
use crate::client::error::attempt_log::AttemptLog;
use crate::client::error::candidate_report::CandidateReport;
use crate::client::not_a_future::not_a_future;
use crate::client::observe::within;
use crate::client::reply::fanout_error::{without_values, write_outcome};
use crate::client::reply::{Entry, QuorumTally, Replies, ReplyHeadersByNode};
use crate::error::Error;

/// An unsent rolling call: see [`All::rolling`](crate::call::All::rolling).
///
/// # Cancel safety
///
/// Dropping the future or the stream cancels the calls in flight, and calls no further node.
#[must_use = "a call does nothing until it is awaited"]
pub struct Rolling<'a, T, E> {
    call: Multicast<'a, T, E>,
    batch: usize,
    max_failures: usize,
}

impl<'a, T: Send + 'a, E: Send + 'a> Rolling<'a, T, E> {
    pub(super) fn new(call: Multicast<'a, T, E>, batch: usize) -> Self {
        Self { call, batch, max_failures: 0 }
    }

    /// Tolerates this many failed nodes, and stops at the next failure. The default is 0.
    pub fn max_failures(self, max_failures: usize) -> Self {
        Self { max_failures, ..self }
    }

    /// Also counts a node as failed if `success` returns false for its value, or panics.
    pub fn success(self, success: impl Fn(&T) -> bool + Send + 'a) -> Self {
        Self { call: self.call.success(success), ..self }
    }

    /// Finds the targets, and returns a stream with one entry per target: the results as they
    /// arrive, and then the nodes that were never called.
    ///
    /// The next node is called only when you poll for the next entry, so you can check a node's
    /// health or pause in between. Dropping the stream cancels the calls in flight.
    ///
    /// # Errors
    ///
    /// Fails if the batch size is 0 or there is no target.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future or the stream cancels the calls in flight, and calls no further node.
    pub async fn stream(self) -> Result<BoxStream<'a, Entry<T, E>>, RollingError<T, E>> {
        let next = |mut call: RollingCall<'a, T, E>| async move {
            let (_, entry, _) = call.next().await?;
            Some((entry, call))
        };
        Ok(stream::unfold(self.begin().await?, next).fuse().boxed())
    }

    async fn begin(self) -> Result<RollingCall<'a, T, E>, RollingError<T, E>> {
        let Self { call, batch, max_failures } = self;
        if batch == 0 {
            return Err(RollingError::EmptyBatch);
        }
        let (mut prepared, judge) = call.prepare("all").await;
        let mut spans = Spans(std::mem::take(&mut prepared.spans));
        if prepared.call.targets.is_empty() {
            spans.end("failed");
            return Err(RollingError::NoTarget(prepared.call.why));
        }
        let (in_flight, [next, successes, failures]) = (FuturesUnordered::new(), [0; 3]);
        Ok(RollingCall {
            prepared,
            judge,
            spans,
            batch,
            max_failures,
            in_flight,
            next,
            successes,
            failures,
        })
    }
}

not_a_future!([T, E] Rolling<'a, T, E>);

impl<'a, T: Send + 'a, E: Send + 'a> IntoFuture for Rolling<'a, T, E> {
    type Output = Result<Replies<T, E>, RollingError<T, E>>;
    type IntoFuture = BoxFuture<'a, Self::Output>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(async move {
            let mut call = self.begin().await?;
            let (mut entries, mut reply_headers) = (Vec::new(), ReplyHeadersByNode::default());
            while let Some((index, entry, headers)) = call.next().await {
                reply_headers.put(entry.node.id, headers);
                entries.push((index, entry));
            }
            entries.sort_by_key(|(index, _)| *index);
            let required = entries.len().saturating_sub(call.max_failures);
            let tally = QuorumTally { required, successes: call.successes };
            let mut replies =
                Replies::new(entries.into_iter().map(|it| it.1).collect(), Some(tally));
            replies.reply_headers = reply_headers;
            if call.has_stopped() { Err(RollingError::Stopped(replies)) } else { Ok(replies) }
        })
    }
}

impl<T, E> fmt::Debug for Rolling<'_, T, E> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut debug = f.debug_struct("Rolling");
        debug.field("batch", &self.batch).field("max_failures", &self.max_failures);
        debug.finish_non_exhaustive()
    }
}

struct RollingCall<'a, T, E> {
    prepared: PreparedCall,
    judge: Judge<'a, T, E>,
    spans: Spans,
    batch: usize,
    max_failures: usize,
    in_flight: FuturesUnordered<BoxFuture<'static, FanoutAttemptResult>>,
    /// The index of the first target that was neither called nor skipped.
    next: usize,
    successes: usize,
    failures: usize,
}

impl<T, E> RollingCall<'_, T, E> {
    fn has_stopped(&self) -> bool {
        self.failures > self.max_failures
    }

    /// Returns the next entry with the index of its target, and its reply headers.
    async fn next(&mut self) -> Option<(usize, Entry<T, E>, Headers)> {
        let (own_node, has_stopped) = (self.prepared.call.own_node.clone(), self.has_stopped());
        let Self { prepared, spans, batch, in_flight, next, .. } = self;
        let ended = async {
            // A ready result may stop the call, so check for one before starting new attempts.
            if let Some(Some(ended)) = in_flight.next().now_or_never() {
                return Some(ended);
            }
            while !has_stopped && in_flight.len() < *batch && *next < prepared.call.targets.len() {
                in_flight.push(prepared.start_with_full_timeout(*next));
                *next += 1;
            }
            in_flight.next().await
        };
        let (index, result, headers) = match in_runtime(own_node, within(spans.only(), ended)).await
        {
            Some((index, ended)) => {
                let (result, headers) = super::split_headers(ended);
                let (result, counts) = self.judge.vote(result);
                *if counts { &mut self.successes } else { &mut self.failures } += 1;
                (index, result, headers)
            }
            None => {
                self.next += 1;
                (self.next - 1, Err(CallError::Cancelled(AttemptLog::default())), Headers::new())
            }
        };
        let call = &self.prepared.call;
        let Some(node) = call.targets.get(index).cloned() else {
            self.spans.end(match (self.successes, self.failures) {
                (_, 0) => "ok",
                (0, _) => "failed",
                _ => "partial",
            });
            return None;
        };
        Some((index, Entry { node, result, elapsed: call.started.elapsed() }, headers))
    }
}

/// The reason why a [rolling call](crate::call::All::rolling) failed.
#[derive(Clone)]
#[non_exhaustive]
pub enum RollingError<T, E = Infallible> {
    /// The batch size is 0, so nothing ran.
    EmptyBatch,
    /// No node was eligible, so nothing ran.
    NoTarget(CandidateReport),
    /// More nodes failed than [`max_failures`](Rolling::max_failures) tolerates. A node that was
    /// never called has [`CallError::Cancelled`], with [`Executed::No`](crate::Executed::No).
    Stopped(Replies<T, E>),
}

impl<T, E: fmt::Display> fmt::Display for RollingError<T, E> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::EmptyBatch => f.write_str("invalid batch size 0: it must be at least 1"),
            Self::NoTarget(why) => why.fmt(f),
            Self::Stopped(replies) => {
                f.write_str("rolling call stopped after too many failures: ")?;
                write_outcome(replies, f)
            }
        }
    }
}

impl<T, E: fmt::Debug> fmt::Debug for RollingError<T, E> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::EmptyBatch => f.write_str("EmptyBatch"),
            Self::NoTarget(why) => f.debug_tuple("NoTarget").field(why).finish(),
            Self::Stopped(it) => f.debug_tuple("Stopped").field(&without_values(it)).finish(),
        }
    }
}

impl<T, E: fmt::Debug + fmt::Display> std::error::Error for RollingError<T, E> {}

impl<T, E: fmt::Display> From<RollingError<T, E>> for Error {
    fn from(error: RollingError<T, E>) -> Self {
        Self::from_display(&error)
    }
}
