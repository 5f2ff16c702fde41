//! An attempt on an in-process service. It passes the same admission gates as remote calls, and
//! spawns no task unless the method or the call requires one. Most attempts complete
//! [inline](super::inline).
//!
//! Any other attempt takes ownership of the call's values, and returns them with the reply or with
//! a rejection that allows failover. At the deadline the handler is dropped immediately, unless it
//! has extended the call. If the caller leaves, the handler may [run on](super::local_handler).
//!
//! Calls normally go to the local instance without ranking it, and their successes are only
//! counted. Once the method's router considers the instance *suspect*, calls rank it with the other
//! providers, and each attempt is *tracked*: it reports its outcome as a remote attempt does.

use std::future::ready;
use std::sync::Arc;
use std::task::{Context as TaskContext, Poll, ready};

use bytes::Bytes;
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use macula::rpc::admission::Permit;
use macula::rpc::{CallControl, RpcError};
use tokio::time::Instant;

use super::AttemptResult;
use super::local_admission::UnadmittedCall;
use super::local_handler::{AdmittedHandler, DeadlineWatch, LocalOutcome, spawn_if_pending};
use super::round_trip::{needs_round_trip, round_trip_reply};
use crate::call::outcome::failed::{FailedAttempt, FailureContext};
use crate::call::plan::calling_node::{CallingNode, enter};
use crate::call::plan::outgoing::OutgoingCall;
use crate::call::plan::tracked::{TrackedAttempt, has_peers, outcome_of};
use crate::call::reply::NodeRef;
use crate::call::routing::health::Ticket;
use crate::call::routing::outcome::Outcome;
use crate::call::streams::source::{OpenedStream, StreamOrigin};
use crate::cluster::logic::snapshot::Path;
use crate::contract::info::MethodInfo;
use crate::contract::payload::codec::CallCodec;
use crate::contract::payload::stored;
use crate::contract::payload::values::{CallPayload, TypedPayload};
use crate::serve::execution::running::RunningCall;
use crate::serve::failure::Failure;
use crate::serve::plugin::Refusal;
use crate::serve::served::ServedService;

/// The state from which an attempt resumes.
pub(crate) enum LocalStart {
    /// Nothing has run. Holds the encoded arguments if an earlier handler has consumed the
    /// originals.
    New(Option<(CallCodec, Bytes)>),
    /// The handler was polled inline and is pending. Holds its permit of the admission gate.
    Running(Box<RunningCall>, Permit),
    /// The call has failed inline, so the attempt only reports that failure.
    Failed(Box<Failure>),
}

pub(crate) struct LocalAttempt {
    /// None for a client without a node.
    local_node: Option<Arc<CallingNode>>,
    served: Arc<ServedService>,
    pub(super) began: Instant,
    /// The deadline and the cancellation of the call.
    pub(crate) control: CallControl,
    /// Waits for admission if necessary, and runs the handler.
    future: BoxFuture<'static, LocalOutcome>,
    /// Reports the outcome to the router on drop. Set if the instance was suspect at the start.
    tracked: Option<Box<TrackedAttempt>>,
}

