//! Admits or rejects incoming requests, and counts rejections by reason.
//!
//! One [`RpcServer`] holds the services and counters that all connections share, and does not
//! depend on a mesh. The reader task of each connection passes its requests to
//! `Channel::on_request` below, which runs the checks that can reject a request before its handler
//! starts. An admitted request becomes an `IncomingCall` (`call.rs`), which runs the handler and
//! sends the reply.
//!
//! A *leaf* is a node that reaches the cluster through one member, its *hub*. Hubs, and *bridges*
//! between clusters, forward calls instead of serving them. A call from or to a leaf is signed by
//! its *origin*, which need not be the peer that delivers it.

mod call;
pub(crate) mod error_reply;
pub(crate) mod polls;
mod signed;
pub(super) mod task_pool;

use std::collections::BTreeMap;
use std::fmt;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::sync::atomic::Ordering::{self, Relaxed};
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize};
use std::time::Duration;

use arc_swap::ArcSwap;
use bytes::Bytes;
use nebula_util::collect::CollectMap as _;
use nebula_util::sync::Mutex;
use tokio::sync::Notify;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use self::call::IncomingCall;
use self::error_reply::handler_error_reply;
use super::Method;
use super::activity::Activity;
use super::logic::service_table::ServiceTable;
use super::signed::{CallVerifier, DELIVER, Origin};
use crate::io::CallSpawner;
use crate::limits::{LANE_THRESHOLD, Limits, MAX_TIME_LEFT};
use crate::rpc::admission::Admission;
use crate::rpc::channel::Channel;
use crate::rpc::{Answer, CallControl, Caller, DeadlineBudget, HandlerError, Incoming, Service};
use crate::transport::link::ProtocolViolation;
use crate::trust::store::TrustStore;
use crate::util::log_throttle::PeerLogThrottle;
use crate::wire::{Message, ReplyStatus};

/// Serves incoming requests from all peers. Holds the node's services, limits and counters.
pub(crate) struct RpcServer {
    pub(crate) limits: Limits,
    /// A replaced table may hold the last reference to an application's handler, so it must be
    /// dropped while no lock is held.
    pub(crate) services: ArcSwap<ServiceTable>,
    pub(crate) rejections: RejectionCounters,
    /// The number of requests rejected before their method was known.
    pub(crate) rejected_without_method: AtomicU64,
    /// Set by all channels, also for outgoing calls.
    pub(crate) activity: Activity,
    /// Rate-limits log lines about peers.
    pub(super) log: Arc<PeerLogThrottle>,
    pub(super) trust: Arc<TrustStore>,
    pub(crate) verifier: CallVerifier,
    executor: CallSpawner,
    /// Running and queued requests of peers.
    serving: AtomicUsize,
    /// Notified when the last request finishes, once `is_idle_awaited` is set.
    idle: Notify,
    is_idle_awaited: AtomicBool,
    draining: AtomicBool,
    /// Cancelled when `draining` is set, to wake queued requests.
    drain_started: CancellationToken,
    /// Cancelled when the node stops, for the handlers that outlive their connection.
    pub(crate) stopped: CancellationToken,
    /// Until when a draining node waits for lost peers; `None` means indefinitely.
    lost_peer_deadline: Mutex<Option<Instant>>,
}

impl RpcServer {
    pub(crate) fn new(
        limits: Limits,
        services: ServiceTable,
        executor: CallSpawner,
        log: Arc<PeerLogThrottle>,
        trust: Arc<TrustStore>,
        verifier: CallVerifier,
    ) -> Self {
        Self {
            limits,
            services: ArcSwap::from_pointee(services),
            rejections: RejectionCounters::default(),
            rejected_without_method: AtomicU64::new(0),
            activity: Activity::default(),
            log,
            trust,
            verifier,
            executor,
            serving: AtomicUsize::new(0),
            idle: Notify::new(),
            is_idle_awaited: AtomicBool::new(false),
            draining: AtomicBool::new(false),
            drain_started: CancellationToken::new(),
            stopped: CancellationToken::new(),
            lost_peer_deadline: Mutex::default(),
        }
    }

