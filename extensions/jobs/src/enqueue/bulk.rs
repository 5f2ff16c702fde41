//! Stores jobs: all of them or none. A single job is a bulk insert of one.

use std::fmt;
use std::sync::Arc;

use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;

use super::add::AddJob;
use crate::error::JobsError;
use crate::id::JobId;
use crate::queue::Queue;
use crate::store::transaction::Transaction;
use crate::store::types::{Inserted, NewJob};

/// Maximum number of jobs of a bulk insert.
const MAX_BULK_JOBS: usize = 100_000;
/// Maximum size of the calls of a bulk insert, in bytes.
const MAX_BULK_BYTES: usize = 64 << 20;

/// Builder for a bulk insert. Await it to enqueue the jobs: see
/// [`Jobs::add_all`](crate::Jobs::add_all).
///
/// # Cancel safety
///
/// If the future is dropped, either all jobs are stored or none.
#[must_use = "jobs are not stored until they are awaited"]
pub struct AddJobs<'a> {
    queue: &'a Queue,
    jobs: Result<Vec<NewJob>, JobsError>,
    transaction: Option<Transaction<'a>>,
}

impl<'a> AddJobs<'a> {
    pub(crate) fn new(queue: &'a Queue, jobs: &mut dyn Iterator<Item = AddJob<'a>>) -> Self {
        let mut bytes = 0;
        let encode = |(index, job): (usize, AddJob<'_>)| {
            let invalid =
                |reason: String| JobsError::Invalid(format!("job at index {index}: {reason}"));
            if !std::ptr::eq(job.queue, queue) || job.transaction.is_some() {
                let reason = "must be of the same `Jobs`, and `within` must be set on `add_all`";
                return Err(invalid(reason.into()));
            }

            let (job, _) = job.encode().map_err(|error| invalid(error.to_string()))?;
            bytes += job.call.len();
            if index >= MAX_BULK_JOBS || bytes > MAX_BULK_BYTES {
                return Err(invalid(format!(
                    "`add_all` takes at most {MAX_BULK_JOBS} jobs and {} MiB; split the jobs",
                    MAX_BULK_BYTES >> 20
                )));
            }
            Ok(job)
        };

        Self { queue, jobs: jobs.enumerate().map(encode).collect(), transaction: None }
    }

    /// Enqueues the jobs in your own transaction: see [`AddJob::within`].
    pub fn within(mut self, transaction: impl Into<Transaction<'a>>) -> Self {
        self.transaction = Some(transaction.into());
        self
    }
}

impl<'a> IntoFuture for AddJobs<'a> {
    type Output = Result<Vec<JobId>, JobsError>;
    type IntoFuture = BoxFuture<'a, Self::Output>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(async move {
            let inserted = insert(self.queue, self.jobs?, self.transaction).await?;
            Ok(inserted.iter().map(|job| job.id).collect())
        })
    }
}

pub(super) async fn insert(
    queue: &Queue,
    jobs: Vec<NewJob>,
    transaction: Option<Transaction<'_>>,
) -> Result<Vec<Inserted>, JobsError> {
    if jobs.is_empty() {
        return Ok(Vec::new());
    }

    if let Some(store) = queue.store.postgres()
        && jobs.iter().any(|job| job.unique_key.is_some())
    {
        store.require_functions().boxed().await?;
    }

    let jobs: Arc<[NewJob]> = jobs.into();
    let inserted = match transaction {
        None => queue.writer.add(&jobs).await?,
        Some(transaction) => {
            let (inserted, transaction) =
                transaction.insert(&queue.store, &Vec::from_iter(jobs.iter())).await?;
            queue.writer.notify_runners_on_commit(transaction);
            inserted
        }
    };

    for (job, _) in jobs.iter().zip(&inserted).filter(|(_, inserted)| inserted.is_new) {
        queue.metrics.added(&job.method);
    }
    Ok(inserted)
}

impl fmt::Debug for AddJobs<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("AddJobs").field(&self.jobs.as_ref().map(Vec::len)).finish()
    }
}
