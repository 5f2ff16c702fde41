//! Decides whether a starting node has any evidence of its cluster.
//!
//! Two nodes that cannot reach the cluster can still reach each other, so meeting a peer proves
//! nothing. A node with *seeds*, the configured addresses through which it joins, therefore starts
//! *isolated*, and says so with a mark in its directory record. The join task counts what it knows
//! about the seeds in a [`SeedCensus`], and this module turns the counts into a state.
//!
//! # Guarantee
//! Isolation ends, permanently, only when the node
//! - connects to a peer of a [confirmed](super::provisional) cluster;
//! - knows a member, at one of its seed addresses or by local discovery, that has ended its
//!   isolation or has reached most of its own seeds; or
//! - is a seed itself, and has reached most of its seeds.
//!
//! A seed that refuses the connection or whose name does not exist is not running, so it is not
//! waited for. A timeout or a failed lookup shows nothing.
//!
//! # Limits
//! A firewall that rejects packets looks like a seed that is not running. Only a refusal over UDP
//! counts, because one over TCP may come from a proxy. A node without seeds is never isolated.

#![deny(clippy::disallowed_methods, clippy::disallowed_types)]

use super::seed_census::SeedCensus;

/// How much evidence of its cluster a node has. A node never returns to an earlier state.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub(crate) enum Isolation {
    /// The node is isolated, and has not reached most of its seeds.
    Searching,
    /// The node is not a seed, and has reached most of its seeds, but they are still searching. It
    /// stays isolated but drops its mark. Otherwise two nodes that are each other's only seed would
    /// wait for each other forever.
    WaitingForSeeds,
    /// The node is not isolated.
    Ended,
}

impl Isolation {
    /// The state that these seeds justify.
    pub(crate) fn from_census(seeds: &SeedCensus) -> Self {
        // Each seed is found (a member, or this node), known to be down, or unknown.
        let found = seeds.members + usize::from(seeds.is_seed);
        // A name that does not exist counts as down only on a seed. Any other node may have a
        // misspelled name, or the wrong resolver.
        let down = seeds.refused + if seeds.is_seed { seeds.unresolved } else { 0 };
        let unknown = seeds.others - seeds.members - down;

        // Seeds that are down count towards the majority, because they are not waited for.
        let has_most = found > 0 && (found + down > unknown || seeds.wins_tie(found));
        let has_no_seeds = seeds.others == 0;
        if has_no_seeds || seeds.has_joined_member || (has_most && seeds.is_seed) {
            Self::Ended
        } else if has_most {
            Self::WaitingForSeeds
        } else {
            Self::Searching
        }
    }
}

#[cfg(test)]
mod tests {
    use super::Isolation::{Ended, Searching, WaitingForSeeds};
    use super::*;

    fn seed(others: usize) -> SeedCensus {
        SeedCensus { is_seed: true, others, ..SeedCensus::default() }
    }

    #[test]
    fn seed_waits_only_for_seeds_that_may_be_running() {
        for (census, expected) in [
            (seed(0), Ended),
            (seed(1), Searching),
            (SeedCensus { members: 1, ..seed(2) }, Ended),
            (SeedCensus { members: 1, ..seed(4) }, Searching),
            (SeedCensus { refused: 2, ..seed(3) }, Ended),
            (SeedCensus { refused: 1, ..seed(3) }, Searching),
            (SeedCensus { unresolved: 2, ..seed(2) }, Ended),
            (SeedCensus { members: 1, has_joined_member: true, ..seed(9) }, Ended),
        ] {
            assert_eq!(Isolation::from_census(&census), expected, "{census:?}");
        }
    }

    #[test]
    fn node_that_is_no_seed_needs_a_seed_that_has_stopped_searching() {
        let client = |others| SeedCensus { is_seed: false, ..seed(others) };
        for (census, expected) in [
            (SeedCensus { refused: 3, ..client(3) }, Searching),
            (SeedCensus { members: 1, unresolved: 2, ..client(3) }, Searching),
            (SeedCensus { members: 1, ..client(1) }, WaitingForSeeds),
            (SeedCensus { members: 1, has_joined_member: true, ..client(4) }, Ended),
        ] {
            assert_eq!(Isolation::from_census(&census), expected, "{census:?}");
        }
    }
}
