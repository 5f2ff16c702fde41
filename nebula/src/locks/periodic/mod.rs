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

use std::any::Any;
use std::future::Future;
use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use crate::serve::supervisor::children::Outcome;
use futures_util::FutureExt;
use tokio::task::AbortHandle;
use tokio::time::{Instant, sleep, timeout};

use self::last_run::{LastRun, LastRunStore};
use super::session::{LockManager, LockPurpose};
use super::{Acquire, FencingToken, LockError};
use crate::node::Node;
use crate::node::support::spawn;
use crate::observe::guard::WorkStart;
use crate::observe::meter::WorkMeter;
use crate::observe::report::WorkKind;
use crate::serve::serving_node::ServingNode;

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
    let task = spawn(node, run_while_leader(node.clone(), name, period, job));
    RecurringJob { task: task.abort_handle() }
}

/// Runs the job whenever this node holds the lock of the same name, until the node stops.
async fn run_while_leader<F, R>(node: Node, name: String, period: Duration, job: F)
where
    F: Fn(FencingToken) -> R + Send + Sync + 'static,
    R: Future<Output: Outcome> + Send + 'static,
{
    let last_runs = LastRunStore::new(&node);
    // A zero period would starve other tasks.
    let period = period.max(Duration::from_millis(1));
    let mut logged_error = None;
    let meter = node.work().meter(WorkKind::Periodic, &name);
    meter.set_period(period);

    let ServingNode { admitted, unfinished, .. } = &**node.server();
    let manager = LockManager::for_node(&node);
    // `admitted.closed` is cancelled when a shutdown stops admitting new work.
    let is_stopping = || admitted.closed.is_cancelled() || node.mesh().is_draining();

    while !is_stopping() {
        if node.is_excluded() {
            sleep(RETRY_DELAY).await;
            continue;
        }

        let lock = match Acquire::new(&node, name.clone()).purpose(LockPurpose::Job).await {
            Ok(lock) => lock,
            Err(LockError::NodeStopped) => return,
            Err(error) => {
                // Log only when the error changes, since retries mostly fail with the same error.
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
                continue;
            }
        };
        logged_error = None;

        tracing::info!(
            target: "nebula::lock::jobs",
            job = name,
            token = %lock.token(),
            "running periodic job on this node"
        );
        node.mesh().note_incident(macula::IncidentKind::Moved, &name, "");

        // `runs` is the schedule for as long as this node has the lock. It is polled below, and may
        // be dropped at any await. `is_running` then tells whether that has interrupted a run.
        let is_running = AtomicBool::new(false);
        let runs = async {
            // The lookup may take one period at most. By then a run is due regardless of the last
            // one, so a timeout counts as if the job had never run.
            let find = timeout(period, last_runs.find(&node, &manager, &name));
            let Some(found) = admitted.closed.run_until_cancelled(find).await else {
                return;
            };
            let mut last = found.unwrap_or(None);

            loop {
                let wait =
                    last.map_or(Duration::ZERO, |last| period.saturating_sub(last.elapsed()));
                tokio::select! {
                    biased;
                    () = admitted.closed.cancelled() => break,
                    () = sleep(wait) => {}
                }

                // A draining or excluded node finishes its run, and leaves the next to other nodes.
                if is_stopping() || node.is_excluded() {
                    break;
                }

                let current_run = LastRun::begin();
                is_running.store(true, Ordering::Relaxed);
                let work = meter.begin(WorkStart::default());
                let backlog_guard = report_overdue_run(&meter, period);
                let result = work.scope(run(&job, lock.token())).await;
                drop(backlog_guard);
                is_running.store(false, Ordering::Relaxed);

                // The run may have failed only because services that it calls are stopping too. So
                // it is not recorded, and the next holder repeats it.
                if let Err(error) = &result
                    && is_stopping()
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
                if period >= MIN_RECORDED_PERIOD {
                    last_runs.record(&manager, &lock, &current_run).await;
                }
            }

            if let Some(last) = last {
                // The voters measure the age of the last run by their own timers. Recording it
                // again resets those, also on voters that have restarted since the run.
                last_runs.record(&manager, &lock, &last).await;
            }
        };

        // The shutdown also waits for the record, so that the next holder does not repeat the run.
        admitted
            .track(async {
                // `None` if the shutdown has aborted `runs`, `Some(Err(_))` if the lock is lost.
                let outcome = unfinished.supervise(lock.hold(runs)).await;
                if is_running.load(Ordering::Relaxed) {
                    let has_lost_lock = matches!(outcome, Some(Err(_)));
                    report_aborted_run(&node, &name, has_lost_lock);
                }
            })
            .await;
    }
}

/// Logs that a run was dropped. During a shutdown, also reports it as unfinished work.
fn report_aborted_run(node: &Node, job: &str, has_lost_lock: bool) {
    let cause = if has_lost_lock { "this node lost the lock" } else { "the grace period is over" };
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

/// Runs the job once. Returns the message of its error or panic.
async fn run<F, R>(job: &F, token: FencingToken) -> Result<(), String>
where
    F: Fn(FencingToken) -> R,
    R: Future<Output: Outcome>,
{
    // The closure itself may panic too, not only its future.
    let run = AssertUnwindSafe(async { job(token).await.into_result() }).catch_unwind();
    run.await.unwrap_or_else(|panic| Err(describe_panic(&*panic)))
}

fn describe_panic(panic: &(dyn Any + Send)) -> String {
    let text = panic.downcast_ref::<&str>().copied();
    let text = text.or_else(|| panic.downcast_ref::<String>().map(String::as_str));
    format!("panicked: {}", text.unwrap_or("no message"))
}
