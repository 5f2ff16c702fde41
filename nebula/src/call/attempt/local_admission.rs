//! Takes a local call through its method's admission gate, and starts its handler.
//!
//! A `LocalAttempt` creates an `UnadmittedCall`, gets the arguments with `take_values`, and then
//! polls `run`. The gate limits the method's concurrency: it admits, queues or rejects the call.

use std::future::pending;
use std::sync::Arc;

use bytes::Bytes;
use macula::rpc::admission::{Admission, Permit};
use macula::rpc::{DeadlineBudget, Executed, Headers, Phase, RpcError};
use tokio::time::Instant;

use super::local_handler::{AdmittedHandler, DeadlineWatch, LocalOutcome, LocalStreams};
use super::round_trip::{needs_round_trip, round_trip_args};
use crate::call::method::CalledMethod;
use crate::call::plan::StreamOptions;
use crate::call::plan::calling_node::CallingNode;
use crate::call::plan::observe::record_attempt;
use crate::call::plan::outgoing::OutgoingCall;
use crate::call::reply::IN_PROCESS;
use crate::contract::context::Context;
use crate::contract::payload::codec::CallCodec;
use crate::contract::payload::stored;
use crate::contract::payload::streams::item_errors::ItemErrors;
use crate::contract::payload::values::{CallPayload, TypedPayload};
use crate::serve::execution::running::{RunningCall, decode};
use crate::serve::failure::Failure;
use crate::serve::served::ServedService;

/// The caller id of local calls in a gate's fair queue. Remote callers use part of their node id.
const LOCAL_CALLER: u64 = 0;

/// A call that has not passed its method's admission gate.
pub(super) struct UnadmittedCall {
    local_node: Option<Arc<CallingNode>>,
    served: Arc<ServedService>,
    method: CalledMethod,
    /// The index of the method in the service, or `u16::MAX` if the service lacks the method.
    method_index: u16,
    time_budget: DeadlineBudget,
    headers: Headers,
    codec: CallCodec,
    streams: Option<StreamOptions>,
    /// Whether admitted work makes the call. A service that is shutting down still accepts those.
    is_nested: bool,
}

impl UnadmittedCall {
    pub(super) fn new(served: Arc<ServedService>, call: &OutgoingCall) -> Self {
        let mut headers = call.headers.clone();
        let codec = CallCodec::take_from(&mut headers).unwrap_or_default();

        Self {
            method_index: call.method.index_in(&served).unwrap_or(u16::MAX),
            local_node: call.local_node.clone(),
            served,
            method: call.method.clone(),
            time_budget: call.time_budget,
            headers,
            codec,
            streams: call.streams.as_deref().copied(),
            is_nested: call.is_nested,
        }
    }

    /// Returns the arguments in the method's types: taken from the payload, or else decoded.
    /// `encoded` is a copy of the arguments, if an earlier handler has consumed the originals.
    pub(super) fn take_values(
        &self,
        encoded: Option<(CallCodec, Bytes)>,
        payload: &mut dyn CallPayload,
    ) -> Result<Box<dyn TypedPayload>, Box<Failure>> {
        if self.is_rejected() {
            return Err(RpcError::Draining.into());
        }

        // A stored call, such as a job, may have been written by a release with other arguments.
        if self.method.stored_signature().is_some() {
            let method = self.served.info().at(self.method_index).ok_or(RpcError::UnknownMethod)?;
            let (codec, args) = CallCodec::Cbor.write_args(payload).map_err(RpcError::Malformed)?;
            let args = crate::contract::payload::args::fit_args(method, args);
            return decode(&self.served, self.method_index, codec, &args);
        }

        let (codec, args) = match (encoded, payload.values()) {
            (Some(encoded), _) => encoded,
            (None, Some(values)) => {
                if needs_round_trip(self.local_node.as_deref(), &self.served) {
                    round_trip_args(values)?;
                }
                return Ok(values.take());
            }
            // A call by name has no typed values.
            #[cfg(feature = "json")]
            (None, None) => CallCodec::Json.write_args(payload).map_err(RpcError::Malformed)?,
            #[cfg(not(feature = "json"))]
            (None, None) => return Err(RpcError::UnknownMethod.into()),
        };
        decode(&self.served, self.method_index, codec, &args)
    }

