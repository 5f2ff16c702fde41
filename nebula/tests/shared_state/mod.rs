//! Tests the shared state CRDTs against each guarantee in `docs/features/shared-state.md`.

mod fetch;
mod first_use;
mod keys;
mod limits;
mod mixed_types;
mod persist;
mod presence;
mod replicated;
mod restarts;
mod sources;
mod unfinished;
mod writer_ids;

use std::time::Duration;

use nebula::shared::Watch;

/// Returns the next item. Panics after a minute.
async fn next_item<T>(watch: &mut Watch<T>) -> T {
    let next = tokio::time::timeout(Duration::from_secs(60), watch.next()).await;
    next.expect("timed out waiting for a change").expect("the watch closed")
}

async fn next<T>(watch: &mut Watch<Result<T, nebula::shared::SharedError>>) -> T {
    next_item(watch).await.unwrap()
}

/// Whether no change is waiting, and none arrives within a second.
async fn is_quiet<T>(watch: &mut Watch<T>) -> bool {
    tokio::time::timeout(Duration::from_secs(1), watch.next()).await.is_err()
}
