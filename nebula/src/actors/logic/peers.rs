//! The peers that may host actors of a service.
//!
//! A node learns of peers from the directory, from their claim requests, and from other nodes'
//! responses. The last source lets two nodes that start concurrently find each other before the
//! directory lists them.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

/// How long a peer is still queried after it was last listed, seen or reported.
const PEER_RETENTION: Duration = Duration::from_secs(10);
/// How long a claim waits for a node that peers have reported, but that is not yet a known cluster
/// member.
const UNKNOWN_PEER_TIMEOUT: Duration = Duration::from_secs(2);
/// Maximum number of peers that are remembered from third-party reports.
const MAX_PEERS: usize = 4096;

/// The id of a node.
pub(crate) trait Member: Copy + Ord {
    /// The hash by which a key is assigned to a node.
    type KeyHash: Copy + PartialEq;

    /// The rendezvous hashing weight. The node with the highest weight ranks first.
    fn weight(self, key_hash: Self::KeyHash) -> u64;

    /// A hash of the node and one of its incarnations.
    fn digest(self, incarnation: u64) -> u64;

    /// Whether this node outranks `other` for a key.
    fn outranks(self, other: Self, key_hash: Self::KeyHash) -> bool {
        (Reverse(self.weight(key_hash)), self) < (Reverse(other.weight(key_hash)), other)
    }
}

/// A node that the directory lists as a participant in the key claim protocol.
#[derive(Clone, Copy, Debug)]
pub(crate) struct DirectoryEntry<N> {
    pub(crate) id: N,
    /// The incarnation, which increases with each restart of the node.
    pub(crate) incarnation: u64,
    /// Whether the node accepts calls of the service.
    pub(crate) serves: bool,
}

/// The connection state of a peer that has not answered yet.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum PeerLiveness {
    /// The peer answers pings, or a connection is being established.
    Alive,
    /// The peer's connection is unresponsive, or could not be established.
    Unresponsive,
    /// The peer is not a known cluster member, and has no connection.
    NotMember,
}

/// How this node learned of a peer.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(super) enum Source {
    Direct,
    Indirect,
}

#[derive(Debug)]
pub(super) struct Peer<N> {
    pub(super) id: N,
    incarnation: u64,
    /// When this incarnation became known.
    pub(super) known_since: Duration,
    /// Whether the directory has listed this incarnation.
    was_listed: bool,
    pub(super) is_listed: bool,
    pub(super) serves: bool,
    /// When the peer was last listed or last sent a claim request.
    last_seen_at: Option<Duration>,
    /// When the peer was last seen, or reported by another node.
    last_reported_at: Duration,
    /// The peer holds none of the keys for which this node outranks it, and sends a claim request
    /// before taking one.
    pub(super) has_ceded: bool,
    /// Number of keys that this node holds although the peer ranks higher.
    pub(super) misplaced_keys: usize,
    /// The keys that this node has activated while it presumed the peer lost.
    pub(super) keys_taken_while_lost: BTreeSet<Arc<str>>,
}

#[derive(Debug)]
pub(super) struct Peers<N>(pub(super) Vec<Peer<N>>);

impl<N: Member> Peers<N> {
    pub(super) fn get(&mut self, id: N) -> Option<&mut Peer<N>> {
        let index = self.0.binary_search_by_key(&id, |peer| peer.id).ok()?;
        self.0.get_mut(index)
    }

    /// Records that a peer exists. `misplaced_keys` is called if the peer is new.
    pub(super) fn record_peer(
        &mut self,
        id: N,
        incarnation: u64,
        source: Source,
        now: Duration,
        misplaced_keys: impl FnOnce() -> usize,
    ) {
        if let Err(index) = self.0.binary_search_by_key(&id, |peer| peer.id)
            && (source == Source::Direct || self.0.len() < MAX_PEERS)
        {
            let peer = Peer {
                id,
                incarnation,
                known_since: now,
                was_listed: false,
                is_listed: false,
                serves: false,
                last_seen_at: None,
                last_reported_at: now,
                has_ceded: false,
                misplaced_keys: misplaced_keys(),
                keys_taken_while_lost: BTreeSet::new(),
            };
            self.0.insert(index, peer);
        }
        let Some(peer) = self.get(id) else { return };
        if incarnation > peer.incarnation {
            peer.incarnation = incarnation;
            peer.known_since = now;
            peer.was_listed = false;
        }
        peer.last_reported_at = now;
        if source == Source::Direct {
            peer.last_seen_at = Some(now);
        }
    }

    /// Applies a directory listing, all of whose nodes must already be recorded. A delisted peer is
    /// not removed immediately: it may have restarted and already activated actors.
    pub(super) fn set_listed(&mut self, listed: &[DirectoryEntry<N>]) {
        self.0.iter_mut().for_each(|peer| (peer.is_listed, peer.serves) = (false, false));
        for listing in listed {
            if let Some(peer) = self.get(listing.id) {
                peer.is_listed = true;
                peer.serves = listing.serves;
                peer.was_listed |= listing.incarnation >= peer.incarnation;
            }
        }
    }

    pub(super) fn remove_expired(&mut self, now: Duration) {
        for peer in self.0.iter_mut().filter(|peer| peer.is_listed) {
            peer.last_seen_at = Some(now);
            peer.last_reported_at = now;
        }
        self.0.retain(|peer| now < peer.last_reported_at + PEER_RETENTION);
    }

    /// The peers that this node reports to others. Second-hand reports are not forwarded, or a dead
    /// node would never be forgotten. Neither are delisted nodes, for which a new node would wait
    /// in vain.
    pub(super) fn reportable(&self, now: Duration) -> impl Iterator<Item = (N, u64)> {
        let is_new = move |peer: &Peer<N>| {
            !peer.was_listed
                && peer.last_seen_at.is_some_and(|last_seen_at| now < last_seen_at + PEER_RETENTION)
        };
        self.0
            .iter()
            .filter(move |peer| peer.is_listed || is_new(peer))
            .map(|peer| (peer.id, peer.incarnation))
    }

    /// Whether a peer that has not answered is presumed to have no actor.
    ///
    /// A live peer is awaited indefinitely, since the first connection to it may take arbitrarily
    /// long. A dead peer costs only the time until its connection is found unresponsive.
    pub(super) fn is_lost(&mut self, id: N, liveness: PeerLiveness, now: Duration) -> bool {
        match liveness {
            PeerLiveness::Alive => false,
            PeerLiveness::Unresponsive => true,
            PeerLiveness::NotMember => self.get(id).is_none_or(|peer| {
                peer.was_listed || now >= peer.known_since + UNKNOWN_PEER_TIMEOUT
            }),
        }
    }
}
