//! Inserts new jobs, and notifies the runners when the jobs are committed.
//!
//! Jobs that are added concurrently are batched into one statement. For a job in an application
//! transaction, the writer polls the database until the transaction finishes. `NOTIFY` would avoid
//! polling, but it serializes commits, and `LISTEN` does not work through connection poolers.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt as _;
use macula::sync::Mutex;
use nebula::{Node, event};
use serde::{Deserialize, Serialize};
use tokio::sync::{Notify, mpsc, oneshot};
use tokio::time::{Instant, sleep, timeout};
use tokio_util::task::AbortOnDropHandle;

use crate::error::JobsError;
use crate::store::{Inserted, LOCK_NOT_AVAILABLE, NewJob, Store, TransactionId};

/// Maximum number of requests per statement, and of requests queued for the next statement.
const MAX_BATCH: usize = 256;
/// A batch accepts no more jobs once it reaches this size.
const FULL_BATCH_BYTES: usize = 4 << 20;
/// Maximum number of open transactions to watch. Beyond this limit, runners discover new jobs only
/// by polling.
const MAX_WATCHED: usize = 4096;
/// Initial and maximum interval for polling open transactions.
const COMMIT_POLL_INTERVALS: (Duration, Duration) =
    (Duration::from_millis(1), Duration::from_millis(50));
/// How long an insert is retried while an open transaction holds its unique key.
const UNIQUE_KEY_TIMEOUT: Duration = Duration::from_secs(10);
const UNIQUE_KEY_RETRY_DELAY: Duration = Duration::from_millis(250);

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
    is_alone: bool,
    reply: oneshot::Sender<Result<Vec<Inserted>, JobsError>>,
}

pub(crate) struct Writer {
    requests: mpsc::Sender<Request>,
    shared: Arc<Shared>,
    _task: AbortOnDropHandle<()>,
}

struct Shared {
    store: Arc<Store>,
    changed: Notify,
    open: Mutex<BTreeSet<TransactionId>>,
    opened: Notify,
}

impl Writer {
    pub(crate) fn start(node: &Node, queue: &str, store: Arc<Store>) -> Self {
        let (changed, opened) = (Notify::new(), Notify::new());
        let shared = Arc::new(Shared { store, changed, open: Mutex::default(), opened });
        let (requests, received) = mpsc::channel(MAX_BATCH);
        let (own, publisher, queue) = (Arc::clone(&shared), node.clone(), queue.to_owned());
        let run = async move {
            tokio::join!(own.write(received), own.watch(), own.publish(&publisher, &queue));
        };
        Self { requests, shared, _task: AbortOnDropHandle::new(node.runtime().spawn(run.boxed())) }
    }

    pub(crate) async fn add(&self, jobs: &Arc<[NewJob]>) -> Result<Vec<Inserted>, JobsError> {
        let (began, mut is_alone) = (Instant::now(), jobs.len() > 1);
        loop {
            match self.send(Arc::clone(jobs), is_alone).await {
                Err(error)
                    if error.has_code(LOCK_NOT_AVAILABLE)
                        && began.elapsed() < UNIQUE_KEY_TIMEOUT =>
                {
                    if std::mem::replace(&mut is_alone, true) {
                        sleep(UNIQUE_KEY_RETRY_DELAY).await;
                    }
                }
                inserted => return inserted,
            }
        }
    }

    async fn send(&self, jobs: Arc<[NewJob]>, is_alone: bool) -> Result<Vec<Inserted>, JobsError> {
        let ended = || "the node's runtime has shut down".to_owned();
        let (reply, stored) = oneshot::channel();
        let request = Request { jobs, is_alone, reply };
        self.requests.send(request).await.map_err(|_| JobsError::Unreachable(ended()))?;
        stored.await.unwrap_or_else(|_| Err(JobsError::Unconfirmed(ended())))
    }

    /// Notifies the runners of a committed change.
    pub(crate) fn announce(&self) {
        self.shared.changed.notify_one();
    }

    pub(crate) fn announce_at_commit(&self, transaction: TransactionId) {
        let mut open = self.shared.open.lock();
        if open.len() < MAX_WATCHED {
            open.insert(transaction);
        }
        self.shared.opened.notify_one();
    }
}

impl Shared {
    async fn write(&self, mut requests: mpsc::Receiver<Request>) {
        let mut left_over = None;
        loop {
            let first = match left_over.take() {
                Some(request) => request,
                None => match requests.recv().await {
                    Some(request) => request,
                    None => return,
                },
            };
            let (mut bytes, is_alone) = (first.jobs[0].call.len(), first.is_alone);
            let mut batch = vec![first];
            while !is_alone && batch.len() < MAX_BATCH && bytes < FULL_BATCH_BYTES {
                let Ok(request) = requests.try_recv() else { break };
                if request.is_alone {
                    left_over = Some(request);
                    break;
                }
                bytes += request.jobs[0].call.len();
                batch.push(request);
            }
            self.insert(batch).await;
        }
    }

    async fn insert(&self, batch: Vec<Request>) {
        let jobs = Vec::from_iter(batch.iter().flat_map(|request| request.jobs.iter()));
        let mut inserted = self.store.insert(&jobs).await.map(Vec::into_iter);
        if inserted.is_ok() {
            self.changed.notify_one();
        }
        for Request { jobs, reply, .. } in batch {
            let own = inserted.as_mut().map(|all| all.take(jobs.len()).collect());
            // The caller may have dropped its future.
            drop(reply.send(own.map_err(|error| error.clone())));
        }
    }

    async fn watch(&self) {
        let (first, longest) = COMMIT_POLL_INTERVALS;
        let mut pause = first;
        loop {
            let is_idle = self.open.lock().is_empty();
            let is_new = match is_idle {
                true => self.opened.notified().map(|()| true).await,
                false => timeout(pause, self.opened.notified()).await.is_ok(),
            };
            if is_new {
                sleep(first).await;
            }
            pause = if is_new { first } else { longest.min(pause + pause / 4) };
            self.poll_commits().await;
        }
    }

    async fn poll_commits(&self) {
        let asked = Vec::from_iter(self.open.lock().iter().copied());
        // After an error, the runners find these jobs by polling.
        let ended = self.store.finished_transactions(&asked).await.unwrap_or(asked);
        let mut open = self.open.lock();
        for transaction in &ended {
            open.remove(transaction);
            self.changed.notify_one();
        }
    }

    async fn publish(&self, node: &Node, queue: &str) {
        loop {
            self.changed.notified().await;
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
