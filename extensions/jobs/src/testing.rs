//! A job store in memory, for tests without Postgres.
//!
//! The store reads tokio's clock, so in a test with paused time, such as one on
//! `nebula::testing::Cluster`, delays, retries and schedules take no real time. The runner is the
//! same as with Postgres.
//!
//! ```
//! use std::time::Duration;
//!
//! use nebula::prelude::*;
//! use nebula::testing::Cluster;
//! use nebula_jobs::testing::MemoryStore;
//!
//! #[service(global)]
//! trait Mail {
//!     #[api(idempotent)]
//!     async fn send(&self, to: String);
//! }
//!
//! # #[tokio::main(flavor = "current_thread", start_paused = true)]
//! # async fn main() -> nebula::Result<()> {
//! let (mut cluster, store) = (Cluster::new(1), MemoryStore::new());
//! let node = cluster.node("web").start().await;
//! let (jobs, mail) = (store.connect(&node).await?, MailClient::new(&node));
//! jobs.add(mail.send("ada".into())).after(Duration::from_secs(3600)).await?;
//!
//! let job = store.assert_enqueued(mail.send("ada".into()));
//! assert_eq!(job.due_ms - job.added_ms, 3_600_000);
//! # Ok(())
//! # }
//! ```

use std::fmt;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use nebula::call::{Idempotent, KEY_HEADER, StoreError, StoredCall};
use nebula::codec::{self, Format};
use nebula::extend::util::Mutex;
use nebula::{Call, Node};

use crate::admin::{Job, JobState};
use crate::handle::builder::{Backend, JobsBuilder};
use crate::store::memory::SharedTable;
use crate::store::memory::table::Table;

const STALL_TIMEOUT: Duration = Duration::from_secs(300);
/// A job also changes its state as time passes, which no event reports.
const IDLE_POLL_INTERVAL: Duration = Duration::from_millis(10);

/// A job table in memory. Clones share the table, so it outlives the nodes that use it.
#[derive(Clone)]
pub struct MemoryStore(SharedTable);

/// A job that is stored in a [`MemoryStore`].
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct EnqueuedJob {
    /// The job's state and options.
    pub job: Job,
    /// The job's call.
    pub call: StoredCall,
}

impl MemoryStore {
    /// Creates an empty store whose clock starts at the current time.
    pub fn new() -> Self {
        Self::starting_at(SystemTime::now())
    }

    /// Creates an empty store whose clock starts at `time`, for tests of schedules.
    pub fn starting_at(time: SystemTime) -> Self {
        Self(Arc::new(Mutex::new(Table::new(time))))
    }

    /// Like [`Jobs::connect`](crate::Jobs::connect), for this store. The queue's default name is
    /// `memory`, and the options of the database connection have no effect.
    pub fn connect(&self, node: &Node) -> JobsBuilder {
        JobsBuilder::new(node, Backend::Memory(Arc::clone(&self.0)))
    }

    /// Returns the stored jobs in any state, ordered by id. Completed jobs are deleted, so check
    /// what was enqueued before you start a runner.
    pub fn enqueued(&self) -> Vec<EnqueuedJob> {
        let decode = |(job, call): (Job, &[u8])| {
            Some(EnqueuedJob { job, call: codec::decode(call, Format::Cbor).ok()? })
        };
        self.0.lock().jobs().filter_map(decode).collect()
    }

    /// Returns the one stored job with the method, the arguments and the actor key of `call`.
    ///
    /// Arguments are compared in encoded form. For a `HashMap`, whose order varies, use
    /// [`enqueued`](Self::enqueued).
    ///
    /// # Panics
    ///
    /// Panics unless exactly one job matches. The message lists the stored jobs.
    #[track_caller]
    pub fn assert_enqueued<'c, M: Idempotent, T>(&self, call: Call<'c, M, T>) -> Job
    where
        StoredCall: TryFrom<Call<'c, M, T>, Error = StoreError>,
    {
        let call = StoredCall::try_from(call).expect("the expected call is invalid");
        let all = self.enqueued();
        let found =
            all.iter().filter(|enqueued| comparison_key(&enqueued.call) == comparison_key(&call));
        let found = Vec::from_iter(found);
        assert!(
            found.len() == 1,
            "expected 1 of {}, but found {}; the store has [{}]",
            describe(&call),
            found.len(),
            Vec::from_iter(all.iter().map(|enqueued| describe(&enqueued.call))).join(", ")
        );
        found[0].job.clone()
    }

    /// Waits until no job is running, retrying, or due and not paused. Scheduled jobs, including
    /// snoozed ones, are not waited for.
    ///
    /// This method is cancel safe.
    ///
    /// # Panics
    ///
    /// Panics if jobs are due for five minutes while none is running or retrying, as without a
    /// runner or a provider.
    pub async fn until_idle(&self) {
        let mut last_progress = tokio::time::Instant::now();
        while self.0.lock().has_job_in(&[JobState::Due, JobState::Running, JobState::Retrying]) {
            if self.0.lock().has_job_in(&[JobState::Running, JobState::Retrying]) {
                last_progress = tokio::time::Instant::now();
            }
            assert!(
                last_progress.elapsed() < STALL_TIMEOUT,
                "jobs are due, but none has started for {STALL_TIMEOUT:?}; call `jobs.run()`, and \
                 serve their services"
            );
            tokio::time::sleep(IDLE_POLL_INTERVAL).await;
        }
    }
}

fn comparison_key(call: &StoredCall) -> (&str, &str, &[u8], Option<&str>) {
    (call.service(), call.method(), call.args(), call.header(KEY_HEADER))
}

fn describe(call: &StoredCall) -> String {
    format!("{}.{} {}", call.service(), call.method(), call.describe_args())
}

impl Default for MemoryStore {
    fn default() -> Self {
        Self::new()
    }
}

impl fmt::Debug for MemoryStore {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("MemoryStore").finish_non_exhaustive()
    }
}
