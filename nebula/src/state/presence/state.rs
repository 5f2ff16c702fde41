//! The presence entries of all nodes, and their single-writer replication protocol.
//!
//! Only the node that created an entry sends, updates and removes it. A node's entries exist for
//! exactly as long as that run of the node is listed in the directory. So no peer can resurrect the
//! entries of a departed node, and a node that was partitioned restores its own.

#![deny(clippy::disallowed_methods, clippy::disallowed_types)]
#![deny(clippy::unwrap_used, clippy::expect_used, clippy::indexing_slicing)]

use std::sync::Arc;

use macula::identity::NodeId;
use serde::{Deserialize, Serialize};

use super::changes::{Batch, LocalEntries, ReceivedEntries};
use super::entries::{PresenceEntries, PresenceEntry};
use crate::call::reply::NodeRef;
use crate::state::encoded::Encoded;
use crate::state::key_forms::KeyEncodings;
use crate::state::metrics::ExchangeStats;
use crate::state::objects::ObjectTable;
use crate::state::protocol::{
    DirectoryPeers, ExchangePeer, ExchangePeers, ExchangeProtocol, SendDecision,
};
use crate::state::{MAX_BYTES, MAX_RECEIVED_BYTES, SharedError};

/// The entries of all nodes, and the state of each peer.
#[derive(Debug)]
pub(super) struct PresenceState {
    this_node: Arc<NodeRef>,
    /// A random id that distinguishes restarts of a node.
    run: u64,
    local: LocalEntries,
    pub(super) table: PresenceTable,
    peers: ExchangePeers<ReceivedEntries>,
    sent: u64,
    received: u64,
}

/// A replication message between two nodes.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub(super) struct Message {
    /// The sender's random run id.
    run: u64,
    /// The sequence number of the sender's last change.
    last: u64,
    /// A piggybacked acknowledgement: the receiver's run id as known to the sender, and the number
    /// of the last change that the sender has from the receiver.
    received: (u64, u64),
    batch: Option<Batch>,
}

/// The reply to a [`Message`].
#[derive(Clone, Copy, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub(super) enum Answer {
    /// The receiving node has all changes up to this number.
    Received(u64),
    /// The receiver does not know the sender or its run id. This may be transient.
    Unknown,
    /// The receiver has no capacity for the changes.
    Full,
}

impl PresenceState {
    pub(super) fn new(this_node: NodeRef, run: u64) -> Self {
        let local = LocalEntries::default();
        let table = PresenceTable::default();
        let peers = ExchangePeers::default();
        Self { this_node: Arc::new(this_node), run, local, table, peers, sent: 0, received: 0 }
    }

    /// Adds an entry of this node. Returns its location.
    pub(super) fn add(
        &mut self,
        name: &Arc<str>,
        key: Encoded,
        value: Encoded,
    ) -> Result<EntryLocation, SharedError> {
        self.check_capacity(accounted_bytes(name, &key, &value))?;
        let location = self.local.add(name, key);
        self.table.put(&location, &self.this_node, value);
        Ok(location)
    }

    /// Sets the value of an entry of this node.
    pub(super) fn update(&mut self, id: u64, value: Encoded) -> Result<(), SharedError> {
        let Some(location) = self.local.location(id) else { return Ok(()) };
        let before = self.table.value(location, &self.this_node).map_or(0, |before| before.len());
        self.check_capacity(value.len().saturating_sub(before))?;
        self.table.put(location, &self.this_node, value);
        self.local.update(id);
        Ok(())
    }

    /// Removes an entry of this node.
    pub(super) fn remove(&mut self, id: u64) {
        if let Some(location) = self.local.remove(id) {
            self.table.remove(&location, &self.this_node);
        }
    }

    fn check_capacity(&self, added: usize) -> Result<(), SharedError> {
        if self.table.bytes() + added > MAX_BYTES {
            return Err(SharedError::Full { limit: MAX_BYTES });
        }
        Ok(())
    }

    /// Whether all entries of another node have arrived.
    pub(super) fn is_synced(&self, peer: NodeId) -> bool {
        self.peers.get(peer).is_some_and(|peer| peer.state.is_synced)
    }

    /// Handles a message from a peer. Returns the reply, and whether the peer has lost some of this
    /// node's entries, which must then be resent.
    pub(super) fn receive(&mut self, from: NodeId, message: Message) -> (Answer, bool) {
        let Message { run, last, received: (local_run, received), batch } = message;
        let capacity = MAX_RECEIVED_BYTES.saturating_sub(self.table.bytes());
        let Some(peer) = self.peers.get_mut(from).filter(|peer| peer.run == run) else {
            return (Answer::Unknown, false);
        };
        let ExchangePeer { node, acked, state, .. } = peer;
        let needs_resend = local_run == self.run && *acked > Some(received);
        if needs_resend {
            *acked = Some(received);
        }
        self.received += batch.as_ref().map_or(0, |batch| batch.changes.len() as u64);
        if state.apply_batch(node, batch, last, &mut self.table, capacity) {
            (Answer::Received(state.seq()), needs_resend)
        } else {
            (Answer::Full, needs_resend)
        }
    }
}

impl ExchangeProtocol for PresenceState {
    type PeerState = ReceivedEntries;
    type Message = Message;
    type Answer = Answer;
    type Id = Arc<str>;
    type Entries = PresenceEntries;

    fn objects(&mut self) -> &mut ObjectTable<Arc<str>, PresenceEntries> {
        &mut self.table.objects
    }

    fn name(id: &Arc<str>) -> &str {
        id
    }