    /// The number of running and queued incoming requests.
    pub(crate) fn serving(&self) -> usize {
        self.serving.load(Ordering::SeqCst)
    }

    /// Waits until no incoming request is running or queued.
    pub(crate) async fn idle(&self) {
        self.is_idle_awaited.store(true, Ordering::SeqCst);
        loop {
            let idle = self.idle.notified();
            if self.serving() == 0 {
                return;
            }
            idle.await;
        }
    }

    /// Rejects new and queued requests from now on. Returns false if it was already draining.
    pub(crate) fn drain(&self) -> bool {
        let was_draining = self.draining.swap(true, Ordering::SeqCst);
        self.drain_started.cancel();
        !was_draining
    }

    /// Whether new requests are rejected.
    pub(crate) fn is_draining(&self) -> bool {
        self.draining.load(Ordering::SeqCst)
    }

    /// Sets until when a draining node waits for lost peers, unless an earlier deadline is set.
    pub(crate) fn limit_wait_for_lost_peers(&self, deadline: Instant) {
        let mut current = self.lost_peer_deadline.lock();
        *current = Some(current.map_or(deadline, |current| current.min(deadline)));
    }

    /// Whether the deadline of `limit_wait_for_lost_peers` is still ahead, or not set.
    pub(crate) fn waits_for_lost_peers(&self) -> bool {
        self.lost_peer_deadline.lock().is_none_or(|deadline| Instant::now() < deadline)
    }

    /// Counts a request that is rejected before its handler runs.
    pub(super) fn record_rejection(&self, status: ReplyStatus, method: Option<&Method>) {
        match method {
            Some(method) => method.counters.record_rejection(),
            None => drop(self.rejected_without_method.fetch_add(1, Ordering::Relaxed)),
        }
        self.rejections.record(status);
    }

    /// The number of running and queued requests, as reported in every reply.
    fn load(&self) -> u16 {
        u16::try_from(self.serving.load(Ordering::Relaxed)).unwrap_or(u16::MAX)
    }
}

impl fmt::Debug for RpcServer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("RpcServer").field("serving", &self.serving).finish_non_exhaustive()
    }
}

/// The retry delay for a peer that exceeds the per-peer call limit.
const PEER_LIMIT_RETRY_AFTER: Duration = Duration::from_millis(50);

