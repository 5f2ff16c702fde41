//! Objects with the entries of their keys, and who watches them.

#![deny(clippy::disallowed_methods, clippy::disallowed_types)]
#![deny(clippy::unwrap_used, clippy::expect_used, clippy::indexing_slicing)]

use std::borrow::Borrow;
use std::collections::BTreeMap;
use std::task::Waker;

use super::encoded::Encoded;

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

// What the watchers of one object have not been told yet.
//
// Promise: a watcher is told the state of each key that has changed since it was last told. Changes of a
// key that wait are merged. So a slow watcher takes up space for the keys that it was told and for those
// that are there, never for those that came and went in between.

/// The watchers of an object.
#[derive(Debug, Default)]
pub(super) struct Watchers {
    all: BTreeMap<u64, Watcher>,
    next_id: u64,
}

/// A key whose state has changed since a watcher was last told.
#[derive(Debug)]
pub(super) struct PendingChange {
    pub(super) key: Encoded,
    /// Whether it had a value then.
    pub(super) was_there: bool,
}

#[derive(Debug, Default)]
struct Watcher {
    /// The keys to tell, in the order in which they changed first.
    order: BTreeMap<u64, Encoded>,
    /// The place of each of them in that order, and whether the watcher was told that it is there.
    changed: BTreeMap<Encoded, (u64, bool)>,
    next_place: u64,
    waker: Option<Waker>,
}

impl Watchers {
    pub(super) fn is_empty(&self) -> bool {
        self.all.is_empty()
    }

    /// Adds a watcher that is first told these keys. Returns its id.
    pub(super) fn add<'k>(&mut self, keys: impl Iterator<Item = &'k Encoded>) -> u64 {
        let mut watcher = Watcher::default();
        keys.for_each(|key| watcher.mark(key, false, true));
        let id = self.next_id;
        self.next_id += 1;
        self.all.insert(id, watcher);
        id
    }

    pub(super) fn remove(&mut self, id: u64) {
        self.all.remove(&id);
    }

    /// A key has changed. `before` and `after` say whether it has a value. Tasks to wake are added to
    /// `wakers`.
    pub(super) fn mark(
        &mut self,
        key: &Encoded,
        before: bool,
        after: bool,
        wakers: &mut Vec<Waker>,
    ) {
        for watcher in self.all.values_mut() {
            watcher.mark(key, before, after);
            wakers.extend(watcher.waker.take());
        }
    }

    /// The next key whose state this watcher must be told. If there is none, `waker` is woken as soon as there is.
    pub(super) fn next(&mut self, id: u64, waker: &Waker) -> Option<PendingChange> {
        let watcher = self.all.get_mut(&id)?;
        let Some((_, key)) = watcher.order.pop_first() else {
            match &mut watcher.waker {
                Some(known) => known.clone_from(waker),
                none => *none = Some(waker.clone()),
            }
            return None;
        };
        let (_, was_there) = watcher.changed.remove(&key)?;
        Some(PendingChange { key, was_there })
    }

    /// Adds all tasks that wait to `wakers`.
    pub(super) fn wake_all(&mut self, wakers: &mut Vec<Waker>) {
        wakers.extend(self.all.values_mut().filter_map(|watcher| watcher.waker.take()));
    }
}

impl Watcher {
    fn mark(&mut self, key: &Encoded, before: bool, after: bool) {
        match self.changed.get(key) {
            // It came and went since the watcher was last told.
            Some(&(place, false)) if !after => {
                self.order.remove(&place);
                self.changed.remove(key);
            }
            Some(_) => {}
            None if !before && !after => {}
            None => {
                self.order.insert(self.next_place, key.clone());
                self.changed.insert(key.clone(), (self.next_place, before));
                self.next_place += 1;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn key(text: &str) -> Encoded {
        text.as_bytes().into()
    }

    fn told(watchers: &mut Watchers, id: u64) -> Vec<Encoded> {
        std::iter::from_fn(|| watchers.next(id, Waker::noop())).map(|changed| changed.key).collect()
    }

    #[test]
    fn watcher_is_told_each_changed_key_once_in_order() {
        let mut watchers = Watchers::default();
        let id = watchers.add([key("a"), key("b")].iter());
        for (name, before) in [("c", false), ("a", true), ("c", true)] {
            watchers.mark(&key(name), before, true, &mut Vec::new());
        }
        assert_eq!(told(&mut watchers, id), [key("a"), key("b"), key("c")]);
        watchers.mark(&key("b"), true, false, &mut Vec::new());
        assert_eq!(told(&mut watchers, id), [key("b")]);
        assert_eq!(told(&mut watchers, id), []);
    }

    #[test]
    fn watcher_is_not_told_of_keys_that_came_and_went() {
        let mut watchers = Watchers::default();
        let id = watchers.add([key("old")].iter());
        assert_eq!(told(&mut watchers, id), [key("old")]);
        for number in 0..10_000 {
            let key = key(&number.to_string());
            watchers.mark(&key, false, true, &mut Vec::new());
            watchers.mark(&key, true, false, &mut Vec::new());
        }
        let watcher = &watchers.all[&id];
        assert_eq!((watcher.order.len(), watcher.changed.len()), (0, 0));
        // It went and came back, so its value may have changed.
        watchers.mark(&key("old"), true, false, &mut Vec::new());
        watchers.mark(&key("old"), false, true, &mut Vec::new());
        assert_eq!(told(&mut watchers, id), [key("old")]);
    }
}
