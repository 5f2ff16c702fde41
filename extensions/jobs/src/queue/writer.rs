//! Inserts new jobs, and notifies the runners when the jobs are committed.
//!
//! Jobs that are added concurrently are batched into one statement. For a job in an application
//! transaction, the writer polls the database until the transaction finishes. `NOTIFY` would avoid
//! polling, but it serializes commits, and `LISTEN` does not work through connection poolers.
//!
//! A request whose unique key an open transaction holds polls for the key in a separate queue.
//! Further requests with that key wait in memory for the one that polls.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt as _;
use futures_util::future::join_all;
use nebula::extend::NodeExt as _;
use nebula::extend::util::backoff::Backoff;
use nebula::extend::util::{Discard as _, Mutex};
use nebula::{Node, event};
use serde::{Deserialize, Serialize};
use tokio::sync::{Notify, mpsc, oneshot};
use tokio::time::{Instant, sleep, timeout, timeout_at};
use tokio_util::task::AbortOnDropHandle;

use super::polled_keys::PolledKeys;
use crate::error::JobsError;
use crate::store::Store;
use crate::store::types::{InsertKind, Inserted, LOCK_NOT_AVAILABLE, NewJob, TransactionId};

/// Maximum number of requests per statement, and of requests queued for the next statement.
const MAX_BATCH: usize = 256;
/// A batch accepts no more jobs once it reaches this size.
const FULL_BATCH_BYTES: usize = 4 << 20;
/// Maximum number of open transactions to watch. Beyond this limit, runners discover new jobs only
/// by polling.
const MAX_WATCHED_TRANSACTIONS: usize = 4096;
/// Initial and maximum interval for polling open transactions. It grows by only a quarter each
/// time, because it adds to the latency of the job.
const COMMIT_POLL_INTERVALS: (Duration, Duration) =
    (Duration::from_millis(1), Duration::from_millis(50));
/// How long an insert is retried while an open transaction holds its unique key.
const UNIQUE_KEY_TIMEOUT: Duration = Duration::from_secs(10);
/// The backoff of those retries.
const UNIQUE_KEY_BACKOFF: Backoff =
    Backoff::new(Duration::from_millis(10), Duration::from_millis(250));

/// Notifies the runners that a job of this queue may be due earlier than they expect.
#[event(name = "nebula.jobs", key = queue)]
#[derive(Debug, Deserialize, Serialize)]
pub(crate) struct JobsChanged {
    queue: String,
}

/// Makes the runners check their leases now, so that they drop the calls of cancelled jobs.
#[event(name = "nebula.cancelled-jobs", key = queue)]
#[derive(Debug, Deserialize, Serialize)]
pub(crate) struct JobsCancelled {
    queue: String,
}

impl JobsCancelled {
    pub(crate) async fn publish(node: &Node, queue: &str) {
        // Without the event, a runner notices at its next renewal.
        if let Err(error) = node.publish(Self { queue: queue.to_owned() }).await {
            tracing::debug!(
                target: "nebula_jobs::writer",
                queue,
                %error,
                "cannot notify runners of cancelled job"
            );
        }
    }
}

struct Request {
    jobs: Arc<[NewJob]>,
    /// Whether the jobs get their own statement, so that they cannot fail other requests.
    is_unbatched: bool,
    reply: oneshot::Sender<Result<Vec<Inserted>, JobsError>>,
}

pub(crate) struct Writer {
    /// By [`InsertKind`].
    queues: [mpsc::Sender<Request>; 4],
    polled_keys: PolledKeys,
    shared: Arc<Shared>,
    _task: AbortOnDropHandle<()>,
}

struct Shared {
    store: Arc<Store>,
    jobs_changed: Notify,
    open_transactions: Mutex<BTreeSet<TransactionId>>,
    transaction_opened: Notify,
}

impl Writer {
    pub(crate) fn start(node: &Node, queue: &str, store: Arc<Store>) -> Self {
        let shared = Arc::new(Shared {
            store,
            jobs_changed: Notify::new(),
            open_transactions: Mutex::default(),
            transaction_opened: Notify::new(),
        });

        let mut receivers = Vec::new();
        let kinds = [InsertKind::Batch, InsertKind::Isolated, InsertKind::Retry, InsertKind::Bulk];
        let queues = kinds.map(|kind| {
            let (sender, receiver) = mpsc::channel(MAX_BATCH);
            receivers.push((kind, receiver));
            sender
        });

        let worker = Arc::clone(&shared);
        let publisher = node.clone();
        let queue = queue.to_owned();
        let run = async move {
            let writes = receivers.into_iter().map(|(kind, requests)| worker.write(kind, requests));
            tokio::join!(
                join_all(writes),
                worker.watch_commits(),
                worker.publish(&publisher, &queue)
            );
        };
        let _task = AbortOnDropHandle::new(node.runtime().spawn(node.process().own(run).boxed()));
        Self { queues, polled_keys: PolledKeys::default(), shared, _task }
    }

