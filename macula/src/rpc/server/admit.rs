//! Decides on the connection's reader task whether a request starts, queues or is rejected.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use futures_util::{FutureExt, TryFutureExt as _};
use tokio::time::{Instant, sleep_until};

use super::binding::Binding;
use super::error_reply::handler_error_reply;
use super::worker::Worker;
use crate::identity::NodeId;
use crate::limits::{LANE_THRESHOLD, MAX_TIME_LEFT};
use crate::rpc::admission::{Admission, Permit};
use crate::rpc::channel::Channel;
use crate::rpc::signed::DELIVER;
use crate::rpc::{
    Answer, Caller, CastTerms, CastWindow, DeadlineBudget, HandlerError, Incoming, Method, Origin,
};
use crate::transport::link::ProtocolViolation;
use crate::wire::{Message, ReplyStatus};

/// The retry delay for a peer that exceeds the per-peer call limit.
const PEER_LIMIT_RETRY_AFTER: Duration = Duration::from_millis(50);

/// Resolves with the permit of a queued request, or with the status that rejects it.
pub(super) type Grant = BoxFuture<'static, Result<Permit, ReplyStatus>>;

impl Channel {
    /// Runs a [`Message::Request`] of the peer, or rejects it with a reason. `now` is the reader's
    /// cached time, which is updated if the handler is polled here.
    #[inline]
    pub(in crate::rpc) fn on_request(
        self: &Arc<Self>,
        request: Message,
        now: &mut Instant,
    ) -> Result<(), ProtocolViolation> {
        let Message::Request { id, method, body, .. } = &request else { return Ok(()) };
        if let Err(retry_after) = self.charge_quota(body.len(), *now) {
            self.log_denied_call(None, *method, "the leaf exceeds `leaf_calls_per_second`");
            self.reject(*id, None, ReplyStatus::Overloaded { retry_after }, Answer::default())
        } else if *method == DELIVER {
            // The request is an envelope around a signed call.
            self.on_signed_request(request, now)
        } else {
            self.admit_request(request, None, now)
        }
    }

    /// Checks a request, and then starts, queues or rejects it. The caller is the `origin` if there
    /// is one, and otherwise the peer.
    pub(super) fn admit_request(
        self: &Arc<Self>,
        request: Message,
        origin: Option<Arc<Origin>>,
        now: &mut Instant,
    ) -> Result<(), ProtocolViolation> {
        let Message::Request {
            id,
            method: wire_id,
            key,
            remaining,
            extension_budget,
            extensions,
            mut headers,
            mut body,
        } = request
        else {
            return Ok(());
        };

        // On a dedicated stream, a request can arrive after its cancellation.
        if self.running.take_cancelled(id) {
            return self.reject(id, None, ReplyStatus::Aborted, Answer::default());
        }
        if let Some(status) = self.draining_status(wire_id) {
            return self.reject(id, None, status, Answer::default());
        }

        // The deadline is computed with the local clock, and an excessive timeout is capped.
        let deadline = *now + remaining.min(MAX_TIME_LEFT);
        let budget = DeadlineBudget::new(deadline, extension_budget, extensions);
        let caller = origin.as_ref().map_or(self.link.peer.id, |origin| origin.principal.node);

        let idle = if origin.is_none() { self.running.take_worker(wire_id) } else { None };
        let is_bound = |binding: &Binding| binding.called.1 == key && binding.is_current(self);
        let mut worker = match idle.filter(|worker| is_bound(&worker.binding)) {
            Some(worker) => worker,
            None => match self.bind(id, (wire_id, key), origin.as_deref())? {
                Some(binding) => Worker::new(binding, self, budget, origin),
                None => return Ok(()),
            },
        };

        // A hub or a bridge passes the terms of a cast on.
        let cast =
            if worker.binding.is_forwarded { None } else { headers.take_field::<CastTerms>() };
        let lease = worker.begin(id, cast.map_or(budget, |terms| terms.budget(*now)), *now, self);

        // The flow groups calls for fair load shedding. A prefix of its id identifies the caller.
        let method = worker.binding.method();
        let flow = || {
            let node = caller.as_bytes().first_chunk().copied().unwrap_or_default();
            (method.gate.flow(wire_id, u64::from_le_bytes(node), &headers), remaining)
        };
        let ask = cast.filter(|terms| terms.window == 0);
        let checked = self.check_request(&worker.binding, body.len(), remaining, ask.is_some());
        if let Some(terms) = ask.filter(|_| checked.is_ok()) {
            return self.grant_window(id, method, caller, terms);
        }

        let admit = || match cast {
            None => method.gate.admit(flow),
            Some(terms) => method.gate.admit_cast(Some(caller), terms, &lease, *now),
        };
        let admitted = checked.and_then(|()| match admit() {
            Admission::Admitted(permit) => Ok(Ok(permit)),
            Admission::Queued(grant) => Ok(Err(grant)),
            Admission::Rejected(retry_after) => {
                Err((ReplyStatus::Overloaded { retry_after }, Bytes::new()))
            }
        });

        // The node or the connection may have begun to drain before the request was counted.
        let admitted = admitted.and_then(|admitted| {
            self.begin_serving();
            let Some(status) = self.draining_status(wire_id) else { return Ok(admitted) };
            self.end_serving();
            Err((status, Bytes::new()))
        });
        let admitted = match admitted {
            Ok(admitted) => admitted,
            Err((status, reason)) => {
                let rejected = self.reject(id, Some(method), status, reason.into());
                self.release(worker, None, *now);
                return rejected;
            }
        };

        // A small body shares its buffer, which must not stay alive while the call is queued.
        if admitted.is_err() && body.len() <= LANE_THRESHOLD {
            body = Bytes::copy_from_slice(&body);
        }
        let caller = Caller { node: caller };
        let call = Incoming { method: worker.binding.index, key, body, headers, caller, lease };
        match admitted {
            Ok(permit) => worker.start(self, call, permit, now),
            // A queued cast has no deadline, and a draining node still runs it.
            Err(grant) if cast.is_some() => {
                let evicted = |retry_after| ReplyStatus::Overloaded { retry_after };
                worker.queue(self, call, grant.map_err(evicted).boxed(), *now)
            }
            Err(grant) => worker.queue(self, call, self.limit_wait(grant, deadline), *now),
        }
    }

