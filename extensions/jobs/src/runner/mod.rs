//! The runner: claims due jobs and makes their calls.
//!
//! Claiming a job assigns it a random token and a short lease, which the runner renews. Every later
//! statement checks the token, so a runner that has lost a job cannot modify it.
//!
//! `Jobs::run` serves a service with the `RunnerPlugin`, which supervises `run`. A job passes three
//! modules: `claim.rs` claims as many jobs as `scheduler` allows, `attempt.rs` makes each call in a
//! task, and `results.rs` stores the results. The periodic maintenance is in this file.

mod attempt;
mod claim;
mod leases;
mod results;
mod scheduler;

use std::borrow::Cow;
use std::collections::BTreeSet;
use std::future::pending;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt as _;
use nebula::extend::NodeExt as _;
use nebula::extend::util::Mutex;
use nebula::extend::util::task;
use nebula::plugin::{Host, Plugin};
use nebula::pubsub::KeyedEvent;
use nebula::{Children, Restart, plugin};
use tokio::sync::{Notify, mpsc};
use tokio::task::JoinError;
use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;

use self::claim::Claimer;
use self::leases::Leases;
use self::scheduler::Scheduler;
use crate::policy::limits::RETRY_DELAY;
use crate::queue::Queue;
use crate::queue::writer::{JobsCancelled, JobsChanged};

/// The maximum time that is reserved at the end of the grace period for releasing unfinished jobs.
const MAX_RELEASE_TIME: Duration = Duration::from_secs(1);
/// How long after the grace period a runner may still try to store results.
const STOP_MARGIN: Duration = Duration::from_secs(5);
/// The shortest interval for counting the jobs.
const MIN_COUNT_INTERVAL: Duration = Duration::from_secs(10);
/// A scan is followed by a pause this many times as long, within limits, so that scanning a large
/// table takes about 1 % of a connection's time.
const SCAN_PAUSE_FACTOR: u32 = 100;
/// Interval for deleting expired unique keys.
const MAINTENANCE_INTERVAL: Duration = Duration::from_secs(30);
/// Interval for checking that no ordering key is stranded: see `Runner::repair_turns`.
const REPAIR_INTERVAL: Duration = Duration::from_secs(30);

/// Runs jobs for the lifetime of its service.
pub(crate) struct RunnerPlugin(pub(crate) Arc<Queue>);

#[plugin]
impl Plugin for RunnerPlugin {
    fn name(&self) -> Cow<'static, str> {
        "runner".into()
    }

    async fn start(&self, _: &Host) -> nebula::Result<Children> {
        let queue = Arc::clone(&self.0);
        let grace = queue.node.remaining_grace().saturating_add(STOP_MARGIN);
        let run = move |stop| run(Arc::clone(&queue), stop).boxed();
        Ok(Children::new().child("runner", Restart::OnFailure, run).grace(grace))
    }
}

struct Runner {
    queue: Arc<Queue>,
    /// Stops the claiming of jobs.
    stop: CancellationToken,
    /// Cancels the calls in flight.
    cancel_calls: CancellationToken,
    scheduler: Mutex<Scheduler>,
    leases: Leases,
    /// Wakes the claimer when it may claim more jobs.
    has_capacity: Notify,
    /// Wakes the claimer when new jobs may be due.
    has_work: Notify,
}

/// Runs jobs until `stop` is cancelled and the last results are stored.
async fn run(queue: Arc<Queue>, stop: CancellationToken) {
    let runner = Arc::new(Runner {
        scheduler: Mutex::new(Scheduler::new(queue.settings.clone())),
        queue,
        stop,
        cancel_calls: CancellationToken::new(),
        leases: Leases::default(),
        has_capacity: Notify::new(),
        has_work: Notify::new(),
    });

    // Two loops take results from one channel, each with a connection of its own (0 and 1). They
    // return once the claimer and its attempts have dropped their senders.
    let (result_sender, result_receiver) = mpsc::unbounded_channel();
    let result_receiver = tokio::sync::Mutex::new(result_receiver);
    let work = async {
        tokio::join!(
            runner.store_results(0, &result_receiver),
            runner.store_results(1, &result_receiver),
            Claimer::new(Arc::clone(&runner), result_sender).run(),
        )
    };

    let background = async {
        tokio::join!(
            runner.listen::<JobsChanged>(|| {
                runner.scheduler.lock().record_enqueued(Instant::now());
                runner.has_work.notify_one();
            }),
            // Renewing the leases reveals which jobs an operator has cancelled.
            runner.listen::<JobsCancelled>(|| runner.leases.renew_now()),
            runner.cancel_calls_after_grace(),
            runner.maintain(),
            runner.repair_turns(),
            runner.count_jobs(),
        )
    };

    let renewer_runner = Arc::clone(&runner);
    let renewer = task::spawn(
        async move { renewer_runner.leases.renew_periodically(&renewer_runner.queue).await }
            .boxed(),
    );

    tokio::select! {
        biased;
        _ = work => {}
        _ = background => {}
        joined = AbortOnDropHandle::new(renewer) => resume_panic(joined),
    }
}

