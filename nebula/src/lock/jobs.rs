//! Jobs that run on one node at a time, again and again: [`RecurringJob`]. They are closures under a
//! lock, unlike the stored jobs of the crate `nebula-jobs`.

use std::any::Any;
use std::future::Future;
use std::panic::AssertUnwindSafe;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures_util::FutureExt;
use nebula_supervisor::children::Outcome;
use tokio::task::AbortHandle;
use tokio::time::{Instant, sleep, timeout};

use super::contract::{JobRun, LEASE_DURATION, time_of_day};
use super::session::{LockHub, LockPurpose};
use super::{Acquire, FencingToken, Lock, LockError};
use crate::builtin::spawn;
use crate::node::Node;
use crate::shared::{Key, Map};

/// The pause after the voters did not answer.
const PAUSE: Duration = Duration::from_secs(1);
/// The runs of a job with a shorter period are not kept one by one: after a crash, the next node begins later anyway.
const MIN_KEPT_PERIOD: Duration = Duration::from_secs(1);

/// A job that runs on one node of the cluster at a time: see [`Node::every`]. Dropping this does not stop it.
#[derive(Clone, Debug)]
pub struct RecurringJob {
    task: AbortHandle,
}

impl RecurringJob {
    /// Stops it on this node. If it runs now, it is dropped at its next await. Another node goes on with it.
    pub fn stop(&self) {
        self.task.abort();
    }
}

/// Begins a job. See [`Node::every`].
pub(super) fn every<F, R>(node: &Node, name: String, period: Duration, job: F) -> RecurringJob
where
    F: Fn(FencingToken) -> R + Send + Sync + 'static,
    R: Future<Output: Outcome> + Send + 'static,
{
    let task = spawn(node, take_turns(node.clone(), name, period, job));
    RecurringJob { task: task.abort_handle() }
}

/// Runs the job whenever this node has the lock with its name, until the node stops.
async fn take_turns<F, R>(node: Node, name: String, period: Duration, job: F)
where
    F: Fn(FencingToken) -> R + Send + Sync + 'static,
    R: Future<Output: Outcome> + Send + 'static,
{
    let last_runs = LastRunStore::new(&node);
    // Without any pause, nothing else would run.
    let period = period.max(Duration::from_millis(1));
    let mut logged = None;
    while !node.mesh().is_draining() {
        let lock = match Acquire::new(&node, name.clone()).purpose(LockPurpose::Job).await {
            Ok(lock) => lock,
            Err(LockError::NodeStopped) => return,
            Err(error) => {
                // It is tried again and again, mostly with the same result.
                if logged.as_ref() != Some(&error) {
                    tracing::warn!(
                        target: "nebula::lock::jobs",
                        job = name,
                        %error,
                        "a job waits for the voters"
                    );
                    logged = Some(error);
                }
                sleep(PAUSE).await;
                continue;
            }
        };
        logged = None;
        tracing::info!(
            target: "nebula::lock::jobs",
            job = name,
            token = %lock.token(),
            "this node runs the job"
        );
        node.mesh().note_incident(macula::IncidentKind::Moved, &name, "");
        let (hub, is_running) = (LockHub::of(&node), AtomicBool::new(false));
        let runs = async {
            let _job = hub.running_jobs.token();
            let mut last = last_runs.find(&hub, &name).await;
            loop {
                let wait =
                    last.map_or(Duration::ZERO, |last| period.saturating_sub(last.elapsed()));
                tokio::select! {
                    biased;
                    () = hub.ending_jobs.cancelled() => break,
                    () = sleep(wait) => {}
                }
                // A node that stops finishes the run, and leaves the next one to others.
                if node.mesh().is_draining() {
                    break;
                }
                let begun = LastRun::begin();
                is_running.store(true, Ordering::Relaxed);
                if let Err(error) = run(&job, lock.token()).await {
                    tracing::error!(
                        target: "nebula::lock::jobs",
                        job = name,
                        error,
                        "a job failed, and runs again after its period"
                    );
                }
                is_running.store(false, Ordering::Relaxed);
                last = Some(begun);
                if period >= MIN_KEPT_PERIOD {
                    last_runs.keep(&hub, &lock, &begun).await;
                }
            }
            if let Some(last) = last {
                // The voters count the time anew, also those that were restarted since the run.
                last_runs.keep(&hub, &lock, &last).await;
            }
        };
        let is_lost = lock.hold(runs).await.is_err();
        if is_lost && is_running.into_inner() {
            tracing::warn!(
                target: "nebula::lock::jobs",
                job = name,
                "a run of the job was stopped, since this node has lost the lock: the next node repeats the run"
            );
        }
    }
}

/// Runs the job once. Returns the message of its error or panic.
async fn run<F, R>(job: &F, token: FencingToken) -> Result<(), String>
where
    F: Fn(FencingToken) -> R,
    R: Future<Output: Outcome>,
{
    // The function may panic too.
    let run = AssertUnwindSafe(async { job(token).await.into_end() }).catch_unwind();
    run.await.unwrap_or_else(|panic| Err(message(&*panic)))
}

fn message(panic: &(dyn Any + Send)) -> String {
    let text = panic.downcast_ref::<&str>().copied();
    let text = text.or_else(|| panic.downcast_ref::<String>().map(String::as_str));
    format!("it panicked: {}", text.unwrap_or("without a message"))
}

// When a job has last run: [`LastRunStore`].
//
// The voters keep it with the lock. They count the time by their own clock, so those of the nodes that run jobs need not
// agree. Shared state has it too, for nodes and voters of older releases.

