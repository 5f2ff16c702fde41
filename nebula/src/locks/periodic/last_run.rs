//! Records when each periodic job last ran: [`LastRunStore`].
//!
//! The Raft voters store the last run with the lock. They measure its age by their own clock, so
//! the clocks of the nodes that run jobs need not agree. Shared state has a copy, for the runs that
//! the voters lack: they store a limited number of jobs, accept no record once the lease has
//! expired, and may lose their data.

use std::time::Duration;

use tokio::time::{Instant, sleep, timeout};

use crate::locks::Lock;
use crate::locks::contract::{JobRun, LEASE_DURATION, time_of_day};
use crate::locks::session::LockManager;
use crate::node::Node;
use crate::state::{Key, Map};

/// Start time of each job's last finished run, in milliseconds since the Unix epoch.
const LAST_RUNS: Key<Map<String, u64>> = Key::new("nebula.jobs");
/// Interval between the warnings of a job that waits for the shared state of other nodes.
const SYNC_WARNING_INTERVAL: Duration = Duration::from_secs(5);
/// Retry delay after the voters did not respond.
const RETRY_DELAY: Duration = Duration::from_millis(200);

/// The last finished run of a job.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(super) struct LastRun {
    /// Start time in milliseconds since the Unix epoch, by its node's clock.
    started_at_ms: u64,
    /// The age of the run at the instant `measured_at`.
    age: Duration,
    measured_at: Instant,
}

impl LastRun {
    /// A run that begins now.
    pub(super) fn begin() -> Self {
        Self { started_at_ms: now_ms(), age: Duration::ZERO, measured_at: Instant::now() }
    }

    /// Time since the run started.
    pub(super) fn elapsed(&self) -> Duration {
        self.age + self.measured_at.elapsed()
    }
}

/// The last runs of the jobs of a cluster.
pub(super) struct LastRunStore {
    shared: Map<String, u64>,
}

impl LastRunStore {
    pub(super) fn new(node: &Node) -> Self {
        Self { shared: node.shared(LAST_RUNS) }
    }

    /// The last run of a job, if it has ever run. Waits until that is known, because the job would
    /// otherwise run early.
    pub(super) async fn find(
        &self,
        node: &Node,
        manager: &LockManager,
        name: &str,
    ) -> Option<LastRun> {
        let recorded = recorded_run(manager, name).await;
        // An error of `synced` means that no more state will arrive. A node that is isolated or
        // alone may never sync, and must still run its jobs.
        while recorded.is_none()
            && timeout(SYNC_WARNING_INTERVAL, self.shared.synced()).await.is_err()
            && !self.shared.contains(name)
            && !node.mesh().is_isolated()
            && node.mesh().view().nodes().len() > 1
        {
            tracing::warn!(
                target: "nebula::lock::jobs",
                job = name,
                "periodic job is waiting for the shared state that may have its last run"
            );
        }

        // Only an application that uses this object's name can have written another type.
        let shared = self.shared.get(name).unwrap_or_else(|error| {
            tracing::error!(target: "nebula::lock::jobs", job = name, %error, "cannot read the last run");
            None
        });
        let (started_at_ms, age_ms) = latest(recorded, shared, now_ms())?;
        Some(LastRun {
            started_at_ms,
            age: Duration::from_millis(age_ms),
            measured_at: Instant::now(),
        })
    }

    /// Records a run of the job that holds this lock.
    pub(super) async fn record(&self, manager: &LockManager, lock: &Lock, run: &LastRun) {
        // First, because the lease may expire during the call to the voters.
        if let Err(error) = self.shared.insert(lock.name(), run.started_at_ms) {
            tracing::debug!(
                target: "nebula::lock::jobs",
                job = lock.name(),
                %error,
                "cannot record the last run in shared state"
            );
        }

        if let Some(claim) = lock.claim() {
            let recorded = manager.voters.call_leader(LEASE_DURATION, |voters, target| {
                let ago = u64::try_from(run.elapsed().as_millis()).unwrap_or(u64::MAX);
                let run = JobRun { began: run.started_at_ms, ago };
                voters.keep_run(claim, lock.name().to_owned(), run).to(target).no_wait()
            });
            if let Err(error) = recorded.await {
                tracing::debug!(
                    target: "nebula::lock::jobs",
                    job = lock.name(),
                    %error,
                    "cannot record the last run with the Raft voters"
                );
            }
        }
    }
}