    /// Answers a request for a window of casts.
    #[cold]
    fn grant_window(
        &self,
        id: u64,
        method: &Method,
        caller: NodeId,
        terms: CastTerms,
    ) -> Result<(), ProtocolViolation> {
        let mut answer = Answer::default();
        let window = method.gate.grant_window(Some(caller), terms, Instant::now());
        if window == 0 {
            return self.reject(id, Some(method), ReplyStatus::Draining, answer);
        }
        answer.headers.set_field(&CastWindow(window));
        self.link.answer(&answer.reply(id, self.server.load(), ReplyStatus::Done))
    }

    /// The checks that differ between the requests of a binding, apart from its gate.
    #[inline]
    fn check_request(
        &self,
        binding: &Binding,
        body_len: usize,
        remaining: Duration,
        is_ask: bool,
    ) -> Result<(), (ReplyStatus, Bytes)> {
        let limits = &self.server.limits;
        if body_len > limits.max_body {
            return Err((
                ReplyStatus::RequestTooLarge { limit: limits.max_body as u64 },
                Bytes::new(),
            ));
        }
        if remaining.is_zero() {
            return Err((ReplyStatus::Expired, Bytes::new()));
        }

        // The last slots of a peer's limit are reserved for methods with few calls, so that a hung
        // method cannot lock the peer out. `admits_peer` judges that by the gate. But on a hub or a
        // bridge, many methods share one gate, so the method's own requests are counted instead.
        let max_calls = limits.max_calls_per_peer;
        let is_light =
            || binding.is_forwarded && self.running.is_lightly_used(binding.called, max_calls);
        // A request for a window holds no slot.
        let gate = &binding.method().gate;
        if !gate.admits_peer(self.running.count(), max_calls) && !is_ask && !is_light() {
            let retry_after = PEER_LIMIT_RETRY_AFTER;
            return Err((ReplyStatus::Overloaded { retry_after }, Bytes::new()));
        }

        // A handler that panics here accepts no calls.
        let refuses = AssertUnwindSafe(|| binding.service.handler.refuses(binding.index));
        let refusal = catch_unwind(refuses).unwrap_or(Some(HandlerError::Draining));
        refusal.map_or(Ok(()), |error| Err(handler_error_reply(error)))
    }

    /// Ends the wait for a permit when the node drains, or shortly before the `deadline`.
    #[cold]
    fn limit_wait(
        &self,
        grant: BoxFuture<'static, Result<Permit, Duration>>,
        deadline: Instant,
    ) -> Grant {
        let time_left = deadline.saturating_duration_since(Instant::now());
        let queue_deadline = deadline - rejection_margin(time_left, self.link.last_round_trip());
        let drain_started = self.server.drain_started.clone();

        let wait = async move {
            tokio::select! {
                // If the wait ends just as the call gets a permit, the handler does not run.
                biased;
                () = drain_started.cancelled() => Err(ReplyStatus::Draining),
                () = sleep_until(queue_deadline) => Err(ReplyStatus::Expired),
                grant = grant => grant.map_err(|retry_after| ReplyStatus::Overloaded { retry_after }),
            }
        };
        wait.boxed()
    }

    /// Rejects a request that has no worker, or whose worker has not begun it.
    pub(in crate::rpc) fn reject(
        &self,
        id: u64,
        method: Option<&Method>,
        status: ReplyStatus,
        answer: Answer,
    ) -> Result<(), ProtocolViolation> {
        // The caller has cancelled an aborted request, which is no rejection.
        if status != ReplyStatus::Aborted {
            self.server.record_rejection(status, method);
        }
        if let (Some(method), ReplyStatus::Overloaded { .. }) = (method, status) {
            method.counters.record_overload();
        }
        self.link.answer(&answer.reply(id, self.server.load(), status))
    }

    /// The rejection status for new requests to this method on this channel, if they are being
    /// rejected.
    #[inline]
    fn draining_status(&self, method: u64) -> Option<ReplyStatus> {
        if self.server.is_draining() && !self.outlasts_drain(method) {
            Some(ReplyStatus::Draining)
        } else {
            self.closing_status()
        }
    }

    #[cold]
    fn outlasts_drain(&self, method: u64) -> bool {
        let services = self.server.services.load();
        services.find(method).is_some_and(|(service, ..)| service.handler.outlasts_drain())
    }
}

/// How long before its deadline a call with `time_left` remaining is removed from the queue.
///
/// The margin lets the caller learn in time that the call has not run. The local deadline is half
/// an RTT later than the caller's, the rejection takes the other half, and both machines may be
/// busy.
fn rejection_margin(time_left: Duration, round_trip: Duration) -> Duration {
    let slack = (time_left / 20).clamp(Duration::from_millis(2), Duration::from_millis(100));
    (round_trip * 3 / 2 + slack).min(time_left / 2)
}
