//! Multicast calls: the code that `all`, `first` and `quorum` share.
//!
//! Targets are fixed before anything is sent ([`targets`]), so an impossible quorum is rejected
//! without a call. Each attempt has its own deadline, which its handler may extend, and the call
//! waits until the latest deadline. All attempts share one clock: attempts whose deadlines have
//! passed at the same instant expire together, before anything is decided. Attempts still in flight
//! when the result is decided are cancelled or finish in the background, depending on `Stragglers`.
//! Dropping the future before then cancels all attempts.
//!
//! A `FanoutCall` does the I/O, and knows no method's types. The sans-I/O `FanoutMachine` in
//! [`call::quorum`](super::quorum) counts the results and *decides* the call. `decide` connects the
//! two: it receives results, has the `ReplyClassifier` decode them, and passes them to the machine.

mod absent;
pub(crate) mod agreed;
pub(crate) mod all;
pub(crate) mod builder;
mod convert;
mod hedging;
mod in_flight;
mod narrowed;
pub(crate) mod prepared;
pub(crate) mod quorum;
mod record;
mod request;
pub(crate) mod rolling;
mod stragglers;
pub(crate) mod targets;
pub(crate) mod until_complete;

use std::any::Any;
use std::future::poll_fn;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use macula::rpc::Headers;
use nebula_util::panics::panic_message;
use tokio::time::Instant;

use self::hedging::Spares;
use self::in_flight::InFlight;
use self::record::CallRecord;
use self::request::Requests;
use self::targets::Targets;
use crate::call::error::CallError;
use crate::call::error::attempt::Outcome;
use crate::call::error::attempt_log::AttemptLog;
use crate::call::error::candidate_report::CandidateReport;
use crate::call::method::CalledMethod;
use crate::call::plan::calling_node::CallingNode;
use crate::call::quorum::fanout::{FanoutMachine, TargetResult};
use crate::call::reply::NodeRef;
use crate::call::reply::late::ReplyDecoder;
use crate::contract::info::Stragglers;
use crate::contract::payload::method::{Error, Method, Value};
use crate::contract::payload::values::{CallPayload, CallValues};

/// Returns whether a value counts as a success.
pub(crate) type SuccessPredicate<'a, T> = Box<dyn Fn(&T) -> bool + Send + 'a>;

/// The result of one attempt: its reply and the reply headers.
pub(crate) type AttemptReply = Result<(Box<dyn CallPayload>, Headers), CallError>;

/// The type-erased attempts of one multicast call.
pub(crate) struct FanoutCall {
    method: CalledMethod,
    targets: Targets,
    started: Instant,
    /// When the targets were known.
    prepared_at: Instant,
    has_started: bool,
    in_flight: InFlight,
    /// Whether in-flight attempts are cancelled or run to completion once the result is decided.
    stragglers: Stragglers,
    /// The bytes that stragglers may hold per destination, if the client overrides the default.
    straggler_budget: Option<usize>,
    /// None for a client without a node.
    local_node: Option<Arc<CallingNode>>,
    /// The targets that a hedged quorum has not called yet.
    spares: Option<Box<Spares>>,
    /// Collects the outcome for the node's work log, and for the call's spans and interceptors.
    record: Option<CallRecord>,
}

impl FanoutCall {
    /// Creates a call that has sent nothing. It is boxed because it passes through several futures.
    #[inline(always)]
    fn new(
        method: CalledMethod,
        targets: Targets,
        requests: Requests,
        local_node: Option<Arc<CallingNode>>,
        started: Instant,
    ) -> Box<Self> {
        let nodes = Arc::clone(&targets.nodes);
        Box::new(Self {
            in_flight: InFlight::new(nodes, requests, started),
            method,
            targets,
            started,
            prepared_at: started,
            has_started: false,
            stragglers: Stragglers::Finish,
            straggler_budget: None,
            local_node,
            spares: None,
            record: None,
        })
    }

    /// The reason why there is no target.
    fn why(&self) -> CandidateReport {
        let (service, method) = self.method.names();
        self.targets.why.clone().unwrap_or_else(|| CandidateReport::new(service, method))
    }

    /// Starts the call, and passes its results to the machine until that has decided.
    // The predicate need not be `Sync`, so `classifier` is borrowed mutably to keep the future `Send`.
    fn decide<T, E>(
        &mut self,
        machine: &mut FanoutMachine<T, E>,
        classifier: &mut ReplyClassifier<'_, T, E>,
    ) -> impl Future<Output = ()> {
        machine.coverage = self.targets.coverage.clone();
        self.launch(machine.needed());

        poll_fn(move |cx| {
            while ready!(self.poll_receive(cx, machine.results_until_decision())) {
                if machine.on_replies(self.take_results(&*classifier)).is_some() {
                    return Poll::Ready(());
                }
                self.launch(machine.needed());
            }
            machine.on_deadline();
            Poll::Ready(())
        })
    }

