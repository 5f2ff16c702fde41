//! The entries of one key.

#![deny(clippy::disallowed_methods, clippy::disallowed_types)]
#![deny(clippy::unwrap_used, clippy::expect_used, clippy::indexing_slicing)]

use std::collections::BTreeMap;
use std::ops::{Bound, RangeBounds as _};
use std::sync::Arc;

use macula::identity::NodeId;

use crate::call::reply::NodeRef;
use crate::state::encoded::Encoded;
use crate::state::objects::KeyEntries;

/// Up to this many entries of a key are stored in a list. A tree needs ten times the memory for a
/// single entry.
const MAX_LIST_ENTRIES: usize = if cfg!(test) { 2 } else { 16 };

/// An entry of a node.
#[derive(Clone, Debug)]
pub(super) struct PresenceEntry {
    pub(super) node: Arc<NodeRef>,
    /// The entry's id, unique within its node.
    pub(super) id: u64,
    pub(super) value: Encoded,
}

/// The node and the id of an entry.
pub(super) type EntryId = (NodeId, u64);

impl PresenceEntry {
    pub(super) fn full_id(&self) -> EntryId {
        (self.node.id, self.id)
    }
}

/// The entries of a key, sorted by node and id, so that all nodes have the same order.
#[derive(Debug)]
pub(super) enum PresenceEntries {
    List(Vec<PresenceEntry>),
    Tree(BTreeMap<EntryId, PresenceEntry>),
}

impl PresenceEntries {
    pub(super) fn iter(&self) -> impl Iterator<Item = &PresenceEntry> {
        self.starting_at(Bound::Unbounded)
    }

    /// The entries of a node.
    pub(super) fn for_node(&self, node: NodeId) -> impl Iterator<Item = &PresenceEntry> {
        self.starting_at(Bound::Included((node, 0))).take_while(move |entry| entry.node.id == node)
    }

    /// The nodes that have entries.
    pub(super) fn nodes(&self) -> impl Iterator<Item = &Arc<NodeRef>> {
        let next = |last: &&PresenceEntry| {
            self.starting_at(Bound::Excluded((last.node.id, u64::MAX))).next()
        };
        std::iter::successors(self.iter().next(), next).map(|entry| &entry.node)
    }

    fn starting_at(&self, from: Bound<EntryId>) -> impl Iterator<Item = &PresenceEntry> {
        let range = (from, Bound::Unbounded);
        let (list, tree) = match self {
            Self::List(list) => (&list[..], None),
            Self::Tree(tree) => (&[][..], Some(tree.range(range))),
        };
        let list = list.iter().filter(move |entry| range.contains(&entry.full_id()));
        list.chain(tree.into_iter().flatten().map(|(_, entry)| entry))
    }

    pub(super) fn get(&self, id: EntryId) -> Option<&PresenceEntry> {
        match self {
            Self::List(list) => list.iter().find(|entry| entry.full_id() == id),
            Self::Tree(tree) => tree.get(&id),
        }
    }

    /// Inserts an entry. Returns the replaced entry, if any.
    pub(super) fn insert(&mut self, entry: PresenceEntry) -> Option<PresenceEntry> {
        let list = match self {
            Self::List(list) => list,
            Self::Tree(tree) => return tree.insert(entry.full_id(), entry),
        };
        match list.binary_search_by_key(&entry.full_id(), PresenceEntry::full_id) {
            Ok(index) => return list.get_mut(index).map(|old| std::mem::replace(old, entry)),
            Err(index) if list.len() < MAX_LIST_ENTRIES => {
                // Most keys have one entry only.
                list.reserve_exact(1);
                list.insert(index, entry);
            }
            Err(_) => {
                let all = list.drain(..).chain([entry]);
                *self = Self::Tree(all.map(|entry| (entry.full_id(), entry)).collect());
            }
        }
        None
    }

    pub(super) fn remove(&mut self, id: EntryId) -> Option<PresenceEntry> {
        match self {
            Self::List(list) => list.extract_if(.., |entry| entry.full_id() == id).next(),
            Self::Tree(tree) => tree.remove(&id),
        }
    }
}

impl Default for PresenceEntries {
    fn default() -> Self {
        Self::List(Vec::new())
    }
}

impl KeyEntries for PresenceEntries {
    fn is_empty(&self) -> bool {
        match self {
            Self::List(list) => list.is_empty(),
            Self::Tree(tree) => tree.is_empty(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn node(number: u8) -> NodeId {
        NodeId::from_bytes([number; 32])
    }

    fn entry(number: u8, id: u64) -> PresenceEntry {
        let node = Arc::new(NodeRef { id: node(number), name: "any".into() });
        PresenceEntry { node, id, value: [][..].into() }
    }

    /// The number of entries that `change` moves in memory.
    fn moved(entries: &mut PresenceEntries, change: impl FnOnce(&mut PresenceEntries)) -> usize {
        let address = |entry: &PresenceEntry| std::ptr::from_ref(entry).addr();
        let before: BTreeMap<_, _> = entries.iter().map(|it| (it.full_id(), address(it))).collect();
        change(entries);
        let is_moved = |it: &&PresenceEntry| before.get(&it.full_id()) != Some(&address(it));
        entries.iter().filter(is_moved).count()
    }

    #[test]
    fn few_entries_move_when_one_of_many_comes_or_goes() {
        let mut entries = PresenceEntries::default();
        (0..10_000).for_each(|id| drop(entries.insert(entry(2, id))));
        assert!(moved(&mut entries, |entries| drop(entries.remove((node(2), 0)))) < 50);
        assert!(moved(&mut entries, |entries| drop(entries.insert(entry(1, 0)))) < 50);
    }

    #[test]
    fn entries_are_sorted_and_found_by_node_whether_few_or_many() {
        let mut entries = PresenceEntries::default();
        let mut expected = Vec::new();
        for (number, id) in [(2, u64::MAX), (1, 7), (2, 0), (3, 1), (1, 3)] {
            assert!(entries.insert(entry(number, id)).is_none());
            assert!(entries.insert(entry(number, id)).is_some());
            expected.push((node(number), id));
            expected.sort();
            assert!(entries.iter().map(PresenceEntry::full_id).eq(expected.iter().copied()));
            let of_second = expected.iter().copied().filter(|(of, _)| *of == node(2));
            assert!(entries.for_node(node(2)).map(PresenceEntry::full_id).eq(of_second));
            let mut nodes: Vec<_> = expected.iter().map(|(node, _)| *node).collect();
            nodes.dedup();
            assert!(entries.nodes().map(|node| node.id).eq(nodes));
        }
    }
}