/// Propagates the panic of a task, so that the supervisor restarts the runner. The lease of an
/// attempt that has no result would otherwise be renewed forever.
fn resume_panic(joined: Result<(), JoinError>) {
    if let Err(Ok(panic)) = joined.map_err(JoinError::try_into_panic) {
        std::panic::resume_unwind(panic);
    }
}

impl Drop for Runner {
    fn drop(&mut self) {
        let jobs = self.leases.count();
        if jobs > 0 {
            tracing::warn!(
                target: "nebula_jobs::runner::ends",
                queue = self.queue.name,
                jobs,
                "runner stopped without storing all results; the jobs run again when their leases expire"
            );
        }
    }
}

impl Runner {
    fn is_stopping(&self) -> bool {
        self.stop.is_cancelled() || self.queue.node.has_stopped_admitting()
    }

    /// Calls `notify` once subscribed, and then for each event of this queue. Never returns.
    async fn listen<E: KeyedEvent<Key = String>>(&self, notify: impl Fn()) {
        let Queue { node, name, .. } = &*self.queue;
        match node.subscribe::<E>().key(name.as_str()).await {
            Ok(mut events) => loop {
                notify();
                if events.next().await.is_none() {
                    break;
                }
            },
            Err(_) if node.membership().is_leaving() => {}
            Err(error) => {
                tracing::warn!(
                    target: "nebula_jobs::runner",
                    queue = name,
                    %error,
                    "cannot subscribe to job notifications; relying on polling"
                )
            }
        }
        pending().await
    }

    /// After a stop, cancels the remaining calls shortly before the grace period ends, so that
    /// there is still time to release their jobs in the database.
    async fn cancel_calls_after_grace(&self) {
        self.stop.cancelled().await;
        let grace = self.queue.node.remaining_grace();
        sleep(grace - MAX_RELEASE_TIME.min(grace / 10)).await;
        self.cancel_calls.cancel();
    }

    /// Warns once of each concurrency limit that names a method which no running instance of its
    /// service has.
    fn warn_of_unknown_methods<'r>(&'r self, warned: &mut BTreeSet<&'r str>) {
        let Queue { node, name: queue, settings, .. } = &*self.queue;
        for method in settings.method_limits.keys().chain(settings.cluster_limits.keys()) {
            let (service, name) = method.rsplit_once('.').unwrap_or_default();
            let instances = node.cluster().instances(service);
            let is_unknown = !instances.is_empty()
                && instances.iter().all(|instance| instance.method(name).is_none());
            if is_unknown && warned.insert(method) {
                tracing::warn!(
                    target: "nebula_jobs::runner",
                    queue,
                    method,
                    "concurrency limit names a method that its service does not have"
                );
            }
        }
    }

    /// Periodically counts the stored jobs for the metrics. Never returns.
    async fn count_jobs(&self) {
        // Exported gauges must stay fresh, whatever that costs.
        let max_interval = MAINTENANCE_INTERVAL * if cfg!(feature = "metrics") { 1 } else { 20 };
        // Declared outside the loop, because the meters report a backlog only until it is dropped.
        let mut backlogs;
        loop {
            let started = Instant::now();
            let counts = self.queue.store.counts().await;
            backlogs = counts.map(|counts| self.queue.metrics.report_counts(&counts));
            self.queue.record("count jobs", &backlogs);
            sleep((started.elapsed() * SCAN_PAUSE_FACTOR).clamp(MIN_COUNT_INTERVAL, max_interval))
                .await;
        }
    }

    /// Periodically unblocks stranded ordering keys.
    ///
    /// Of the jobs with one ordering key, only the job that has the turn can be claimed. A key is
    /// stranded if it has waiting jobs, but none has the turn. That cannot happen in the in-memory
    /// store.
    async fn repair_turns(&self) {
        let Queue { name, store, .. } = &*self.queue;
        let Some(store) = store.postgres() else { return };
        let mut cursor = None;
        loop {
            let started = Instant::now();
            let scan = store.repair_turns(cursor.as_deref().unwrap_or_default()).await;
            self.queue.record("repair blocked ordering keys", &scan);
            let Ok(scan) = scan else {
                sleep(10 * RETRY_DELAY).await;
                continue;
            };

            if scan.repaired_keys > 0 {
                tracing::warn!(
                    target: "nebula_jobs::runner",
                    queue = name,
                    keys = scan.repaired_keys,
                    "unblocked ordering keys whose jobs were waiting for a deleted job"
                );
                self.has_work.notify_one();
            }

            // The scan pauses after its last page, and briefly after a page that needed no repair.
            cursor = scan.cursor;
            if cursor.is_none() {
                sleep(REPAIR_INTERVAL).await;
            } else if scan.repaired_keys == 0 {
                sleep(REPAIR_INTERVAL.min(started.elapsed() * SCAN_PAUSE_FACTOR)).await;
            }
        }
    }

    /// Periodically checks the configured limits, and deletes expired unique keys. Never returns.
    async fn maintain(&self) {
        let mut warned_methods = BTreeSet::new();
        loop {
            self.warn_of_unknown_methods(&mut warned_methods);
            sleep(MAINTENANCE_INTERVAL).await;

            let mut has_more = Ok(true);
            while has_more == Ok(true) {
                has_more = self.queue.store.purge_unique_keys().await;
            }
            self.queue.record("delete expired unique keys", &has_more);
        }
    }
}