/// When each job has begun its last run that ended, in milliseconds since 1970.
const LAST_RUNS: Key<Map<String, u64>> = Key::new("nebula.jobs");
/// How long a node that has just started waits for the shared state of others.
const SYNC_TIMEOUT: Duration = Duration::from_secs(5);

/// The last run of a job that has ended.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(super) struct LastRun {
    /// When it began, in milliseconds since 1970 by the clock of its node.
    time_of_day: u64,
    /// How long ago it began when this was made.
    ago: Duration,
    at: Instant,
}

impl LastRun {
    /// A run that begins now.
    pub(super) fn begin() -> Self {
        Self { time_of_day: now_ms(), ago: Duration::ZERO, at: Instant::now() }
    }

    /// How long ago it began.
    pub(super) fn elapsed(&self) -> Duration {
        self.ago + self.at.elapsed()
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

    /// The last run of a job, if it has ever run.
    pub(super) async fn find(&self, hub: &LockHub, name: &str) -> Option<LastRun> {
        let kept = match hub.voters.all_know("keep_run") {
            true => {
                let kept = hub.voters.ask(LEASE_DURATION, |voters, to| {
                    voters.last_run(name.to_owned()).to(to).no_wait()
                });
                kept.await.ok().flatten()
            }
            false => None,
        };
        if kept.is_none() {
            // Without it, the job would run at each start of its node.
            let _ = timeout(SYNC_TIMEOUT, self.shared.synced()).await;
        }
        let (time_of_day, ago) = latest(kept, self.shared.get(name), now_ms())?;
        Some(LastRun { time_of_day, ago: Duration::from_millis(ago), at: Instant::now() })
    }

    /// Keeps a run of the job whose lock this is.
    pub(super) async fn keep(&self, hub: &LockHub, lock: &Lock, run: &LastRun) {
        if let Some(claim) = lock.claim().filter(|_| hub.voters.all_know("keep_run")) {
            let kept = hub.voters.ask(LEASE_DURATION, |voters, to| {
                let ago = u64::try_from(run.elapsed().as_millis()).unwrap_or(u64::MAX);
                let run = JobRun { began: run.time_of_day, ago };
                voters.keep_run(claim, lock.name().to_owned(), run).to(to).no_wait()
            });
            if let Err(error) = kept.await {
                tracing::debug!(
                    target: "nebula::lock::jobs",
                    job = lock.name(),
                    %error,
                    "the voters do not know of the last run"
                );
            }
        }
        if let Err(error) = self.shared.insert(lock.name(), run.time_of_day) {
            tracing::debug!(
                target: "nebula::lock::jobs",
                job = lock.name(),
                %error,
                "other nodes do not know of the last run"
            );
        }
    }
}

/// The run that began last, and how many milliseconds ago, of the one that the voters have kept and the one in shared
/// state. `now` counts only if the voters have none, since the clock of this node may be wrong.
fn latest(kept: Option<JobRun>, shared: Option<u64>, now: u64) -> Option<(u64, u64)> {
    let kept = kept.filter(|_| !cfg!(mutant = "clock_of_another_node"));
    let Some(JobRun { began, ago }) = kept else {
        return shared.map(|began| (began, now.saturating_sub(began)));
    };
    // A node of an older release may have run the job since then, of which the voters do not know.
    let later = shared.map_or(0, |shared| shared.saturating_sub(began));
    Some((began + later, ago.saturating_sub(later)))
}

fn now_ms() -> u64 {
    u64::try_from(time_of_day().as_millis()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn last_run_is_that_of_the_voters_unless_an_older_release_has_run_the_job_since() {
        const HOUR: u64 = 3_600_000;
        let now = 500_000 * HOUR;
        let kept = |began, ago| Some(JobRun { began, ago });
        for (kept, shared, expected) in [
            (None, None, None),
            (None, Some(now - 5), Some((now - 5, 5))),
            // The clock of this node is behind, and then ahead.
            (None, Some(now + HOUR), Some((now + HOUR, 0))),
            (kept(now + HOUR, 7), Some(now + HOUR), Some((now + HOUR, 7))),
            (kept(now - 2 * HOUR, 7), Some(now - 2 * HOUR), Some((now - 2 * HOUR, 7))),
            (kept(now - HOUR, HOUR), None, Some((now - HOUR, HOUR))),
            // This node does not have the last change yet.
            (kept(now - HOUR, HOUR), Some(now - 3 * HOUR), Some((now - HOUR, HOUR))),
            (kept(now - HOUR, HOUR), Some(now - 5), Some((now - 5, 5))),
            // The same while the clock of this node is behind.
            (kept(now + 2 * HOUR, HOUR), Some(now + HOUR), Some((now + 2 * HOUR, HOUR))),
            (kept(now + 9 * HOUR, 2 * HOUR), Some(now - HOUR), Some((now + 9 * HOUR, 2 * HOUR))),
            (kept(now + HOUR, HOUR), Some(now + 2 * HOUR - 5), Some((now + 2 * HOUR - 5, 5))),
            // Ahead.
            (kept(now - 9 * HOUR, HOUR), Some(now - 8 * HOUR - 5), Some((now - 8 * HOUR - 5, 5))),
            (kept(now - 9 * HOUR, 7), Some(now - 5), Some((now - 5, 0))),
        ] {
            assert_eq!(latest(kept, shared, now), expected, "{kept:?}, {shared:?}");
        }
    }
}
