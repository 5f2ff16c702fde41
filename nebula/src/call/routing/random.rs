//! The random numbers and round-robin counters for the calls of a node.
//!
//! Guarantee: with the same seed, the same calls in the same order get the same random numbers and
//! counter values. Only the counters need a lock.
//!
//! Limits: 4096 counters. Beyond that, each method has one fallback counter.

use std::collections::BTreeMap;
use std::hash::Hash;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

use nebula_util::sync::Mutex;
use rand::SeedableRng;
use rand::rngs::SmallRng;

use crate::contract::info::sticky_key::{StickyKey, mix};

/// The maximum number of separate counters.
const MAX_COUNTERS: usize = 4096;

/// The source of all random numbers for the calls of a node. Each call gets its own generator,
/// seeded with the seed of the node and the number of the call.
#[derive(Debug)]
pub(crate) struct CallRandomSource {
    seed: u64,
    calls: AtomicU64,
    ejections: AtomicU64,
    counters: Mutex<BTreeMap<RoundRobinKey, u64>>,
}

/// Identifies a round-robin counter, shared by the calls of a method that have the same selector.
/// If calls with other targets shared the counter, some nodes might never be tried first.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub(crate) struct RoundRobinKey {
    /// The wire id of the method.
    method: u64,
    /// A hash of the selector; 0 without one.
    selector_hash: u64,
}

impl RoundRobinKey {
    /// The counter for calls without a selector.
    pub(crate) fn for_method(method: u64) -> Self {
        Self { method, selector_hash: 0 }
    }

    /// The counter for calls with this selector.
    pub(crate) fn for_selector(method: u64, selector: &impl Hash) -> Self {
        Self { method, selector_hash: StickyKey::of(selector).as_u64() }
    }
}

/// The random numbers of one call.
#[derive(Debug)]
pub(crate) struct CallRandom {
    pub(crate) rng: SmallRng,
    /// The value of its round-robin counter; 0 if it uses none.
    pub(crate) counter: u64,
}

impl CallRandomSource {
    pub(crate) fn new(seed: u64) -> Self {
        Self {
            seed,
            calls: AtomicU64::new(0),
            ejections: AtomicU64::new(0),
            counters: Mutex::default(),
        }
    }

    /// Returns the random numbers for a call, and advances its counter if it has one.
    pub(crate) fn draw(&self, key: Option<RoundRobinKey>) -> CallRandom {
        let sequence = self.calls.fetch_add(1, Relaxed);
        CallRandom {
            rng: self.stream(0, sequence),
            counter: key.map_or(0, |key| self.counter(key)),
        }
    }

    /// Returns the generator for the jitter of an ejection time.
    pub(crate) fn ejection_rng(&self) -> SmallRng {
        self.stream(1, self.ejections.fetch_add(1, Relaxed))
    }

    fn stream(&self, kind: u64, sequence: u64) -> SmallRng {
        SmallRng::seed_from_u64(mix(mix(self.seed ^ kind).wrapping_add(sequence)))
    }

    /// Counters start at a random value, so that the nodes of a cluster do not choose the same
    /// targets in lockstep.
    fn counter(&self, mut key: RoundRobinKey) -> u64 {
        let mut counters = self.counters.lock();
        if counters.len() >= MAX_COUNTERS && !counters.contains_key(&key) {
            // Programs that build a new selector for each call would fill the map.
            key = RoundRobinKey::for_method(key.method);
        }
        let counter =
            counters.entry(key).or_insert_with(|| mix(self.seed ^ key.method ^ key.selector_hash));
        let current = *counter;
        *counter = counter.wrapping_add(1);
        current
    }
}

#[cfg(test)]
mod tests {
    use rand::Rng;

    use super::*;
    use crate::cluster::tag;

    #[test]
    fn seed_determines_random_numbers_and_round_robin_turns() {
        let drawn = |seed| -> Vec<(u64, u64, u64)> {
            let choices = CallRandomSource::new(seed);
            let draw = |method| {
                let mut draw = choices.draw(Some(RoundRobinKey::for_method(method)));
                (draw.rng.next_u64(), draw.counter, choices.ejection_rng().next_u64())
            };
            (0..20).map(|call| draw(call % 3)).collect()
        };
        assert_eq!(drawn(7), drawn(7));
        assert_ne!(drawn(7), drawn(8));
        let mut numbers: Vec<_> = drawn(7).into_iter().map(|(sequence, ..)| sequence).collect();
        numbers.sort_unstable();
        numbers.dedup();
        assert_eq!(numbers.len(), 20, "each call must get different random numbers");
    }

    #[test]
    fn round_robin_turns_are_counted_per_method_and_selector() {
        let choices = CallRandomSource::new(7);
        let counter = |key| choices.draw(Some(key)).counter;
        let all = [
            RoundRobinKey::for_method(1),
            RoundRobinKey::for_method(2),
            RoundRobinKey::for_selector(1, &tag("db")),
            RoundRobinKey::for_selector(1, &tag("web")),
            RoundRobinKey::for_selector(2, &tag("db")),
        ];
        let first = all.map(counter);
        assert_eq!(choices.draw(None).counter, 0);
        assert_eq!(all.map(counter), first.map(|counter| counter.wrapping_add(1)));
        assert_eq!(counter(RoundRobinKey::for_selector(1, &tag("db"))), first[2].wrapping_add(2));
    }

    #[test]
    fn selectors_beyond_the_counter_limit_share_the_turns_of_their_method() {
        let choices = CallRandomSource::new(7);
        let counter = |key| choices.draw(Some(key)).counter;
        let selector = |sequence: usize| RoundRobinKey::for_selector(1, &tag(sequence.to_string()));
        let first = counter(selector(0));
        for sequence in 1..MAX_COUNTERS {
            counter(selector(sequence));
        }
        let method = counter(RoundRobinKey::for_method(1));
        for (more, sequence) in (MAX_COUNTERS..MAX_COUNTERS + 10).zip(1..) {
            assert_eq!(counter(selector(more)), method.wrapping_add(sequence));
        }
        assert_eq!(counter(selector(0)), first.wrapping_add(1), "an existing counter must be kept");
        assert_eq!(choices.counters.lock().len(), MAX_COUNTERS + 1);
    }

    #[test]
    fn each_seed_has_its_own_jitter_and_counters() {
        let key = RoundRobinKey::for_selector(0b0101, &"db");
        let distinct = |value: &dyn Fn(CallRandomSource) -> u64| {
            std::collections::BTreeSet::from_iter((0..256).map(CallRandomSource::new).map(value))
                .len()
        };
        assert_eq!(distinct(&|source| rand::Rng::next_u64(&mut source.ejection_rng())), 256);
        assert_eq!(distinct(&|source| source.counter(key)), 256);
        let source = CallRandomSource::new(7);
        let [db, web] =
            ["db", "web"].map(|tag| source.counter(RoundRobinKey::for_selector(0, &tag)));
        assert_ne!(db, web, "each selector has its own start");
    }
}
