#![deny(clippy::disallowed_methods, clippy::disallowed_types)]
//! Keys that any number of values share.

use std::collections::BTreeMap;

use super::any_value::ErasedValue;

/// The values of each key, in the order in which they were added.
#[derive(Debug, Default)]
pub(crate) struct SharedNameTable {
    keys: BTreeMap<Box<str>, BTreeMap<u64, ErasedValue>>,
    /// The number of the next value.
    next: u64,
}

impl SharedNameTable {
    /// Adds a value after the others of its key. Returns the number with which it is removed.
    pub(crate) fn add(&mut self, key: &str, value: ErasedValue) -> u64 {
        let number = self.next;
        self.next += 1;
        self.keys.entry(key.into()).or_default().insert(number, value);
        number
    }

    pub(crate) fn values(&self, key: &str) -> impl Iterator<Item = &ErasedValue> {
        self.keys.get(key).into_iter().flat_map(BTreeMap::values)
    }

    pub(crate) fn count(&self, key: &str) -> usize {
        self.keys.get(key).map_or(0, BTreeMap::len)
    }

    /// Removes a value. Drop the returned value without holding the lock.
    pub(crate) fn remove(&mut self, key: &str, number: u64) -> Option<ErasedValue> {
        let values = self.keys.get_mut(key)?;
        let gone = values.remove(&number);
        if values.is_empty() {
            self.keys.remove(key);
        }
        gone
    }
}