/// The last run according to the voters. Retries until they respond.
async fn recorded_run(manager: &LockManager, name: &str) -> Option<JobRun> {
    loop {
        let recorded = manager.voters.call_leader(LEASE_DURATION, |voters, target| {
            voters.last_run(name.to_owned()).to(target).no_wait()
        });
        match recorded.await {
            Ok(recorded) => return recorded,
            Err(error) => tracing::debug!(
                target: "nebula::lock::jobs",
                job = name,
                %error,
                "cannot look up the last run; retrying"
            ),
        }
        sleep(RETRY_DELAY).await;
    }
}

/// Returns the later of the runs recorded by the voters and in shared state, with its age in
/// milliseconds. `now` is used only if the voters have no record, since this node's clock may be
/// wrong.
fn latest(recorded: Option<JobRun>, shared: Option<u64>, now: u64) -> Option<(u64, u64)> {
    let Some(JobRun { began, ago }) = recorded else {
        return shared.map(|began| (began, now.saturating_sub(began)));
    };
    // A later run is only in shared state if its node lost the lock before the voters recorded it.
    let newer_by = shared.map_or(0, |shared| shared.saturating_sub(began));
    Some((began + newer_by, ago.saturating_sub(newer_by)))
}

fn now_ms() -> u64 {
    u64::try_from(time_of_day().as_millis()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn last_run_is_that_of_the_voters_unless_shared_state_has_a_later_one() {
        const HOUR: u64 = 3_600_000;
        let now = 500_000 * HOUR;
        let recorded = |began, ago| Some(JobRun { began, ago });
        for (recorded, shared, expected) in [
            (None, None, None),
            (None, Some(now - 5), Some((now - 5, 5))),
            // The clock of this node is behind, and then ahead.
            (None, Some(now + HOUR), Some((now + HOUR, 0))),
            (recorded(now + HOUR, 7), Some(now + HOUR), Some((now + HOUR, 7))),
            (recorded(now - 2 * HOUR, 7), Some(now - 2 * HOUR), Some((now - 2 * HOUR, 7))),
            (recorded(now - HOUR, HOUR), None, Some((now - HOUR, HOUR))),
            // This node's replica of the shared state is stale.
            (recorded(now - HOUR, HOUR), Some(now - 3 * HOUR), Some((now - HOUR, HOUR))),
            (recorded(now - HOUR, HOUR), Some(now - 5), Some((now - 5, 5))),
            // Shared state is stale or newer, and this node's clock is behind.
            (recorded(now + 2 * HOUR, HOUR), Some(now + HOUR), Some((now + 2 * HOUR, HOUR))),
            (
                recorded(now + 9 * HOUR, 2 * HOUR),
                Some(now - HOUR),
                Some((now + 9 * HOUR, 2 * HOUR)),
            ),
            (recorded(now + HOUR, HOUR), Some(now + 2 * HOUR - 5), Some((now + 2 * HOUR - 5, 5))),
            // Shared state is newer, and this node's clock is ahead.
            (
                recorded(now - 9 * HOUR, HOUR),
                Some(now - 8 * HOUR - 5),
                Some((now - 8 * HOUR - 5, 5)),
            ),
            (recorded(now - 9 * HOUR, 7), Some(now - 5), Some((now - 5, 0))),
        ] {
            assert_eq!(latest(recorded, shared, now), expected, "{recorded:?}, {shared:?}");
        }
    }
}
