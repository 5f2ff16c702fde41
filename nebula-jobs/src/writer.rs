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
use tokio::time::{sleep, timeout};
use tokio_postgres::types::Type;
use tokio_util::task::AbortOnDropHandle;

use crate::JobId;
use crate::connection::Connection;
use crate::error::JobsError;
use crate::insert::{Columns, INSERT, NewJob, TransactionId};

/// Maximum number of jobs per statement, and of jobs queued for the next statement.
const MAX_BATCH: usize = 256;
/// A batch accepts no more jobs once it reaches this size.
const FULL_BATCH_BYTES: usize = 4 << 20;
/// Maximum number of open transactions to watch. Beyond this limit, runners discover new jobs only
/// by polling.
const MAX_WATCHED: usize = 4096;
/// Initial and maximum interval for polling open transactions.
const COMMIT_POLL_INTERVALS: (Duration, Duration) =
    (Duration::from_millis(1), Duration::from_millis(50));

/// Notifies the runners that a job of this queue may be due earlier than they expect.
#[event(name = "nebula.jobs", key = queue)]
#[derive(Debug, Deserialize, Serialize)]
pub(crate) struct JobsChanged {
    queue: String,
}

type Request = (NewJob, oneshot::Sender<Result<JobId, JobsError>>);

pub(crate) struct Writer {
    requests: mpsc::Sender<Request>,
    shared: Arc<Shared>,
    _task: AbortOnDropHandle<()>,
}

struct Shared {
    connection: Connection,
    changed: Notify,
    open: Mutex<BTreeSet<TransactionId>>,
    opened: Notify,
}

impl Writer {
    pub(crate) fn start(node: &Node, queue: &str, connection: Connection) -> Self {
        let (changed, opened) = (Notify::new(), Notify::new());
        let shared = Arc::new(Shared { connection, changed, open: Mutex::default(), opened });
        let (requests, received) = mpsc::channel(MAX_BATCH);
        let (own, publisher, queue) = (Arc::clone(&shared), node.clone(), queue.to_owned());
        let run = async move {
            tokio::join!(own.write(received), own.watch(), own.publish(&publisher, &queue));
        };
        Self { requests, shared, _task: AbortOnDropHandle::new(node.runtime().spawn(run.boxed())) }
    }

    pub(crate) async fn add(&self, job: NewJob) -> Result<JobId, JobsError> {
        let ended = || "the node's runtime has shut down".to_owned();
        let (reply, stored) = oneshot::channel();
        self.requests.send((job, reply)).await.map_err(|_| JobsError::Unreachable(ended()))?;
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
        while let Some(first) = requests.recv().await {
            let (mut columns, mut replies, mut bytes) = (Columns::default(), Vec::new(), 0);
            let mut next = Some(first);
            while let Some((job, reply)) = next.take() {
                bytes += job.call.len();
                columns.push(job);
                replies.push(reply);
                if replies.len() < MAX_BATCH && bytes < FULL_BATCH_BYTES {
                    next = requests.try_recv().ok();
                }
            }
            match self.connection.query(INSERT, &columns.params()).await {
                Ok(rows) => {
                    self.changed.notify_one();
                    // Ids are allocated in array order.
                    let ids = BTreeSet::from_iter(rows.iter().map(|row| row.get::<_, JobId>(0)));
                    replies.into_iter().zip(ids).for_each(|(reply, id)| drop(reply.send(Ok(id))));
                }
                Err(error) => {
                    replies.into_iter().for_each(|reply| drop(reply.send(Err(error.clone()))));
                }
            }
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
        let sql = "select id from unnest($1) as id
                   where pg_xact_status(id::text::xid8) is distinct from 'in progress'";
        let ended = match self.connection.query(sql, &[(&asked, Type::INT8_ARRAY)]).await {
            Ok(rows) => rows.iter().map(|row| row.get(0)).collect(),
            // The runners find these jobs by polling.
            Err(_) => asked,
        };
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
