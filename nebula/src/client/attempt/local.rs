//! An attempt on an in-process service. It passes the same admission gates as remote calls, and
//! spawns no task unless the method requires one. Most attempts complete in their first poll: see
//! [`run_inline`].
//!
//! Any other attempt takes ownership of the call's values, and returns them with the reply or with
//! a rejection that allows failover. At the deadline the handler is dropped immediately, unless it
//! has extended the call.

use std::future::{pending, ready};
use std::hint::cold_path;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::task::{Context as Task, Poll, ready};

use bytes::Bytes;
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use macula::rpc::admission::{Admission, Permit};
use macula::rpc::{CallControl, DeadlineBudget, Executed, Headers, Phase, RpcError};
use tokio::time::Instant;

use super::AttemptResult;
use super::local_handler::{AdmittedHandler, DeadlineWatch, LocalOutcome, LocalStreams};
use super::round_trip::{is_encoded, round_trip_args, round_trip_reply};
use crate::client::calling_node::{CallingNode, enter, is_in_runtime};
use crate::client::failed::{FailedAttempt, FailureContext};
use crate::client::method::CalledMethod;
use crate::client::observe::record_attempt;
use crate::client::plan::{CallPlan, CallStart, StreamOptions};
use crate::client::reply::{IN_PROCESS, NodeRef};
use crate::client::streams::source::{OpenedStream, StreamOrigin};
use crate::client::tracked::{TrackedAttempt, has_peers, outcome_of};
use crate::cluster::logic::snapshot::Path;
use crate::context::trace::wanted;
use crate::context::{Context, HandlerScope};
use crate::payload::codec::{CallCodec, STREAM_HEADER};
use crate::payload::stored;
use crate::payload::streams::item_errors::ItemErrors;
use crate::payload::values::{CallPayload, TypedPayload};
use crate::routing::health::Ticket;
use crate::routing::outcome::Outcome;
use crate::service::failure::Failure;
use crate::service::plugin::Refusal;
use crate::service::running::{RunningCall, Unfinished, decode, poll_in_place};
use crate::service::served::ServedService;

/// The caller id of local calls in a gate's fair queue. Remote callers use part of their node id.
const LOCAL_CALLER: u64 = 0;

/// The state from which an attempt resumes.
pub(crate) enum LocalStart {
    /// Nothing has run. Holds the encoded arguments if an earlier attempt may have consumed the
    /// originals.
    New(Option<(CallCodec, Bytes)>),
    /// The handler was polled once.
    Running(Box<RunningCall>, Permit),
    Failed(Box<Failure>),
}

pub(crate) struct LocalAttempt {
    /// None for a client without a node.
    own_node: Option<Arc<CallingNode>>,
    served: Arc<ServedService>,
    pub(super) began: Instant,
    /// The deadline and the cancellation of the call.
    pub(crate) control: CallControl,
    run: BoxFuture<'static, LocalOutcome>,
    tracked: Option<Box<TrackedAttempt>>,
}

impl LocalAttempt {
    /// Creates an attempt on this service, which takes the values of the payload. Nothing runs
    /// before the first poll.
    pub(crate) fn new(
        own_node: Option<Arc<CallingNode>>,
        served: Arc<ServedService>,
        plan: &CallPlan,
        began: Instant,
        mut start: LocalStart,
        payload: &mut dyn CallPayload,
    ) -> Self {
        let control = match &mut start {
            LocalStart::Running(call, _) => call.control(),
            _ => None,
        };
        let control = control.unwrap_or_else(|| CallControl::new(plan.term));
        let deadline = DeadlineWatch {
            control: control.clone(),
            caller: plan.cancellation.clone(),
            own_node: own_node.clone(),
            began,
        };
        let run = match (start, payload.values()) {
            (LocalStart::Running(call, mut permit), Some(values)) => {
                permit.observe(plan.method.wire_id(), &control);
                let handler = AdmittedHandler { call, values: values.take(), permit };
                let executed = executed_while_pending(&served);
                Ok(deadline.watch(handler.run(), move || executed).boxed())
            }
            (LocalStart::Running(..), None) => Err(RpcError::UnknownMethod.into()),
            (LocalStart::Failed(failure), _) => Err(failure),
            (LocalStart::New(args), _) => {
                let call = UnadmittedCall::new(own_node.clone(), Arc::clone(&served), plan);
                call.take_values(args, payload).map(|values| call.run(values, deadline).boxed())
            }
        };
        let run = run.unwrap_or_else(|failure| ready(LocalOutcome::Failed(None, failure)).boxed());
        let mut attempt = Self { own_node, served, began, control, run, tracked: None };
        match plan.router() {
            Some(router) if router.is_local_in_doubt() => {
                attempt.tracked = attempt.track(plan).map(Box::new);
                match &mut attempt.tracked {
                    Some(tracked) => tracked.set(Outcome::Dropped, Some(plan.term.deadline())),
                    None => router.set_local_in_doubt(false),
                }
            }
            Some(router) => {
                let position = plan.method.position_in(&attempt.served);
                if position.is_some_and(|position| attempt.served.is_congested(position))
                    && attempt
                        .own_node
                        .as_ref()
                        .is_some_and(|it| has_peers(it, plan.method.wire_id()))
                {
                    router.set_local_in_doubt(true);
                }
            }
            _ => {}
        }
        attempt
    }

