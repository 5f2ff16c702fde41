//! Multicast calls that reach their targets a few at a time, and stop on failure.
//!
//! There are three layers:
//!
//! - `Rolling` is the public builder.
//! - `RollingCall` decodes the results and counts the failures, and stops the scheduler after too
//!   many.
//! - `RollingScheduler` starts the attempts in the order of the targets. It has no task, and
//!   advances only while the caller polls for the next entry.
//!
//! A rollout can take long, so a target may restart or move before its *turn*. `Successors` finds
//! the replacement of a cluster member before the attempt. `Relocator` looks up a target behind a
//! proxy again after its attempt has failed.

mod relocation;
pub(crate) mod successors;

use std::convert::Infallible;
use std::fmt;
use std::future::{pending, ready};
use std::iter::repeat_n;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use futures_util::stream::{self, BoxStream, FuturesUnordered, StreamExt};
use macula::rpc::Headers;
use nebula_util::text::Safe;
use tokio::time::sleep;

use self::relocation::Relocator;
use self::successors::Successors;
use super::builder::Multicast;
use super::prepared::PreparedCall;
use super::record::ObserverSet;
use super::{AttemptReply, ReplyClassifier};
use crate::call::error::CallError;
use crate::call::error::attempt::Executed;
use crate::call::error::attempt_log::AttemptLog;
use crate::call::error::candidate_report::{CandidateReport, abridged};
use crate::call::options::not_a_future::not_a_future;
use crate::call::plan::calling_node::in_runtime;
use crate::call::plan::observe::in_span;
use crate::call::plan::proxy::{Launch, ProxyRoute, Relocated};
use crate::call::plan::start::DeadlineMargin;
use crate::call::quorum::fanout::FanoutKind;
use crate::call::reply::fanout_error::{MAX_NAMES_IN_MESSAGE, without_values, write_outcome};
use crate::call::reply::{Coverage, Entry, NodeRef, QuorumTally, Replies, ReplyHeadersByNode};

/// Calls one target with a unicast call of its own. `rolling_upload` needs this, because each
/// target reads its own input stream, so the targets cannot share a request.
type Unicast<'a> = Box<dyn FnMut(&NodeRef) -> BoxFuture<'a, AttemptReply> + Send + 'a>;

/// An unsent rolling call: see [`All::rolling`](crate::call::All::rolling).
///
/// # Cancel safety
///
/// Dropping the future or the stream [cancels](crate::guide::calls#cancellation) the calls in
/// flight, and calls no further node.
#[must_use = "a call does nothing until it is awaited"]
pub struct Rolling<'a, T, E> {
    call: Multicast<'a, T, E>,
    batch: usize,
    max_failures: usize,
    pause: Option<Duration>,
    stop: BoxFuture<'a, ()>,
    unicast: Option<Unicast<'a>>,
}

impl<'a, T: Send + 'a, E: Send + 'a> Rolling<'a, T, E> {
    pub(super) fn new(call: Multicast<'a, T, E>, batch: usize) -> Self {
        Self { call, batch, max_failures: 0, pause: None, stop: pending().boxed(), unicast: None }
    }

    pub(crate) fn with_unicast(self, unicast: Unicast<'a>) -> Self {
        Self { unicast: Some(unicast), ..self }
    }

    /// Tolerates this many failed nodes, and stops at the next failure. The default is 0.
    pub fn max_failures(self, max_failures: usize) -> Self {
        Self { max_failures, ..self }
    }

    /// Calls the nodes in separate batches: waits until all nodes of a batch have finished, and then
    /// for `pause`, which may be zero. By default the next node is called as soon as one finishes.
    ///
    /// ```
    /// # async fn run(rolling: nebula::call::Rolling<'_, (), String>) -> nebula::Result<()> {
    /// let replies = rolling.pause(std::time::Duration::from_secs(30)).await?;
    /// # Ok(())
    /// # }
    /// ```
    pub fn pause(self, pause: Duration) -> Self {
        Self { pause: Some(pause), ..self }
    }

