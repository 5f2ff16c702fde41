//! Deprecated replacements for the sorted collections and sort functions of `std`.

use std::cmp::Ordering;
use std::collections::{BTreeMap, BTreeSet, btree_map};

#[deprecated(note = "use `BTreeMap` instead")]
#[doc(hidden)]
pub type SortedMap<K, V> = BTreeMap<K, V>;
#[deprecated(note = "use `BTreeSet` instead")]
#[doc(hidden)]
pub type SortedSet<T> = BTreeSet<T>;
#[deprecated(note = "use `btree_map::Entry` instead")]
#[doc(hidden)]
pub type Entry<'m, K, V> = btree_map::Entry<'m, K, V>;

#[deprecated(note = "use `items.sort_by(..)` instead")]
#[doc(hidden)]
pub fn sort_by<T>(items: &mut [T], compare: impl Fn(&T, &T) -> Ordering) {
    items.sort_by(compare);
}

#[deprecated(note = "use `items.sort_by_cached_key(..)` instead")]
#[doc(hidden)]
pub fn sort_by_key<T, K: Ord>(items: &mut [T], key: impl FnMut(&T) -> K) {
    items.sort_by_cached_key(key);
}
