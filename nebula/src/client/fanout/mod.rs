//! Multicast calls: the code that `all`, `first` and `quorum` share.
//!
//! Targets are fixed before anything is sent ([`targets`]), so an impossible quorum is rejected
//! without a call. Each attempt has its own deadline, which its handler may extend, and the call
//! waits until the latest deadline. All attempts share one clock: attempts whose deadlines have
//! passed at the same instant expire together, before anything is decided. Attempts still in flight
//! when the result is decided are cancelled or finish in the background, depending on `Stragglers`.
//! Dropping the future before then cancels all attempts.

// Stragglers keep running after the caller has its result, because a cancelled write would leave a
// replica stale, and a write should be idempotent too. Only `first` cancels those of an idempotent
// method, since it is nearly always a read.

pub(crate) mod agreed;
pub(crate) mod all;
mod deadlines;
pub(crate) mod multicast;
pub(crate) mod quorum;
pub(crate) mod rolling;
pub(crate) mod targets;

use std::any::Any;
use std::future::poll_fn;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use futures_util::FutureExt as _;
use futures_util::stream::{BoxStream, StreamExt};
use macula::rpc::Headers;
use nebula_util::panics::panic_message;
use tokio::task::coop::unconstrained;
use tokio::time::{Instant, timeout_at};

use self::deadlines::OpenDeadlines;
use crate::client::calling_node::{CallingNode, spawn};
use crate::client::error::CallError;
use crate::client::error::attempt::{Attempt, Executed, Outcome, Phase};
use crate::client::error::attempt_log::AttemptLog;
use crate::client::error::candidate_report::CandidateReport;
use crate::client::reply::NodeRef;
use crate::client::reply::topology_mismatch::TopologyMismatch;
use crate::client::strategy::fanout::{FanoutMachine, TargetResult};
use crate::cluster::logic::snapshot::Path;
use crate::contract::Stragglers;
use crate::payload::method::{Error, Method, Value};
use crate::payload::values::{CallPayload, CallValues};

/// Returns whether a value counts as a success.
pub(crate) type SuccessPredicate<'a, T> = Box<dyn Fn(&T) -> bool + Send + 'a>;

/// Restores the types of a reply.
pub(crate) type ReplyDecoder<T, E> = fn(Box<dyn CallPayload>) -> Result<T, CallError<E>>;

/// The result of one attempt: its reply and the reply headers.
type AttemptReply = Result<(Box<dyn CallPayload>, Headers), CallError>;

/// The index of a target, and the result of the attempt on it.
type FanoutAttemptResult = (usize, AttemptReply);

/// The type-erased attempts of one multicast call.
pub(crate) struct FanoutCall {
    /// The target nodes, each listed once. Results carry an index into this list.
    targets: Vec<NodeRef>,
    /// The wire id of the method for each target, if the targets are other clusters.
    bridged_ids: Vec<u64>,
    /// The number of targets if every configured node were live.
    configured: usize,
    /// Whether `configured` is exact, rather than a count of the nodes seen so far.
    is_certain: bool,
    /// The topologies of the voters, if they differ.
    disagreement: Option<TopologyMismatch>,
    /// The reason why there is no target, if there is none.
    why: CandidateReport,
    started: Instant,
    /// The deadline of each in-flight attempt.
    deadlines: OpenDeadlines,
    /// The latest possible deadline of any attempt, including all extensions.
    latest: Instant,
    /// Whether in-flight attempts are cancelled or run to completion once the result is decided.
    stragglers: Stragglers,
    /// None for a client without a node.
    own_node: Option<Arc<CallingNode>>,
    /// The results of the attempts. Nothing is sent before the first poll; dropping the stream
    /// cancels the in-flight attempts.
    results: BoxStream<'static, FanoutAttemptResult>,
}

impl FanoutCall {
    /// Passes the next results to the machine. Returns whether the call continues.
    // The predicate need not be `Sync`, so `judge` is borrowed mutably to keep the future `Send`.
    async fn step<T, E>(
        &mut self,
        machine: &mut FanoutMachine<T, E>,
        judge: &mut Judge<'_, T, E>,
    ) -> bool {
        let Some(arrived) = self.next().await else {
            machine.on_deadline();
            return false;
        };
        machine.on_replies(judge.votes(arrived)).is_none()
    }

    /// Runs the call to completion, and converts the final state machine with `result`.
    async fn run<T, E, R>(
        mut self,
        mut machine: FanoutMachine<T, E>,
        mut judge: Judge<'_, T, E>,
        result: impl FnOnce(FanoutMachine<T, E>, Duration, &dyn Fn(usize, &NodeRef) -> AttemptLog) -> R,
    ) -> R {
        while self.step(&mut machine, &mut judge).await {}
        let silent = |_, node: &NodeRef| self.unanswered_log(node, Outcome::Cancelled);
        let result = result(machine, self.started.elapsed(), &silent);
        self.decided();
        result
    }

