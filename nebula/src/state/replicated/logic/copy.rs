//! Builds the delta for a peer incrementally. The replica may change between steps.
//!
//! Guarantee: the delta is a snapshot of the state at the start of the copy. Later changes are
//! excluded, and the store keeps any values that they remove available to the copy.

use std::collections::BTreeMap;

use super::replica::Replica;
use super::versions::{
    ChangeId, Delta, DeltaBuilder, Removal, Removed, Seen, ValueLocation, Version,
};

/// A delta that is being copied.
#[derive(Debug)]
pub(crate) struct DeltaCopy {
    since: Seen,
    until: Seen,
    /// A cursor (change number) for each writer whose removals are not fully copied.
    removal_cursors: BTreeMap<u64, u64>,
    /// A cursor for each writer whose values are not fully copied.
    value_cursors: BTreeMap<u64, u64>,
    values: DeltaBuilder,
    removed: Removed,
}

impl Replica {
    /// The changes that this node has seen after `since`. `None` if there are none.
    pub(crate) fn delta(&self, since: &Seen) -> Option<Delta> {
        let mut copy = DeltaCopy::new(since, self.seen())?;
        copy.copy_removals(self, usize::MAX);
        copy.copy_values(self, usize::MAX);
        Some(copy.into_delta())
    }

    /// Starts copying the [`delta`](Self::delta). No other copy and no merge may be in progress.
    pub(crate) fn begin_copy(&mut self, since: &Seen) -> Option<DeltaCopy> {
        let mut copy = DeltaCopy::new(since, self.seen())?;
        // Reserve now, because reallocating during a step would move all values while readers wait.
        let changes =
            copy.until.iter().map(|(writer, last)| last.saturating_sub(since.last(writer)));
        let changes = changes.fold(0, u64::saturating_add);
        copy.values.reserve(changes.min(self.store.len() as u64) as usize);
        self.store.removed = Some(Vec::new());
        Some(copy)
    }

    /// Copies about `count` removals and values. Returns whether the copy is complete.
    pub(crate) fn copy_more(&mut self, copy: &mut DeltaCopy, count: usize) -> bool {
        copy.copy_removals(self, count);
        // Which values are needed depends on whether all removals are known.
        if !copy.removal_cursors.is_empty() {
            return false;
        }
        for (location, version) in self.store.removed.take().into_iter().flatten() {
            let ChangeId { writer, number } = version.change;
            let is_past_cursor =
                copy.value_cursors.get(&writer).is_some_and(|after| number > *after);
            if is_past_cursor && copy.until.contains(version.change) {
                copy.add(&location, &version);
            }
        }
        copy.copy_values(self, count);
        let is_complete = copy.value_cursors.is_empty();
        self.store.removed = (!is_complete).then(Vec::new);
        is_complete
    }
}

impl DeltaCopy {
    fn new(since: &Seen, seen: &Seen) -> Option<Self> {
        let newer = seen.iter().filter(|&(writer, last)| last > since.last(writer));
        let cursors: BTreeMap<_, _> =
            newer.map(|(writer, _)| (writer, since.last(writer))).collect();
        (!cursors.is_empty()).then(|| Self {
            since: since.clone(),
            until: seen.clone(),
            removal_cursors: cursors.clone(),
            value_cursors: cursors,
            values: DeltaBuilder::default(),
            removed: Removed::These(Vec::new()),
        })
    }

    pub(crate) fn into_delta(self) -> Delta {
        self.values.into_delta(self.since, self.until, self.removed)
    }

    fn copy_removals(&mut self, replica: &Replica, mut count: usize) {
        while count > 0
            && let Removed::These(copied) = &mut self.removed
            && let Some((writer, after)) = self.removal_cursors.pop_first()
        {
            let last = self.until.last(writer);
            let end = replica.removals.chunk_end(writer, after, last, count);
            let Some(removals) = replica.removals.for_writer(writer, after, end) else {
                // Some removals were discarded, so list all live values instead.
                self.removed = Removed::AllBut(Vec::new());
                self.removal_cursors.clear();
                self.value_cursors = self.until.iter().map(|(writer, _)| (writer, 0)).collect();
                return;
            };
            count = count.saturating_sub(removals.len());
            let is_in_snapshot = |removal: &Removal| {
                self.until.contains(removal.by) && self.until.contains(removal.of)
            };
            copied.extend(removals.into_iter().filter(is_in_snapshot));
            if end < last {
                self.removal_cursors.insert(writer, end);
            }
        }
    }

    fn copy_values(&mut self, replica: &Replica, mut count: usize) {
        while let Some((writer, mut after)) = self.value_cursors.pop_first() {
            for (location, version) in replica.store.written_after(writer, after) {
                if !self.until.contains(version.change) {
                    break;
                }
                if count == 0 {
                    self.value_cursors.insert(writer, after);
                    return;
                }
                self.add(location, version);
                after = version.change.number;
                count -= 1;
            }
        }
    }

    fn add(&mut self, location: &ValueLocation, version: &Version) {
        match &mut self.removed {
            Removed::AllBut(surviving) if self.since.contains(version.change) => {
                surviving.push(version.change);
            }
            _ => self.values.add(location, version),
        }
    }
}
