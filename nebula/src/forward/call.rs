//! One forwarded call: its admission, its driver, and the reports to its caller.

use std::future::poll_fn;
use std::mem::DropGuard;
use std::ops::Range;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use macula::rpc::{Answer, CastTerms, HandlerError, Incoming, Phase, RpcError};
use nebula_util::sync::Mutex;
use tokio::time::{Instant, timeout_at};

use super::errors::AttemptErrors;
use super::opaque::{ForwardedInput, HopRoute, OpaquePayload};
use super::{Forwarder, Hop, ordered_key};
use crate::call::candidates::Candidates;
use crate::call::error::CallError;
use crate::call::plan::CallPlan;
use crate::call::plan::outgoing::OutgoingCall;
use crate::call::plan::start::CallStart;
use crate::call::plan::tracked::has_timed_out;
use crate::call::unicast::driver::{CallDriver, NextStep};
use crate::contract::fields::{CallHints, ReadableTypes};
use crate::contract::info::policy::Policy;
use crate::contract::info::sticky_key::StickyKey;
use crate::contract::wire_keys::KEY_HEADER;
use crate::serve::admission::sequencer::Ticket;

pub(super) struct ForwardedCall<'a> {
    pub(super) forwarder: &'a Forwarder,
    pub(super) hop: &'a dyn Hop,
    pub(super) incoming: Incoming,
    /// The signature key or types key with which the call arrived.
    pub(super) key: [u8; 8],
    pub(super) hints: CallHints,
    /// The types keys of the nodes whose replies the caller can read, if it names any.
    pub(super) readable_types: Option<Vec<[u8; 8]>>,
    is_cast: bool,
    /// Set if the call may have streams.
    pub(super) input: Option<Arc<ForwardedInput>>,
    /// The caller's wait for the reply after an upload, which replaces the deadline.
    pub(super) reply_wait: Mutex<Option<Range<Instant>>>,
}

impl<'a> ForwardedCall<'a> {
    pub(super) fn new(
        forwarder: &'a Forwarder,
        hop: &'a dyn Hop,
        incoming: Incoming,
        key: [u8; 8],
    ) -> Result<Self, HandlerError> {
        let hints = CallHints::from_headers(&incoming.headers);
        Ok(Self {
            forwarder,
            hop,
            key,
            hints,
            readable_types: incoming.headers.checked_field()?.map(|ReadableTypes(keys)| keys),
            is_cast: CastTerms::is_cast(&incoming.headers),
            input: hints.has_streams.then(Arc::default),
            reply_wait: Mutex::default(),
            incoming,
        })
    }

    /// Forwards the call and its streams.
    pub(super) async fn run(&self, plan: &CallPlan) -> Result<Answer, RpcError> {
        let Self { forwarder, incoming, .. } = self;

        // Calls are ordered per caller, service and key. This differs from the hash under which this
        // node orders its own calls.
        let ticket = ordered_key(&incoming.headers).map(|key| {
            let hash = StickyKey::of(key).weight(&incoming.caller.node) ^ forwarder.service_hash;
            forwarder.local_node.sequencer.ticket(hash)
        });
        if ticket.is_some() || self.is_cast {
            Box::pin(self.admit(ticket.as_ref())).await?;
        }

        let mut errors = AttemptErrors::new(self);
        let route = HopRoute::new(errors.readable_targets()?, incoming.lease.clone());
        if self.hints.has_streams {
            Box::pin(self.run_with_streams(plan, route, errors)).await
        } else {
            Ok(self.call_targets(plan, route, ticket, &mut errors).await?.answer)
        }
    }

    /// Waits until the previous call of the key has left, and the hop has admitted this one.
    async fn admit(&self, ticket: Option<&Ticket>) -> Result<(), RpcError> {
        let admit = async {
            if let Some(ticket) = ticket {
                poll_fn(|cx| ticket.poll_previous_sent(cx)).await;
            }
            self.hop.admit(self.is_cast).await
        };

        let admitted = timeout_at(self.incoming.lease.deadline(), admit).await;
        let admitted = admitted.map_err(|_| RpcError::Deadline { phase: Phase::Queue })?;
        admitted.map_err(|retry_after| RpcError::Overloaded { retry_after })
    }