    /// Describes a target without a result: how long the call has waited for it, and its attempt,
    /// unless it was never called.
    fn unanswered(&self) -> impl Fn(usize, &NodeRef) -> (Duration, AttemptLog) {
        |index, node| {
            let was_called = self.in_flight.bytes(index).is_some();
            let log = was_called.then(|| self.in_flight.unanswered_log(node, Outcome::Cancelled));
            (self.started.elapsed(), log.unwrap_or_default())
        }
    }

    /// Starts the call if it has not started, and calls the spares that `needed` more successes
    /// require.
    #[inline]
    fn launch(&mut self, needed: usize) {
        if !std::mem::replace(&mut self.has_started, true) {
            self.start();
        }
        if self.spares.is_some() {
            self.call_spares(needed);
        }
    }

    /// [Waits for results](InFlight::poll_results). Resolves to false if no more can arrive.
    #[inline]
    fn poll_receive(&mut self, cx: &mut Context<'_>, batch: usize) -> Poll<bool> {
        let hedge_at = self.spares.as_ref().map(|spares| spares.hedge_at);
        self.in_flight.poll_results(cx, batch, hedge_at)
    }

    /// Yields the decoded results, each with whether it counts as a success.
    ///
    /// The iterator is lazy: results that the machine does not read, because it has decided the
    /// call, stay in `in_flight` and are reported with those of the stragglers.
    fn take_results<T, E>(
        &mut self,
        classifier: &ReplyClassifier<'_, T, E>,
    ) -> impl Iterator<Item = (TargetResult<T, E>, bool)> {
        std::iter::from_fn(|| {
            let TargetResult { index, result, elapsed, headers } =
                self.in_flight.results.pop_front()?;
            self.record_attempt(index, &result);

            // The next reply is decoded into the same payload.
            let result = result.map(|payload| &mut **self.in_flight.spare_payload.insert(payload));
            let (result, is_success) = classifier.classify(result);
            self.record_verdict(index, result.is_ok());
            Some((TargetResult { index, result, elapsed, headers }, is_success))
        })
    }

    #[inline]
    fn record_attempt<T>(&mut self, index: usize, result: &Result<T, CallError>) {
        if let Some((record, node)) = self.record.as_mut().zip(self.targets.nodes.get(index)) {
            record.add(node, result.as_ref().err());
        }
    }

    /// Records that the call is rejected for lack of targets, and returns the reason.
    fn reject(&self) -> CandidateReport {
        let why = self.why();
        self.record_rejection(&why);
        why
    }
}

/// Separates the reply headers from a result. An error has none.
fn split_headers(reply: AttemptReply) -> (Result<Box<dyn CallPayload>, CallError>, Headers) {
    match reply {
        Ok((payload, headers)) => (Ok(payload), headers),
        Err(error) => (Err(error), Headers::new()),
    }
}

/// The `ReplyDecoder` of a generated client: takes the reply of `M` out of its erased payload.
pub(super) fn decode_typed<M: Method>(
    payload: &mut dyn CallPayload,
) -> Result<Value<M>, CallError<Error<M>>> {
    let payload: &mut dyn Any = payload;
    match payload.downcast_mut::<CallValues<M>>() {
        Some(values) => values.take_result(Ok(())),
        None => Err(CallError::Disconnected(AttemptLog::default())),
    }
}

/// Converts results into typed replies, and decides which of them count as successes.
struct ReplyClassifier<'a, T, E> {
    decode: ReplyDecoder<T, E>,
    success: Option<SuccessPredicate<'a, T>>,
}

impl<T, E> ReplyClassifier<'_, T, E> {
    /// Returns the typed result, and whether it counts as a success.
    fn classify(
        &self,
        result: Result<impl std::ops::DerefMut<Target = dyn CallPayload>, CallError>,
    ) -> (Result<T, CallError<E>>, bool) {
        let result =
            result.map_err(CallError::widen).and_then(|mut payload| (self.decode)(&mut *payload));
        let is_success = result.as_ref().is_ok_and(|value| self.accepts(value));
        (result, is_success)
    }

    /// Whether the value counts as a success.
    fn accepts(&self, value: &T) -> bool {
        const WARNING: &str = "success predicate panicked; the reply does not count as a success";
        self.success.as_ref().is_none_or(|success| holds(|| success(value), WARNING))
    }
}

/// Evaluates a predicate of the application. If it panics, logs `warning` and returns false.
fn holds(predicate: impl FnOnce() -> bool, warning: &str) -> bool {
    catch_unwind(AssertUnwindSafe(predicate)).unwrap_or_else(|panic| {
        let message = panic_message(panic);
        tracing::warn!(target: "nebula::client::fanout", %message, "{warning}");
        false
    })
}

#[cfg(test)]
pub(crate) mod tests;
