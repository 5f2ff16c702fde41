//! When a service that is not ready gives up its locks.
//!
//! Rule: a [suspended](is_suspended) service keeps a lock only until another node waits for it.
//! It then finishes its running calls, and releases the lock.
//!
//! Yielding helps only if the waiting node is ready. A singleton's standby has not started its
//! plugins, and may be just as unready. So the lock is yielded after a delay, with exponential
//! backoff while no candidate is ready.

use std::time::Duration;

use nebula_util::backoff::Backoff;
use tokio::time::{Instant, sleep};

use super::contract::LEASE_DURATION;
use super::session::LockManager;
use crate::node::Node;
use crate::serve::instance::ServiceHandle;
use crate::serve::supervisor::lifecycle::{DesiredState, ServiceStatus};

/// How long a singleton that has served may be suspended.
const YIELD_DELAY: Duration = Duration::from_secs(15);
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Whether a service that rejects calls is merely not ready, as opposed to paused or stopped.
/// `status` does not reflect readiness, so the caller must already know that calls are rejected.
#[inline]
pub(crate) fn is_suspended(status: &ServiceStatus) -> bool {
    status.accepts_calls() && status.admin == DesiredState::Active
}

/// The backoff of one candidate for a singleton.
#[derive(Debug, Default)]
pub(super) struct YieldBackoff {
    /// How often the service has yielded since it was last ready.
    yields: u32,
}

impl YieldBackoff {
    /// Waits until the service, which has just got its lock, must yield it.
    pub(super) async fn must_yield(&mut self, node: &Node, service: &ServiceHandle) {
        // Until it is first ready, the service gets its start timeout, doubled for each earlier
        // yield. The backoff has no cap, so that even a very long warm-up eventually completes.
        let warm_up = Backoff::new(service.start_timeout().max(YIELD_DELAY), Duration::MAX);
        let mut delay = warm_up.delay(self.yields);

        let is_unready = || !service.accepts_calls() && is_suspended(&service.status());
        let mut suspended_since = Instant::now();
        loop {
            sleep(CHECK_INTERVAL).await;
            if service.accepts_calls() {
                (self.yields, delay) = (0, YIELD_DELAY);
            }

            if !is_unready() {
                suspended_since = Instant::now();
            } else if suspended_since.elapsed() >= delay
                && has_waiter(node, service.name()).await
                // The service may have become ready during the query.
                && is_unready()
            {
                self.yields = self.yields.saturating_add(1);
                return;
            }
        }
    }
}

/// Whether a request may be waiting for a lock that this node holds.
async fn has_waiter(node: &Node, name: &str) -> bool {
    let voters = &LockManager::for_node(node).voters;
    let held = voters.call_leader(LEASE_DURATION, |voters, to| voters.held().to(to).no_wait());
    // Without the voters, no other node could take the lock, and this node is about to lose it.
    held.await.is_ok_and(|held| held.iter().any(|lock| lock.name == name && lock.waiting > 0))
}
