//! Distributed mutual exclusion (Ricart-Agrawala) for activating the actor of a key.
//!
//! A node enters the key in its table, and then queries every peer. If two nodes do so
//! concurrently, each finds the other's entry, and the node that ranks higher for the key wins. So
//! a key has a single actor as long as no live node is considered lost, however stale the directory
//! is.
//!
//! An answer may also *cede* all keys for which the requester outranks the responder. Later claims
//! of these keys skip that peer, since it could only get a key back by claiming it. So in a stable
//! cluster, activation needs no messages.
//!
//! Sources: G. Ricart and A. Agrawala, "An optimal algorithm for mutual exclusion in computer
//! networks" (1981); O. Carvalho and G. Roucairol, "On mutual exclusion in computer networks"
//! (1983), for permissions that are kept.

use std::sync::Arc;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::deactivation::LeaveReason;
use super::mailbox::Waiter;
use super::peers::{DirectoryEntry, Member, PeerLiveness, Source};
use super::table::Table;

/// How long a claim waits for its lock before it restarts: a skipped node may have recovered and
/// still hold the lock.
pub(crate) const CLAIM_RESTART_TIMEOUT: Duration = Duration::from_secs(1);

/// The next step of a call that has exclusive access (the turn) to a key that has no actor yet.
#[derive(Debug)]
pub(crate) enum Claim<N> {
    /// The other nodes are not known yet.
    Wait,
    /// Send the question to these peers, which have not agreed yet.
    Query(Vec<N>, Question),
    /// Take the lock of the key.
    Lock,
    Activate,
    /// Another node has the key.
    Reject,
}

/// Asks whether a key is free.
#[derive(Clone, Copy, Debug, Deserialize, Serialize)]
pub(crate) struct Question {
    /// The requester's incarnation.
    life: u64,
    /// The requester's `Table::epoch`, by which it recognizes an outdated `cedes`.
    epoch: u64,
    /// A hash of the nodes that the requester knows.
    digest: u64,
}

#[derive(Clone, Copy, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub(crate) enum Verdict {
    /// The responder has no entry for the key.
    Free,
    /// The actor is being deactivated here: retry.
    Soon,
    /// This node is serving and ranks higher, or must keep the key's shard.
    Mine,
}

#[derive(Clone, Debug, Deserialize, Serialize)]
pub(crate) struct Answer<N> {
    pub(crate) verdict: Verdict,
    /// Whether the responder has no key for which the requester outranks it.
    cedes: bool,
    /// The responder's peers with their incarnations. Omitted if the requester knows the same set.
    peers: Vec<(N, u64)>,
}

impl<N: Member, O, W: Waiter> Table<N, O, W> {
    /// Updates the set of peers that the directory lists.
    pub(crate) fn set_listed(&mut self, listed: &[DirectoryEntry<N>]) {
        let local_node = self.local_node.0;
        let mut remote_listings = listed.iter().filter(|listing| listing.id != local_node);
        if remote_listings
            .any(|listing| self.peers.get(listing.id).is_none_or(|peer| !peer.is_listed))
        {
            self.record_reconnect();
        }

        listed
            .iter()
            .for_each(|listing| self.record_peer(listing.id, listing.incarnation, Source::Direct));
        self.peers.set_listed(listed);
    }

    /// Unblocks claims. Before this, the node must have been announced and must have re-read the
    /// directory.
    pub(crate) fn mark_peers_discovered(&mut self) {
        self.peers_discovered = true;
        self.needs_wakeup = true;
    }

    /// Returns the next step for the call that has exclusive access to this entry.
    pub(crate) fn claim(&mut self, id: u32, has_lock: bool) -> Claim<N> {
        let (local_node, incarnation) = self.local_node;
        let epoch = self.epoch;

        let entry = self.slots.get(id as usize).and_then(Option::as_ref);
        let Some(entry) = entry.filter(|entry| entry.deactivation_reason.is_none()) else {
            return Claim::Reject;
        };

        if !self.peers_discovered {
            return Claim::Wait;
        }

        let claim_acks = entry.claim_acks.as_deref().unwrap_or_default();
        let pending = self.peers.0.iter().filter(|peer| {
            let has_ceded_key = peer.has_ceded
                && !self.is_local_only
                && local_node.outranks(peer.id, entry.key_hash);
            !has_ceded_key && !claim_acks.contains(&peer.id)
        });
        let pending: Vec<_> = pending.map(|peer| peer.id).collect();
        let key_hash = entry.key_hash;
        // A pinned shard is one whose lock this node keeps for a running call. That lock excludes
        // the other nodes, so they need not be asked.
        if !pending.is_empty() && !self.pinned_shards().contains(&key_hash) {
            return Claim::Query(
                pending,
                Question { life: incarnation, epoch, digest: self.digest() },
            );
        }

        if self.settings.is_exclusive && !has_lock {
            // A lock's holder hands it over only to a node that serves. A node that does not serve
            // can therefore only use the lock of a shard that it still holds.
            let may_lock = self.serves() || self.held_shard(key_hash).is_some();
            return if may_lock { Claim::Lock } else { Claim::Reject };
        }

        if let Some(entry) = self.entry(id) {
            entry.claim_acks = None;
        }
        self.mark_busy(id);
        Claim::Activate
    }

