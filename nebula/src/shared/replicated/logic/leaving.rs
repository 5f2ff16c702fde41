//! What a node that stops still gives to the others, and what a node that starts still expects.
//!
//! A node that stops compares with each other node until that has all it had. While others can call it, they
//! fetch what they lack. Afterwards it sends that itself.

use std::collections::BTreeMap;

use macula::identity::NodeId;

use super::exchange::Answer;
use super::replica::Replica;
use super::versions::{Delta, Seen};
use crate::client::reply::NodeRef;

/// The most bytes that a node sends in one message when others cannot fetch them any more.
const MAX_LAST_BYTES: usize = 8 << 20;

/// What a node had when it began to stop.
#[derive(Debug, Default)]
pub(crate) struct HandOverState {
    /// The number of its last own change.
    pub(crate) last: u64,
    /// What it had seen of others.
    pub(crate) seen: Seen,
    /// Others cannot fetch it any more.
    pub(crate) only_sends: bool,
}

/// How far another node is with that.
#[derive(Debug, Default)]
pub(crate) struct HandOverProgress {
    /// What it has seen, as far as is known.
    pub(crate) seen: Seen,
    /// What it has seen too if it confirms the message that is under way.
    pub(crate) unconfirmed: Option<Seen>,
    /// It lacks something, or has something more.
    is_different: bool,
    /// It has confirmed that it has seen the same as this node.
    has_confirmed: bool,
    /// How often in turn it has begun to fetch without having seen more than before.
    repeated: u32,
}

/// After so many fetches that have brought nothing, a node probably has no room for what it gets.
const MAX_REPEATED: u32 = 3;

impl HandOverProgress {
    /// It begins to fetch what it has not `seen`, or goes on with that. Returns whether that is progress.
    pub(crate) fn fetches(&mut self, seen: Option<&Seen>) -> bool {
        if let Some(seen) = seen {
            self.repeated = if self.seen.contains_all(seen) { self.repeated + 1 } else { 0 };
            self.seen.add_all(seen);
        }
        self.repeated <= MAX_REPEATED
    }

    pub(crate) fn has(&self, all: &HandOverState) -> bool {
        self.seen.contains_all(&all.seen) && (self.has_confirmed || !all.only_sends)
    }

    /// All that the other node lacks, if it cannot fetch it. It has the own changes up to `confirmed`.
    pub(crate) fn last_delta(
        &mut self,
        all: &HandOverState,
        replica: &Replica,
        confirmed: u64,
    ) -> Option<Delta> {
        if !all.only_sends || !self.is_different || self.has(all) && confirmed == replica.last() {
            return None;
        }
        if replica.is_merging {
            return None;
        }
        let mut since = self.seen.clone();
        since.add(replica.writer(), confirmed);
        let Some(delta) = replica.delta(&since) else {
            self.has_confirmed = true;
            return None;
        };
        if delta.bytes() > MAX_LAST_BYTES {
            return None;
        }
        self.unconfirmed = Some(delta.until.clone());
        Some(delta)
    }

    /// The other node has answered the last message, or not.
    pub(crate) fn answered(&mut self, answer: Option<Answer>) {
        let unconfirmed = self.unconfirmed.take();
        match answer {
            Some(Answer::Same | Answer::Seen(_)) => {
                if let Some(seen) = unconfirmed {
                    self.seen.add_all(&seen);
                    self.has_confirmed = true;
                }
            }
            Some(Answer::Different) => self.is_different = true,
            // It may have been started again.
            Some(Answer::Behind) => self.seen = Seen::default(),
            None => {}
        }
    }
}

/// The nodes that took part when this one started, and from which it has not got everything.
#[derive(Debug, Default)]
pub(crate) struct SyncSources(BTreeMap<NodeId, SyncSource>);

#[derive(Debug)]
struct SyncSource {
    node: NodeRef,
    /// Something is lost if it leaves now.
    has_more: bool,
}

impl SyncSources {
    /// Adds a node. `has_more`: it has something that this one will not get if it leaves.
    pub(crate) fn add(&mut self, node: NodeRef, has_more: bool) {
        let source = self.0.entry(node.id).or_insert(SyncSource { node, has_more });
        source.has_more |= has_more;
    }

    /// This node has all that the other one has seen. `has_everything`: that one lacks nothing of others, so that it
    /// also has what nodes had that have left.
    pub(crate) fn fetched_all(&mut self, from: NodeId, has_everything: bool) {
        if has_everything && !cfg!(mutant = "lost_source_counts_for_ever") {
            self.0.clear();
        } else {
            self.0.remove(&from);
        }
    }

    /// Whether there is something that this node does not have, or that it has lost.
    pub(crate) fn have_more(&self) -> bool {
        self.0.values().any(|source| source.has_more)
    }

    /// A node compares with this one. If it stops, it goes on with that until this one has everything.
    pub(crate) fn note_comparison(&mut self, with: NodeId) {
        if let Some(source) = self.0.get_mut(&with) {
            source.has_more = false;
        }
    }

    /// The nodes that are still there.
    pub(crate) fn expected(&self, is_there: impl Fn(NodeId) -> bool) -> Vec<NodeRef> {
        let expected = self.0.values().filter(|source| is_there(source.node.id));
        expected.map(|source| source.node.clone()).collect()
    }

    /// A node that has left too early.
    pub(crate) fn lost(&self, is_there: impl Fn(NodeId) -> bool) -> Option<NodeRef> {
        let mut lost = self.0.values().filter(|it| it.has_more && !is_there(it.node.id));
        lost.next().map(|source| source.node.clone())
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
        (1..=3).for_each(|number| sources.add(node(number), true));
        sources.fetched_all(node(1).id, false);
        let is_there = |id| id == node(2).id;
        assert_eq!(sources.expected(is_there), [node(2)]);
        assert_eq!(sources.lost(is_there), Some(node(3)));
        // This one may have lost the same.
        sources.fetched_all(node(4).id, false);
        assert!(sources.have_more() && sources.lost(is_there).is_some());
        sources.fetched_all(node(4).id, true);
        assert!(!sources.have_more() && sources.lost(is_there).is_none());
    }
}
