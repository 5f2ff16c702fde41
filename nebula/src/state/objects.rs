//! The table of objects, with their entries by key and their watchers.

#![deny(clippy::disallowed_methods, clippy::disallowed_types)]
#![deny(clippy::unwrap_used, clippy::expect_used, clippy::indexing_slicing)]

use std::borrow::Borrow;
use std::collections::BTreeMap;
use std::task::Waker;

use super::encoded::Encoded;
use super::watchers::{PendingChange, Watchers};

/// The entries of one key.
pub(super) trait KeyEntries: Default {
    fn is_empty(&self) -> bool;
}

impl<T> KeyEntries for Vec<T> {
    fn is_empty(&self) -> bool {
        self.is_empty()
    }
}

/// Objects by their ids. An object exists while it has entries or watchers.
#[derive(Debug)]
pub(super) struct ObjectTable<I, E> {
    all: BTreeMap<I, StoredObject<E>>,
    /// Tasks to wake once all locks are released.
    wakers: Vec<Waker>,
}

#[derive(Debug)]
struct StoredObject<E> {
    /// The entries by key. Every key has at least one entry.
    keys: BTreeMap<Encoded, E>,
    watchers: Watchers,
}

impl<I: Clone + Ord, T> ObjectTable<I, Vec<T>> {
    /// The entries of a key.
    pub(super) fn get<Q: Ord + ?Sized>(&self, id: &Q, key: &[u8]) -> &[T]
    where
        I: Borrow<Q>,
    {
        self.find(id, key).map_or(&[], |entries| entries)
    }
}

impl<I: Clone + Ord, E: KeyEntries> ObjectTable<I, E> {
    /// The interned id of an object, if the object exists. It shares its allocation with the stored
    /// id.
    pub(super) fn stored_id<Q: Ord + ?Sized>(&self, id: &Q) -> Option<I>
    where
        I: Borrow<Q>,
    {
        self.all.get_key_value(id).map(|(known, _)| known.clone())
    }

    /// The number of keys of an object.
    pub(super) fn count<Q: Ord + ?Sized>(&self, id: &Q) -> usize
    where
        I: Borrow<Q>,
    {
        self.all.get(id).map_or(0, |object| object.keys.len())
    }

    /// The entries of a key, if it has any.
    pub(super) fn find<Q: Ord + ?Sized>(&self, id: &Q, key: &[u8]) -> Option<&E>
    where
        I: Borrow<Q>,
    {
        self.all.get(id)?.keys.get(key)
    }

    /// The keys of an object with their entries.
    pub(super) fn keys<Q: Ord + ?Sized>(&self, id: &Q) -> impl Iterator<Item = (&Encoded, &E)>
    where
        I: Borrow<Q>,
    {
        self.all.get(id).into_iter().flat_map(|object| &object.keys)
    }

    /// The keys of all objects with their entries.
    pub(super) fn iter(&self) -> impl Iterator<Item = (&I, &Encoded, &E)> {
        let all = self.all.iter();
        all.flat_map(|(id, object)| {
            object.keys.iter().map(move |(key, entries)| (id, key, entries))
        })
    }

    /// Changes the entries of a key. `edit` returns whether watchers must be notified.
    pub(super) fn edit(&mut self, id: &I, key: &Encoded, edit: impl FnOnce(&mut E) -> bool) {
        let object = self.all.entry(id.clone()).or_default();
        let entries = object.keys.entry(key.clone()).or_default();
        let was_present = !entries.is_empty();
        let is_changed = edit(entries);
        let is_present = !entries.is_empty();
        if !is_present {
            object.keys.remove(key);
        }
        if is_changed {
            object.watchers.mark_changed(key, was_present, is_present, &mut self.wakers);
        }
        self.drop_if_unused(id);
    }

    /// Adds a watcher of an object, and returns its id. `initial_key` is reported initially, in addition
    /// to the existing keys.
    pub(super) fn watch(&mut self, id: &I, initial_key: Option<Encoded>) -> u64 {
        self.all.entry(id.clone()).or_default().watchers.add(initial_key)
    }

    /// Removes a watcher.
    pub(super) fn unwatch(&mut self, id: &I, watcher: u64) {
        if let Some(object) = self.all.get_mut(id) {
            object.watchers.remove(watcher);
        }
        self.drop_if_unused(id);
    }

