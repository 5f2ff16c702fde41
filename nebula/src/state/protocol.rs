//! The replication protocol trait for one kind of shared object, and the tracking of each peer's
//! progress.

#![deny(clippy::disallowed_methods, clippy::disallowed_types)]
#![deny(clippy::unwrap_used, clippy::expect_used, clippy::indexing_slicing)]

use std::collections::BTreeMap;
use std::sync::Arc;

use macula::identity::NodeId;

use super::encoded::Encoded;
use super::key_forms::KeyEncodings;
use super::metrics::ExchangeStats;
use super::objects::{KeyEntries, ObjectTable};
use crate::call::reply::NodeRef;

/// The sans-IO state machine of one kind of object: no clock, tasks or network.
pub(super) trait ExchangeProtocol: Send + 'static {
    /// The state kept per peer.
    type PeerState: Default + Send;
    /// A replication message between two nodes.
    type Message: Send + 'static;
    type Answer: Send + 'static;
    /// The id of an object.
    type Id: Clone + Ord + Send + 'static;
    /// The entries that an object stores per key.
    type Entries: KeyEntries;

    fn objects(&mut self) -> &mut ObjectTable<Self::Id, Self::Entries>;

    /// The name of an object.
    fn name(id: &Self::Id) -> &str;

    /// The visible values of a key, including those of equal keys.
    fn values(&self, id: &Self::Id, keys: &KeyEncodings, key: &Encoded) -> Vec<Encoded>;

    /// The first of the [`values`](Self::values) stored under this exact encoding of the key.
    fn first_value(&self, id: &Self::Id, key: &Encoded) -> Option<Encoded>;

    fn peers(&mut self) -> &mut ExchangePeers<Self::PeerState>;

    /// Sets the current peers, and returns those that were added.
    fn set_peers(&mut self, listed: DirectoryPeers) -> Vec<Arc<NodeRef>>;

    /// Flushes buffered writes into changes.
    fn flush_buffered(&mut self) {}

    /// Whether this node's changes are held back, and may still be renumbered.
    fn is_buffering(&self) -> bool {
        false
    }

    /// Whether a removal waits for the initial sync, and so is not among the changes yet.
    fn has_pending_removals(&self) -> bool {
        false
    }

    /// The sequence number of this node's last change.
    fn last_change(&self) -> u64;

    /// Decides what to send to a peer.
    fn next(&mut self, peer: NodeId) -> SendDecision<Self::Message>;

    /// Handles a peer's reply to the last message, or `None` if there was no reply. Returns whether
    /// the next message may follow immediately.
    fn on_reply(&mut self, peer: NodeId, answer: Option<Self::Answer>) -> bool;

    fn stats(&self) -> ExchangeStats;
}

/// The nodes in the directory, with their run ids.
pub(super) type DirectoryPeers = BTreeMap<NodeId, (NodeRef, u64)>;

/// The other nodes.
#[derive(Debug)]
pub(super) struct ExchangePeers<P> {
    all: BTreeMap<NodeId, ExchangePeer<P>>,
}

/// Another node.
#[derive(Debug)]
pub(super) struct ExchangePeer<P> {
    pub(super) node: Arc<NodeRef>,
    /// A random id that distinguishes restarts of the node.
    pub(super) run: u64,
    /// The last local change that the peer has acknowledged. `None` until it has reported one.
    pub(super) acked: Option<u64>,
    /// State specific to the kind of object.
    pub(super) state: P,
}

impl<P: Default> ExchangePeers<P> {
    /// Sets the current peers, and calls `on_departure` with each departed one. Returns the new
    /// peers.
    pub(super) fn set(
        &mut self,
        listed: DirectoryPeers,
        mut on_departure: impl FnMut(ExchangePeer<P>),
    ) -> Vec<Arc<NodeRef>> {
        let is_listed = |id: &NodeId, peer: &ExchangePeer<P>| {
            listed.get(id).is_some_and(|(_, run)| *run == peer.run)
        };
        self.all
            .extract_if(.., |id, peer| !is_listed(id, peer))
            .for_each(|(_, peer)| on_departure(peer));
        let mut new = Vec::new();
        for (id, (node, run)) in listed {
            self.all.entry(id).or_insert_with(|| {
                let node = Arc::new(node);
                new.push(Arc::clone(&node));
                ExchangePeer { node, run, acked: None, state: P::default() }
            });
        }
        new
    }

    pub(super) fn len(&self) -> usize {
        self.all.len()
    }

    pub(super) fn get(&self, id: NodeId) -> Option<&ExchangePeer<P>> {
        self.all.get(&id)
    }

    pub(super) fn get_mut(&mut self, id: NodeId) -> Option<&mut ExchangePeer<P>> {
        self.all.get_mut(&id)
    }

    /// Whether this exact run of a node, as returned by [`set`](Self::set), is still a peer.
    pub(super) fn has(&self, node: &Arc<NodeRef>) -> bool {
        self.get(node.id).is_some_and(|peer| Arc::ptr_eq(&peer.node, node))
    }

    /// Makes each peer report its position again.
    pub(super) fn forget_acks(&mut self) {
        self.all.values_mut().for_each(|peer| peer.acked = None);
    }

    /// The number of peers that have acknowledged all changes up to this sequence number.
    pub(super) fn count_acked(&self, sequence: u64) -> usize {
        self.all.values().filter(|peer| peer.acked >= Some(sequence)).count()
    }
}

impl<P> Default for ExchangePeers<P> {
    fn default() -> Self {
        Self { all: BTreeMap::new() }
    }
}

/// The next send action for a peer.
#[derive(Clone, Debug, Eq, PartialEq)]
pub(super) enum SendDecision<M> {
    Send(M),
    /// The peer is up to date.
    Idle,
    /// The peer has left.
    Left,
}