    /// Starts or restarts the claim of this entry. Returns its key.
    pub(crate) fn begin_claim(&mut self, id: u32) -> Option<Arc<str>> {
        let entry = self.entry(id)?;
        entry.claim_acks = Some(Vec::new());
        Some(Arc::clone(&entry.key))
    }

    /// Whether the claim of this entry has failed.
    pub(crate) fn is_rejected(&mut self, id: u32) -> bool {
        self.entry(id).is_none_or(|entry| entry.deactivation_reason.is_some())
    }

    /// Responds to a peer's claim request. Never waits, so two claims cannot deadlock.
    pub(crate) fn answer(
        &mut self,
        from: N,
        key: &str,
        key_hash: N::KeyHash,
        question: Question,
    ) -> Answer<N> {
        self.record_peer(from, question.life, Source::Direct);
        self.yield_shard(key_hash);

        let id = self.find(key);
        // A pinned shard is defended, except for an actor that is already moving away. This node
        // rejects the calls to that actor, so they must wait on the requester.
        let is_moving = (id.and_then(|id| self.entry(id)))
            .is_some_and(|entry| entry.deactivation_reason == Some(LeaveReason::Moved));
        let verdict = match id {
            _ if self.defends_keys() && self.local_node.0.outranks(from, key_hash) => Verdict::Mine,
            _ if !is_moving && self.pinned_shards().contains(&key_hash) => Verdict::Mine,
            None => Verdict::Free,
            Some(id) => {
                // The requester wins, and asks again until the local entry is gone.
                self.deactivate_urgently(id);
                Verdict::Soon
            }
        };

        let cedes = self.peers.get(from).is_some_and(|peer| peer.misplaced_keys == 0);
        let includes_peers = question.digest != self.digest();
        let peers = self.peers.reportable(self.now).filter(|_| includes_peers).collect();
        Answer { verdict, cedes, peers }
    }

    /// Handles a peer's answer to this entry's claim.
    pub(crate) fn on_answer(
        &mut self,
        id: u32,
        responder: N,
        question: Question,
        answer: &Answer<N>,
    ) {
        for &(peer, incarnation) in &answer.peers {
            self.record_peer(peer, incarnation, Source::Indirect);
        }
        if answer.cedes
            && question.epoch == self.epoch
            && let Some(peer) = self.peers.get(responder)
        {
            peer.has_ceded = true;
        }
        match answer.verdict {
            Verdict::Free => self.record_claim_ack(id, responder),
            Verdict::Soon => {}
            Verdict::Mine => self.deactivate(id, LeaveReason::Moved),
        }
    }

    /// Handles a peer that has not answered yet. Returns whether the claim skips that peer.
    pub(crate) fn skip_if_lost(&mut self, id: u32, responder: N, liveness: PeerLiveness) -> bool {
        let is_lost = self.peers.is_lost(responder, liveness, self.now);
        if is_lost {
            self.bypass(id, responder);
            self.record_claim_ack(id, responder);
        }
        is_lost
    }

    /// Records that the claim needs no further answer from this peer, which has agreed, is lost, or
    /// does not have the service.
    pub(crate) fn record_claim_ack(&mut self, id: u32, node: N) {
        if let Some(claim_acks) = self.entry(id).and_then(|entry| entry.claim_acks.as_mut()) {
            claim_acks.push(node);
        }
    }

    fn record_peer(&mut self, id: N, incarnation: u64, source: Source) {
        let local_node = self.local_node.0;
        let slots = &self.slots;
        let misplaced_keys =
            || slots.iter().flatten().filter(|slot| id.outranks(local_node, slot.key_hash)).count();
        if id != local_node {
            self.peers.record_peer(id, incarnation, source, self.now, misplaced_keys);
        }
    }

    /// A hash of this node and its peers, which does not depend on their order.
    fn digest(&self) -> u64 {
        let all = self.peers.reportable(self.now).chain([self.local_node]);
        all.fold(0, |digest, (id, incarnation)| digest ^ id.digest(incarnation))
    }
}
