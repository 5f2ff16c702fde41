//! Moves keys to the nodes that rank higher for them, and deactivates actors that may be stale.
//!
//! An actor is stale if another node has activated its key meanwhile, having presumed this node
//! lost. After a short outage, that node names the keys. After a long one it has forgotten them, so
//! a node that was declared dead deactivates all its actors.

use std::sync::Arc;
use std::time::Duration;

use super::mailbox::Waiter;
use super::peers::Member;
use super::table::{LeaveReason, Table};

/// Maximum number of keys in one report of [misplaced actors](Table::strays).
pub(crate) const MAX_STRAYS: usize = 256;
/// Maximum number of keys that are remembered for a bypassed peer.
const MAX_BYPASSED_KEYS: usize = 4096;
/// Stands for all keys in a report. It is not a valid key, so releases up to 0.1.0 ignore it.
const ALL_KEYS: &str = "";
/// A renewed identity and a reunion with a peer belong to one outage if they are this close.
const OUTAGE_WINDOW: Duration = Duration::from_secs(30);
/// A shard stays on this node while one of its calls has run this long, and in the first moments
/// after a better node has appeared, while any of its calls runs.
const LONG_CALL: Duration = Duration::from_millis(500);
const SHARD_MOVE_PATIENCE: Duration = Duration::from_secs(2);

impl<N: Member, O, W: Waiter> Table<N, O, W> {
    /// The serving peers that outrank this node for some of its keys, or for keys that it has had.
    /// They have just joined, or were presumed lost.
    pub(crate) fn heirs(&self) -> impl Iterator<Item = N> {
        let serving = self.peers.0.iter().filter(|peer| peer.serves);
        serving.filter(|it| it.keys_ahead > 0 || !it.bypassed.is_empty()).map(|peer| peer.id)
    }

    /// Some of the keys that are or were on this node although `heir` ranks higher. That peer is
    /// [notified](Self::had), and the keys are [released](Self::give_up) if it replies that it is
    /// serving. The search starts at the entry `next`, and advances it.
    pub(crate) fn strays(&mut self, heir: N, next: &mut usize) -> Vec<Arc<str>> {
        let bypassed = self.peers.get(heir).into_iter().flat_map(|peer| &peer.bypassed);
        let mut keys = Vec::from_iter(bypassed.take(MAX_STRAYS).cloned());
        let kept = self.kept_shards();
        while keys.len() < MAX_STRAYS
            && let Some(slot) = self.slots.get(*next)
        {
            *next += 1;
            let active = slot.as_ref().filter(|it| it.agreed.is_none() && it.leaving.is_none());
            let stray = active.filter(|entry| heir.is_ahead(self.me.0, entry.place));
            keys.extend(stray.filter(|it| !kept.contains(&it.place)).map(|it| Arc::clone(&it.key)));
        }
        keys
    }

    /// Handles the notice that a peer has had actors for these keys. The local actors are
    /// deactivated, since each actor may have missed the other's writes. Returns whether this node
    /// is serving.
    pub(crate) fn had(&mut self, from: N, keys: &[impl AsRef<str>]) -> bool {
        if let Some(peer) = self.peers.get(from) {
            peer.has_ceded = false;
        }
        self.epoch += 1;
        for key in keys {
            match key.as_ref() {
                ALL_KEYS => self.end_active(0..self.slots.len() as u32),
                key => self.end_active(self.find(key)),
            }
        }
        self.serves()
    }

    pub(crate) fn give_up(&mut self, heir: N, keys: &[Arc<str>]) {
        for key in keys {
            self.peers.get(heir).map(|peer| peer.bypassed.remove(key));
            if let Some(id) = self.find(key) {
                self.end(id, LeaveReason::Moved);
            }
        }
    }

    fn end_active(&mut self, ids: impl IntoIterator<Item = u32>) {
        for id in ids {
            if self.entry(id).is_some_and(|entry| entry.agreed.is_none()) {
                self.end(id, LeaveReason::Moved);
            }
        }
    }

    /// Records that the claim of this entry has skipped a peer, which may still have its actor.
    pub(super) fn bypass(&mut self, id: u32, peer: N) {
        let me = self.me.0;
        let is_exclusive = self.settings.is_exclusive;
        let entry = self.entry(id).filter(|it| !is_exclusive && peer.is_ahead(me, it.place));
        let Some(key) = entry.map(|entry| Arc::clone(&entry.key)) else { return };
        if let Some(peer) = self.peers.get(peer) {
            let fits = peer.bypassed.len() < MAX_BYPASSED_KEYS;
            peer.bypassed.insert(if fits { key } else { ALL_KEYS.into() });
        }
    }

    /// Records that this node has a new incarnation, because some node had declared it dead.
    pub(crate) fn note_renewal(&mut self) {
        self.renewed_at = Some(self.now);
        self.end_all_after_outage();
    }

    /// Records that a peer has appeared, or that this node has resumed after a stall.
    pub(super) fn note_reunion(&mut self) {
        self.reunited_at = Some(self.now);
        self.end_all_after_outage();
    }

    /// A renewal alone is no evidence, because a partitioned client declares all nodes dead.
    fn end_all_after_outage(&mut self) {
        let times = self.renewed_at.zip(self.reunited_at);
        if times.is_some_and(|(one, other)| one.abs_diff(other) <= OUTAGE_WINDOW) {
            self.renewed_at = None;
            self.reunited_at = None;
            if !self.settings.is_exclusive {
                self.end_active(0..self.slots.len() as u32);
            }
        }
    }

    /// The shards of an exclusive service that should move, but cannot yet. A running call holds
    /// its shard's lock, so this node keeps serving all keys of that shard.
    pub(super) fn kept_shards(&self) -> Vec<N::Place> {
        let mut kept = Vec::new();
        for (id, since) in self.busy.iter().filter(|_| self.serves()) {
            let Some(Some(entry)) = self.slots.get(*id as usize) else { continue };
            let is_long = self.now.saturating_sub(*since) >= LONG_CALL;
            let mut heirs = self.peers.0.iter().filter(|it| it.id.is_ahead(self.me.0, entry.place));
            if !kept.contains(&entry.place)
                && heirs.any(|heir| is_long || self.now < heir.since + SHARD_MOVE_PATIENCE)
            {
                kept.push(entry.place);
            }
        }
        kept
    }

    /// The serving node that ranks first for this entry, which may be this node.
    pub(crate) fn successor(&self, id: u32) -> Option<N> {
        let place = self.slots.get(id as usize)?.as_ref()?.place;
        let peers = self.peers.0.iter().filter(|peer| peer.serves).map(|peer| peer.id);
        let nodes = peers.chain(self.serves().then_some(self.me.0));
        nodes.reduce(|best, node| if node.is_ahead(best, place) { node } else { best })
    }
}
