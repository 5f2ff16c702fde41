//! The operations that a queue needs from its storage. Each is atomic.
//!
//! Policy stays outside the stores, so that jobs behave the same in Postgres and in memory. The
//! tests in `tests/jobs/contract` run against both.

#[cfg(feature = "testing")]
pub(crate) mod memory;
pub(crate) mod postgres;
pub(crate) mod transaction;
pub(crate) mod types;

use std::time::SystemTime;

use self::types::{
    AttemptResult, Claim, ClaimedJob, InsertKind, Inserted, NewJob, QueueHeads, Renewal, StoredJob,
    Token, TransactionId,
};
use crate::admin::{Change, Job, JobCount, JobFilter};
use crate::error::JobsError;
use crate::id::JobId;
use crate::policy::schedule::ScheduleUpdate;
use crate::store::postgres::PostgresStore;

pub(crate) enum Store {
    Postgres(Box<PostgresStore>),
    #[cfg(feature = "testing")]
    Memory(memory::SharedTable),
}

impl Store {
    pub(crate) fn postgres(&self) -> Option<&PostgresStore> {
        match self {
            Self::Postgres(store) => Some(store),
            #[cfg(feature = "testing")]
            Self::Memory(_) => None,
        }
    }
}

/// Declares methods that each store implements under the same name.
macro_rules! operations {
    ($($(#[$doc:meta])* fn $name:ident($($arg:ident: $type:ty),*) -> $output:ty;)*) => {
        impl Store {$(
            $(#[$doc])*
            pub(crate) async fn $name(&self, $($arg: $type),*) -> Result<$output, JobsError> {
                match self {
                    Self::Postgres(store) => store.$name($($arg),*).await,
                    #[cfg(feature = "testing")]
                    Self::Memory(table) => table.lock().$name($($arg),*),
                }
            }
        )*}
    };
}

operations! {
    /// Stores all jobs or none, and returns an entry for each, in order.
    fn insert(kind: InsertKind, jobs: &[&NewJob]) -> Vec<Inserted>;
    /// Returns those of the transactions that have committed or rolled back.
    fn finished_transactions(transactions: &[TransactionId]) -> Vec<TransactionId>;
    /// Returns the store's time, and the origin of the recurring job's schedule.
    fn now_and_schedule_origin(name: &str) -> (SystemTime, Option<SystemTime>);
    fn upsert_recurring(name: &str, job: &NewJob, schedule: &ScheduleUpdate) -> JobId;
    /// Deletes a recurring job, even while it runs. Returns whether it existed.
    fn remove_recurring(name: &str) -> bool;
    fn peek_heads() -> QueueHeads;
    fn claim(claim: &Claim<'_>) -> Vec<ClaimedJob>;
    /// Returns whether each token is still valid. A lease that was neither renewed nor lost,
    /// because its job is locked, is omitted.
    fn renew(renewals: &[Renewal]) -> Vec<(Token, bool)>;
    /// Returns how many results had a valid token. Calls with different `connection_index`s, 0 or
    /// 1, run in parallel.
    fn finish(connection_index: usize, results: &[&AttemptResult]) -> usize;
    /// Deletes some expired unique keys. Returns whether there may be more.
    fn purge_unique_keys() -> bool;
    fn counts() -> Vec<JobCount>;
    fn list(filter: &JobFilter) -> Vec<Job>;
    fn show(id: JobId) -> Option<StoredJob>;
    /// Returns whether the job exists and has failed permanently.
    fn has_failed(id: JobId) -> bool;
    fn change(change: Change, ids: &[JobId]) -> Vec<JobId>;
    /// Returns whether this changed the method's state.
    fn set_paused(method: &str, is_paused: bool) -> bool;
    fn paused() -> Vec<String>;
}
