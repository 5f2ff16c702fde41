//! Assigns each key to two owners by rendezvous hashing. The hashes are part of the protocol.

use nebula_util::fnv::fnv1a;

use crate::identity::NodeId;

/// The participants in one node's view.
#[derive(Debug, Default)]
pub(crate) struct Placement {
    /// The id and incarnation of each participant, sorted.
    participants: Vec<(NodeId, u64)>,
    /// The hash of each id, in the same order.
    seeds: Vec<u64>,
    epoch: u64,
}

impl Placement {
    pub(crate) fn new(participants: impl IntoIterator<Item = (NodeId, u64)>) -> Self {
        let mut participants = Vec::from_iter(participants);
        participants.sort_unstable();
        participants.dedup_by_key(|(id, _)| *id);
        let seeds = participants.iter().map(|(id, _)| hash(id.as_bytes())).collect();
        let epoch = participants
            .iter()
            .map(|(id, incarnation)| mix(hash(id.as_bytes()) ^ incarnation))
            .fold(0, u64::wrapping_add);
        Self { participants, seeds, epoch }
    }

    /// A hash of the participants. Nodes with the same epoch agree on the owners of every key.
    pub(crate) fn epoch(&self) -> u64 {
        self.epoch
    }

    pub(crate) fn ids(&self) -> impl ExactSizeIterator<Item = NodeId> {
        self.participants.iter().map(|(id, _)| *id)
    }

    /// Returns `None` if the node is not a participant.
    pub(crate) fn incarnation(&self, node: &NodeId) -> Option<u64> {
        let index = self.participants.binary_search_by_key(node, |(id, _)| *id).ok()?;
        self.participants.get(index).map(|(_, incarnation)| *incarnation)
    }

    /// Whether a participant of `earlier` has neither left nor restarted.
    pub(crate) fn retains(&self, earlier: &Self, node: &NodeId) -> bool {
        self.incarnation(node) == earlier.incarnation(node)
    }

    /// The two participants with the highest scores for the key, highest first.
    pub(crate) fn owners(&self, key: &str) -> impl Iterator<Item = NodeId> + Clone + use<> {
        let key = hash(key.as_bytes());
        let mut first = None;
        let mut second = None;
        for (index, seed) in self.seeds.iter().enumerate() {
            let score = Some((mix(key ^ seed), index));
            if score > second {
                second = score.min(first);
                first = score.max(first);
            }
        }
        [first, second].map(|owner| Some(self.participants.get(owner?.1)?.0)).into_iter().flatten()
    }
}

/// A sort key that spreads different callers and keys over the providers.
pub(crate) fn preference(me: NodeId, key: &str, node: NodeId) -> u64 {
    mix(fnv1a(hash(me.as_bytes()), key.as_bytes()) ^ hash(node.as_bytes()))
}

fn hash(bytes: &[u8]) -> u64 {
    mix(fnv1a(0xcbf2_9ce4_8422_2325, bytes))
}

/// The finalizer of SplitMix64.
fn mix(mut x: u64) -> u64 {
    x = (x ^ (x >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    x = (x ^ (x >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    x ^ (x >> 31)
}
