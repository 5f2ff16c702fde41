//! What the watchers of one object have not been told yet.
//!
//! Promise: a watcher is told the state of each key that has changed since it was last told. Changes of a
//! key that wait are merged. So a slow watcher takes up space for the keys that it was told and for those
//! that are there, never for those that came and went in between.
#![deny(clippy::disallowed_methods, clippy::disallowed_types)]
#![deny(clippy::unwrap_used, clippy::expect_used, clippy::indexing_slicing)]

use std::collections::BTreeMap;
use std::task::Waker;

use super::encoded::Encoded;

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
