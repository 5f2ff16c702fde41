//! The peers whose state a starting node has not received.
//!
//! The initial sync records a peer as a *source* if a fetch from it fails, or if it is shutting
//! down. `synced()` waits for the live sources, and fails if one has left with its state.
//!
//! Guarantee: a source counts as received only once its state has arrived. A fetch brings all of
//! it. A stopping peer pushes its state instead, which is complete once the pushed changes add up
//! to the fingerprint (the hash) of that peer's version vector.

use std::collections::BTreeMap;

use macula::identity::NodeId;

use super::versions::Seen;
use crate::call::reply::NodeRef;

/// The peers that participated when this node started, and from which it could not fetch.
#[derive(Debug, Default)]
pub(crate) struct SyncSources(BTreeMap<NodeId, SyncSource>);

#[derive(Debug)]
struct SyncSource {
    node: NodeRef,
    state: SourceState,
    /// The part of the peer's version vector that its messages have confirmed.
    received: Seen,
    /// The fingerprint of its whole version vector, as of its last comparison.
    fingerprint: Option<u64>,
}

/// What is known of a source. It never returns to an earlier state.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub(crate) enum SourceState {
    /// A fetch did not reach the peer, which may have crashed before this node started.
    Unreachable,
    /// The peer is shutting down and has sent nothing, so its replica may have closed already.
    Silent,
    /// The peer has state that this node will not get if the peer leaves now.
    Unfetched,
    Received,
}

impl SyncSource {
    fn has_unfetched(&self) -> bool {
        matches!(self.state, SourceState::Silent | SourceState::Unfetched)
    }
}

impl SyncSources {
    pub(crate) fn add(&mut self, node: NodeRef, state: SourceState) {
        let id = node.id;
        let new = SyncSource { node, state, received: Seen::default(), fingerprint: None };
        self.0.entry(id).or_insert(new);
        self.advance(id, state);
    }

    /// Moves a source forward to `state`, but never back. Does nothing if the peer is not a source.
    pub(crate) fn advance(&mut self, peer: NodeId, state: SourceState) {
        if let Some(source) = self.0.get_mut(&peer) {
            source.state = source.state.max(state);
        }
    }

    /// Records that this node has everything that `from` has seen. `is_fully_synced` means that
    /// `from` is fully synced, so it also has the state of departed nodes.
    pub(crate) fn mark_fetched(&mut self, from: NodeId, is_fully_synced: bool) {
        if is_fully_synced {
            self.0.clear();
        } else {
            self.advance(from, SourceState::Received);
        }
    }

    /// Records that this node has the changes `received` of a peer, and the peer's `fingerprint`.
    pub(crate) fn record_push(&mut self, from: NodeId, received: &Seen, fingerprint: Option<u64>) {
        let Some(source) = self.0.get_mut(&from) else { return };
        for (writer, last) in received.iter().filter(|(_, last)| *last > 0) {
            source.received.add(writer, last);
        }
        source.fingerprint = fingerprint.or(source.fingerprint);
        if source.fingerprint == Some(source.received.fingerprint()) {
            source.state = SourceState::Received;
        }
    }

    /// Forgets the sources that have left without sending any message, as if they had left before
    /// this node started.
    pub(crate) fn forget_silent(&mut self, is_present: impl Fn(NodeId) -> bool) {
        self.0.retain(|id, source| source.state != SourceState::Silent || is_present(*id));
    }

    /// Whether this node is still missing state, or has lost some.
    pub(crate) fn any_unfetched(&self) -> bool {
        self.0.values().any(SyncSource::has_unfetched)
    }

    /// The live sources whose state has not arrived.
    pub(crate) fn live(&self, is_present: impl Fn(NodeId) -> bool) -> Vec<NodeRef> {
        let pending = self.0.values().filter(|source| source.state != SourceState::Received);
        let live = pending.filter(|source| is_present(source.node.id));
        live.map(|source| source.node.clone()).collect()
    }

    /// A source that left before its state was received.
    pub(crate) fn lost(&self, is_present: impl Fn(NodeId) -> bool) -> Option<NodeRef> {
        let is_lost = |source: &&SyncSource| source.has_unfetched() && !is_present(source.node.id);
        self.0.values().find(is_lost).map(|source| source.node.clone())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn node(number: u8) -> NodeRef {
        NodeRef { id: NodeId::from_bytes([number; 32]), name: format!("node-{number}").into() }
    }

    #[test]
    fn node_that_has_left_counts_until_another_one_has_everything() {
        let mut sources = SyncSources::default();
        (1..=3).for_each(|number| sources.add(node(number), SourceState::Unfetched));
        sources.mark_fetched(node(1).id, false);
        let is_present = |id| id == node(2).id;
        assert_eq!(sources.live(is_present), [node(2)]);
        assert_eq!(sources.lost(is_present), Some(node(3)));
        // This peer may have lost the same state.
        sources.mark_fetched(node(4).id, false);
        assert!(sources.any_unfetched() && sources.lost(is_present).is_some());
        sources.mark_fetched(node(4).id, true);
        assert!(!sources.any_unfetched() && sources.lost(is_present).is_none());
    }

    #[test]
    fn pushes_resolve_a_source_only_when_they_match_its_fingerprint() {
        let mut own = Seen::default();
        own.add(1, 5);
        let mut all = own.clone();
        all.add(2, 3);

        let mut sources = SyncSources::default();
        sources.add(node(1), SourceState::Unfetched);
        sources.record_push(node(1).id, &own, Some(all.fingerprint()));
        assert!(sources.any_unfetched());
        sources.record_push(node(1).id, &all, None);
        assert!(!sources.any_unfetched());
    }
}
