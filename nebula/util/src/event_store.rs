//! Bounded storage for the events of publishers, hubs, bridges and gateways.
//!
//! A [`RingLog`] keeps the latest entries of a sequence, and a [`CompactedLog`] the latest entry of
//! each key. Both number their entries, so that a reader can resume with `since`.
//!
//! Neither log enforces a limit by itself. After an insertion, the owner calls `pop_excess` until
//! it returns `None`, so that it can account for each evicted entry. The newest entry is exempt
//! from the limit in bytes, so even an oversized entry is stored.

use std::borrow::Borrow;
use std::collections::{BTreeMap, VecDeque};
use std::ops::Deref;
use std::sync::Arc;

/// An entry of a [`RingLog`].
pub trait ByteSize {
    /// What the entry counts towards the limit in bytes. It must not change.
    fn bytes(&self) -> usize;
}

impl<T: ByteSize> ByteSize for Arc<T> {
    fn bytes(&self) -> usize {
        T::bytes(self)
    }
}

impl<Stamp, T: ByteSize> ByteSize for (Stamp, T) {
    fn bytes(&self) -> usize {
        self.1.bytes()
    }
}

/// The latest entries of a sequence, with consecutive numbers.
#[derive(Debug)]
pub struct RingLog<T> {
    entries: VecDeque<T>,
    /// The number of the oldest entry.
    start: u64,
    bytes: usize,
}

impl<T: ByteSize> RingLog<T> {
    /// An empty log, whose first entry will have the number `start`.
    pub fn new(start: u64) -> Self {
        Self { entries: VecDeque::new(), start, bytes: 0 }
    }

    /// The number of the oldest entry.
    pub fn start(&self) -> u64 {
        self.start
    }

    /// The number of the next entry.
    pub fn end(&self) -> u64 {
        self.start + self.entries.len() as u64
    }

    /// Appends an entry.
    pub fn push(&mut self, entry: T) {
        self.bytes += entry.bytes();
        self.entries.push_back(entry);
    }

    /// Removes the oldest entry, and returns it with its number.
    pub fn pop(&mut self) -> Option<(u64, T)> {
        let entry = self.entries.pop_front()?;
        self.bytes -= entry.bytes();
        self.start += 1;
        // Release memory once the buffer is less than a quarter full.
        if self.entries.capacity() / 4 > self.len() {
            self.entries.shrink_to_fit();
        }
        Some((self.start - 1, entry))
    }

    /// Like [`pop`](Self::pop), if the log exceeds a limit.
    pub fn pop_excess(&mut self, max_len: usize, max_bytes: usize) -> Option<(u64, T)> {
        let is_exceeded = self.len() > max_len || (self.bytes > max_bytes && self.len() > 1);
        if is_exceeded { self.pop() } else { None }
    }

    /// The entries from this number on.
    pub fn since(&self, number: u64) -> impl Iterator<Item = &T> {
        self.entries.range((number.clamp(self.start, self.end()) - self.start) as usize..)
    }
}

impl<T: ByteSize> Default for RingLog<T> {
    fn default() -> Self {
        Self::new(0)
    }
}

impl<T> Deref for RingLog<T> {
    type Target = VecDeque<T>;

    fn deref(&self) -> &VecDeque<T> {
        &self.entries
    }
}

/// A log with only the last entry of each key. Entries are returned as number, key and value.
#[derive(Debug)]
pub struct CompactedLog<K, V> {
    /// The number of each key's entry.
    numbers: BTreeMap<K, u64>,
    entries: BTreeMap<u64, KeyedEntry<K, V>>,
    /// The size of all entries.
    bytes: usize,
}

#[derive(Debug)]
struct KeyedEntry<K, V> {
    key: K,
    value: V,
    bytes: usize,
}

impl<K: Clone + Ord, V> CompactedLog<K, V> {
    /// Adds an entry of this size, and returns the previous entry of its key. An entry of another
    /// key with the same number is dropped.
    pub fn insert(&mut self, number: u64, key: K, value: V, bytes: usize) -> Option<(u64, K, V)> {
        let replaced = self.remove(&key);
        self.take(number);
        self.numbers.insert(key.clone(), number);
        self.entries.insert(number, KeyedEntry { key, value, bytes });
        self.bytes += bytes;
        replaced
    }

    /// Like [`insert`](Self::insert), with a number above all others.
    pub fn push(&mut self, key: K, value: V, bytes: usize) {
        let number = self.entries.last_key_value().map_or(0, |(last, _)| last + 1);
        self.insert(number, key, value, bytes);
    }

    /// The number and the value of a key.
    pub fn get<Q: Ord + ?Sized>(&self, key: &Q) -> Option<(u64, &V)>
    where
        K: Borrow<Q>,
    {
        let number = *self.numbers.get(key)?;
        Some((number, &self.entries.get(&number)?.value))
    }

    /// The value of a key. A change must not affect its size.
    pub fn get_mut(&mut self, key: &K) -> Option<&mut V> {
        Some(&mut self.entries.get_mut(self.numbers.get(key)?)?.value)
    }

    /// Removes the entry of a key.
    pub fn remove<Q: Ord + ?Sized>(&mut self, key: &Q) -> Option<(u64, K, V)>
    where
        K: Borrow<Q>,
    {
        self.take(*self.numbers.get(key)?)
    }

    /// Removes the entry with the lowest number, if the log exceeds a limit.
    pub fn pop_excess(&mut self, max_len: usize, max_bytes: usize) -> Option<(u64, K, V)> {
        let len = self.entries.len();
        let is_exceeded = len > max_len || (self.bytes > max_bytes && len > 1);
        let oldest = *self.entries.keys().next()?;
        if is_exceeded { self.take(oldest) } else { None }
    }

    /// The entries from this number on.
    pub fn since(&self, number: u64) -> impl DoubleEndedIterator<Item = (u64, &K, &V)> {
        self.entries.range(number..).map(|(number, entry)| (*number, &entry.key, &entry.value))
    }

    /// The entries from this key on, in the order of the keys.
    pub fn by_key(&self, first: K) -> impl Iterator<Item = (u64, &K, &V)> {
        let numbers = self.numbers.range(first..);
        numbers.filter_map(|(key, number)| Some((*number, key, &self.entries.get(number)?.value)))
    }

    /// The size of all entries.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// Removes the entry with this number.
    fn take(&mut self, number: u64) -> Option<(u64, K, V)> {
        let KeyedEntry { key, value, bytes } = self.entries.remove(&number)?;
        self.numbers.remove(&key);
        self.bytes -= bytes;
        Some((number, key, value))
    }
}

impl<K, V> Default for CompactedLog<K, V> {
    fn default() -> Self {
        Self { numbers: BTreeMap::new(), entries: BTreeMap::new(), bytes: 0 }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn replaced_and_evicted_entries_leave_nothing_behind() {
        let mut log = CompactedLog::default();
        for (number, key) in [(1, 'a'), (2, 'b'), (3, 'a'), (2, 'c')] {
            log.insert(number, key, (), 10);
        }
        assert_eq!(String::from_iter(log.since(0).map(|it| it.1)), "ca");
        assert_eq!(log.pop_excess(2, 20), None);
        assert_eq!((log.pop_excess(2, 0), log.pop_excess(2, 0)), (Some((2, 'c', ())), None));
        assert_eq!((log.numbers.len(), log.bytes()), (1, 10));
    }
}
