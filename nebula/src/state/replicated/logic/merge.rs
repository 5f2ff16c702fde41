//! Merges a peer's delta, in one step or incrementally.
//!
//! Between two steps, this node may read and write. It must not merge anything else, start a copy
//! or save its values, because the delta is partly applied and the version vector is not updated
//! until the last step.

use std::collections::BTreeSet;
use std::ops::Bound;
use std::sync::Arc;
use std::vec;

use super::replica::Replica;
use super::store::accounted_bytes;
use super::versions::{
    ChangeId, Delta, DeltaValue, Removal, Removed, Seen, ValueLocation, Version,
};
use crate::state::MAX_RECEIVED_BYTES;

/// The limit on the number of values plus writers. It also bounds the memory that the byte limit
/// does not account for.
pub(super) const MAX_COUNT: usize = 4 << 20;

/// Why a delta was not merged. Nothing has changed.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum MergeError {
    /// The delta depends on changes that this node has not seen.
    Behind,
    /// The delta exceeds the remaining capacity.
    Full,
}

/// The unmerged remainder of a delta.
#[derive(Debug)]
pub(crate) struct Merge {
    until: Seen,
    /// The values that are new.
    values: vec::IntoIter<(ValueLocation, Version)>,
    /// The accounted size of the new values.
    bytes: usize,
    removals: Removals,
    /// The total number of values in the delta.
    pub(super) received: usize,
}

#[derive(Debug)]
enum Removals {
    Explicit(vec::IntoIter<Removal>),
    /// Scans the store from `next` on, and removes the values that the delta no longer lists as
    /// live.
    AllBut {
        live: BTreeSet<ChangeId>,
        next: Bound<ChangeId>,
    },
}

impl Merge {
    /// Prepares a delta for a replica whose version vector is `seen`.
    pub(crate) fn new(delta: Delta, seen: &Seen) -> Result<Self, MergeError> {
        let Delta { since, until, objects, values, removed } = delta;
        let is_known = |change| seen.contains(change) || until.contains(change);
        let has_dependencies = match &removed {
            Removed::These(all) => {
                all.iter().all(|removal| is_known(removal.by) && is_known(removal.of))
            }
            Removed::AllBut(_) => true,
        };
        if !has_dependencies || !seen.contains_all(&since) {
            return Err(MergeError::Behind);
        }
        let received = values.len();
        let objects: Vec<_> = objects.into_iter().map(Arc::new).collect();
        let values =
            values.into_iter().filter_map(|DeltaValue(object, key, change, time, value)| {
                let object = Arc::clone(objects.get(object as usize)?);
                Some((ValueLocation { object, key }, Version { change, time, value }))
            });
        let mut values: Vec<_> = values.collect();
        let removals = match removed {
            Removed::These(removals) => Removals::Explicit(removals.into_iter()),
            Removed::AllBut(unsent_live) => {
                let sent = values.iter().map(|(_, version)| version.change);
                let live = unsent_live.into_iter().chain(sent).collect();
                Removals::AllBut { live, next: Bound::Unbounded }
            }
        };
        values.retain(|(_, version)| !seen.contains(version.change));
        let bytes = values
            .iter()
            .map(|(location, version)| accounted_bytes(location, &version.value))
            .sum();
        Ok(Self { until, values: values.into_iter(), bytes, removals, received })
    }
}

impl Replica {
    /// Merges a peer's delta. Idempotent.
    #[cfg(test)]
    pub(crate) fn merge(&mut self, delta: Delta) -> Result<(), MergeError> {
        let mut merge = Merge::new(delta, self.seen())?;
        self.begin_merge(&merge)?;
        self.merge_more(&mut merge, usize::MAX);
        Ok(())
    }

    /// Starts a merge, if there is capacity. The merge must then be completed.
    pub(crate) fn begin_merge(&mut self, merge: &Merge) -> Result<(), MergeError> {
        let count = self.store.len() + merge.values.len() + self.seen.len() + merge.until.len();
        if self.store.bytes() + merge.bytes > MAX_RECEIVED_BYTES || count > MAX_COUNT {
            return Err(MergeError::Full);
        }
        if matches!(merge.removals, Removals::AllBut { .. }) {
            self.removals.mark_discarded(&merge.until);
        }
        self.is_merging = true;
        Ok(())
    }

    /// Merges at most `count` values and as many removals. Returns whether the merge is complete.
    pub(crate) fn merge_more(&mut self, merge: &mut Merge, count: usize) -> bool {
        // Add the new values first, so that watchers never see a replaced key as removed.
        for (ValueLocation { object, key }, version) in merge.values.by_ref().take(count) {
            let object = self.store.objects.stored_id(&*object).unwrap_or(object);
            self.store.add(ValueLocation { object, key }, version);
        }
        let is_complete = merge.values.len() == 0 && self.remove_more(merge, count);
        if is_complete {
            self.seen.add_all(&merge.until);
            self.is_merging = false;
        }
        is_complete
    }

    /// Returns whether all removals are applied.
    fn remove_more(&mut self, merge: &mut Merge, count: usize) -> bool {
        match &mut merge.removals {
            Removals::Explicit(removals) => {
                for removal in removals.by_ref().take(count) {
                    self.store.remove(removal.of);
                    self.removals.add(removal, self.store.len());
                }
                removals.len() == 0
            }
            Removals::AllBut { live, next } => {
                let stored: Vec<_> = self.store.changes_from(*next).take(count).collect();
                for &change in &stored {
                    if merge.until.contains(change) && !live.contains(&change) {
                        self.store.remove(change);
                    }
                    *next = Bound::Excluded(change);
                }
                // Skip this writer's remaining changes: they are newer than the delta, and more may
                // be added during the merge.
                if let Bound::Excluded(last) = next
                    && !merge.until.contains(*last)
                {
                    last.number = u64::MAX;
                }
                stored.len() < count
            }
        }
    }
}