    /// The next changed key for a watcher. If there is none, `waker` is woken on the next change.
    pub(super) fn next_change(
        &mut self,
        id: &I,
        watcher: u64,
        waker: &Waker,
    ) -> Option<PendingChange> {
        let StoredObject { keys, watchers } = self.all.get_mut(id)?;
        watchers.next(watcher, keys, waker)
    }

    /// The tasks to wake after the lock is released.
    pub(super) fn take_wakers(&mut self) -> Vec<Waker> {
        std::mem::take(&mut self.wakers)
    }

    /// Wakes the tasks of all watchers, because the node stops.
    pub(super) fn wake_all(&mut self) {
        self.all.values_mut().for_each(|object| object.watchers.wake_all(&mut self.wakers));
    }

    fn drop_if_unused(&mut self, id: &I) {
        let object = self.all.get(id);
        if object.is_some_and(|object| object.keys.is_empty() && object.watchers.is_empty()) {
            self.all.remove(id);
        }
    }
}

impl<I, E> Default for ObjectTable<I, E> {
    fn default() -> Self {
        Self { all: BTreeMap::new(), wakers: Vec::new() }
    }
}

impl<E> Default for StoredObject<E> {
    fn default() -> Self {
        Self { keys: BTreeMap::new(), watchers: Watchers::default() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    type Table = ObjectTable<(), Vec<()>>;

    fn key(text: &str) -> Encoded {
        text.as_bytes().into()
    }

    fn set(table: &mut Table, name: &str, is_present: bool) {
        table.edit(&(), &key(name), |entries| {
            entries.resize(usize::from(is_present), ());
            true
        });
    }

    fn table(names: &[&str]) -> Table {
        let mut table = Table::default();
        names.iter().for_each(|name| set(&mut table, name, true));
        table
    }

    /// The changed keys, each with whether it was reported before.
    fn reported_keys(table: &mut Table, id: u64) -> Vec<(Encoded, bool)> {
        let changes = std::iter::from_fn(|| table.next_change(&(), id, Waker::noop()));
        changes.map(|change| (change.key, change.was_present)).collect()
    }

    /// The number of keys that the watchers keep.
    fn kept(table: &Table) -> usize {
        table.all.values().map(|object| object.watchers.kept_keys()).sum()
    }

    #[test]
    fn watcher_reports_each_changed_key_once_in_change_order() {
        let mut table = table(&["b", "c"]);
        let id = table.watch(&(), None);
        for name in ["d", "a", "b", "d"] {
            set(&mut table, name, true);
        }
        assert_eq!(
            reported_keys(&mut table, id),
            ["b", "c", "d", "a"].map(|name| (key(name), false))
        );
        set(&mut table, "b", false);
        assert_eq!(reported_keys(&mut table, id), [(key("b"), true)]);
        assert_eq!(reported_keys(&mut table, id), []);
    }

    #[test]
    fn watcher_reports_changes_made_while_it_reads_the_initial_keys() {
        let mut table = table(&["a", "b", "c", "d", "e"]);
        let id = table.watch(&(), None);
        for name in ["a", "b"] {
            assert_eq!(table.next_change(&(), id, Waker::noop()).map(|it| it.key), Some(key(name)));
        }
        let changes =
            [("b", false), ("c", false), ("d", false), ("d", true), ("a", true), ("e", true)];
        changes.into_iter().for_each(|(name, is_present)| set(&mut table, name, is_present));
        let expected = [("e", false), ("b", true), ("d", false), ("a", true)];
        assert_eq!(
            reported_keys(&mut table, id),
            expected.map(|(name, was_present)| (key(name), was_present))
        );
    }

    #[test]
    fn watcher_skips_keys_that_were_added_and_removed() {
        let mut table = table(&["old"]);
        let id = table.watch(&(), None);
        assert_eq!(reported_keys(&mut table, id), [(key("old"), false)]);
        for number in 0..10_000 {
            set(&mut table, &number.to_string(), true);
            set(&mut table, &number.to_string(), false);
        }
        assert_eq!(kept(&table), 0);
        // The key was removed and added again, so its value may have changed.
        set(&mut table, "old", false);
        set(&mut table, "old", true);
        assert_eq!(reported_keys(&mut table, id), [(key("old"), true)]);
    }

    #[test]
    fn watcher_copies_no_keys_when_it_begins() {
        let mut table = Table::default();
        (0..1000).for_each(|number| set(&mut table, &number.to_string(), true));
        let id = table.watch(&(), None);
        assert_eq!(kept(&table), 0);
        assert_eq!(reported_keys(&mut table, id).len(), 1000);
    }
}