    /// Waits for the next batch of results: one reply, or all attempts that expire at a deadline,
    /// since the decision must not depend on their order. `None` when no more results can arrive.
    async fn next(&mut self) -> Option<Vec<TargetResult<Box<dyn CallPayload>>>> {
        let mut arrived = Vec::new();
        while arrived.is_empty() {
            let ended = match self.deadlines.next() {
                None => self.results.next().await,
                Some(due) => match timeout_at(due, self.results.next()).await {
                    Ok(ended) => ended,
                    // No attempt has expired if its deadline was extended meanwhile.
                    Err(_) => {
                        self.expire(&mut arrived).await;
                        continue;
                    }
                },
            };
            let ended = ended?;
            let is_late = matches!(ended.1, Err(CallError::Deadline(_)));
            self.accept(ended, &mut arrived);
            if is_late {
                self.expire(&mut arrived).await;
            }
        }
        Some(arrived)
    }

    /// Collects all results that have arrived, and expires the attempts whose deadlines have
    /// passed.
    async fn expire(&mut self, arrived: &mut Vec<TargetResult<Box<dyn CallPayload>>>) {
        let mut ready = async || {
            let results = &mut self.results;
            unconstrained(poll_fn(|task| Poll::Ready(results.poll_next_unpin(task)))).await
        };
        let mut all = Vec::new();
        while let Poll::Ready(Some(ended)) = ready().await {
            all.push(ended);
        }
        for ended in all {
            self.accept(ended, arrived);
        }
        for index in self.deadlines.take_expired(Instant::now()) {
            let Some(target) = self.targets.get(index) else { continue };
            let error = CallError::Deadline(self.unanswered_log(target, Outcome::TimedOut));
            self.accept((index, Err(error)), arrived);
        }
    }

    fn accept(
        &mut self,
        (index, result): FanoutAttemptResult,
        arrived: &mut Vec<TargetResult<Box<dyn CallPayload>>>,
    ) {
        self.deadlines.close(index);
        let elapsed = self.started.elapsed();
        let (result, headers) = split_headers(result);
        arrived.push(TargetResult { index, result, elapsed, headers });
    }

    /// Returns the attempt log for a target that has not replied, with the given outcome.
    fn unanswered_log(&self, target: &NodeRef, outcome: Outcome) -> AttemptLog {
        let is_local = target
            .node()
            .is_none_or(|id| self.own_node.as_ref().is_some_and(|own_node| own_node.id() == id));
        let path = if is_local { Path::Local } else { Path::Direct };
        let how = (Phase::Run, outcome, Executed::Unknown);
        Attempt::ended(target, path, self.started.elapsed(), how).into()
    }

    /// Called once the result is decided: cancels the in-flight attempts, or lets them finish in
    /// the background.
    fn decided(self) {
        let dropped = cfg!(mutant = "straggler_dropped") || self.stragglers == Stragglers::Cancel;
        if dropped || self.deadlines.next().is_none() {
            return;
        }
        // Each attempt expires at its own deadline, so this timeout is only a backstop.
        let rest = timeout_at(self.latest, self.results.for_each(|_| std::future::ready(())));
        let rest = async move { rest.await.unwrap_or_default() };
        match &self.own_node {
            Some(own_node) => own_node.background.run(rest),
            None => spawn(rest.boxed()),
        }
    }
}

fn split_headers(reply: AttemptReply) -> (Result<Box<dyn CallPayload>, CallError>, Headers) {
    match reply {
        Ok((payload, headers)) => (Ok(payload), headers),
        Err(error) => (Err(error), Headers::new()),
    }
}

pub(super) fn decode_typed<M: Method>(
    payload: Box<dyn CallPayload>,
) -> Result<Value<M>, CallError<Error<M>>> {
    let payload: Box<dyn Any> = payload;
    match payload.downcast::<CallValues<M>>() {
        Ok(mut values) => values.answer(Ok(())),
        Err(_) => Err(CallError::Disconnected(AttemptLog::default())),
    }
}

/// Converts results into typed replies, and decides which of them count as successes.
struct Judge<'a, T, E> {
    decode: ReplyDecoder<T, E>,
    success: Option<SuccessPredicate<'a, T>>,
}

impl<T, E> Judge<'_, T, E> {
    fn votes(
        &self,
        arrived: Vec<TargetResult<Box<dyn CallPayload>>>,
    ) -> impl Iterator<Item = (TargetResult<T, E>, bool)> {
        arrived.into_iter().map(|TargetResult { index, result, elapsed, headers }| {
            let (result, counts) = self.vote(result);
            (TargetResult { index, result, elapsed, headers }, counts)
        })
    }

    fn vote(
        &self,
        result: Result<Box<dyn CallPayload>, CallError>,
    ) -> (Result<T, CallError<E>>, bool) {
        let result = result.map_err(CallError::widen).and_then(self.decode);
        let counts = result.as_ref().is_ok_and(|value| self.accepts(value));
        (result, counts)
    }

    /// Whether the value counts as a success. If the predicate panics, it does not.
    fn accepts(&self, value: &T) -> bool {
        let Some(success) = &self.success else { return true };
        catch_unwind(AssertUnwindSafe(|| success(value))).unwrap_or_else(|panic| {
            let message = panic_message(panic);
            tracing::warn!(
                target: "nebula::client::fanout",
                %message,
                "success predicate panicked; the reply does not count as a success"
            );
            false
        })
    }
}

#[cfg(test)]
pub(crate) mod tests;