    /// Stops gracefully once `signal` resolves: the calls in flight finish, and no further node is
    /// called. If any node is left, the result is [`RollingError::Stopped`].
    ///
    /// ```
    /// # async fn run(rolling: nebula::call::Rolling<'_, (), String>) -> nebula::Result<()> {
    /// let replies = rolling.stop_on(tokio::signal::ctrl_c()).await?;
    /// # Ok(())
    /// # }
    /// ```
    pub fn stop_on(self, signal: impl Future + Send + 'a) -> Self {
        Self { stop: signal.map(drop).boxed(), ..self }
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
    /// Fails if the batch size is 0, there is no target, or a member is missing.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future or the stream [cancels](crate::guide::calls#cancellation) the calls in
    /// flight, and calls no further node.
    pub async fn stream(self) -> Result<BoxStream<'a, Entry<T, E>>, RollingError<T, E>> {
        let next = |mut call: RollingCall<'a, T, E>| async move {
            let (_, entry, _) = call.next().await?;
            Some((entry, call))
        };

        let mut call = self.begin().await?;
        if call.scheduler.batch > 1 {
            call.scheduler.prepared.spawn_local_handler();
        }
        Ok(stream::unfold(call, next).fuse().boxed())
    }

    async fn begin(self) -> Result<RollingCall<'a, T, E>, RollingError<T, E>> {
        let Self { call, batch, max_failures, pause, stop, unicast } = self;
        if batch == 0 {
            return Err(RollingError::EmptyBatch);
        }
        let (mut prepared, classifier) = call.prepare(FanoutKind::Rolling).await;
        let mut spans = ObserverSet::take(&mut prepared);
        let Coverage { total, missing, .. } = &prepared.call.targets.coverage;
        let present = prepared.call.targets.nodes.len();
        if present > 0 && (present < *total || !missing.is_empty()) {
            let count = missing.len().max(total.saturating_sub(present));
            let names = missing.iter().map(|name| Safe(name).to_string());
            let names = names.chain(repeat_n("an unnamed one".to_owned(), count - missing.len()));
            let problem = format!(
                "nothing was sent, because members are missing: {}; wait for them, exclude them with \
                 a selector, or run `nebula forget`",
                abridged(names, count, MAX_NAMES_IN_MESSAGE),
            );
            prepared = prepared.without_targets(&problem);
        }
        if prepared.call.targets.nodes.is_empty() {
            let why = prepared.call.reject();
            spans.end();
            return Err(RollingError::NoTarget(why));
        }

        let scheduler = RollingScheduler {
            nodes: prepared.call.targets.nodes.to_vec(),
            successors: Successors::new(&prepared),
            relocator: Relocator::new(&prepared),
            prepared,
            batch,
            pause,
            stop: Some(stop),
            unicast,
            in_flight: FuturesUnordered::new(),
            next: 0,
        };
        Ok(RollingCall { scheduler, classifier, spans, max_failures, successes: 0, failures: 0 })
    }
}

