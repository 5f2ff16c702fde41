//! The entries of this node, in the form in which other nodes get them: as numbered changes.
//!
//! Only the newest change of each entry is kept, so a node that has all changes up to some number lacks
//! exactly those with greater numbers. Removals are kept as long as there are few of them. A node that
//! lacks a forgotten one gets all entries again.

#![deny(clippy::disallowed_methods, clippy::disallowed_types)]
#![deny(clippy::unwrap_used, clippy::expect_used, clippy::indexing_slicing)]

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::state::{EntryPlace, PresenceTable, cost};
use crate::client::reply::NodeRef;
use crate::shared::encoded::Encoded;

/// The number of removals that are always kept. Beyond it, as many are kept as there are entries.
const MIN_REMOVALS: usize = if cfg!(test) { 4 } else { 1024 };
/// A batch ends after so many bytes.
const MAX_BATCH_BYTES: usize = if cfg!(test) { 256 } else { 256 << 10 };

/// The changes of this node's entries.
#[derive(Debug, Default)]
pub(super) struct OwnEntries {
    /// The number of the last change.
    last: u64,
    changes: BTreeMap<u64, OwnChange>,
    /// The number of the newest change of each entry that was updated, by its id. That of others is their id.
    updated: BTreeMap<u64, u64>,
    /// The numbers of the removals that are kept.
    removals: VecDeque<u64>,
    /// The number of the last removal that is forgotten.
    forgotten: u64,
}

#[derive(Debug)]
struct OwnChange {
    place: EntryPlace,
    is_removal: bool,
}

/// Changes of one node, on their way to another.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub(super) struct Batch {
    /// They follow the change with this number. With 0, they are all entries from the beginning.
    pub(super) after: u64,
    /// The number up to which nothing is missing after them.
    pub(super) until: u64,
    pub(super) changes: Vec<EntryChange>,
}

/// A change of an entry.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub(super) struct EntryChange {
    pub(super) id: u64,
    pub(super) name: String,
    pub(super) key: Encoded,
    /// `None` if the entry is removed.
    pub(super) value: Option<Encoded>,
}

impl OwnEntries {
    /// The number of the last change.
    pub(super) fn last(&self) -> u64 {
        self.last
    }

    /// Adds an entry. Returns its place, with a new id.
    pub(super) fn add(&mut self, name: &Arc<str>, key: Encoded) -> EntryPlace {
        self.last += 1;
        let place = EntryPlace { id: self.last, name: Arc::clone(name), key };
        self.changes.insert(self.last, OwnChange { place: place.clone(), is_removal: false });
        place
    }

    /// Where an entry is.
    pub(super) fn place(&self, id: u64) -> Option<&EntryPlace> {
        let number = self.updated.get(&id).unwrap_or(&id);
        self.changes.get(number).map(|change| &change.place)
    }

    /// The value of an entry has changed.
    pub(super) fn update(&mut self, id: u64) {
        let number = self.updated.remove(&id).unwrap_or(id);
        let Some(change) = self.changes.remove(&number) else { return };
        self.last += 1;
        self.updated.insert(id, self.last);
        self.changes.insert(self.last, change);
    }

    /// Removes an entry.
    pub(super) fn remove(&mut self, id: u64) -> Option<EntryPlace> {
        let number = self.updated.remove(&id).unwrap_or(id);
        let OwnChange { place, .. } = self.changes.remove(&number)?;
        self.last += 1;
        self.changes.insert(self.last, OwnChange { place: place.clone(), is_removal: true });
        self.removals.push_back(self.last);
        let entries = self.changes.len() - self.removals.len();
        if self.removals.len() > entries.max(MIN_REMOVALS)
            && let Some(oldest) = self.removals.pop_front()
        {
            self.changes.remove(&oldest);
            self.forgotten = oldest;
        }
        Some(place)
    }

