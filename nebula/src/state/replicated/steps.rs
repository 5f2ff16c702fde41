//! Incremental copies and merges. The application can read and write between steps.
//!
//! A small operation takes one step on the calling task. Larger ones run on a blocking thread,
//! which continues if that task is dropped.

use std::sync::Arc;
use std::time::Duration;

use tokio::task::spawn_blocking;

use super::logic::exchange::ReplicatedState;
use super::logic::merge::{Merge, MergeError};
use super::logic::versions::{Delta, Seen};
use super::service::ReplicatedHub;
use crate::state::hub::ObjectHub;

/// The number of values per step.
pub(super) const VALUES_PER_STEP: usize = 1024;
/// The pause between two steps. The lock is not fair, so waiting threads would starve without the
/// pause.
const STEP_DELAY: Duration = Duration::from_micros(50);

/// Calls `step` with the state until it returns `true`, sleeping before each call. Blocks the
/// thread.
pub(super) fn run_steps(
    hub: &ObjectHub<ReplicatedState>,
    mut step: impl FnMut(&mut ReplicatedState) -> bool,
) {
    loop {
        std::thread::sleep(STEP_DELAY);
        if hub.with(&mut step) {
            return;
        }
    }
}

impl ReplicatedHub {
    /// Returns whether this node is fully synced, and the delta after `since`. `None` if the
    /// disk has further state, or the runtime is shutting down.
    pub(super) async fn copy(&self, since: &Seen) -> Option<(bool, Option<Delta>)> {
        let copy_lock = Arc::clone(&self.copy_lock).lock_owned().await;
        let merge_lock = self.merge_lock.lock().await;
        let (is_fully_synced, copy) = self.with(|state| {
            let is_loaded = !state.initial_sync.awaits_disk();
            is_loaded.then(|| (state.is_fully_synced(), state.replica.begin_copy(since)))
        })?;
        drop(merge_lock);
        let Some(mut copy) = copy else { return Some((is_fully_synced, None)) };
        if !self.with(|state| state.replica.copy_more(&mut copy, VALUES_PER_STEP)) {
            let hub = Arc::clone(&self.hub);
            let rest = spawn_blocking(move || {
                let _copying = copy_lock;
                run_steps(&hub, |state| state.replica.copy_more(&mut copy, VALUES_PER_STEP));
                copy
            });
            copy = rest.await.ok()?;
        }
        Some((is_fully_synced, Some(copy.into_delta())))
    }

    /// Merges a delta. With `is_incremental`, the application may see a partial merge, in which a
    /// later change can appear before an earlier one.
    pub(super) async fn merge(&self, delta: Delta, is_incremental: bool) -> Result<(), MergeError> {
        let merge_lock = Arc::clone(&self.merge_lock).lock_owned().await;
        if delta.len() <= VALUES_PER_STEP {
            return self.with(|state| state.merge(delta));
        }
        let hub = Arc::clone(&self.hub);
        let count = if is_incremental { VALUES_PER_STEP } else { usize::MAX };
        let merged = spawn_blocking(move || {
            let _merging = merge_lock;
            let seen = hub.with(|state| state.replica.seen().clone());
            let mut merge = Merge::new(delta, &seen)?;
            hub.with(|state| state.begin_merge(&merge))?;
            run_steps(&hub, |state| state.merge_more(&mut merge, count));
            Ok(())
        });
        // An error means that the runtime is shutting down.
        merged.await.unwrap_or(Err(MergeError::Behind))
    }
}
