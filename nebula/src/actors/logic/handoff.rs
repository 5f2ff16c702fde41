//! Moves keys to the nodes that rank higher for them, and deactivates actors that may be stale.
//!
//! Rendezvous hashing ranks the nodes for each key. A key is *misplaced* if it is here although a
//! peer ranks higher, because that peer has just joined or was presumed lost. It moves in three
//! steps:
//!
//! 1. This node sends the peer a report of its `misplaced_actors`.
//! 2. The peer deactivates its own actors for those keys, in `on_misplaced_report`.
//! 3. If the peer replies that it is serving, this node deactivates its actors, in `release_keys`.
//!
//! An actor is stale if another node has activated its key meanwhile, having presumed this node
//! lost. After a short outage, that node's report names the keys. After a long one it has forgotten
//! them, so a node that was declared dead deactivates all its actors. Exclusive services need
//! neither, because their locks prevent a second actor.

use std::sync::Arc;
use std::time::Duration;

use super::deactivation::LeaveReason;
use super::mailbox::Waiter;
use super::peers::Member;
use super::table::{Availability, Table};

/// Maximum number of keys in one report of [misplaced actors](Table::misplaced_actors).
pub(crate) const MAX_MISPLACED_KEYS: usize = 256;
/// Maximum number of keys that are remembered for a bypassed peer.
const MAX_BYPASSED_KEYS: usize = 4096;
/// Stands for all keys in a report. It is not a valid key, so no actor can have it.
const ALL_KEYS: &str = "";
/// A renewed identity and a reconnect to a peer belong to one outage if they are this close.
const OUTAGE_WINDOW: Duration = Duration::from_secs(30);
/// A shard stays on this node while one of its calls has run this long.
const LONG_CALL_THRESHOLD: Duration = Duration::from_millis(500);
/// For this long after a higher-ranked node has appeared, any running call keeps its shard here.
const SHARD_MOVE_GRACE_PERIOD: Duration = Duration::from_secs(2);
/// Callers try this many of a key's top-ranked nodes in each round.
pub(crate) const CALLED_RANKS: usize = 3;

impl<N: Member, O, W: Waiter> Table<N, O, W> {
    /// The serving peers that outrank this node for some of its keys, or for keys that it has had.
    /// They have just joined, or were presumed lost.
    pub(crate) fn new_owners(&self) -> impl Iterator<Item = N> {
        let serving = self.peers.0.iter().filter(|peer| peer.serves);
        serving
            .filter(|peer| peer.misplaced_keys > 0 || !peer.keys_taken_while_lost.is_empty())
            .map(|peer| peer.id)
    }

    /// Some of the keys that are or were on this node although `new_owner` ranks higher. That peer
    /// is [notified](Self::on_misplaced_report), and the keys are [released](Self::release_keys) if
    /// it replies that it is serving. The search starts at the entry `cursor`, and advances it.
    pub(crate) fn misplaced_actors(&mut self, new_owner: N, cursor: &mut usize) -> Vec<Arc<str>> {
        let keys_taken_while_lost =
            self.peers.get(new_owner).into_iter().flat_map(|peer| &peer.keys_taken_while_lost);
        let mut keys = Vec::from_iter(keys_taken_while_lost.take(MAX_MISPLACED_KEYS).cloned());

        let pinned = self.pinned_shards();
        while keys.len() < MAX_MISPLACED_KEYS
            && let Some(slot) = self.slots.get(*cursor)
        {
            *cursor += 1;
            let Some(entry) = slot else { continue };
            let is_active = entry.claim_acks.is_none() && entry.deactivation_reason.is_none();
            let is_misplaced = is_active && new_owner.outranks(self.local_node.0, entry.key_hash);
            if is_misplaced && !pinned.contains(&entry.key_hash) {
                keys.push(Arc::clone(&entry.key));
            }
        }

        keys
    }

    /// Handles the notice that a peer has had actors for these keys. The local actors are
    /// deactivated, since each actor may have missed the other's writes. Returns whether this node
    /// is serving.
    pub(crate) fn on_misplaced_report(&mut self, from: N, keys: &[impl AsRef<str>]) -> bool {
        if let Some(peer) = self.peers.get(from) {
            peer.has_ceded = false;
        }
        // The peer has had keys that it may have ceded, so answers that are still in flight must
        // not cede them again.
        self.epoch += 1;

        for key in keys {
            match key.as_ref() {
                ALL_KEYS => self.deactivate_active(0..self.slots.len() as u32),
                key => self.deactivate_active(self.find(key)),
            }
        }
        self.serves()
    }