    #[cold]
    fn track(&self, plan: &CallPlan) -> Option<TrackedAttempt> {
        let ticket = Ticket::local(self.began, plan.is_comparable());
        TrackedAttempt::local(
            self.own_node.as_ref()?,
            plan.router()?,
            plan.method.wire_id(),
            ticket,
        )
    }

    /// The node that runs the attempt.
    pub(super) fn node(&self) -> NodeRef {
        NodeRef::own(self.own_node.as_deref())
    }

    pub(super) fn poll(
        &mut self,
        plan: &CallPlan,
        payload: &mut dyn CallPayload,
        task: &mut Task<'_>,
    ) -> Poll<AttemptResult> {
        let _entered = enter(self.own_node.as_deref());
        let ended = match ready!(self.run.poll_unpin(task)) {
            LocalOutcome::Replied(values, headers) => {
                self.store_reply(values, plan, payload).map(|()| headers)
            }
            LocalOutcome::Opened(items, headers) => {
                let (own_node, method) = (self.own_node.clone(), plan.method.clone());
                let (node, path, began) = (self.node(), Path::Local, self.began);
                let tracked = self.tracked.take().map(|it| *it).or_else(|| self.track(plan));
                let origin = StreamOrigin { own_node, method, node, path, began, tracked };
                let idle = plan.streams.and_then(|streams| streams.idle);
                payload.open(&mut Some(OpenedStream { items: *items, origin, idle }));
                plan.recorder().inspect(|recorder| recorder.succeeded_locally());
                return Poll::Ready(Ok(headers));
            }
            LocalOutcome::Failed(values, failure) => {
                if let Some((lent, mut values)) = payload.values().zip(values) {
                    lent.swap(&mut *values);
                }
                Err(failure)
            }
        };
        let outcome = match &ended {
            Ok(_) => Outcome::from_reply(payload.is_error()),
            Err(failure) => outcome_of(failure),
        };
        match (plan.recorder(), outcome) {
            (Some(recorder), Outcome::Succeeded) => recorder.succeeded_locally(),
            (Some(recorder), Outcome::MethodError) => recorder.erred_locally(payload),
            // The driver decides whether a failed attempt fails the call.
            _ => {}
        }
        if self.tracked.is_none() && outcome == Outcome::Succeeded {
            plan.router().inspect(|router| router.count_local_success());
        } else if let Some(mut tracked) =
            self.tracked.take().map(|it| *it).or_else(|| self.track(plan))
        {
            tracked.set(outcome, Some(self.control.deadline()));
        }
        Poll::Ready(ended.map_err(|failure| self.failed(*failure, plan)))
    }

    /// Moves the reply into the payload, encoding it if the caller does not have its type.
    fn store_reply(
        &self,
        mut values: Box<dyn TypedPayload>,
        plan: &CallPlan,
        payload: &mut dyn CallPayload,
    ) -> Result<(), Box<Failure>> {
        let Some(lent) = payload.values() else {
            let reply = match plan.method.stored_signature() {
                Some(_) => stored::write_outcome(&mut *values),
                None => CallCodec::take_from(&mut plan.headers.clone())
                    .unwrap_or_default()
                    .write_reply(&*values),
            };
            let (codec, reply) = reply.map_err(RpcError::ReplyUnwritable)?;
            return Ok(codec.read_reply(&reply, payload).map_err(RpcError::ReplyUnwritable)?);
        };
        lent.swap(&mut *values);
        if is_encoded(self.own_node.as_deref(), &self.served) {
            round_trip_reply(lent)
        } else {
            Ok(())
        }
    }