    fn values(&self, id: &Arc<str>, keys: &KeyEncodings, key: &Encoded) -> Vec<Encoded> {
        self.table
            .entries_for_keys(id, keys.equivalents(key))
            .into_iter()
            .map(|entry| entry.value.clone())
            .collect()
    }

    fn first_value(&self, id: &Arc<str>, key: &Encoded) -> Option<Encoded> {
        Some(self.table.objects.find(&**id, key)?.iter().next()?.value.clone())
    }

    fn peers(&mut self) -> &mut ExchangePeers<ReceivedEntries> {
        &mut self.peers
    }

    /// Removes the entries of nodes that are not listed.
    fn set_peers(&mut self, listed: DirectoryPeers) -> Vec<Arc<NodeRef>> {
        self.peers.set(listed, |removed| self.table.retain(&removed.node, |_| false))
    }

    fn last_change(&self) -> u64 {
        self.local.last_seq()
    }

    fn next(&mut self, peer: NodeId) -> SendDecision<Message> {
        let Some(peer) = self.peers.get(peer) else { return SendDecision::Left };
        let value = |location: &EntryLocation| self.table.value(location, &self.this_node).cloned();
        let batch = match peer.acked {
            // The first message only queries the peer's replication position.
            None => None,
            Some(acked) if acked == self.local.last_seq() => return SendDecision::Idle,
            Some(acked) => Some(self.local.batch(acked, value)),
        };
        self.sent += batch.as_ref().map_or(0, |batch| batch.changes.len() as u64);
        let received = (peer.run, peer.state.seq());
        SendDecision::Send(Message { run: self.run, last: self.local.last_seq(), received, batch })
    }

    fn on_reply(&mut self, peer: NodeId, answer: Option<Answer>) -> bool {
        let Some(peer) = self.peers.get_mut(peer) else { return true };
        match answer {
            Some(Answer::Received(seq)) => peer.acked.replace(seq) != Some(seq),
            Some(Answer::Full) => false,
            Some(Answer::Unknown) | None => {
                peer.acked = None;
                false
            }
        }
    }

    fn stats(&self) -> ExchangeStats {
        let entries = self.table.entries();
        let bytes = self.table.bytes();
        ExchangeStats {
            entries,
            bytes,
            sent: self.sent,
            received: self.received,
            ..ExchangeStats::default()
        }
    }
}

/// The accounted overhead of an entry, besides its name, key and value.
const ENTRY_OVERHEAD_BYTES: usize = 32;

/// The entries of all nodes.
#[derive(Debug, Default)]
pub(super) struct PresenceTable {
    /// By the name of the object.
    pub(super) objects: ObjectTable<Arc<str>, PresenceEntries>,
    entries: usize,
    bytes: usize,
}

/// The location of an entry.
#[derive(Clone, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub(super) struct EntryLocation {
    pub(super) id: u64,
    pub(super) name: Arc<str>,
    pub(super) key: Encoded,
}

/// The size of an entry, as counted against the total limit.
pub(super) fn accounted_bytes(name: &str, key: &[u8], value: &[u8]) -> usize {
    ENTRY_OVERHEAD_BYTES + name.len() + key.len() + value.len()
}

impl PresenceTable {
    /// The total number of entries.
    pub(super) fn entries(&self) -> usize {
        self.entries
    }

    /// The total accounted size of all entries.
    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    /// The entries of all stored forms of a key, which this program treats as equal.
    pub(super) fn entries_for_keys<'k>(
        &self,
        name: &str,
        keys: impl Iterator<Item = &'k Encoded>,
    ) -> Vec<&PresenceEntry> {
        let stored = keys.filter_map(|key| self.objects.find(name, key));
        let mut entries: Vec<_> = stored.flat_map(PresenceEntries::iter).collect();
        entries.sort_by_key(|entry| entry.full_id());
        entries
    }

    /// The value of an entry.
    pub(super) fn value(&self, location: &EntryLocation, node: &NodeRef) -> Option<&Encoded> {
        let entries = self.objects.find(&*location.name, &location.key)?;
        entries.get((node.id, location.id)).map(|entry| &entry.value)
    }

    /// Adds an entry, or sets its value.
    pub(super) fn put(&mut self, location: &EntryLocation, node: &Arc<NodeRef>, value: Encoded) {
        let EntryLocation { id, name, key } = location;
        let Self { objects, entries: count, bytes } = self;
        objects.edit(name, key, |entries| {
            *bytes += accounted_bytes(name, key, &value);
            let entry = PresenceEntry { node: Arc::clone(node), id: *id, value: value.clone() };
            let Some(old) = entries.insert(entry) else {
                *count += 1;
                return true;
            };
            *bytes -= accounted_bytes(name, key, &old.value);
            old.value != value
        });
    }

    /// Removes an entry.
    pub(super) fn remove(&mut self, location: &EntryLocation, node: &NodeRef) {
        let EntryLocation { id, name, key } = location;
        let Self { objects, entries: count, bytes } = self;
        objects.edit(name, key, |entries| {
            let Some(removed) = entries.remove((node.id, *id)) else { return false };
            *count -= 1;
            *bytes -= accounted_bytes(name, key, &removed.value);
            true
        });
    }

    /// Removes the entries of a node for which `keep` returns `false`.
    pub(super) fn retain(&mut self, node: &NodeRef, keep: impl Fn(&EntryLocation) -> bool) {
        let locations = self.objects.iter().flat_map(|(name, key, entries)| {
            entries.for_node(node.id).map(move |entry| EntryLocation {
                id: entry.id,
                name: Arc::clone(name),
                key: key.clone(),
            })
        });
        let removed: Vec<_> = locations.filter(|location| !keep(location)).collect();
        removed.iter().for_each(|location| self.remove(location, node));
    }
}
