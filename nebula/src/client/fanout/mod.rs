//! Multicast calls: the code that `all`, `first` and `quorum` share.
//!
//! Targets are fixed before anything is sent ([`targets`]), so an impossible quorum is rejected
//! without a call. Each attempt has its own deadline, which its handler may extend, and the call
//! waits until the latest deadline. All attempts share one clock: attempts whose deadlines have
//! passed at the same instant expire together, before anything is decided. Attempts still in flight
//! when the result is decided are cancelled or finish in the background, depending on `Stragglers`.
//! Dropping the future before then cancels all attempts.

pub(crate) mod all;
pub(crate) mod quorum;
mod targets;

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

use self::targets::OpenDeadlines;
use crate::client::call_spec::UnsentCall;
use crate::client::calling_node::{CallingNode, in_runtime, spawn};
use crate::client::error::CallError;
use crate::client::error::attempt::{Attempt, Executed, Outcome, Phase};
use crate::client::error::attempt_log::AttemptLog;
use crate::client::error::candidate_report::CandidateReport;
use crate::client::error::topology_mismatch::TopologyMismatch;
use crate::client::observe::{span_of, within};
use crate::client::reply::NodeRef;
use crate::client::strategy::fanout::{FanoutMachine, TargetResult};
use crate::cluster::logic::snapshot::Path;
use crate::contract::Stragglers;
use crate::payload::method::{Error, Method, Value};
use crate::payload::values::{CallValues, TypedPayload};

/// A predicate for whether a value counts as a success.
pub(crate) type SuccessPredicate<'a, M> = Box<dyn Fn(&Value<M>) -> bool + Send + 'a>;

/// The index of a target, and the result of the attempt on it: its reply and the reply headers.
type FanoutAttemptResult = (usize, Result<(Box<dyn TypedPayload>, Headers), CallError>);

/// The state machine of a call of the method `M`.
type MachineOf<M> = FanoutMachine<Value<M>, Error<M>>;

/// The type-erased attempts of one multicast call.
pub(crate) struct FanoutCall {
    /// The target nodes, each listed once. Results carry an index into this list.
    targets: Vec<NodeRef>,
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

/// Makes a call of this `kind` inside its span: finds the targets, and lets `run` call them.
// Callers box the future. Under a bound like `T: 'a`, the compiler would repeatedly prove that a
// node is `Send`.
fn fan_out<M: Method, T, F: Future<Output = T>>(
    UnsentCall { mut spec, args, input }: UnsentCall<'_, M>,
    kind: &'static str,
    outcome: fn(&T) -> &'static str,
    run: impl FnOnce(FanoutCall) -> F,
) -> impl Future<Output = T> {
    let node = spec.node();
    let made = async move {
        let mut values = CallValues::<M>::new(args, input);
        let mut span = span_of(&mut spec, &mut values, kind);
        let begun = FanoutCall::begin(spec, Box::new(values), kind == "quorum");
        let ended = within(span.as_mut(), async move { run(begun.await).await }).await;
        if let Some(span) = &mut span {
            span.ends(outcome(&ended));
        }
        ended
    };
    in_runtime(node, made)
}

impl FanoutCall {
    /// Feeds the next results to the state machine. Returns whether the call continues.
    // The predicate need not be `Sync`, so it is borrowed mutably over the await.
    async fn step<M: Method>(
        &mut self,
        machine: &mut MachineOf<M>,
        success: &mut Option<SuccessPredicate<'_, M>>,
    ) -> bool {
        let Some(arrived) = self.next().await else {
            machine.on_deadline();
            return false;
        };
        machine.on_replies(votes::<M>(arrived, success.as_ref())).is_none()
    }

    /// Runs the call to completion, and converts the final state machine with `result`.
    async fn run<M: Method, T>(
        mut self,
        mut machine: MachineOf<M>,
        mut success: Option<SuccessPredicate<'_, M>>,
        result: impl FnOnce(MachineOf<M>, Duration, &dyn Fn(usize, &NodeRef) -> AttemptLog) -> T,
    ) -> T {
        while self.step::<M>(&mut machine, &mut success).await {}
        let silent = |_, node: &NodeRef| self.unanswered_log(node, Outcome::Cancelled);
        let result = result(machine, self.started.elapsed(), &silent);
        self.decided();
        result
    }

    /// Waits for the next batch of results: one reply, or all attempts that expire at a deadline,
    /// since the decision must not depend on their order. `None` when no more results can arrive.
    async fn next(&mut self) -> Option<Vec<TargetResult<Box<dyn TypedPayload>>>> {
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
    async fn expire(&mut self, arrived: &mut Vec<TargetResult<Box<dyn TypedPayload>>>) {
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
        arrived: &mut Vec<TargetResult<Box<dyn TypedPayload>>>,
    ) {
        self.deadlines.close(index);
        let elapsed = self.started.elapsed();
        let (result, headers) = match result {
            Ok((payload, headers)) => (Ok(payload), headers),
            Err(error) => (Err(error), Headers::new()),
        };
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
        // Each attempt expires at its own deadline; the latest possible deadline is a safeguard.
        let rest = timeout_at(self.latest, self.results.for_each(|_| std::future::ready(())));
        let rest = async move { rest.await.unwrap_or_default() };
        match &self.own_node {
            Some(own_node) => own_node.background.run(rest),
            None => spawn(rest.boxed()),
        }
    }
}

/// Converts the results into typed replies, each with whether it counts as a success.
fn votes<M: Method>(
    arrived: Vec<TargetResult<Box<dyn TypedPayload>>>,
    success: Option<&SuccessPredicate<'_, M>>,
) -> impl Iterator<Item = (TargetResult<Value<M>, Error<M>>, bool)> {
    arrived.into_iter().map(move |TargetResult { index, result, elapsed, headers }| {
        let result = result.map_err(CallError::widen).and_then(|payload| {
            let payload: Box<dyn Any> = payload;
            match payload.downcast::<CallValues<M>>() {
                Ok(mut values) => values.answer(Ok(())),
                Err(_) => Err(CallError::Disconnected(AttemptLog::default())),
            }
        });
        let counts = counts::<M>(success, &result);
        (TargetResult { index, result, elapsed, headers }, counts)
    })
}

/// Whether the reply counts as a success. If the predicate panics, it does not.
fn counts<M: Method>(
    success: Option<&SuccessPredicate<'_, M>>,
    answer: &Result<Value<M>, CallError<Error<M>>>,
) -> bool {
    match (success, answer) {
        (_, Err(_)) => false,
        (None, Ok(_)) => true,
        (Some(success), Ok(value)) => catch_unwind(AssertUnwindSafe(|| success(value)))
            .unwrap_or_else(|panic| {
                let message = panic_message(panic);
                tracing::warn!(
                    target: "nebula::client::fanout",
                    %message,
                    "success predicate panicked; the reply does not count as a success"
                );
                false
            }),
    }
}

#[cfg(test)]
pub(crate) mod tests;