impl Channel {
    /// Runs a [`Message::Request`] of the peer, or rejects it with a reason. `now` is the reader's
    /// cached time, which is updated if the handler is polled here.
    #[inline]
    pub(super) fn on_request(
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
    fn admit_request(
        self: &Arc<Self>,
        request: Message,
        origin: Option<Arc<Origin>>,
        now: &mut Instant,
    ) -> Result<(), ProtocolViolation> {
        let Message::Request {
            id,
            method,
            key,
            remaining,
            extension_budget,
            extensions,
            headers,
            body,
        } = request
        else {
            return Ok(());
        };

        // Each check below rejects the request before its handler runs.
        let reject = |status| self.reject(id, None, status, Answer::default());
        let server = &*self.server;
        // On a dedicated stream, a request can arrive after its cancellation.
        if self.running.take_cancelled(id) {
            return Ok(());
        }
        if let Some(status) = self.draining_status(method) {
            return reject(status);
        }

        let services = server.services.load();
        let Some((service, method_index, method)) = services.find(method) else {
            return reject(ReplyStatus::UnknownMethod);
        };
        // From here on, rejections also count in the method's statistics.
        let reject = |status| self.reject(id, Some(method), status, Answer::default());

        let (caller, authorized) = match &origin {
            None => (self.link.peer.id, self.authorize(&services, service, method)),
            Some(origin) => (origin.principal.node, self.authorize_origin(origin, service, method)),
        };
        if let Err(reason) = authorized {
            let (status, body) = handler_error_reply(HandlerError::Denied(reason));
            return self.reject(id, Some(method), status, body.into());
        }

        // The caller may send the signature hash of the method, an earlier one, or the hash of its
        // types. A hub or bridge leaves this check to the node that serves the call.
        if method.key != key && !method.more_keys.contains(&key) {
            let type_fingerprint = types_key(service, method_index);
            if type_fingerprint != Some(key) && !service.handler.passes_calls_on() {
                return reject(ReplyStatus::Incompatible {
                    theirs: type_fingerprint.unwrap_or(method.key),
                });
            }
        }

        if body.len() > server.limits.max_body {
            let limit = server.limits.max_body as u64;
            return reject(ReplyStatus::RequestTooLarge { limit });
        }
        if remaining.is_zero() {
            return reject(ReplyStatus::Expired);
        }

        let max_calls = server.limits.max_calls_per_peer;
        // The last slots of a peer's limit are reserved for methods with few calls, so that a hung
        // method cannot lock the peer out. `admits_peer` judges that by the gate. But on a hub or a
        // bridge, many methods share one gate, so the method's own requests are counted instead.
        let is_light = || {
            service.handler.passes_calls_on()
                && self.running.is_lightly_used((method.id, key), max_calls)
        };
        if !method.gate.admits_peer(self.running.count(), max_calls) && !is_light() {
            return reject(ReplyStatus::Overloaded { retry_after: PEER_LIMIT_RETRY_AFTER });
        }

        if let Some(error) = rejection(service, method_index) {
            let (status, body) = handler_error_reply(error);
            return self.reject(id, Some(method), status, body.into());
        }

        // The flow groups calls for fair load shedding. A prefix of its id identifies the caller.
        let flow = || {
            let node = caller.as_bytes().first_chunk().copied().unwrap_or_default();
            method.gate.flow(method.id, u64::from_le_bytes(node), &headers)
        };
        let admission = match method.gate.admit(|| (flow(), remaining)) {
            Admission::Rejected(retry_after) => {
                return reject(ReplyStatus::Overloaded { retry_after });
            }
            admission => admission,
        };

        // The deadline is computed with the local clock, and an excessive timeout is capped.
        let deadline = *now + remaining.min(MAX_TIME_LEFT);
        let control = CallControl::remote(
            DeadlineBudget::new(deadline, extension_budget, extensions),
            &self.link,
            id,
            *now,
            origin,
        );
        let caller = Caller { node: caller };

        // A small body shares the whole read buffer, which must not stay alive while the call is
        // queued.
        let must_copy = matches!(admission, Admission::Queued(_)) && body.len() <= LANE_THRESHOLD;
        let body = if must_copy { Bytes::copy_from_slice(&body) } else { body };

        let incoming =
            Incoming { method: method_index, body, headers, caller, lease: control.clone() };
        let call = IncomingCall::new(self.clone(), id, method.id, key, control);

        if let Some(status) = self.draining_status(method.id) {
            // The node or the connection started draining before this call was counted.
            call.reject(status, Some(method));
            return Ok(());
        }

        match admission {
            Admission::Admitted(permit) => call.start(self, service, method, incoming, permit, now),
            Admission::Queued(permit_grant) => call.queue(self, service, incoming, permit_grant),
            // A rejection has already returned above.
            Admission::Rejected(_) => Ok(()),
        }
    }

    /// Rejects a request before it starts.
    pub(super) fn reject(
        &self,
        id: u64,
        method: Option<&Method>,
        status: ReplyStatus,
        answer: Answer,
    ) -> Result<(), ProtocolViolation> {
        self.server.record_rejection(status, method);
        if let (Some(method), ReplyStatus::Overloaded { .. }) = (method, status) {
            method.counters.record_overload();
        }
        self.link.answer(&answer.reply(id, self.server.load(), status))
    }

    /// The rejection status for new requests to this method on this channel, if they are being
    /// rejected.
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

/// The hash of the method's types, which callers may send instead of its signature hash. `None` if
/// the handler has none or panics.
pub(crate) fn types_key(service: &Service, method: usize) -> Option<[u8; 8]> {
    catch_unwind(AssertUnwindSafe(|| service.handler.types_key(method))).unwrap_or(None)
}

/// The error with which the service currently rejects calls to this method, if any. If the handler
/// panics, calls are rejected.
fn rejection(service: &Service, method: usize) -> Option<HandlerError> {
    catch_unwind(AssertUnwindSafe(|| service.handler.refuses(method)))
        .unwrap_or(Some(HandlerError::Draining))
}

/// All values that [`reason`] returns.
const REASONS: [&str; 8] = [
    "overloaded",
    "draining",
    "not_served",
    "incompatible",
    "denied",
    "too_large",
    "expired",
    "malformed",
];

/// A counter for each reason.
#[derive(Debug)]
pub(crate) struct RejectionCounters(BTreeMap<&'static str, AtomicU64>);

impl RejectionCounters {
    /// Counts a reply with this status, if it means that the request has not run.
    pub(crate) fn record(&self, status: ReplyStatus) {
        if let Some(count) = reason(status).and_then(|reason| self.0.get(reason)) {
            count.fetch_add(1, Relaxed);
        }
    }

    pub(crate) fn read(&self) -> BTreeMap<&'static str, u64> {
        self.0.iter().map(|(reason, count)| (*reason, count.load(Relaxed))).collect_map()
    }
}

impl Default for RejectionCounters {
    fn default() -> Self {
        Self(REASONS.into_iter().map(|reason| (reason, AtomicU64::new(0))).collect())
    }
}

/// The metric label of the reason why a call has not run.
fn reason(status: ReplyStatus) -> Option<&'static str> {
    Some(match status {
        ReplyStatus::Overloaded { .. } => "overloaded",
        ReplyStatus::Draining | ReplyStatus::Replaced | ReplyStatus::CallerDeclaredDead => {
            "draining"
        }
        ReplyStatus::UnknownMethod => "not_served",
        ReplyStatus::Incompatible { .. } => "incompatible",
        ReplyStatus::Denied => "denied",
        ReplyStatus::RequestTooLarge { .. } => "too_large",
        ReplyStatus::Expired => "expired",
        ReplyStatus::Malformed => "malformed",
        ReplyStatus::Done
        | ReplyStatus::ReplyTooLarge { .. }
        | ReplyStatus::Panicked
        | ReplyStatus::Aborted
        | ReplyStatus::ReplyUnwritable
        | ReplyStatus::Overran
        | ReplyStatus::InputUnreadable
        | ReplyStatus::OutcomeUnknown
        | ReplyStatus::Idle => return None,
    })
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn rejection_counters_count_requests_by_reason() {
        let counters = RejectionCounters::default();
        let statuses = [
            ReplyStatus::Overloaded { retry_after: Duration::ZERO },
            ReplyStatus::Draining,
            ReplyStatus::Replaced,
            ReplyStatus::CallerDeclaredDead,
            ReplyStatus::UnknownMethod,
            ReplyStatus::Incompatible { theirs: [0; 8] },
            ReplyStatus::Denied,
            ReplyStatus::RequestTooLarge { limit: 1 },
            ReplyStatus::Expired,
            ReplyStatus::Malformed,
            ReplyStatus::Done,
            ReplyStatus::Panicked,
            ReplyStatus::Overran,
        ];
        statuses.into_iter().for_each(|status| counters.record(status));
        let counts = REASONS.map(|reason| (reason, if reason == "draining" { 3 } else { 1 }));
        assert_eq!(counters.read(), counts.into());
    }
}
