//! Periodic jobs, which run on one node at a time: [`RecurringJob`]. They are closures under a
//! lock, unlike the background jobs of `nebula-jobs`.
//!
//! Each node that calls `Node::every` spawns a task that waits for the job's lock. The holder looks
//! up the last run (`last_run.rs`), and then runs the job once per period, until one of these:
//!
//! | event | a run in progress |
//! |---|---|
//! | the node shuts down, drains or is excluded | finishes, and then the lock is released |
//! | the lock is lost | is dropped |
//! | the grace period of a shutdown ends | is dropped |
//! | `RecurringJob::stop` | is dropped |
//!
//! A dropped run is not recorded, so the next holder of the lock repeats it.

mod last_run;

use std::future::Future;
use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use nebula_util::panics::panicked;
use tokio::task::AbortHandle;
use tokio::time::{Instant, sleep, timeout};

use self::last_run::{LastRun, LastRunStore};
use super::session::{LockManager, LockPurpose};
use super::{Acquire, FencingToken, Lock, LockError};
use crate::node::Node;
use crate::node::support::spawn;
use crate::observe::guard::WorkStart;
use crate::observe::meter::WorkMeter;
use crate::observe::report::WorkKind;
use crate::serve::serving_node::ServingNode;
use crate::serve::supervisor::children::Outcome;

/// Retry delay after the voters did not respond.
const RETRY_DELAY: Duration = Duration::from_secs(1);
/// Jobs with a shorter period do not record every run: after a crash, failover takes longer anyway.
const MIN_RECORDED_PERIOD: Duration = Duration::from_secs(1);

/// Handle of a periodic job, which runs on one node at a time: see [`Node::every`]. Dropping the
/// handle does not stop the job.
#[derive(Clone, Debug)]
pub struct RecurringJob {
    task: AbortHandle,
}

impl RecurringJob {
    /// Stops the job on this node. A run in progress is dropped at its next await. Another node
    /// takes over.
    pub fn stop(&self) {
        self.task.abort();
    }
}

/// Starts a periodic job. See [`Node::every`].
pub(super) fn every<F, R>(node: &Node, name: String, period: Duration, job: F) -> RecurringJob
where
    F: Fn(FencingToken) -> R + Send + Sync + 'static,
    R: Future<Output: Outcome> + Send + 'static,
{
    // A zero period would starve other tasks.
    let period = period.max(Duration::from_millis(1));
    let job: Job = Box::new(move |token| job(token).map(Outcome::into_result).boxed());

    let owner = node.clone();
    let task = spawn(node, async move { Candidate::new(owner, name, period, job).run().await });
    RecurringJob { task: task.abort_handle() }
}

/// Starts one run, which fails with the message of its error.
type Job = Box<dyn Fn(FencingToken) -> BoxFuture<'static, Result<(), String>> + Send + Sync>;

/// A periodic job on one of the nodes that may run it.
struct Candidate {
    node: Node,
    name: String,
    period: Duration,
    job: Job,
    manager: Arc<LockManager>,
    last_runs: LastRunStore,
    meter: Arc<WorkMeter>,
}

impl Candidate {
    fn new(node: Node, name: String, period: Duration, job: Job) -> Self {
        let last_runs = LastRunStore::new(&node);
        let meter = node.work().meter(WorkKind::Periodic, &name);
        meter.set_period(period);
        Self { manager: LockManager::for_node(&node), node, name, period, job, last_runs, meter }
    }

    fn is_stopping(&self) -> bool {
        // `admitted.closed` is cancelled when a shutdown stops admitting new work.
        self.node.server().admitted.closed.is_cancelled() || self.node.mesh().is_draining()
    }

    /// Runs the job whenever this node holds the lock of the same name, until the node stops.
    async fn run(&self) {
        let Self { node, name, .. } = self;
        let mut logged_error = None;

        while !self.is_stopping() {
            if node.is_excluded() {
                sleep(RETRY_DELAY).await;
                continue;
            }

            match Acquire::new(node, name.clone()).purpose(LockPurpose::Job).await {
                Ok(lock) => {
                    logged_error = None;
                    // The shutdown also waits for the record of the last run, so that the next
                    // holder does not repeat the run.
                    node.server().admitted.track(self.hold(&lock)).await;
                }
                Err(LockError::NodeStopped) => return,
                Err(error) => {
                    // Retries mostly fail with the same error.
                    if logged_error.as_ref() != Some(&error) {
                        tracing::warn!(
                            target: "nebula::lock::jobs",
                            job = name,
                            %error,
                            "periodic job is waiting for the Raft voters"
                        );
                        logged_error = Some(error);
                    }
                    sleep(RETRY_DELAY).await;
                }
            }
        }
    }