    /// Waits for admission, and runs the handler until it returns, starts streaming or is aborted.
    pub(super) async fn run(
        mut self,
        values: Box<dyn TypedPayload>,
        deadline: DeadlineWatch,
    ) -> LocalOutcome {
        let mut permit = match self.admit(&deadline).await {
            Ok(permit) => permit,
            Err(failure) => return LocalOutcome::Failed(Some(values), failure),
        };
        if self.method.stored_signature().is_some() {
            stored::admit(&mut self.headers, &deadline.control);
        }
        permit.observe(self.method.wire_id(), &deadline.control);

        let Self { local_node, served, method_index, time_budget, headers, codec, streams, .. } =
            self;
        record_attempt(local_node.as_ref().map_or(IN_PROCESS, |node| &node.name));
        let caller = local_node.as_ref().map(|node| Arc::clone(&node.caller));
        let mut cx = Context::new(caller, time_budget, Some(deadline.control.clone()), headers);
        let streams = streams.map(|options| {
            let errors = ItemErrors::new(codec, &*values);
            LocalStreams::new(options, &served, method_index, &mut cx, values.input(), errors)
        });

        let is_local = true;
        let call = Box::new(RunningCall::new(Arc::clone(&served), method_index, cx, is_local));
        deadline.run(AdmittedHandler { call, values, permit }, &served, streams).await
    }

    /// Whether the service is currently closed to this call.
    fn is_rejected(&self) -> bool {
        !self.served.accepts_local(self.is_nested)
    }

    /// Resolves when the node shuts down, after which the queued call would be rejected anyway.
    async fn until_shutdown(&self) {
        // A service first closes to new work, and only later to nested calls.
        self.served.closed().await;
        if !self.is_rejected() {
            self.served.fully_closed().await;
        }

        // If only the service has closed, the call stays queued, and `admit` checks again later.
        if !self.local_node.as_ref().is_some_and(|local_node| local_node.mesh.is_draining()) {
            pending().await
        }
    }

    /// Waits for a permit to run the method.
    async fn admit(&mut self, deadline: &DeadlineWatch) -> Result<Permit, Box<Failure>> {
        let cast = self.headers.take_field();
        let gate = self.served.gate(self.method_index);
        // The gate's fair queue needs the call's flow, and the time that the call has left.
        let describe_call = || {
            let remaining = self.time_budget.deadline().saturating_duration_since(Instant::now());
            (gate.flow(self.method.wire_id(), LOCAL_CALLER, &self.headers), remaining)
        };
        let admission = match cast {
            Some(terms) => gate.admit_cast(None, terms, &deadline.control, Instant::now()),
            None => gate.admit(describe_call),
        };
        let decision = match admission {
            Admission::Admitted(permit) => Ok(permit),
            Admission::Queued(queued) => tokio::select! {
                // If the permit races with expiry or cancellation, the permit loses.
                biased;
                failure = deadline.aborted() => return Err(Box::new(failure(Phase::Queue, Executed::No))),
                () = self.until_shutdown() => return Err(RpcError::Draining.into()),
                decision = queued => {
                    // Record the time in the queue: from the start of the attempt until now.
                    deadline.control.begin_wait(deadline.began);
                    deadline.control.end_wait();
                    decision
                }
            },
            Admission::Rejected(retry_after) => Err(retry_after),
        };

        let permit = decision.map_err(|retry_after| {
            if let Some(local_node) = &self.local_node {
                local_node.mesh.note_overloaded();
                let (service, method) = self.method.names();
                let name = format!("{service}.{method}");
                local_node.mesh.note_incident(macula::IncidentKind::Overloaded, &name, "");
            }
            RpcError::Overloaded { retry_after }
        })?;

        // The plugins of the service may have changed during the wait.
        if let Some(local_node) = &self.local_node
            && let Some(current) = local_node.local_service_for(&self.method)
            && current.is_same_service(&self.served)
        {
            self.served = current;
        }

        // The service may have been closed as idle after the lookup, before this permit was taken.
        let may_start = !self.is_rejected() || (cast.is_some() && self.served.runs_queued_casts());
        if may_start { Ok(permit) } else { Err(RpcError::Draining.into()) }
    }
}