    pub(crate) async fn add(&self, jobs: &Arc<[NewJob]>) -> Result<Vec<Inserted>, JobsError> {
        let deadline = Instant::now() + UNIQUE_KEY_TIMEOUT;
        let bytes: usize = jobs.iter().map(|job| job.call.len()).sum();
        let is_bulk = jobs.len() > MAX_BATCH || bytes > FULL_BATCH_BYTES;
        let mut kind = if is_bulk { InsertKind::Bulk } else { InsertKind::Batch };
        let mut backoff = UNIQUE_KEY_BACKOFF;
        let mut poll_guard = None;
        loop {
            if poll_guard.is_none()
                && let Some(done) = self.polled_keys.poller_done_token(jobs)
            {
                let polled = timeout_at(deadline, done.cancelled()).await;
                polled.discard("the last try returns the database's error");
            }

            let inserted = self.send(kind, Arc::clone(jobs)).await;
            if !is_lock_not_available(&inserted) || Instant::now() >= deadline {
                return inserted;
            }

            if kind == InsertKind::Batch {
                poll_guard = self.polled_keys.try_start_polling(jobs);
                if poll_guard.is_some() {
                    kind = InsertKind::Isolated;
                }
            } else {
                kind = if is_bulk { InsertKind::Bulk } else { InsertKind::Retry };
                sleep(backoff.next_delay()).await;
            }
        }
    }

    async fn send(
        &self,
        kind: InsertKind,
        jobs: Arc<[NewJob]>,
    ) -> Result<Vec<Inserted>, JobsError> {
        let shutdown_message = || "the node's runtime has shut down".to_owned();
        let (reply, stored) = oneshot::channel();
        let is_unbatched = kind != InsertKind::Batch || jobs.len() > 1;
        let request = Request { jobs, is_unbatched, reply };
        self.queues[kind as usize]
            .send(request)
            .await
            .map_err(|_| JobsError::Unreachable(shutdown_message()))?;
        stored.await.unwrap_or_else(|_| Err(JobsError::Unconfirmed(shutdown_message())))
    }

    /// Notifies the runners of a committed change.
    pub(crate) fn notify_runners(&self) {
        self.shared.jobs_changed.notify_one();
    }

    pub(crate) fn notify_runners_on_commit(&self, transaction: TransactionId) {
        let mut open_transactions = self.shared.open_transactions.lock();
        if open_transactions.len() < MAX_WATCHED_TRANSACTIONS {
            open_transactions.insert(transaction);
        }
        self.shared.transaction_opened.notify_one();
    }
}

fn is_lock_not_available<T>(result: &Result<T, JobsError>) -> bool {
    result.as_ref().is_err_and(|error| error.has_code(LOCK_NOT_AVAILABLE))
}

impl Shared {
    async fn write(&self, kind: InsertKind, mut requests: mpsc::Receiver<Request>) {
        let mut deferred = None;
        loop {
            if deferred.is_none() {
                deferred = requests.recv().await;
            }
            let Some(first) = deferred.take() else { return };

            let mut bytes = first.jobs[0].call.len();
            let is_unbatched = first.is_unbatched;
            let mut batch = vec![first];
            while !is_unbatched && batch.len() < MAX_BATCH && bytes < FULL_BATCH_BYTES {
                let Ok(request) = requests.try_recv() else { break };
                if request.is_unbatched {
                    deferred = Some(request);
                    break;
                }
                bytes += request.jobs[0].call.len();
                batch.push(request);
            }

            while !batch.is_empty() {
                batch = self.insert(kind, batch).await;
            }
        }
    }

    /// Returns the requests that have no unique key, if the key of another request was locked.
    async fn insert(&self, kind: InsertKind, mut batch: Vec<Request>) -> Vec<Request> {
        let jobs = Vec::from_iter(batch.iter().flat_map(|request| request.jobs.iter()));
        let mut inserted = self.store.insert(kind, &jobs).await.map(Vec::into_iter);

        let has_unique_key =
            |request: &Request| request.jobs.iter().any(|job| job.unique_key.is_some());
        let mut unaffected = Vec::new();
        if inserted.is_ok() {
            self.jobs_changed.notify_one();
        } else if is_lock_not_available(&inserted) && batch.iter().any(has_unique_key) {
            (batch, unaffected) = batch.into_iter().partition(has_unique_key);
        }

        for Request { jobs, reply, .. } in batch {
            let result = inserted.as_mut().map(|all| all.take(jobs.len()).collect());
            reply.send(result.map_err(|error| error.clone())).discard("the caller has left");
        }
        unaffected
    }

    async fn watch_commits(&self) {
        let (min_interval, max_interval) = COMMIT_POLL_INTERVALS;
        let mut interval = min_interval;
        loop {
            let is_idle = self.open_transactions.lock().is_empty();
            let is_new = if is_idle {
                self.transaction_opened.notified().map(|()| true).await
            } else {
                timeout(interval, self.transaction_opened.notified()).await.is_ok()
            };
            if is_new {
                sleep(min_interval).await;
            }
            interval =
                if is_new { min_interval } else { max_interval.min(interval + interval / 4) };
            self.poll_commits().await;
        }
    }

    async fn poll_commits(&self) {
        let watched = Vec::from_iter(self.open_transactions.lock().iter().copied());
        // After an error, the runners find these jobs by polling.
        let finished = self.store.finished_transactions(&watched).await.unwrap_or(watched);
        let mut open_transactions = self.open_transactions.lock();
        for transaction in &finished {
            open_transactions.remove(transaction);
            self.jobs_changed.notify_one();
        }
    }

    async fn publish(&self, node: &Node, queue: &str) {
        loop {
            self.jobs_changed.notified().await;
            // Runners also poll, since events may be lost.
            if let Err(error) = node.publish(JobsChanged { queue: queue.to_owned() }).await {
                tracing::debug!(
                    target: "nebula_jobs::writer",
                    queue,
                    %error,
                    "cannot notify runners of new job"
                );
            }
        }
    }
}
