//! The pending notifications of one object's watchers.
//!
//! Guarantee: a watcher receives the state of each key that has changed since it was last reported.
//! Pending changes of a key are coalesced. So a slow watcher's memory use is bounded by the keys
//! already reported to it plus the newer keys that still exist; keys that were added and removed
//! between reports cost nothing. For the keys that existed when it started, it stores only a
//! cursor.

#![deny(clippy::disallowed_methods, clippy::disallowed_types)]
#![deny(clippy::unwrap_used, clippy::expect_used, clippy::indexing_slicing)]

use std::collections::BTreeMap;
use std::ops::{Bound, RangeBounds as _};
use std::task::Waker;

use super::encoded::Encoded;

/// The watchers of an object.
#[derive(Debug, Default)]
pub(super) struct Watchers {
    by_id: BTreeMap<u64, Watcher>,
    next_id: u64,
}

/// A key whose state has changed since it was last reported to a watcher.
#[derive(Debug)]
pub(super) struct PendingChange {
    pub(super) key: Encoded,
    /// Whether the key had a value when it was last reported.
    pub(super) was_present: bool,
}

#[derive(Debug, Default)]
struct Watcher {
    /// The position of the next initial key to report. `None` once all are reported.
    initial_cursor: Option<Bound<Encoded>>,
    /// The keys to report after the initial keys, in order of their first change.
    order: BTreeMap<u64, Encoded>,
    /// Each such key's position in `order`, and whether it was last reported as present.
    changed: BTreeMap<Encoded, (u64, bool)>,
    next_position: u64,
    waker: Option<Waker>,
}

impl Watchers {
    pub(super) fn is_empty(&self) -> bool {
        self.by_id.is_empty()
    }

    /// Adds a watcher that receives the existing keys, and then `initial_key`. Returns its id.
    pub(super) fn add(&mut self, initial_key: Option<Encoded>) -> u64 {
        let mut watcher = Watcher { initial_cursor: Some(Bound::Unbounded), ..Watcher::default() };
        if let Some(initial_key) = initial_key {
            watcher.mark_changed(&initial_key, false, true);
        }
        let id = self.next_id;
        self.next_id += 1;
        self.by_id.insert(id, watcher);
        id
    }

    pub(super) fn remove(&mut self, id: u64) {
        self.by_id.remove(&id);
    }

    /// Marks a key as changed. `was_present` and `is_present` are whether the key had a value
    /// before and after the change. Tasks to wake are added to `wakers`.
    pub(super) fn mark_changed(
        &mut self,
        key: &Encoded,
        was_present: bool,
        is_present: bool,
        wakers: &mut Vec<Waker>,
    ) {
        for watcher in self.by_id.values_mut() {
            watcher.mark_changed(key, was_present, is_present);
            wakers.extend(watcher.waker.take());
        }
    }

    /// The next key to report to this watcher. If there is none, `waker` is woken on the next
    /// change.
    pub(super) fn next<E>(
        &mut self,
        id: u64,
        keys: &BTreeMap<Encoded, E>,
        waker: &Waker,
    ) -> Option<PendingChange> {
        let watcher = self.by_id.get_mut(&id)?;
        if let Some(key) = watcher.next_unreported(keys) {
            return Some(PendingChange { key, was_present: false });
        }
        let Some((_, key)) = watcher.order.pop_first() else {
            match &mut watcher.waker {
                Some(known) => known.clone_from(waker),
                none => *none = Some(waker.clone()),
            }
            return None;
        };
        let (_, was_present) = watcher.changed.remove(&key)?;
        Some(PendingChange { key, was_present })
    }

    /// Adds all waiting tasks to `wakers`.
    pub(super) fn wake_all(&mut self, wakers: &mut Vec<Waker>) {
        wakers.extend(self.by_id.values_mut().filter_map(|watcher| watcher.waker.take()));
    }

    /// The number of keys that the watchers keep.
    #[cfg(test)]
    pub(super) fn kept_keys(&self) -> usize {
        self.by_id.values().map(|watcher| watcher.order.len().max(watcher.changed.len())).sum()
    }
}

impl Watcher {
    /// The next unreported initial key. Keys that were added later are in `changed`.
    fn next_unreported<E>(&mut self, keys: &BTreeMap<Encoded, E>) -> Option<Encoded> {
        let mut rest = keys.range((self.initial_cursor.take()?, Bound::Unbounded));
        let (key, _) = rest.find(|(key, _)| !self.changed.contains_key(*key))?;
        self.initial_cursor = Some(Bound::Excluded(key.clone()));
        Some(key.clone())
    }

    fn is_unreported(&self, key: &Encoded) -> bool {
        self.initial_cursor
            .as_ref()
            .is_some_and(|from| (from.as_ref(), Bound::Unbounded).contains(&key))
    }

    fn mark_changed(&mut self, key: &Encoded, was_present: bool, is_present: bool) {
        match self.changed.get(key) {
            // The key was added and removed since the last report.
            Some(&(position, false)) if !is_present => {
                self.order.remove(&position);
                self.changed.remove(key);
            }
            Some(_) => {}
            None if !was_present && !is_present => {}
            None if was_present && self.is_unreported(key) => {}
            None => {
                self.order.insert(self.next_position, key.clone());
                self.changed.insert(key.clone(), (self.next_position, was_present));
                self.next_position += 1;
            }
        }
    }
}