impl LocalAttempt {
    /// Creates an attempt on this service, which takes the values of the payload. Nothing runs
    /// before the first poll, unless the plan [spawns](OutgoingCall::spawns_local) the attempt.
    pub(crate) fn new(
        served: Arc<ServedService>,
        call: &OutgoingCall,
        began: Instant,
        mut start: LocalStart,
        payload: &mut dyn CallPayload,
    ) -> Self {
        let local_node = call.local_node.clone();

        // A handler that was polled inline may already have extended its deadline.
        let control = match &mut start {
            LocalStart::Running(running, _) => running.control(),
            _ => None,
        };
        let control = control.unwrap_or_else(|| CallControl::new(call.local_budget()));
        let deadline = DeadlineWatch {
            control: control.clone(),
            caller_cancellation: call.cancellation.clone(),
            local_node: local_node.clone(),
            method: call.method.index_in(&served).and_then(|index| served.info().at(index)),
            began,
        };

        let future = match (start, payload.values()) {
            (LocalStart::Running(call, permit), Some(values)) => {
                let handler = AdmittedHandler { call, values: values.take(), permit };
                Ok(deadline.run(handler, &served, None).boxed())
            }
            (LocalStart::Running(..), None) => Err(RpcError::UnknownMethod.into()),
            (LocalStart::Failed(failure), _) => Err(failure),
            (LocalStart::New(args), _) => {
                let call = UnadmittedCall::new(Arc::clone(&served), call);
                call.take_values(args, payload).map(|values| call.run(values, deadline).boxed())
            }
        };
        let future =
            future.unwrap_or_else(|failure| ready(LocalOutcome::Failed(None, failure)).boxed());

        let mut attempt = Self { local_node, served, began, control, future, tracked: None };
        attempt.update_suspicion(call);
        // A `resync` hook waits for earlier calls, which a caller must not be able to park.
        if call.spawns_local || attempt.served.resyncs() {
            let _entered = enter(attempt.local_node.as_deref());
            attempt.future = spawn_if_pending(attempt.future);
        }
        attempt
    }

    /// Tracks the attempt if the local instance is suspect. Otherwise makes a congested instance
    /// suspect, so that later calls compare it with the other providers.
    fn update_suspicion(&mut self, call: &OutgoingCall) {
        let Some(router) = call.router() else { return };

        if router.is_local_suspect() {
            self.tracked = self.track(call).map(Box::new);
            match &mut self.tracked {
                // This outcome stands if the attempt is dropped before `report` replaces it.
                Some(tracked) => tracked.set(Outcome::Dropped, Some(call.time_budget.deadline())),
                // No other node could take the calls.
                None => router.set_local_suspect(false),
            }
        } else if let Some(method_index) = call.method.index_in(&self.served)
            && self.served.is_congested(method_index)
            && self.local_node.as_ref().is_some_and(|node| has_peers(node, call.method.wire_id()))
        {
            router.set_local_suspect(true);
        }
    }

    /// Creates a tracker. Returns `None` unless the method has an adaptive router and another
    /// provider to compare with.
    #[cold]
    fn track(&self, call: &OutgoingCall) -> Option<TrackedAttempt> {
        let local_node = self.local_node.as_ref()?;
        let ticket = Ticket::local(self.began, call.counts_for_error_rate);
        TrackedAttempt::local(local_node, call.router()?, call.method.wire_id(), ticket)
    }

    /// Takes the tracker. The attempt of a healthy instance gets one only now.
    fn take_tracked(&mut self, call: &OutgoingCall) -> Option<TrackedAttempt> {
        self.tracked.take().map(|tracked| *tracked).or_else(|| self.track(call))
    }

    /// The node that runs the attempt.
    pub(super) fn node(&self) -> NodeRef {
        NodeRef::local(self.local_node.as_deref())
    }

    pub(super) fn poll(
        &mut self,
        call: &OutgoingCall,
        payload: &mut dyn CallPayload,
        cx: &mut TaskContext<'_>,
    ) -> Poll<AttemptResult> {
        let _entered = enter(self.local_node.as_deref());
        let result = match ready!(self.future.poll_unpin(cx)) {
            LocalOutcome::Replied(values, headers) => {
                self.store_reply(values, call, payload).map(|()| headers)
            }
            LocalOutcome::Opened(items, headers) => {
                let local_node = self.local_node.clone();
                let method = call.method.clone();
                let node = self.node();
                let path = Path::Local;
                let began = self.began;
                let tracked = self.take_tracked(call);
                let origin = StreamOrigin { local_node, method, node, path, began, tracked };
                payload.open(&mut Some(OpenedStream::new(*items, origin, call)));
                call.recorder().succeeded_locally();
                return Poll::Ready(Ok(headers));
            }
            LocalOutcome::Failed(values, failure) => {
                // The next attempt needs the arguments back.
                if let Some((caller_values, mut values)) = payload.values().zip(values) {
                    caller_values.swap(&mut *values);
                }
                Err(failure)
            }
        };

        let outcome = match &result {
            Ok(_) => Outcome::from_reply(payload.is_error()),
            Err(failure) => outcome_of(failure),
        };
        // The delay of a hedge is derived from the latencies of the candidates.
        if call.hedge.is_some()
            && result.is_ok()
            && let Some(history) = &call.history
        {
            history.latency.observe(&self.node().id, self.began.elapsed());
        }
        self.report(outcome, call, payload);
        Poll::Ready(result.map_err(|failure| self.failed_attempt(*failure, call)))
    }