    /// The next changes for a node that has all up to the number `after`. `value` reads the value of an
    /// entry.
    pub(super) fn batch(
        &self,
        after: u64,
        value: impl Fn(&EntryPlace) -> Option<Encoded>,
    ) -> Batch {
        let after = if after < self.forgotten || after > self.last { 0 } else { after };
        let (mut changes, mut bytes, mut until) = (Vec::new(), 0, self.last);
        for (&number, OwnChange { place, is_removal }) in self.changes.range(after + 1..) {
            // Who begins has nothing to remove.
            if after == 0 && *is_removal {
                continue;
            }
            if bytes > MAX_BATCH_BYTES {
                until = number - 1;
                break;
            }
            let value = if *is_removal { None } else { value(place) };
            bytes += cost(&place.name, &place.key, value.as_deref().unwrap_or_default());
            let EntryPlace { id, name, key } = place;
            changes.push(EntryChange { id: *id, name: name.to_string(), key: key.clone(), value });
        }
        Batch { after, until, changes }
    }
}

/// How far this node has the entries of another one.
#[derive(Debug, Default)]
pub(super) struct ReceivedEntries {
    /// Up to which change the table has them.
    shown: u64,
    /// The greatest number of a change that the other node has told.
    newest: u64,
    /// Whether the table has had all of them.
    pub(super) is_synced: bool,
    /// The entries that arrive while the other node sends all of them again. The table keeps the old ones
    /// until these are complete.
    resent: Option<ResentEntries>,
}

#[derive(Debug, Default)]
struct ResentEntries {
    number: u64,
    bytes: usize,
    entries: BTreeMap<EntryPlace, Encoded>,
}

impl ReceivedEntries {
    /// Up to which change they have arrived.
    pub(super) fn number(&self) -> u64 {
        self.resent.as_ref().map_or(self.shown, |resent| resent.number)
    }

    /// Takes a batch of entries of `node`, unless it does not follow the last one. `last` is the number of the
    /// last change when it was sent, and `room` the number of bytes that fit. Returns `false` if there is no
    /// room for it.
    pub(super) fn take(
        &mut self,
        node: &Arc<NodeRef>,
        batch: Option<Batch>,
        last: u64,
        table: &mut PresenceTable,
        room: usize,
    ) -> bool {
        // A message that was delayed has older entries than there are here.
        if last < self.newest {
            return true;
        }
        self.newest = last;
        if let Some(batch) = batch {
            if batch.after == 0 && self.number() > 0 {
                self.resent = Some(ResentEntries::default());
            }
            if batch.after == self.number() && !self.append(node, batch, table, room) {
                return false;
            }
        }
        if self.number() == last {
            self.is_synced = true;
            self.show_resent(node, table);
        }
        true
    }

    fn append(
        &mut self,
        node: &Arc<NodeRef>,
        batch: Batch,
        table: &mut PresenceTable,
        room: usize,
    ) -> bool {
        let cost_of = |change: &EntryChange| {
            change.value.as_ref().map_or(0, |value| cost(&change.name, &change.key, value))
        };
        let bytes = batch.changes.iter().map(cost_of).sum::<usize>();
        if bytes + self.resent.as_ref().map_or(0, |resent| resent.bytes) > room {
            return false;
        }
        match &mut self.resent {
            Some(resent) => {
                resent.number = batch.until;
                resent.bytes += bytes;
            }
            None => self.shown = batch.until,
        }
        for EntryChange { id, name, key, value } in batch.changes {
            let place = EntryPlace { id, name: name.into(), key };
            match (&mut self.resent, value) {
                (Some(resent), Some(value)) => drop(resent.entries.insert(place, value)),
                (Some(resent), None) => drop(resent.entries.remove(&place)),
                (None, Some(value)) => table.put(&place, node, value),
                (None, None) => table.remove(&place, node),
            }
        }
        true
    }

    /// Replaces the entries in the table by those that were sent again.
    fn show_resent(&mut self, node: &Arc<NodeRef>, table: &mut PresenceTable) {
        let Some(ResentEntries { number, entries, .. }) = self.resent.take() else { return };
        self.shown = number;
        table.retain(node, |place| entries.contains_key(place));
        for (place, value) in entries {
            table.put(&place, node, value);
        }
    }
}