    /// Deactivates the actors of reported keys, after `new_owner` has replied that it is serving.
    pub(crate) fn release_keys(&mut self, new_owner: N, keys: &[Arc<str>]) {
        for key in keys {
            if let Some(peer) = self.peers.get(new_owner) {
                peer.keys_taken_while_lost.remove(key);
            }
            if let Some(id) = self.find(key) {
                self.deactivate(id, LeaveReason::Moved);
            }
        }
    }

    /// Deactivates these entries, except those that are still claiming their key.
    fn deactivate_active(&mut self, ids: impl IntoIterator<Item = u32>) {
        for id in ids {
            if self.entry(id).is_some_and(|entry| entry.claim_acks.is_none()) {
                self.deactivate(id, LeaveReason::Moved);
            }
        }
    }

    /// Records that the claim of this entry has skipped a peer, which may still have its actor.
    pub(super) fn bypass(&mut self, id: u32, peer: N) {
        let local_node = self.local_node.0;
        let is_exclusive = self.settings.is_exclusive;
        let is_misplaced = |key_hash| !is_exclusive && peer.outranks(local_node, key_hash);
        let entry = self.entry(id).filter(|entry| is_misplaced(entry.key_hash));
        let Some(key) = entry.map(|entry| Arc::clone(&entry.key)) else { return };

        if let Some(peer) = self.peers.get(peer) {
            let has_capacity = peer.keys_taken_while_lost.len() < MAX_BYPASSED_KEYS;
            peer.keys_taken_while_lost.insert(if has_capacity { key } else { ALL_KEYS.into() });
        }
    }

    /// Records that this node has a new incarnation, because some node had declared it dead.
    pub(crate) fn record_renewal(&mut self) {
        self.renewed_at = Some(self.now);
        self.deactivate_all_after_outage();
    }

    /// Records that a peer has appeared, or that this node has resumed after a stall.
    pub(super) fn record_reconnect(&mut self) {
        self.reconnected_at = Some(self.now);
        self.deactivate_all_after_outage();
    }

    /// Deactivates all actors if this node was declared dead and has reconnected at about the same
    /// time. A renewal alone is no evidence of an outage, because a partitioned client declares all
    /// nodes dead.
    fn deactivate_all_after_outage(&mut self) {
        let times = self.renewed_at.zip(self.reconnected_at);
        if times
            .is_some_and(|(renewed, reconnected)| renewed.abs_diff(reconnected) <= OUTAGE_WINDOW)
        {
            self.renewed_at = None;
            self.reconnected_at = None;
            if !self.settings.is_exclusive {
                self.deactivate_active(0..self.slots.len() as u32);
            }
        }
    }

    /// The shards of an exclusive service that should move, but cannot yet. A running call holds
    /// its shard's lock, so this node keeps serving all keys of that shard, if callers still try it.
    pub(super) fn pinned_shards(&self) -> Vec<N::KeyHash> {
        if !self.serves() {
            return self.held_shards.iter().map(|shard| shard.key_hash).collect();
        }

        let mut pinned = Vec::new();
        for (id, since) in &self.busy {
            let Some(Some(entry)) = self.slots.get(*id as usize) else { continue };
            let is_long = self.now.saturating_sub(*since) >= LONG_CALL_THRESHOLD;
            let peers = self.peers.0.iter();
            let mut new_owners =
                peers.filter(|peer| peer.id.outranks(self.local_node.0, entry.key_hash));

            // Callers try only the `CALLED_RANKS` best nodes, so pinning is useless if that many
            // serving peers outrank this node.
            if !pinned.contains(&entry.key_hash)
                && new_owners.clone().filter(|peer| peer.serves).count() < CALLED_RANKS
                && new_owners.any(|new_owner| {
                    is_long || self.now < new_owner.known_since + SHARD_MOVE_GRACE_PERIOD
                })
            {
                pinned.push(entry.key_hash);
            }
        }
        pinned
    }

    /// Whether a reactivation that cannot [reserve](Self::reserve) its key must try again: a call's
    /// claim of the key may still fail, or no node is ready to take it.
    pub(crate) fn is_activation_undecided(&mut self, key: &str, key_hash: N::KeyHash) -> bool {
        match (self.availability, self.find(key)) {
            (Availability::Stopped, _) => false,
            (_, Some(id)) => self.entry(id).is_some_and(|entry| entry.claim_acks.is_some()),
            (_, None) => self.successor(key_hash, &[]).is_none(),
        }
    }

    /// The serving node that ranks first for this key, which may be this node.
    pub(crate) fn successor(&self, key_hash: N::KeyHash, excluded: &[N]) -> Option<N> {
        let peers = self.peers.0.iter().filter(|peer| peer.serves).map(|peer| peer.id);
        let peers = peers.filter(|id| !excluded.contains(id));
        let nodes = peers.chain(self.defends_keys().then_some(self.local_node.0));
        nodes.reduce(|best, node| if node.outranks(best, key_hash) { node } else { best })
    }
}
