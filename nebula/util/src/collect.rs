//! Collecting into a `BTreeMap` without a copy of the sort algorithm.

use std::collections::BTreeMap;

/// An iterator over the entries of a map.
pub trait CollectMap<K: Ord, V>: Iterator<Item = (K, V)> + Sized {
    /// Like `collect`: the last value of a key wins.
    ///
    /// `collect` sorts the entries first, and so adds about 6 kB to a release build for each type
    /// of iterator. This method inserts them, which all maps of one type share.
    fn collect_map(self) -> BTreeMap<K, V> {
        let mut map = BTreeMap::new();
        map.extend(self);
        map
    }
}

impl<K: Ord, V, I: Iterator<Item = (K, V)>> CollectMap<K, V> for I {}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn last_value_of_a_key_wins_as_with_collect() {
        let entries = (0..100).map(|value| (value * 7 % 30, value));

        assert_eq!(entries.clone().collect_map(), entries.collect());
    }
}
