//! The entries of all nodes, found by object and key.
#![deny(clippy::disallowed_methods, clippy::disallowed_types)]
#![deny(clippy::unwrap_used, clippy::expect_used, clippy::indexing_slicing)]

use std::sync::Arc;

use nebula::call::NodeRef;

use super::super::encoded::Encoded;
use super::super::objects::ObjectTable;

/// What an entry counts for, besides its name, key and value.
const ENTRY_BYTES: usize = 32;

/// The entries of all nodes.
#[derive(Debug, Default)]
pub(super) struct PresenceTable {
    /// By the name of the object. The entries of a key are sorted by node and id, so that all nodes have the same
    /// order.
    pub(super) objects: ObjectTable<Arc<str>, PresenceEntry>,
    entries: usize,
    bytes: usize,
}

/// An entry of a node.
#[derive(Clone, Debug)]
pub(super) struct PresenceEntry {
    pub(super) node: Arc<NodeRef>,
    /// Its id among the entries of the node.
    pub(super) id: u64,
    pub(super) value: Encoded,
}

/// Where an entry is.
#[derive(Clone, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub(super) struct EntryPlace {
    pub(super) id: u64,
    pub(super) name: Arc<str>,
    pub(super) key: Encoded,
}

/// What an entry counts for in the limit of all entries.
pub(super) fn cost(name: &str, key: &[u8], value: &[u8]) -> usize {
    ENTRY_BYTES + name.len() + key.len() + value.len()
}

/// The position of an entry among those of its key, or where it belongs.
fn find(entries: &[PresenceEntry], node: &NodeRef, id: u64) -> Result<usize, usize> {
    entries.binary_search_by_key(&(node.id, id), |entry| (entry.node.id, entry.id))
}

impl PresenceTable {
    /// The number of all entries.
    pub(super) fn entries(&self) -> usize {
        self.entries
    }

    /// What all entries count for together.
    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    /// The entries of several keys that are equal for a program.
    pub(super) fn equal<'k>(
        &self,
        name: &str,
        keys: impl Iterator<Item = &'k Encoded>,
    ) -> Vec<&PresenceEntry> {
        let mut entries: Vec<_> = keys.flat_map(|key| self.objects.get(name, key)).collect();
        entries.sort_by_key(|entry| (entry.node.id, entry.id));
        entries
    }

    /// The value of an entry.
    pub(super) fn value(&self, place: &EntryPlace, node: &NodeRef) -> Option<&Encoded> {
        let entries = self.objects.get(&*place.name, &place.key);
        let at = find(entries, node, place.id).ok()?;
        entries.get(at).map(|entry| &entry.value)
    }

    /// Adds an entry, or sets its value.
    pub(super) fn put(&mut self, place: &EntryPlace, node: &Arc<NodeRef>, value: Encoded) {
        let EntryPlace { id, name, key } = place;
        let Self { objects, entries: count, bytes } = self;
        objects.edit(name, key, |entries| {
            match find(entries, node, *id) {
                Ok(at) => {
                    let Some(entry) = entries.get_mut(at).filter(|entry| entry.value != value)
                    else {
                        return false;
                    };
                    *bytes = *bytes - entry.value.len() + value.len();
                    entry.value = value;
                }
                Err(at) => {
                    *count += 1;
                    *bytes += cost(name, key, &value);
                    // Most keys have one entry only.
                    entries.reserve_exact(1);
                    entries.insert(at, PresenceEntry { node: Arc::clone(node), id: *id, value });
                }
            }
            true
        });
    }

    /// Removes an entry.
    pub(super) fn remove(&mut self, place: &EntryPlace, node: &NodeRef) {
        let EntryPlace { id, name, key } = place;
        let Self { objects, entries: count, bytes } = self;
        objects.edit(name, key, |entries| {
            let Ok(at) = find(entries, node, *id) else { return false };
            let removed = entries.remove(at);
            *count -= 1;
            *bytes -= cost(name, key, &removed.value);
            true
        });
    }

    /// Removes those entries of a node that `keep` refuses.
    pub(super) fn retain(&mut self, node: &NodeRef, keep: impl Fn(&EntryPlace) -> bool) {
        let places = self.objects.iter().flat_map(|(name, key, entries)| {
            let own = entries.iter().filter(|entry| entry.node.id == node.id);
            own.map(move |entry| EntryPlace {
                id: entry.id,
                name: Arc::clone(name),
                key: key.clone(),
            })
        });
        let gone: Vec<_> = places.filter(|place| !keep(place)).collect();
        gone.iter().for_each(|place| self.remove(place, node));
    }
}
