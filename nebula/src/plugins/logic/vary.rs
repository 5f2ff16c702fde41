//! Learns by which headers a method's cached replies vary, like HTTP's `Vary`.
//!
//! Guarantee: a reply is keyed by at least the headers that its own call has read. A call with the
//! same values in those would read the same headers and get the same reply, so what other calls
//! have read does not matter.

use std::collections::{BTreeMap, BTreeSet};

use crate::contract::context::header_reads::HeaderSet;

/// The number of header sets per method, and so of lookups per call. Further sets share the last.
const MAX_SETS: usize = 8;
/// A header defeats the cache if this many replies in a row each had a new value in it.
const UNIQUE_VALUES_THRESHOLD: usize = 64;
/// Callers choose the header keys if the method reads all headers.
const MAX_TRACKED_HEADERS: usize = 32;

/// What is known of the replies of one method.
#[derive(Debug, Default)]
pub(crate) struct Variants {
    sets: Vec<HeaderSet>,
    /// The hashes of each header's values since the last hit or repeated value.
    unique_values: BTreeMap<String, BTreeSet<u64>>,
    has_reported: bool,
}

impl Variants {
    /// The sets under which a reply may be stored.
    pub(crate) fn sets(&self) -> &[HeaderSet] {
        &self.sets
    }

    /// Returns the set under which to store the reply of a call that has read these headers.
    pub(crate) fn learn(&mut self, read: &HeaderSet) -> &HeaderSet {
        let index = self.sets.iter().position(|set| set == read).unwrap_or_else(|| {
            if self.sets.len() < MAX_SETS {
                self.sets.push(HeaderSet::default());
            }
            self.sets.len() - 1
        });
        self.sets[index].extend(read);
        &self.sets[index]
    }

    pub(crate) fn record_hit(&mut self) {
        self.unique_values.clear();
    }

    /// Records the hash of a header's value in the key of a stored reply. Returns `true` if the
    /// header defeats the cache, but only once per method.
    pub(crate) fn record_value(&mut self, header: &str, hash: u64) -> bool {
        let is_full = self.unique_values.len() == MAX_TRACKED_HEADERS;
        if self.has_reported || (is_full && !self.unique_values.contains_key(header)) {
            return false;
        }
        let values = self.unique_values.entry(header.to_owned()).or_default();
        if !values.insert(hash) {
            values.clear();
        }
        self.has_reported = values.len() == UNIQUE_VALUES_THRESHOLD;
        self.has_reported
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn reply_is_stored_under_a_known_set_that_covers_its_reads(
            calls in prop::collection::vec(prop::collection::btree_set("[a-e]", 0..4), 1..40)
        ) {
            let mut variants = Variants::default();
            for keys in calls {
                let mut read = HeaderSet::default();
                keys.iter().for_each(|key| read.insert(key));
                let set = variants.learn(&read).clone();
                prop_assert!(set.keys().unwrap().is_superset(&keys));
                prop_assert!(variants.sets().contains(&set) && variants.sets().len() <= MAX_SETS);
            }
        }
    }

    #[test]
    fn only_a_header_that_never_repeats_is_reported_and_only_once() {
        let mut variants = Variants::default();
        assert!(!(0..500).any(|call| variants.record_value("tenant", call % 50)));
        assert!(!(0..500).any(|call| {
            variants.record_hit();
            variants.record_value("user", call)
        }));
        assert_eq!((0..500).filter(|call| variants.record_value("request-id", *call)).count(), 1);
    }
}