not_a_future!([T, E] Rolling<'a, T, E>);

impl<'a, T: Send + 'a, E: Send + 'a> IntoFuture for Rolling<'a, T, E> {
    type Output = Result<Replies<T, E>, RollingError<T, E>>;
    type IntoFuture = BoxFuture<'a, Self::Output>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(async move {
            let mut call = self.begin().await?;
            let mut entries = Vec::new();
            let mut reply_headers = ReplyHeadersByNode::default();
            while let Some((index, entry, headers)) = call.next().await {
                reply_headers.put(entry.node.id, headers);
                entries.push((index, entry));
            }

            entries.sort_by_key(|(index, _)| *index);
            let entries = Vec::from_iter(entries.into_iter().map(|(_, entry)| entry));
            let required = entries.len().saturating_sub(call.max_failures);
            let tally = QuorumTally { required, successes: call.successes };
            let mut replies = Replies::new(entries, Some(tally));
            replies.reply_headers = reply_headers;
            replies.coverage = call.scheduler.prepared.call.targets.coverage.clone();

            if call.scheduler.stop.is_none() {
                Err(RollingError::Stopped(replies))
            } else {
                Ok(replies)
            }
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

/// The type-erased part of a rolling call, which decides when each target is called.
struct RollingScheduler<'a> {
    prepared: PreparedCall,
    /// The targets, or the nodes that have replaced them.
    nodes: Vec<NodeRef>,
    successors: Option<Successors>,
    relocator: Option<Relocator>,
    batch: usize,
    pause: Option<Duration>,
    /// The signal of `stop_on`. `None` once the call has stopped, by that signal or after too many
    /// failures.
    stop: Option<BoxFuture<'a, ()>>,
    unicast: Option<Unicast<'a>>,
    /// The attempts, and the searches of the relocator. Each occupies one slot of the batch.
    in_flight: FuturesUnordered<BoxFuture<'a, Progress>>,
    /// The index of the first target that was neither called nor skipped.
    next: usize,
}

/// The output of a future in `RollingScheduler::in_flight`.
enum Progress {
    Finished(usize, AttemptReply),
    /// The search for the target with this index has ended. Holds the new location, if any, and the
    /// error of the attempt that caused the search.
    Searched(usize, (Option<Relocated>, CallError)),
}

impl<'a> RollingScheduler<'a> {
    /// Starts the attempt on a target, with its new route if it was looked up again.
    fn start(
        &mut self,
        index: usize,
        route: Option<Arc<dyn ProxyRoute>>,
    ) -> BoxFuture<'a, Progress> {
        let Self { prepared, nodes, unicast, .. } = self;
        let node = &nodes[index];
        let unicast = unicast.as_mut();
        let started = match (unicast.zip(prepared.shared_call()), route) {
            // An upload makes a call of its own, if the route allows that.
            (Some((unicast, call)), route) => {
                match route.as_ref().or(prepared.call.targets.route(index)) {
                    Some(route) if route.chooses_provider() => {
                        let problem = "cannot roll an upload out to other clusters";
                        Err(CallError::NoProvider(call.empty_report().with_fatal_error(problem)))
                    }
                    Some(route) => route.check(call, node, Launch::Rolling).map(|()| unicast(node)),
                    None => Ok(unicast(node)),
                }
            }
            (None, route) => prepared.call.roll_to(index, node, route.as_ref()),
        };

        let reply = started.unwrap_or_else(|error| ready(Err(error)).boxed());
        reply.map(move |reply| Progress::Finished(index, reply)).boxed()
    }

    /// Returns the final result of the next target, or `None` if nothing is in flight and no
    /// further target will be called. A target keeps its slot while it is looked up again.
    async fn next_result(&mut self) -> Option<(usize, AttemptReply)> {
        loop {
            let next = match (self.next_progress().await?, &mut self.relocator) {
                (Progress::Finished(index, Err(error)), Some(relocator)) => {
                    match relocator.after_failure(index, &self.nodes[index], error) {
                        Ok(search) => {
                            search.map(move |found| Progress::Searched(index, found)).boxed()
                        }
                        Err(error) => return Some((index, Err(error))),
                    }
                }
                (Progress::Finished(index, reply), _) => return Some((index, reply)),
                (Progress::Searched(index, (found, error)), relocator) => {
                    // The signal may have fired during the search.
                    self.stop.take_if(|signal| signal.now_or_never().is_some());
                    // If the method has not run, a stopped call reports the target as skipped.
                    if self.stop.is_none() && error.executed() == Executed::No {
                        return Some((index, Err(CallError::Cancelled(AttemptLog::default()))));
                    }

                    let Some((node, route)) = found.filter(|_| self.stop.is_some()) else {
                        return Some((index, Err(error)));
                    };
                    let is_claimed = relocator
                        .as_mut()
                        .is_some_and(|relocator| relocator.claim(&self.nodes[index], &node));
                    if !is_claimed {
                        return Some((index, Err(error)));
                    }

                    self.nodes[index] = node;
                    self.start(index, Some(route))
                }
            };
            self.in_flight.push(next);
        }
    }

    /// Starts the attempts that are due, and waits for one of those in flight.
    async fn next_progress(&mut self) -> Option<Progress> {
        // A ready result may stop the call, so check for one before starting new attempts.
        if let Some(Some(result)) = self.in_flight.next().now_or_never() {
            return Some(result);
        }

        loop {
            let Self { prepared, nodes, successors, batch, pause, stop, in_flight, next, .. } =
                self;
            // Start nothing more if the call has stopped, or every target has had its turn.
            let Some((signal, node)) = stop.as_mut().zip(nodes.get_mut(*next)) else { break };
            let index = *next;

            // The first target of each later batch pauses, once the previous batch has finished. A
            // limit of 1 means that nothing may be in flight.
            let pause = pause.filter(|_| index > 0 && index.is_multiple_of(*batch));
            let max_in_flight = if pause.is_some() { 1 } else { *batch };
            if in_flight.len() >= max_in_flight {
                break;
            }

            let wait_until_due = async {
                if let Some(pause) = pause {
                    sleep(pause).await;
                }
                if let Some(successors) = successors {
                    *node = successors.resolve(node).await;
                }
            };
            tokio::select! {
                biased;
                () = signal => {
                    *stop = None;
                    break;
                }
                () = wait_until_due => {}
                Some(result) = in_flight.next() => return Some(result),
                // The handler that makes this call is about to time out, so the target fails
                // without being called.
                () = DeadlineMargin::reached(prepared.margin(index)) => {
                    *next += 1;
                    let error = CallError::Deadline(AttemptLog::default());
                    return Some(Progress::Finished(index, Err(error)));
                }
            }

            let mut attempt = self.start(index, None);
            // Sends the request now, because its timeout keeps running while the reader is busy
            // with another result.
            if let Some(progress) = attempt.as_mut().now_or_never() {
                attempt = ready(progress).boxed();
            }
            self.in_flight.push(attempt);
            self.next += 1;
        }

        // A stopped call does not wait for targets that have moved.
        if let Some(relocator) = self.relocator.as_ref().filter(|_| self.stop.is_none()) {
            relocator.stop.cancel();
        }
        self.in_flight.next().await
    }
}

