//! Load balancing: the order in which the candidates of a unicast call are tried.
//!
//! Guarantee: every candidate appears exactly once. Fallback candidates come after the preferred
//! ones, then the deferred ones, and suspect ones last. The same candidates, round-robin turn and random numbers give the same order.

use std::time::Duration;

use macula::identity::NodeId;
use rand::seq::SliceRandom;
use rand::{Rng, RngExt};

use super::two_choices::{two_choices, two_choices_by};
use crate::contract::policy::Policy;

/// One in this many calls with [`Policy::Closest`] goes to a node whose round-trip time is unknown.
const EXPLORE_ONE_IN: u32 = 16;

/// The better-scored of two nodes wins as long as its load is at most 1.25 times the other's load
/// plus this margin.
const SCORE_LOAD_MARGIN: u32 = 2;

impl Policy {
    /// The order of attempts, as indexes of `candidates`, each exactly once. `turn` is the
    /// round-robin counter of the call.
    pub(crate) fn order<R: Rng>(
        self,
        candidates: &[Candidate],
        turn: u64,
        rng: &mut R,
    ) -> Vec<usize> {
        let tier = |at: &usize| {
            let Candidate { suspect, deferred, fallback, .. } = candidates[*at];
            (suspect, deferred && !suspect, fallback)
        };
        let mut all = Vec::from_iter(0..candidates.len());
        if all.iter().all(|at| tier(at) == tier(&0)) {
            return self.arrange(candidates, all, turn, rng);
        }
        all.sort_by_key(tier);
        let tiers = all.chunk_by(|a, b| tier(a) == tier(b));
        tiers.flat_map(|part| self.arrange(candidates, part.to_vec(), turn, rng)).collect()
    }

    /// The order of the candidates in `part`.
    fn arrange<R: Rng>(
        self,
        candidates: &[Candidate],
        mut part: Vec<usize>,
        turn: u64,
        rng: &mut R,
    ) -> Vec<usize> {
        let load = |at: usize| candidates[at].load;
        match self {
            Self::LocalFirst => {
                let itself = part.iter().position(|at| candidates[*at].itself);
                let itself = itself.map(|at| part.remove(at));
                itself.into_iter().chain(two_choices(part, load, rng)).collect()
            }
            Self::RoundRobin => {
                if let Some(by) = turn.checked_rem(part.len() as u64) {
                    part.rotate_left(by as usize);
                }
                part
            }
            Self::Random => {
                part.shuffle(rng);
                part
            }
            Self::LeastLoaded => {
                two_choices_by(part, |a, b| candidates[a].beats(&candidates[b]), rng)
            }
            Self::Sticky(key) | Self::StickyBounded(key) | Self::Keyed(key) => {
                // Rendezvous hashing: the highest weight comes first, and ties go to the lower id.
                part.sort_by_cached_key(|at| {
                    let node = candidates[*at].node;
                    (std::cmp::Reverse(key.weight(&node)), node)
                });
                part
            }
            Self::Closest => closest(candidates, part, rng),
        }
    }
}

fn closest<R: Rng>(candidates: &[Candidate], part: Vec<usize>, rng: &mut R) -> Vec<usize> {
    let load = |at: usize| candidates[at].load;
    let mut order = Vec::with_capacity(part.len());
    let mut unmeasured = Vec::new();
    let mut measured = Vec::new();
    for at in part {
        match candidates[at].trip {
            _ if candidates[at].itself => order.push(at),
            Some(trip) => measured.push((trip, at)),
            None => unmeasured.push(at),
        }
    }
    measured.sort_unstable();
    let mut unmeasured = two_choices(unmeasured, load, rng).into_iter();
    // If this node serves the method, no calls are diverted to measure other nodes' round-trip
    // times.
    let explores = order.is_empty() && !measured.is_empty() && unmeasured.len() > 0;
    if explores && rng.random_ratio(1, EXPLORE_ONE_IN) {
        order.extend(unmeasured.next());
    }
    while let Some(&(nearest, _)) = measured.first() {
        let near = nearest + nearest / 10 + Duration::from_micros(500);
        let ties = measured.partition_point(|(trip, _)| *trip <= near);
        let ties = measured.drain(..ties).map(|(_, at)| at).collect();
        order.extend(two_choices(ties, load, rng));
    }
    order.extend(unmeasured);
    order
}

/// A node that a call may go to.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) struct Candidate {
    /// The node's id.
    pub(crate) node: NodeId,
    /// Whether it is the local node.
    pub(crate) itself: bool,
    /// The load from other callers that the node last reported, plus this node's calls in flight to
    /// it, which are always current.
    pub(crate) load: u32,
    /// The smoothed round-trip time, if it is known.
    pub(crate) trip: Option<Duration>,
    /// Whether the node is unresponsive or has failed recently. Suspect nodes are tried last.
    pub(crate) suspect: bool,
    /// Whether the node is healthy, but should get this call only if the others cannot take it.
    pub(crate) deferred: bool,
    /// How far the node is from the call's preference; 0 if it is preferred.
    pub(crate) fallback: u8,
    /// The node's score, if the call has one for it. Higher is better.
    pub(crate) score: Option<f64>,
}

impl Candidate {
    /// Creates an idle, healthy remote node.
    pub(crate) fn new(node: NodeId) -> Self {
        Self {
            node,
            itself: false,
            load: 0,
            trip: None,
            suspect: false,
            deferred: false,
            fallback: 0,
            score: None,
        }
    }

    /// Whether this node is the better of two choices. Scores can be seconds old, so on score alone
    /// all callers would herd onto the best-scored node. Checking the live load limits the herding.
    fn beats(&self, other: &Self) -> bool {
        let exceeds =
            |a: &Self, b: &Self| a.load > b.load.saturating_add(b.load / 4 + SCORE_LOAD_MARGIN);
        match self.score == other.score || exceeds(self, other) || exceeds(other, self) {
            true => self.load < other.load,
            false => self.score > other.score,
        }
    }

    pub(crate) fn is_available(&self) -> bool {
        !self.suspect && !self.deferred
    }
}

#[cfg(test)]
mod tests;
