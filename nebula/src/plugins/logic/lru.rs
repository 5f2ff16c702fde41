//! A least recently used (LRU) cache whose entries expire.
//!
//! Guarantee: [`get`](ExpiringLruCache::get) returns the value that was last inserted under the
//! key, if it is younger than `ttl`; the cache never exceeds the bounds that were passed last.
//!
//! Limits: a maximum number of entries and of bytes. The size of an entry includes its key, its
//! value and the approximate overhead of the tables. An entry that takes more than an eighth of all
//! bytes is not stored. Times are in nanoseconds.

#![deny(clippy::unwrap_used, clippy::expect_used, clippy::indexing_slicing)]

use std::hash::RandomState;

use bytes::Bytes;
use hashlink::LinkedHashMap;

/// The approximate overhead of an entry, in addition to its key and value.
pub(crate) const ENTRY_OVERHEAD: usize = 192;
/// An entry may take at most `1 / MAX_ENTRY_DIVISOR` of the byte limit.
const MAX_ENTRY_DIVISOR: usize = 8;

/// The maximum size of the cache.
#[derive(Clone, Copy, Debug)]
pub(crate) struct LruSizeLimits {
    pub(crate) entries: usize,
    pub(crate) bytes: usize,
}

/// An LRU cache; see the module.
#[derive(Debug, Default)]
pub(crate) struct ExpiringLruCache {
    /// Least recently used first. Callers choose the keys, so the hasher must resist collisions.
    entries: LinkedHashMap<Bytes, LruEntry, RandomState>,
    bytes: usize,
}

#[derive(Debug)]
struct LruEntry {
    value: Bytes,
    inserted_at: u64,
    bytes: usize,
}

impl ExpiringLruCache {
    /// The value of a key, if it was inserted less than `ttl` ago. Marks it as used.
    pub(crate) fn get(&mut self, key: &[u8], now: u64, ttl: u64) -> Option<&Bytes> {
        if now.saturating_sub(self.entries.get(key)?.inserted_at) >= ttl {
            self.remove(key);
            return None;
        }
        Some(&self.entries.to_back(key)?.value)
    }

    /// Inserts a value, and replaces the previous one of its key.
    pub(crate) fn insert(&mut self, key: Bytes, value: Bytes, now: u64, limits: LruSizeLimits) {
        self.remove(&key);
        let bytes = key.len() + value.len() + ENTRY_OVERHEAD;
        if bytes > limits.bytes / MAX_ENTRY_DIVISOR {
            return;
        }
        self.bytes += bytes;
        self.entries.insert(key, LruEntry { value, inserted_at: now, bytes });
        self.shrink(limits);
    }

    /// Evicts the least recently used entries until the cache is within the bounds.
    pub(crate) fn shrink(&mut self, limits: LruSizeLimits) {
        while self.entries.len() > limits.entries || self.bytes > limits.bytes {
            let Some((_, entry)) = self.entries.pop_front() else { return };
            self.bytes -= entry.bytes;
        }
    }

    pub(crate) fn clear(&mut self) {
        self.entries.clear();
        self.bytes = 0;
    }

    pub(crate) fn len(&self) -> usize {
        self.entries.len()
    }

    fn remove(&mut self, key: &[u8]) {
        if let Some(entry) = self.entries.remove(key) {
            self.bytes -= entry.bytes;
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[derive(Clone, Debug)]
    enum Op {
        Get(u8),
        /// Key, length of the value.
        Insert(u8, usize),
        /// Changes the time to live.
        Ttl(u64),
        Wait(u64),
        Shrink(usize),
        Clear,
    }

    fn op() -> impl Strategy<Value = Op> {
        prop_oneof![
            8 => (0..12_u8).prop_map(Op::Get),
            8 => (0..12_u8, 0..200_usize).prop_map(|(k, l)| Op::Insert(k, l)),
            1 => (1..50_u64).prop_map(Op::Ttl),
            4 => (0..20_u64).prop_map(Op::Wait),
            1 => (1..8_usize).prop_map(Op::Shrink),
            1 => Just(Op::Clear),
        ]
    }

    /// A model of the cache: a list with the least recently used entry first, and the times of
    /// insertion.
    type Model = Vec<(u8, Vec<u8>, u64)>;

    fn size(model: &Model) -> usize {
        model.iter().map(|(_, value, _)| 1 + value.len() + ENTRY_OVERHEAD).sum()
    }

    fn shrink(model: &mut Model, limits: LruSizeLimits) {
        while model.len() > limits.entries || size(model) > limits.bytes {
            model.remove(0);
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(256))]

        #[test]
        fn lru_cache_agrees_with_a_simple_list_model(
            ops in prop::collection::vec(op(), 1..200),
            entries in 1..8_usize,
            bytes in 1500..4000_usize,
        ) {
            let mut limits = LruSizeLimits { entries, bytes };
            let (mut lru, mut model) = (ExpiringLruCache::default(), Model::new());
            let (mut now, mut ttl) = (0, 20);
            for (n, op) in ops.into_iter().enumerate() {
                match op {
                    Op::Wait(time) => now += time,
                    Op::Ttl(time) => ttl = time,
                    Op::Clear => {
                        lru.clear();
                        model.clear();
                    }
                    Op::Shrink(entries) => {
                        limits.entries = entries;
                        lru.shrink(limits);
                        shrink(&mut model, limits);
                    }
                    Op::Insert(key, length) => {
                        let value = vec![n as u8; length];
                        lru.insert(vec![key].into(), value.clone().into(), now, limits);
                        model.retain(|(known, _, _)| *known != key);
                        if 1 + length + ENTRY_OVERHEAD <= limits.bytes / MAX_ENTRY_DIVISOR {
                            model.push((key, value, now));
                        }
                        shrink(&mut model, limits);
                    }
                    Op::Get(key) => {
                        let at = model.iter().position(|(known, _, _)| *known == key);
                        let found = at.map(|at| model.remove(at));
                        let found = found.filter(|(_, _, inserted_at)| now - inserted_at < ttl);
                        let given = lru.get(&[key], now, ttl).map(|value| value.to_vec());
                        prop_assert_eq!(given, found.as_ref().map(|(_, value, _)| value.clone()));
                        model.extend(found);
                    }
                }
                prop_assert_eq!(lru.len(), model.len());
                prop_assert_eq!(lru.bytes, size(&model));
                prop_assert!(lru.len() <= limits.entries && lru.bytes <= limits.bytes);
            }
        }
    }
}
