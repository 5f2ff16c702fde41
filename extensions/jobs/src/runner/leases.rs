//! Renews the leases of a runner's jobs in batches, from their claim until their results are stored.
//!
//! Renewal runs apart from the attempts, so a handler that blocks its thread keeps its lease.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use nebula::extend::util::{Discard as _, Mutex};
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, timeout, timeout_at};

use crate::id::JobId;
use crate::policy::limits::RETRY_DELAY;
use crate::policy::retry::LEASE_MARGIN;
use crate::queue::Queue;
use crate::store::types::{Renewal, Token};

/// How often the leases are examined.
const CHECK_INTERVAL: Duration = Duration::from_millis(200);
const MAX_RENEWAL_INTERVAL: Duration = Duration::from_secs(3);

pub(super) struct Lease {
    id: JobId,
    token: Token,
    duration: Duration,
    /// When the last renewal was requested: a lower bound for its start in the database. `None`
    /// once the token is invalid.
    renewed_at: Mutex<Option<Instant>>,
    changed: Notify,
}

#[derive(Clone, Copy, Eq, PartialEq)]
pub(super) enum LeaseLoss {
    /// The job was cancelled, removed or claimed by another runner.
    Revoked,
    Expired,
}

impl Lease {
    /// Whether a call can start without a renewal.
    pub(super) fn is_fresh(&self) -> bool {
        self.renewed_at.lock().is_some_and(|renewed_at| renewed_at.elapsed() <= LEASE_MARGIN / 2)
    }

    /// Waits for a renewal that is requested after `time`.
    pub(super) async fn renewed_after(&self, time: Instant) -> Result<(), LeaseLoss> {
        while self.renewed_at.lock().ok_or(LeaseLoss::Revoked)? < time {
            self.changed.notified().await;
        }
        Ok(())
    }

    /// Returns when the call must be cancelled.
    pub(super) async fn lost(&self) -> LeaseLoss {
        loop {
            let Some(renewed_at) = *self.renewed_at.lock() else { return LeaseLoss::Revoked };
            let deadline = renewed_at + self.duration - LEASE_MARGIN / 2;
            if Instant::now() >= deadline {
                return LeaseLoss::Expired;
            }
            timeout_at(deadline, self.changed.notified())
                .await
                .discard("the loop checks the clock");
        }
    }

    /// The lease's age as a multiple of its renewal interval.
    fn staleness(&self) -> Option<f64> {
        let interval = MAX_RENEWAL_INTERVAL.min(self.duration / 5);
        Some(self.renewed_at.lock().as_ref()?.elapsed().div_duration_f64(interval))
    }
}

#[derive(Default)]
pub(super) struct Leases {
    held: Mutex<HashMap<Token, Arc<Lease>>>,
    added: Notify,
    renewal_requested: Notify,
    is_waiting_for_database: AtomicBool,
}

impl Leases {
    pub(super) fn add(
        &self,
        id: JobId,
        token: Token,
        duration: Duration,
        requested_at: Instant,
    ) -> Arc<Lease> {
        let renewed_at = Mutex::new(Some(requested_at));
        let changed = Notify::new();
        let lease = Arc::new(Lease { id, token, duration, renewed_at, changed });
        self.held.lock().insert(token, Arc::clone(&lease));
        self.added.notify_one();
        lease
    }

    pub(super) fn remove(&self, tokens: impl Iterator<Item = Token>) {
        let mut held = self.held.lock();
        tokens.for_each(|token| drop(held.remove(&token)));
    }

    pub(super) fn count(&self) -> usize {
        self.held.lock().len()
    }

    /// Renews all leases now, which also finds those that are revoked.
    pub(super) fn renew_now(&self) {
        self.renewal_requested.notify_one();
    }

    /// Whether a renewal is in flight or has failed, so that an expiry is the database's fault.
    pub(super) fn is_waiting_for_database(&self) -> bool {
        self.is_waiting_for_database.load(Relaxed)
    }

    /// Never returns.
    pub(super) async fn renew_periodically(&self, queue: &Queue) {
        loop {
            while self.held.lock().is_empty() {
                self.added.notified().await;
            }

            let is_requested =
                timeout(CHECK_INTERVAL, self.renewal_requested.notified()).await.is_ok();
            let mut due = Vec::from_iter(self.held.lock().values().cloned());
            if !is_requested && due.iter().all(|lease| lease.staleness() < Some(1.0)) {
                continue;
            }

            // Leases that are nearly due join in, so that they stay in one batch.
            due.retain(|lease| lease.staleness().is_some_and(|age| is_requested || age >= 0.5));
            if !due.is_empty() {
                self.renew(queue, &due).await;
            }
        }
    }

    async fn renew(&self, queue: &Queue, leases: &[Arc<Lease>]) {
        let renewal =
            |held: &Arc<Lease>| Renewal { id: held.id, token: held.token, lease: held.duration };
        let requested_at = Instant::now();
        self.is_waiting_for_database.store(true, Relaxed);
        let renewed = queue.store.renew(&Vec::from_iter(leases.iter().map(renewal))).await;
        queue.record("renew leases", &renewed);
        let Ok(renewed) = renewed.map(HashMap::<Token, bool>::from_iter) else {
            return sleep(RETRY_DELAY).await;
        };

        for lease in leases {
            if let Some(is_valid) = renewed.get(&lease.token) {
                *lease.renewed_at.lock() = is_valid.then_some(requested_at);
                lease.changed.notify_one();
            }
        }
        self.is_waiting_for_database.store(false, Relaxed);
    }
}