    /// Reports the outcome to the statistics and to the router.
    fn report(&mut self, outcome: Outcome, call: &OutgoingCall, payload: &mut dyn CallPayload) {
        match outcome {
            Outcome::Succeeded => call.recorder().succeeded_locally(),
            Outcome::MethodError => call.recorder().failed_locally(payload),
            // The driver decides whether a failed attempt fails the call.
            _ => {}
        }

        if self.tracked.is_none() && outcome == Outcome::Succeeded {
            call.router().inspect(|router| router.count_local_success());
        } else if let Some(mut tracked) = self.take_tracked(call) {
            tracked.set(outcome, Some(self.control.deadline()));
        }
    }

    /// Moves the reply into the payload, encoding it if the caller does not have its type.
    fn store_reply(
        &self,
        mut values: Box<dyn TypedPayload>,
        call: &OutgoingCall,
        payload: &mut dyn CallPayload,
    ) -> Result<(), Box<Failure>> {
        let Some(caller_values) = payload.values() else {
            // The caller has no typed values to swap the reply into.
            let reply = match call.method.stored_signature() {
                Some(_) => stored::write_outcome(&mut *values),
                None => CallCodec::take_from(&mut call.headers.clone())
                    .unwrap_or_default()
                    .write_reply(&*values),
            };
            let (codec, reply) = reply.map_err(RpcError::ReplyUnwritable)?;
            return Ok(codec.read_reply(&reply, payload).map_err(RpcError::ReplyUnwritable)?);
        };

        caller_values.swap(&mut *values);
        if needs_round_trip(self.local_node.as_deref(), &self.served) {
            round_trip_reply(caller_values)
        } else {
            Ok(())
        }
    }

    /// Builds the error of the attempt. A closed service is reported as unavailable, and a method
    /// that an open service cannot dispatch as incompatible.
    #[cold]
    fn failed_attempt(&self, failure: Failure, call: &OutgoingCall) -> Box<FailedAttempt> {
        let unavailable = || {
            let is_draining =
                self.local_node.as_ref().is_some_and(|local_node| local_node.mesh.is_draining());
            let reason = if is_draining { "is shutting down" } else { "is not accepting calls" };
            Failure::Refused { refusal: Refusal::Unavailable(reason.to_owned()), executed: false }
        };
        let failure = match failure {
            Failure::Rpc(RpcError::Draining) => unavailable(),
            Failure::Rpc(RpcError::UnknownMethod) if self.served.is_closed() => unavailable(),
            Failure::Rpc(RpcError::UnknownMethod) => {
                let index = call.method.index_in(&self.served);
                let method = index.and_then(|index| self.served.info().at(index));
                let theirs = method.map_or([0; 8], MethodInfo::key);
                Failure::Rpc(RpcError::Incompatible { theirs })
            }
            failure => failure,
        };

        let context = FailureContext {
            node: self.node(),
            path: Path::Local,
            elapsed: self.began.elapsed(),
            time_budget: self.control.budget(),
            key: call.method.key().unwrap_or_default(),
            waits_until_accepted: call.waits_until_accepted() || self.served.is_changing_plugins(),
            executed: None,
        };
        FailedAttempt::new(failure, &context)
    }
}