/// A rolling call that has found its targets. It turns the scheduler's results into entries.
struct RollingCall<'a, T, E> {
    scheduler: RollingScheduler<'a>,
    classifier: ReplyClassifier<'a, T, E>,
    spans: ObserverSet,
    max_failures: usize,
    successes: usize,
    failures: usize,
}

impl<T, E> RollingCall<'_, T, E> {
    /// Returns the index of the next target to finish, its entry and its reply headers. The targets
    /// that were never called come last. Returns `None`, and records the call's outcome, once every
    /// target has an entry.
    async fn next(&mut self) -> Option<(usize, Entry<T, E>, Headers)> {
        let local_node = self.scheduler.prepared.call.local_node.clone();
        let outcome = in_span(self.spans.only(), self.scheduler.next_result().boxed());
        let (index, result, headers) = match in_runtime(local_node, outcome).await {
            Some((index, outcome)) => {
                self.scheduler.prepared.call.record_attempt(index, &outcome);
                let (result, headers) = super::split_headers(outcome);
                let (result, is_success) = self.classifier.classify(result);
                self.scheduler.prepared.call.record_verdict(index, is_success);

                if is_success {
                    self.successes += 1;
                } else {
                    self.failures += 1;
                }
                if self.failures > self.max_failures {
                    self.scheduler.stop = None;
                }
                (index, result, headers)
            }
            // Nothing is in flight, so any remaining target was skipped.
            None => {
                let index = self.scheduler.next;
                self.scheduler.next += 1;
                (index, Err(CallError::Cancelled(AttemptLog::default())), Headers::new())
            }
        };

        let call = &self.scheduler.prepared.call;
        // An index past the last target means that the call is complete.
        let Some(node) = self.scheduler.nodes.get(index).cloned() else {
            call.record_result(self.failures == 0 && self.scheduler.stop.is_some());
            self.spans.end();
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
    /// No node was eligible, or a member was missing, so nothing ran.
    NoTarget(CandidateReport),
    /// More nodes failed than [`max_failures`](Rolling::max_failures) tolerates, or the
    /// [signal](Rolling::stop_on) came. A node that was never called has [`CallError::Cancelled`],
    /// with [`Executed::No`](crate::call::Executed::No).
    Stopped(Replies<T, E>),
}

impl<T, E: fmt::Display> fmt::Display for RollingError<T, E> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::EmptyBatch => f.write_str("invalid batch size 0: it must be at least 1"),
            Self::NoTarget(why) => why.fmt(f),
            Self::Stopped(replies) => {
                let is_skipped = |error: &CallError<E>| match error {
                    CallError::Cancelled(log) => log.attempts().is_empty(),
                    _ => false,
                };
                let skipped = replies.failures().filter(|(_, error)| is_skipped(error)).count();
                // The cause is not stored. If the call could still have succeeded with the skipped
                // nodes, only the signal can have stopped it.
                let has_failed =
                    replies.tally.is_none_or(|tally| tally.successes + skipped < tally.required);
                let cause = if has_failed { "after too many failures" } else { "by its signal" };
                write!(f, "rolling call stopped {cause}: ")?;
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
            Self::Stopped(replies) => {
                f.debug_tuple("Stopped").field(&without_values(replies)).finish()
            }
        }
    }
}

impl<T, E: fmt::Debug + fmt::Display> std::error::Error for RollingError<T, E> {}
