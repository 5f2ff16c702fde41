//! A bounded cache with two generations: when the young one is full, the old one is dropped.

use std::collections::BTreeMap;

use tokio::time::Instant;

/// The total weight of one generation.
const GENERATION_WEIGHT: usize = 10_000;

pub(crate) struct Cache<T> {
    young: BTreeMap<String, (T, Instant)>,
    old: BTreeMap<String, (T, Instant)>,
    /// The weight that was inserted into `young`.
    weight: usize,
}

impl<T> Default for Cache<T> {
    fn default() -> Self {
        Self { young: BTreeMap::new(), old: BTreeMap::new(), weight: 0 }
    }
}

impl<T> Cache<T> {
    pub(crate) fn get(&self, key: &str, now: Instant) -> Option<&T> {
        let (value, expires_at) = self.young.get(key).or_else(|| self.old.get(key))?;
        (now < *expires_at).then_some(value)
    }

    pub(crate) fn insert(&mut self, key: &str, value: T, weight: usize, expires_at: Instant) {
        self.weight += weight;
        if self.weight > GENERATION_WEIGHT {
            self.old = std::mem::take(&mut self.young);
            self.weight = weight;
        }
        self.old.remove(key);
        self.young.insert(key.into(), (value, expires_at));
    }

    pub(crate) fn remove(&mut self, key: &str) {
        self.young.remove(key);
        self.old.remove(key);
    }

    pub(crate) fn retain(&mut self, keep: impl Fn(&T) -> bool) {
        self.young.retain(|_, (value, _)| keep(value));
        self.old.retain(|_, (value, _)| keep(value));
    }
}
