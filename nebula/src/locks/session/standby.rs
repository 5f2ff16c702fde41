//! How periodic jobs on standby nodes wait for their locks: [`Standby`].
//!
//! For each job, all nodes but one wait for the lock indefinitely. To leave queue capacity for
//! other locks, a node queues only a few requests at the voters. For its other jobs, it polls for
//! free locks with a single call.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use nebula_util::discard::Discard as _;
use nebula_util::sync::Mutex;
use tokio::sync::{Notify, Semaphore, SemaphorePermit, oneshot};
use tokio::time::sleep;

use super::voters::VoterClient;
use crate::locks::contract::{LEASE_DURATION, MAX_COUNT, MAX_WAITING};

/// Maximum number of a node's jobs that wait in the voters' queues.
const MAX_QUEUED: usize = 8;
const _: () = assert!(MAX_QUEUED * MAX_COUNT < MAX_WAITING);
/// Names that are added within this window are batched into one call.
const BATCH_WINDOW: Duration = Duration::from_millis(20);
/// Retry delay after the voters did not respond.
const RETRY_DELAY: Duration = Duration::from_millis(200);

/// The jobs of a node that do not hold their locks.
pub(in crate::locks) struct Standby {
    /// One permit for each request that may queue.
    permits: Semaphore,
    /// The jobs that have no permit, by the names of their locks.
    unqueued: Mutex<BTreeMap<Arc<str>, Vec<oneshot::Sender<()>>>>,
    job_added: Notify,
}

/// How a job may request its lock: by queueing, or by try-lock.
pub(in crate::locks) enum AcquireMode<'s> {
    /// The request joins the lock's queue.
    Queue { _permit: SemaphorePermit<'s> },
    /// The lock was just reported free. The request does not queue if the lock is now held.
    Try,
}

impl Standby {
    pub(in crate::locks) fn new() -> Self {
        Self {
            permits: Semaphore::new(MAX_QUEUED),
            unqueued: Mutex::default(),
            job_added: Notify::new(),
        }
    }

    /// Waits until a job may request its lock.
    pub(in crate::locks) async fn acquire_mode(&self, name: &Arc<str>) -> AcquireMode<'_> {
        let unqueued = async {
            let (sender, woken) = oneshot::channel();
            self.unqueued.lock().entry(Arc::clone(name)).or_default().push(sender);
            self.job_added.notify_one();
            woken.await
        };
        tokio::select! {
            biased;
            Ok(_permit) = self.permits.acquire() => AcquireMode::Queue { _permit },
            Ok(()) = unqueued => AcquireMode::Try,
        }
    }

    /// Polls the voters for the locks of jobs without a permit. Never returns.
    pub(in crate::locks) async fn poll_free_locks(&self, voters: &VoterClient) {
        loop {
            let names = self.names();
            let batch_ready = async {
                self.job_added.notified().await;
                sleep(BATCH_WINDOW).await;
            };
            if names.is_empty() {
                batch_ready.await;
                continue;
            }

            let free = voters.call_leader(LEASE_DURATION, |voters, target| {
                voters.free_locks(names.clone()).to(target).no_wait()
            });
            tokio::select! {
                () = batch_ready => {}
                free = free => match free {
                    Ok(free) => self.wake_jobs(&free),
                    Err(error) => {
                        tracing::debug!(
                            target: "nebula::lock::standby",
                            %error,
                            "cannot query the Raft voters for free locks"
                        );
                        sleep(RETRY_DELAY).await;
                    }
                },
            }
        }
    }

    /// Wakes each unqueued job whose lock appears in `claims`, the voters' list of this node's
    /// claims. Such a lock was acquired by an abandoned request.
    pub(in crate::locks) fn wake_claimed(&self, claims: &[(String, u64)]) {
        self.wake_jobs(claims.iter().map(|(name, _)| name));
    }

    /// The lock names of the unqueued jobs that are still waiting.
    fn names(&self) -> Vec<String> {
        let mut unqueued = self.unqueued.lock();
        unqueued.retain(|_, waiting| {
            waiting.retain(|sender| !sender.is_closed());
            !waiting.is_empty()
        });
        unqueued.keys().map(ToString::to_string).collect()
    }

    fn wake_jobs<'n>(&self, names: impl IntoIterator<Item = &'n String>) {
        let mut unqueued = self.unqueued.lock();
        for sender in names.into_iter().filter_map(|name| unqueued.remove(&**name)).flatten() {
            sender.send(()).discard("the job has obtained a permit, or was stopped");
        }
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;

    use futures_util::FutureExt as _;

    use super::*;

    #[test]
    fn unqueued_job_asks_again_when_the_voters_list_its_lock_for_this_node() {
        let (standby, name) = (Standby::new(), Arc::from("report"));
        let _queued = standby.permits.try_acquire_many(MAX_QUEUED as u32).unwrap();
        let mut mode = pin!(standby.acquire_mode(&name));
        assert!(mode.as_mut().now_or_never().is_none());
        standby.wake_claimed(&[("another".into(), 1)]);
        assert!(mode.as_mut().now_or_never().is_none());
        standby.wake_claimed(&[("report".into(), 2)]);
        assert!(matches!(mode.now_or_never(), Some(AcquireMode::Try)));
    }
}
