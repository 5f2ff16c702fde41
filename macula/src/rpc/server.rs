//! Handles the requests of peers. The server is shared by all connections, and needs no mesh.

mod call;
pub(crate) mod polls;
mod request;

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};

use arc_swap::ArcSwap;
use tokio::sync::Notify;
use tokio_util::sync::CancellationToken;

use super::Method;
use super::rejections::RejectionCounters;
use super::services::ServiceTable;
use crate::io::CallSpawner;
use crate::limits::Limits;
use crate::util::log_throttle::LogThrottle;
use crate::wire::ReplyStatus;

/// Serves the requests of all peers of a node: its services, its limits and its counters.
pub(crate) struct RpcServer {
    pub(crate) limits: Limits,
    /// A replaced table may hold the last reference to a handler of the application, so it must be
    /// dropped when nothing is locked.
    pub(crate) services: ArcSwap<ServiceTable>,
    pub(crate) rejections: RejectionCounters,
    /// The number of requests that were refused before their method was known.
    pub(crate) refused: AtomicU64,
    /// Limits what is logged about peers.
    pub(super) log: Arc<LogThrottle>,
    executor: CallSpawner,
    /// Running and queued requests of peers.
    serving: AtomicUsize,
    /// Notified when the last request has ended.
    idle: Notify,
    draining: AtomicBool,
    /// Cancelled when `draining` is set, for the requests that wait.
    drains: CancellationToken,
}

impl RpcServer {
    pub(crate) fn new(
        limits: Limits,
        services: ServiceTable,
        executor: CallSpawner,
        log: Arc<LogThrottle>,
    ) -> Self {
        Self {
            limits,
            services: ArcSwap::from_pointee(services),
            rejections: RejectionCounters::default(),
            refused: AtomicU64::new(0),
            log,
            executor,
            serving: AtomicUsize::new(0),
            idle: Notify::new(),
            draining: AtomicBool::new(false),
            drains: CancellationToken::new(),
        }
    }

    /// The number of requests of peers that run or wait here.
    pub(crate) fn serving(&self) -> usize {
        self.serving.load(Ordering::SeqCst)
    }

    /// Waits until no request of a peer runs or waits here.
    pub(crate) async fn idle(&self) {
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
        self.drains.cancel();
        !was_draining
    }

    /// Whether new requests are rejected.
    pub(crate) fn is_draining(&self) -> bool {
        self.draining.load(Ordering::SeqCst)
    }

    /// Counts a request that is refused before its handler runs.
    pub(super) fn note_refused(&self, status: ReplyStatus, method: Option<&Method>) {
        match method {
            Some(method) => method.counters.note_refused(),
            None => drop(self.refused.fetch_add(1, Ordering::Relaxed)),
        }
        self.rejections.note(status);
    }

    /// The number of running and queued requests, which every reply contains.
    fn load(&self) -> u16 {
        u16::try_from(self.serving.load(Ordering::Relaxed)).unwrap_or(u16::MAX)
    }
}

impl fmt::Debug for RpcServer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("RpcServer").field("serving", &self.serving).finish_non_exhaustive()
    }
}