    #[cold]
    fn failed(&self, failure: Failure, plan: &CallPlan) -> Box<FailedAttempt> {
        let unavailable = || {
            let stops = self.own_node.as_ref().is_some_and(|own_node| own_node.mesh.is_draining());
            let reason = if stops { "is shutting down" } else { "is not accepting calls" };
            Failure::Refused { refusal: Refusal::Unavailable(reason.to_owned()), executed: false }
        };
        let failure = match failure {
            Failure::Rpc(RpcError::Draining) => unavailable(),
            Failure::Rpc(RpcError::UnknownMethod) if self.served.is_closed() => unavailable(),
            Failure::Rpc(RpcError::UnknownMethod) => {
                let theirs =
                    plan.method.position_in(&self.served).and_then(|at| self.served.info().at(at));
                Failure::Rpc(RpcError::Incompatible {
                    theirs: theirs.map_or([0; 8], |method| method.key()),
                })
            }
            failure => failure,
        };
        let asked = FailureContext {
            node: self.node(),
            path: Path::Local,
            elapsed: self.began.elapsed(),
            term: plan.term,
            key: plan.method.key().unwrap_or_default(),
            waits: plan.waits(),
            executed: None,
        };
        FailedAttempt::new(failure, &asked)
    }
}

/// Whether the method of a pending call has run. The call may still be waiting in a wrapping
/// plugin, or for its actor.
fn executed_while_pending(served: &ServedService) -> Executed {
    let may_wait = served.chain().has_around_hooks() || served.info().is_keyed();
    if may_wait { Executed::Unknown } else { Executed::Yes }
}

/// A call that has not passed its method's admission gate.
struct UnadmittedCall {
    own_node: Option<Arc<CallingNode>>,
    served: Arc<ServedService>,
    method: CalledMethod,
    /// The index of the method in the service.
    position: u16,
    term: DeadlineBudget,
    headers: Headers,
    codec: CallCodec,
    streams: Option<StreamOptions>,
}

impl UnadmittedCall {
    fn new(
        own_node: Option<Arc<CallingNode>>,
        served: Arc<ServedService>,
        plan: &CallPlan,
    ) -> Self {
        let mut headers = plan.headers.clone();
        let codec = CallCodec::take_from(&mut headers).unwrap_or_default();
        if codec.is_json() {
            headers.remove(STREAM_HEADER);
        }
        let position = plan.method.position_in(&served).unwrap_or(u16::MAX);
        let (method, term, streams) = (plan.method.clone(), plan.term, plan.streams);
        Self { own_node, served, method, position, term, headers, codec, streams }
    }

    /// Returns the arguments in the method's types: taken from the payload, or else decoded.
    fn take_values(
        &self,
        encoded: Option<(CallCodec, Bytes)>,
        payload: &mut dyn CallPayload,
    ) -> Result<Box<dyn TypedPayload>, Box<Failure>> {
        if self.served.is_closed() {
            return Err(RpcError::Draining.into());
        }
        if let Some(stored) = self.method.stored_signature() {
            let method = self.served.info().at(self.position).ok_or(RpcError::UnknownMethod)?;
            let (codec, args) = CallCodec::Cbor.write_args(payload).map_err(RpcError::Malformed)?;
            let args = stored.args_for(method, args).map_err(RpcError::Malformed)?;
            return decode(&self.served, self.position, codec, &args);
        }
        let (codec, args) = match payload.values() {
            Some(values) => match encoded.filter(|_| values.args().is_none()) {
                Some(encoded) => encoded,
                None => {
                    if is_encoded(self.own_node.as_deref(), &self.served) {
                        round_trip_args(values)?;
                    }
                    return Ok(values.take());
                }
            },
            #[cfg(feature = "json")]
            None => CallCodec::Json.write_args(payload).map_err(RpcError::Malformed)?,
            #[cfg(not(feature = "json"))]
            None => return Err(RpcError::UnknownMethod.into()),
        };
        decode(&self.served, self.position, codec, &args)
    }

    async fn run(mut self, values: Box<dyn TypedPayload>, deadline: DeadlineWatch) -> LocalOutcome {
        let mut permit = match self.admit(&deadline).await {
            Ok(permit) => permit,
            Err(failure) => return LocalOutcome::Failed(Some(values), failure),
        };
        if self.method.stored_signature().is_some() {
            stored::admit(&mut self.headers, &deadline.control);
        }
        permit.observe(self.method.wire_id(), &deadline.control);
        let Self { own_node, served, position, term, headers, codec, streams, .. } = self;
        record_attempt(own_node.as_ref().map_or(IN_PROCESS, |own| &own.name));
        let (caller, control) =
            (own_node.map(|own| Arc::clone(&own.caller)), deadline.control.clone());
        let mut cx = Context::new(caller, term, Some(control.clone()), headers);
        let streams = streams.map(|options| {
            let errors = ItemErrors::new(codec, &*values);
            LocalStreams::new(options, (&served, position), &mut cx, values.input(), errors)
        });
        let is_spawned = served.info().at(position).is_some_and(|method| method.is_spawned());
        // A spawned handler may be waiting for a thread, and may start at any moment.
        let (is_waiting, executed) =
            (Arc::new(AtomicBool::new(is_spawned)), executed_while_pending(&served));
        let call = Box::new(RunningCall::new(served, position, cx, true));
        let handler = AdmittedHandler { call, values, permit };
        let mut handler = match is_spawned {
            true => handler.spawn(control.clone(), Arc::clone(&is_waiting)).boxed(),
            false => handler.run().boxed(),
        };
        if let Some(streams) = streams {
            handler = streams.run(handler, control).boxed();
        }
        let executed = move || if is_waiting.load(Relaxed) { Executed::Unknown } else { executed };
        deadline.watch(handler, executed).await
    }

