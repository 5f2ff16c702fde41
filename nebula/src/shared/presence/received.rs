//! The entries of another node, as they arrive.
#![deny(clippy::disallowed_methods, clippy::disallowed_types)]
#![deny(clippy::unwrap_used, clippy::expect_used, clippy::indexing_slicing)]

use std::collections::BTreeMap;
use std::sync::Arc;

use nebula::call::NodeRef;

use super::super::encoded::Encoded;
use super::own_entries::{Batch, EntryChange};
use super::table::{EntryPlace, PresenceTable, cost};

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
