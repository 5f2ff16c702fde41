//! Serves the requests of peers.
//!
//! One [`RpcServer`] holds the services and counters that all connections share, and does not
//! depend on a mesh. A request passes these files:
//!
//! | file | responsibility |
//! |---|---|
//! | `admit` | on the connection's reader: starts, queues or rejects the request |
//! | `binding` | the checks that a connection makes once per method |
//! | `worker` | polls the handler: first on the reader, and then in its `task` |
//! | `reply` | sends the request's one reply |
//! | `books` | the connection's running requests, their deadlines, and its idle workers |
//!
//! A *leaf* is a node that reaches the cluster through one member, its *hub*. Hubs, and *bridges*
//! between clusters, forward calls instead of serving them. A call from or to a leaf is signed by
//! its *origin*, which need not be the peer that delivers it.

mod admit;
mod binding;
pub(super) mod books;
pub(crate) mod error_reply;
pub(crate) mod polls;
mod reply;
mod signed;
mod task;
mod worker;

use std::collections::BTreeMap;
use std::fmt;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::sync::atomic::Ordering::{self, Relaxed};
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize};

use arc_swap::ArcSwap;
use nebula_util::collect::CollectMap as _;
use nebula_util::sync::Mutex;
use tokio::sync::Notify;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use self::books::Timer;
use self::worker::Worker;
use super::activity::Activity;
use super::logic::service_table::ServiceTable;
use super::signed::CallVerifier;
use super::{Method, Service};
use crate::io::CallSpawner;
use crate::limits::Limits;
use crate::rpc::channel::Channel;
use crate::trust::store::TrustStore;
use crate::util::log_throttle::PeerLogThrottle;
use crate::wire::ReplyStatus;

/// Serves incoming requests from all peers. Holds the node's services, limits and counters.
pub(crate) struct RpcServer {
    pub(crate) limits: Limits,
    /// A replaced table may hold the last reference to an application's handler, so it must be
    /// dropped while no lock is held.
    pub(crate) services: ArcSwap<ServiceTable>,
    /// The version of `services`, which is cheaper to read.
    services_version: AtomicU64,
    /// Tells the connections to drop their bindings, which keep handlers alive.
    pub(super) services_changed: Notify,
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
            services_version: AtomicU64::new(services.version),
            services: ArcSwap::from_pointee(services),
            services_changed: Notify::new(),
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

    /// Replaces the services, and returns the previous table.
    pub(crate) fn replace_services(&self, services: Arc<ServiceTable>) -> Arc<ServiceTable> {
        let version = services.version;
        let previous = self.services.swap(services);
        self.services_version.store(version, Ordering::Release);
        self.services_changed.notify_waiters();
        previous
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

impl Channel {
    /// Counts a request as running, on this connection and on the node.
    #[inline]
    fn begin_serving(&self) {
        self.server.serving.fetch_add(1, Ordering::SeqCst);
        self.running.add();
        self.record_call();
    }

    /// Counts a request as finished. Call this after sending its reply, which a graceful close
    /// could otherwise overtake.
    #[inline]
    fn end_serving(&self) {
        self.running.remove();
        let server = &self.server;
        if server.serving.fetch_sub(1, Ordering::SeqCst) == 1
            && server.is_idle_awaited.load(Ordering::SeqCst)
        {
            server.idle.notify_waiters();
        }
    }

    /// Unregisters the request `finished`, and keeps its worker if the binding is of further use.
    #[inline]
    fn release(&self, worker: Box<Worker>, finished: Option<u64>, now: Instant) {
        if worker.binding.is_current(self) {
            self.adjust(self.running.release(worker, finished, now));
        } else if let Some(id) = finished {
            self.unregister(id);
        }
    }

    fn unregister(&self, id: u64) {
        self.running.unregister(id);

        // The timer of a closed connection stops with its last call.
        if self.link.is_closed() {
            self.adjust(Timer::Earlier);
        }
    }

    #[inline]
    fn adjust(&self, timer: Timer) {
        if timer == Timer::Earlier {
            self.rescheduled.notify_one();
        }
    }
}

/// The hash of the method's types, which callers may send instead of its signature hash. `None` if
/// the handler has none or panics.
pub(crate) fn types_key(service: &Service, method: usize) -> Option<[u8; 8]> {
    catch_unwind(AssertUnwindSafe(|| service.handler.types_key(method))).unwrap_or(None)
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
        | ReplyStatus::TimedOut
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
            ReplyStatus::Aborted,
            ReplyStatus::TimedOut,
        ];
        statuses.into_iter().for_each(|status| counters.record(status));
        let counts = REASONS.map(|reason| (reason, if reason == "draining" { 3 } else { 1 }));
        assert_eq!(counters.read(), counts.into());
    }
}