    /// Makes attempts until one has replied or opened its stream.
    pub(super) async fn call_targets(
        &self,
        plan: &CallPlan,
        route: HopRoute,
        ticket: Option<Ticket>,
        errors: &mut AttemptErrors<'_>,
    ) -> Result<OpaquePayload, RpcError> {
        let call = self.outgoing_call(plan);
        let started = call.started;
        let nodes = self.forwarder.candidates(&route.targets);
        let candidates = Candidates { nodes, local_index: None, route: Some(Arc::new(route)) };
        let mut driver =
            CallDriver::forwarding(call, candidates, self.incoming.body.clone(), ticket);

        let mut payload = OpaquePayload::new(self.input.clone());
        let error = loop {
            driver = match driver {
                Err(error) => break error,
                Ok(driver) => match self.drive(driver, started, &mut payload, errors).await? {
                    Driven::Replied => {
                        self.hop.charge(payload.answer.body.len());
                        return Ok(payload);
                    }
                    Driven::Failed(error) => Err(error),
                    Driven::NeedsRound(driver, backoff) => driver.search(backoff, None).await,
                },
            };
        };
        Err(errors.reply(&error))
    }

    fn outgoing_call(&self, plan: &CallPlan) -> OutgoingCall {
        let Self { forwarder, hop, incoming, hints, .. } = self;
        let mut headers = incoming.headers.clone();
        if forwarder.is_last_hop {
            headers.take_field::<CallHints>();
        }

        // A call to an actor goes to the node that ranks first for its key, as a direct call would.
        let actor = headers.get(KEY_HEADER).map(StickyKey::of);
        let plan = CallPlan {
            policy: actor.map_or(plan.policy, Policy::Pinned),
            // Errors count against a node only if it runs the method itself, and if calls could go
            // to another node instead.
            counts_for_error_rate: forwarder.is_last_hop
                && actor.is_none()
                && hop.targets().len() > 1,
            streams: hints.has_streams.then(Box::default),
            ..plan.clone()
        };

        let start =
            CallStart { started: Instant::now(), time_budget: incoming.lease.budget(), headers };
        let mut call = OutgoingCall::from_plan(plan, start);
        call.key = Some(self.key);
        call.idempotent = hints.is_idempotent;
        call
    }

    /// Polls the driver, and tells the caller when a stall begins or ends, so that it can race
    /// another proxy.
    ///
    /// # Errors
    ///
    /// Fails if the caller would rather retry than wait, but cannot be told.
    async fn drive(
        &self,
        driver: Box<CallDriver>,
        started: Instant,
        payload: &mut OpaquePayload,
        errors: &mut AttemptErrors<'_>,
    ) -> Result<Driven, RpcError> {
        let lease = &self.incoming.lease;
        let mut driver = DropGuard::new(driver, |mut driver| {
            let wait = self.reply_wait.lock().take().unwrap_or_else(|| started..lease.deadline());
            driver.blame_attempts(has_timed_out(&wait).then_some(wait.end));
        });

        let mut is_stall_reported = false;
        let step = poll_fn(|cx| {
            let restrict = &mut |failed: &mut _, in_flight| errors.add(failed, in_flight);
            if let Poll::Ready(step) = driver.poll_with(payload, restrict, cx) {
                return Poll::Ready(Ok(step));
            }

            let reports_stalls = (self.hints.is_idempotent || self.is_cast) && !self.has_items();
            let stuck_at = reports_stalls.then(|| driver.stuck_at()).flatten();
            if std::mem::replace(&mut is_stall_reported, stuck_at.is_some()) == stuck_at.is_some() {
                return Poll::Pending;
            }

            // A caller on this node has no connection for the report, so it needs an error.
            let is_notified = lease.report_stall(is_stall_reported);
            match stuck_at.filter(|_| !is_notified && self.hints.leaves_if_silent) {
                Some(node) => Poll::Ready(Err(RpcError::OutcomeUnknown(
                    errors.locate(node, &RpcError::Silent),
                ))),
                None => Poll::Pending,
            }
        });
        let step = step.await?;

        let driver = DropGuard::dismiss(driver);
        Ok(match step {
            NextStep::Finished(Ok(())) => Driven::Replied,
            NextStep::Finished(Err(error)) => Driven::Failed(error),
            NextStep::NewRound(backoff) => {
                if is_stall_reported {
                    lease.report_stall(false);
                }
                Driven::NeedsRound(driver, backoff)
            }
        })
    }

    /// Whether a handler has begun to read the caller's stream, so that the call cannot fail over.
    pub(super) fn has_items(&self) -> bool {
        self.input.as_ref().is_some_and(|input| input.has_reader())
    }
}

enum Driven {
    Replied,
    Failed(CallError),
    /// The call is routed again: after this backoff, or after the earlier calls to its actor.
    NeedsRound(Box<CallDriver>, Option<Duration>),
}