    /// Resolves when the node shuts down, after which the queued call would be rejected anyway.
    async fn until_shutdown(&self) {
        self.served.closed().await;
        if !self.own_node.as_ref().is_some_and(|own_node| own_node.mesh.is_draining()) {
            pending().await
        }
    }

    /// Waits for a permit to run the method.
    async fn admit(&mut self, deadline: &DeadlineWatch) -> Result<Permit, Box<Failure>> {
        let gate = self.served.gate(self.position);
        let call = || {
            let left = self.term.deadline().saturating_duration_since(Instant::now());
            (gate.flow(self.method.wire_id(), LOCAL_CALLER, &self.headers), left)
        };
        let decision = match gate.admit(call) {
            Admission::Admitted(permit) => Ok(permit),
            Admission::Queued(turn) => tokio::select! {
                // If the permit races with expiry or cancellation, the permit loses.
                biased;
                failure = deadline.over() => return Err(Box::new(failure(Phase::Queue, Executed::No))),
                () = self.until_shutdown() => return Err(RpcError::Draining.into()),
                decision = turn => decision,
            },
            Admission::Rejected(retry_after) => Err(retry_after),
        };
        let permit = decision.map_err(|retry_after| {
            if let Some(own_node) = &self.own_node {
                own_node.mesh.note_overloaded();
                let (service, method) = self.method.names();
                let name = format!("{service}.{method}");
                own_node.mesh.note_incident(macula::IncidentKind::Overloaded, &name, "");
            }
            RpcError::Overloaded { retry_after }
        })?;
        // The plugins of the service may have changed during the wait.
        let now = self.own_node.as_ref().and_then(|own_node| own_node.serving(&self.method));
        if let Some(now) = now.filter(|now| now.is_same_service(&self.served)) {
            self.served = now;
        }
        // The service may have been closed as idle after the lookup, before this permit was taken.
        if self.served.is_closed() { Err(RpcError::Draining.into()) } else { Ok(permit) }
    }
}

/// Fast path: runs a local handler inline. Most calls need nothing else, so nothing is merged,
/// cloned, boxed or timed in advance.
///
/// # Errors
///
/// Returns the state from which the call resumes, or its error.
#[inline(always)]
pub(crate) fn run_inline(
    (served, position): (&Arc<ServedService>, u16),
    own_node: Option<&Arc<CallingNode>>,
    start: &CallStart,
    payload: &mut dyn CallPayload,
    task: &mut Task<'_>,
) -> Result<Headers, LocalStart> {
    // The work of plugins and of the handler belongs to the client span of the call, if it has one.
    // A handler may also need a runtime, which only the slow path enters.
    let Some(values) = payload.values().filter(|_| !wanted() && is_in_runtime()) else {
        cold_path();
        return Err(LocalStart::New(None));
    };
    let Some(place) = served.gate(position).pass() else {
        cold_path();
        return Err(LocalStart::New(None));
    };
    if served.is_closed() {
        cold_path();
        // The service may have been closed as idle after the lookup, before this permit was taken.
        return Err(LocalStart::New(None));
    }
    let is_encoded = is_encoded(own_node.map(|own| &**own), served);
    if is_encoded {
        round_trip_args(values).map_err(LocalStart::Failed)?;
    }
    let CallStart { term, headers, .. } = start;
    let scope = HandlerScope::new(*term, None, headers.clone());
    let caller = || own_node.map(|own| Arc::clone(&own.caller));
    let cx = || Context::new(caller(), *term, None, headers.clone());
    let polled = poll_in_place((served, position, true), cx, scope, values, task);
    if is_encoded && polled.is_ok() {
        round_trip_reply(values).map_err(LocalStart::Failed)?;
    }
    polled.map_err(|why| match why {
        Unfinished::Pending(call) => LocalStart::Running(call, place.keep()),
        Unfinished::Failed(error) => LocalStart::Failed(error),
    })
}
