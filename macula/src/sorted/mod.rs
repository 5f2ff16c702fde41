//! A map, a set and a sort that compile to little code. For nebula, and no stable API.
//!
//! The map and the set keep their entries in one sorted list. They work like `BTreeMap` and `BTreeSet`, and each new
//! type of entries takes a fifth of the time to compile. An insertion or removal moves all entries behind it. So use them for
//! up to a few thousand entries, or for more if they are collected at once and then only read.
//!
//! The sort allocates and compares through a function pointer. Where every call would pay for that, use `slice::sort`.

#![deny(clippy::disallowed_methods, clippy::disallowed_types)]

mod map;
mod set;
mod sort;

pub use self::map::{Entry, SortedMap};
pub use self::set::SortedSet;
pub use self::sort::{sort_by, sort_by_key};

#[cfg(test)]
mod tests {
    use std::collections::{BTreeMap, BTreeSet};

    use proptest::prelude::*;

    use super::*;

    fn pairs() -> impl Strategy<Value = Vec<(u8, u16)>> {
        prop::collection::vec((0..40_u8, any::<u16>()), 0..120)
    }

    proptest! {
        #[test]
        fn sorts_give_the_order_of_the_stable_sort_of_slices(items in pairs()) {
            let (mut expected, mut compared, mut keyed) = (items.clone(), items.clone(), items);
            expected.sort_by_key(|(key, _)| *key);
            sort_by(&mut compared, |a, b| a.0.cmp(&b.0));
            sort_by_key(&mut keyed, |(key, _)| *key);
            prop_assert_eq!(&compared, &expected);
            prop_assert_eq!(&keyed, &expected);
        }

        #[test]
        fn map_has_the_entries_of_a_tree_after_the_same_changes(first in pairs(), changes in pairs()) {
            let mut map: SortedMap<_, _> = first.iter().copied().collect();
            let mut tree: BTreeMap<_, _> = first.into_iter().collect();
            for (key, value) in changes {
                prop_assert!(map.iter().eq(&tree));
                prop_assert_eq!(map.get(&key), tree.get(&key));
                match value % 5 {
                    0 => prop_assert_eq!(map.remove(&key), tree.remove(&key)),
                    1 => prop_assert_eq!(map.entry(key).or_insert(value), tree.entry(key).or_insert(value)),
                    2 => {
                        map.retain(|other, _| other % 7 != key);
                        tree.retain(|other, _| other % 7 != key);
                    }
                    3 => {
                        let more = [(key, value), (key / 2, 1), (key, 2)];
                        map.extend(more);
                        tree.extend(more);
                    }
                    _ => prop_assert_eq!(map.insert(key, value), tree.insert(key, value)),
                }
            }
            prop_assert_eq!(format!("{map:?}"), format!("{tree:?}"));
            prop_assert!(map.into_iter().eq(tree));
        }

        #[test]
        fn set_has_the_values_of_a_tree_after_the_same_changes(first in pairs(), changes in pairs()) {
            let mut set: SortedSet<_> = first.iter().map(|(value, _)| *value).collect();
            let mut tree: BTreeSet<_> = first.iter().map(|(value, _)| *value).collect();
            for (value, change) in changes {
                prop_assert_eq!(set.contains(&value), tree.contains(&value));
                match change % 2 {
                    0 => prop_assert_eq!(set.remove(&value), tree.remove(&value)),
                    _ => prop_assert_eq!(set.insert(value), tree.insert(value)),
                }
            }
            prop_assert_eq!(format!("{set:?}"), format!("{tree:?}"));
            prop_assert!(set.into_iter().eq(tree));
        }
    }
}
