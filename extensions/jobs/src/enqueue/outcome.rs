//! Tells the caller of `add` what became of a job with a unique key.

use std::collections::BTreeSet;

use crate::error::JobsError;
use crate::id::JobId;
use crate::store::Store;
use crate::store::types::Inserted;

/// The result of [`AddJob::outcome`](crate::AddJob::outcome).
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
#[non_exhaustive]
pub enum AddOutcome {
    /// The job was stored with this id.
    Added(JobId),
    /// This earlier job has the unique key. With `debounce`, it has taken the new arguments.
    Duplicate(JobId),
    /// This earlier job has the unique key and has failed permanently, so **the call will not run**
    /// unless that job is retried with [`Change::Repeat`](crate::admin::Change::Repeat).
    DuplicateOfFailed(JobId),
}

pub(crate) async fn outcomes(
    store: &Store,
    inserted: &[Inserted],
) -> Result<Vec<AddOutcome>, JobsError> {
    let duplicates = Vec::from_iter(inserted.iter().filter(|job| !job.is_new).map(|job| job.id));
    let mut failed = BTreeSet::new();
    if !duplicates.is_empty() {
        // Any other error would promise that the insert had no effect.
        let unconfirmed =
            |error| JobsError::Unconfirmed(format!("cannot look up the earlier job: {error}"));
        failed.extend(store.failed_among(&duplicates).await.map_err(unconfirmed)?);
    }

    let outcome = |&Inserted { id, is_new }: &Inserted| {
        if is_new {
            AddOutcome::Added(id)
        } else if failed.contains(&id) {
            AddOutcome::DuplicateOfFailed(id)
        } else {
            AddOutcome::Duplicate(id)
        }
    };
    Ok(inserted.iter().map(outcome).collect())
}