    /// Follows the schedule until the lock is lost or the node stops.
    async fn hold(&self, lock: &Lock) {
        let Self { node, name, .. } = self;
        tracing::info!(
            target: "nebula::lock::jobs",
            job = name,
            token = %lock.token(),
            "running periodic job on this node"
        );
        node.mesh().note_incident(macula::IncidentKind::Moved, name, "");

        // The schedule may be dropped at any await. The flag tells whether that interrupted a run.
        let is_running = AtomicBool::new(false);
        let schedule = lock.hold(self.follow_schedule(lock, &is_running));
        let outcome = node.server().unfinished.supervise(schedule).await;

        if is_running.load(Ordering::Relaxed) {
            let cause = match outcome {
                Some(Err(_)) => "this node lost the lock",
                _ => "the grace period is over",
            };
            report_aborted_run(node, name, cause);
        }
    }

    async fn follow_schedule(&self, lock: &Lock, is_running: &AtomicBool) {
        let Self { node, name, period, manager, last_runs, meter, .. } = self;
        let closed = &node.server().admitted.closed;

        // The lookup may take one period at most. By then a run is due regardless of the last one,
        // so a timeout counts as if the job had never run.
        let find = timeout(*period, last_runs.find(node, manager, name));
        let Some(found) = closed.run_until_cancelled(find).await else { return };
        let mut last = found.unwrap_or(None);

        loop {
            let wait = last.map_or(Duration::ZERO, |last| period.saturating_sub(last.elapsed()));
            closed.run_until_cancelled(sleep(wait)).await;

            // A draining or excluded node finishes its run, and leaves the next to other nodes.
            if self.is_stopping() || node.is_excluded() {
                break;
            }

            let current_run = LastRun::begin();
            is_running.store(true, Ordering::Relaxed);
            let work = meter.begin(WorkStart::default());
            let result = work.scope(self.run_once(lock.token())).await;
            is_running.store(false, Ordering::Relaxed);

            // The run may have failed only because services that it calls are stopping too. So it
            // is not recorded, and the next holder repeats it.
            if let Err(error) = &result
                && self.is_stopping()
            {
                tracing::warn!(
                    target: "nebula::lock::jobs",
                    job = name,
                    error,
                    "periodic job failed during a shutdown; the next holder retries the run"
                );
                break;
            }

            work.finish_with(&result);
            if let Err(error) = result {
                tracing::error!(
                    target: "nebula::lock::jobs",
                    job = name,
                    error,
                    "periodic job failed; it runs again after its period"
                );
            }

            last = Some(current_run);
            if *period >= MIN_RECORDED_PERIOD {
                last_runs.record(manager, lock, &current_run).await;
            }
        }

        // The voters measure the age of the last run by their own timers. Recording it again resets
        // those, also on voters that have restarted since the run.
        if let Some(last) = last {
            last_runs.record(manager, lock, &last).await;
        }
    }

    /// Returns the message of the run's error or panic.
    async fn run_once(&self, token: FencingToken) -> Result<(), String> {
        let _backlog_guard = report_overdue_run(&self.meter, self.period);

        // The closure itself may panic too, not only its future.
        let run = AssertUnwindSafe(async { (self.job)(token).await }).catch_unwind();
        run.await.unwrap_or_else(|panic| Err(panicked(panic)))
    }
}

/// Logs that a run was dropped. During a shutdown, also reports it as unfinished work.
fn report_aborted_run(node: &Node, job: &str, cause: &str) {
    tracing::warn!(
        target: "nebula::lock::jobs",
        job,
        "periodic job aborted because {cause}; the next holder retries the run"
    );

    let ServingNode { admitted, unfinished, .. } = &**node.server();
    if admitted.closed.is_cancelled() {
        unfinished.report(format!("aborted a run of the periodic job `{job}` because {cause}"));
    }
}

/// Makes `meter` report a backlog of one run while the current run takes longer than `period`.
///
/// Returns a guard to hold during the run. The meter has only a weak reference to the start time in
/// it, so the backlog is empty again once the guard is dropped.
fn report_overdue_run(meter: &WorkMeter, period: Duration) -> Arc<Instant> {
    let started = Arc::new(Instant::now());
    let run = Arc::downgrade(&started);
    meter.set_backlog(move |now| {
        let elapsed = run.upgrade().map(|started| now.saturating_duration_since(*started));
        match elapsed.and_then(|elapsed| elapsed.checked_sub(period)) {
            Some(overdue_by) => (1, overdue_by),
            None => (0, Duration::ZERO),
        }
    });
    started
}
