//! Detects quorum members that use different topologies, because majorities computed from different
//! topologies need not overlap.

#![deny(clippy::unwrap_used, clippy::expect_used, clippy::indexing_slicing)]

use std::fmt;

use super::fanout_error::{QuorumError, write_mismatch};
use crate::call::reply::NodeRef;
use crate::cluster::TopologyHash;

/// The voters' differing topologies.
#[derive(Clone, Debug, Eq, PartialEq)]
pub(crate) struct TopologyMismatch {
    ours: Option<TopologyHash>,
    theirs: Vec<(NodeRef, TopologyHash)>,
}

impl TopologyMismatch {
    /// Returns `None` if this node, whose topology is `ours`, and the other voters all agree.
    pub(crate) fn compare(
        ours: Option<TopologyHash>,
        others: impl Iterator<Item = (NodeRef, TopologyHash)>,
    ) -> Option<Self> {
        let mut theirs: Vec<_> = others.collect();
        let (_, first) = theirs.first()?;
        let expected = ours.unwrap_or(*first);
        if theirs.iter().all(|(_, hash)| *hash == expected) {
            return None;
        }
        // If the local node has no topology to compare with, all targets are listed.
        theirs.retain(|(_, hash)| Some(*hash) != ours);
        Some(Self { ours, theirs })
    }
}

impl<T, E> From<TopologyMismatch> for QuorumError<T, E> {
    fn from(TopologyMismatch { ours, theirs }: TopologyMismatch) -> Self {
        Self::TopologyMismatch { ours, theirs }
    }
}

impl fmt::Display for TopologyMismatch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write_mismatch(self.ours, &self.theirs, f)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::call::reply::tests::node;

    fn mismatch(ours: Option<u8>, theirs: &[u8]) -> Option<TopologyMismatch> {
        let hash = |byte| TopologyHash::from_bytes([byte; 8]);
        let others = theirs.iter().zip(1..).map(|(byte, number)| (node(number), hash(*byte)));
        TopologyMismatch::compare(ours.map(hash), others)
    }

    #[test]
    fn voters_with_more_than_one_topology_are_a_mismatch() {
        for (ours, theirs) in
            [(None, &[][..]), (None, &[1]), (None, &[1, 1]), (Some(1), &[]), (Some(1), &[1, 1])]
        {
            assert_eq!(mismatch(ours, theirs), None, "{ours:?} {theirs:?}");
        }
        let nodes = |found: Option<TopologyMismatch>| {
            let theirs = found.unwrap().theirs.into_iter();
            theirs.map(|(node, _)| node.to_string()).collect::<Vec<_>>()
        };
        assert_eq!(nodes(mismatch(Some(1), &[1, 2, 1, 3])), ["n2@h", "n4@h"]);
        assert_eq!(nodes(mismatch(None, &[1, 2])), ["n1@h", "n2@h"]);
    }

    #[test]
    fn topology_mismatch_names_up_to_three_other_topologies_and_the_remedy() {
        let end = "; give all nodes the same topology, at startup or with `Node::reload_topology`";
        let found = mismatch(Some(1), &[2]).unwrap();
        let sentence = format!(
            "majority rejected before any call was sent: this node has topology \
             0101010101010101, but n1@h has 0202020202020202{end}"
        );
        assert_eq!(found.to_string(), sentence);
        assert_eq!(format!("{found:#}"), format!("{sentence}\n  n1@h: 0202020202020202"));
        let error = QuorumError::<()>::from(found);
        assert_eq!(error.to_string(), sentence);

        let sentence = mismatch(None, &[2, 2, 3, 4, 5, 5]).unwrap().to_string();
        assert_eq!(
            sentence,
            format!(
                "majority rejected before any call was sent: the targeted nodes have different \
                 topologies: n1@h has 0202020202020202, n3@h has 0303030303030303, n4@h has \
                 0404040404040404 (3 more nodes){end}"
            )
        );
    }
}
