//! Objects with the entries of their keys, and who watches them.
#![deny(clippy::disallowed_methods, clippy::disallowed_types)]
#![deny(clippy::unwrap_used, clippy::expect_used, clippy::indexing_slicing)]

use std::borrow::Borrow;
use std::collections::BTreeMap;
use std::task::Waker;

use super::encoded::Encoded;
use super::watchers::{PendingChange, Watchers};

/// Objects by their ids. An object exists while it has entries or watchers.
#[derive(Debug)]
pub(super) struct ObjectTable<I, E> {
    all: BTreeMap<I, StoredObject<E>>,
    /// Tasks to wake as soon as nothing is locked.
    wakers: Vec<Waker>,
}

#[derive(Debug)]
struct StoredObject<E> {
    /// The entries of each key; at least one.
    keys: BTreeMap<Encoded, Vec<E>>,
    watchers: Watchers,
}

impl<I: Clone + Ord, E> ObjectTable<I, E> {
    /// The id as it is stored, if there is such an object. It shares memory with the others.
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

    /// The entries of a key.
    pub(super) fn get<Q: Ord + ?Sized>(&self, id: &Q, key: &[u8]) -> &[E]
    where
        I: Borrow<Q>,
    {
        let entries = self.all.get(id).and_then(|object| object.keys.get(key));
        entries.map_or(&[], |entries| entries)
    }

    /// The keys of an object with their entries.
    pub(super) fn keys<Q: Ord + ?Sized>(&self, id: &Q) -> impl Iterator<Item = (&Encoded, &[E])>
    where
        I: Borrow<Q>,
    {
        let keys = self.all.get(id).into_iter().flat_map(|object| &object.keys);
        keys.map(|(key, entries)| (key, &**entries))
    }

    /// The keys of all objects with their entries.
    pub(super) fn iter(&self) -> impl Iterator<Item = (&I, &Encoded, &[E])> {
        let all = self.all.iter();
        all.flat_map(|(id, object)| {
            object.keys.iter().map(move |(key, entries)| (id, key, &**entries))
        })
    }

    /// Changes the entries of a key. `edit` returns whether watchers must be told.
    pub(super) fn edit(&mut self, id: &I, key: &Encoded, edit: impl FnOnce(&mut Vec<E>) -> bool) {
        let object = self.all.entry(id.clone()).or_default();
        let entries = object.keys.entry(key.clone()).or_default();
        let before = !entries.is_empty();
        let is_changed = edit(entries);
        let after = !entries.is_empty();
        if !after {
            object.keys.remove(key);
        }
        if is_changed {
            object.watchers.mark(key, before, after, &mut self.wakers);
        }
        self.drop_if_unused(id);
    }

    /// Adds a watcher of an object, and returns its id. `first` is told at the beginning besides the keys that
    /// are there.
    pub(super) fn watch(&mut self, id: &I, first: Option<Encoded>) -> u64 {
        let object = self.all.entry(id.clone()).or_default();
        object.watchers.add(object.keys.keys().chain(&first))
    }

    /// Removes a watcher.
    pub(super) fn unwatch(&mut self, id: &I, watcher: u64) {
        if let Some(object) = self.all.get_mut(id) {
            object.watchers.remove(watcher);
        }
        self.drop_if_unused(id);
    }

    /// The next key that a watcher must be told. If there is none, `waker` is woken as soon as there is.
    pub(super) fn next_change(
        &mut self,
        id: &I,
        watcher: u64,
        waker: &Waker,
    ) -> Option<PendingChange> {
        self.all.get_mut(id)?.watchers.next(watcher, waker)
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
