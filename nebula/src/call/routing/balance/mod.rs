//! Load balancing: orders the candidates of each level by the call's policy.
//!
//! Guarantee: the same candidates, round-robin counter and random numbers give the same order.

use std::time::Duration;

use rand::seq::SliceRandom;
use rand::{Rng, RngExt};

use super::candidate::Candidate;
use crate::contract::info::policy::Policy;

/// One in this many calls with [`Policy::Closest`] goes to a node whose round-trip time is unknown.
const EXPLORE_ONE_IN: u32 = 16;
/// The better-scored of two nodes wins as long as its load is at most 1.25 times the other's load
/// plus this margin.
const SCORE_LOAD_MARGIN: u32 = 2;

/// Sorts the candidates into the order of their attempts. Only round robin uses `counter`.
pub(super) fn sort(candidates: &mut [Candidate], policy: Policy, counter: u64, rng: &mut impl Rng) {
    candidates.sort_by_key(Candidate::level);
    for level in candidates.chunk_by_mut(|a, b| a.level() == b.level()) {
        match policy {
            Policy::LocalFirst => power_of_two_choices(move_local_to_front(level), rng),
            Policy::LeastLoaded => power_of_two_choices(level, rng),
            Policy::RoundRobin => level.rotate_left((counter % level.len() as u64) as usize),
            Policy::Random => level.shuffle(rng),
            Policy::Closest => closest(level, rng),
            // A name outlives a restart, whereas an id may not. Namesakes divide their keys by id.
            Policy::Sticky(key) | Policy::StickyBounded(key) | Policy::Pinned(key) => {
                level.sort_by_cached_key(|candidate| {
                    (key.rank_name(candidate.name_hash), key.rank(&candidate.node))
                });
            }
        }
    }
}

/// Moves the local node to the front, and returns the others.
fn move_local_to_front(level: &mut [Candidate]) -> &mut [Candidate] {
    let Some(at) = level.iter().position(|candidate| candidate.is_local) else { return level };
    level[..=at].rotate_right(1);
    &mut level[1..]
}

/// Repeatedly takes the better of two random nodes, which keeps callers with the same stale metrics
/// from herding: M. Mitzenmacher, "The power of two choices in randomized load balancing" (2001).
fn power_of_two_choices(level: &mut [Candidate], rng: &mut impl Rng) {
    for unsorted in (2..=level.len()).rev() {
        let first = rng.random_range(0..unsorted);
        let other = (first + rng.random_range(1..unsorted)) % unsorted;
        let other_wins = beats(&level[other], &level[first]);
        level.swap(if other_wins { other } else { first }, unsorted - 1);
    }
    level.reverse();
}

/// Scores can be seconds old, so on score alone all callers would herd onto the best-scored node.
fn beats(a: &Candidate, b: &Candidate) -> bool {
    let exceeds = |a: u32, b: u32| a > b.saturating_add(b / 4 + SCORE_LOAD_MARGIN);
    if a.score == b.score || exceeds(a.load, b.load) || exceeds(b.load, a.load) {
        a.load < b.load
    } else {
        a.score > b.score
    }
}

fn closest(level: &mut [Candidate], rng: &mut impl Rng) {
    let count = level.len();
    let remote = move_local_to_front(level);
    remote.sort_by_key(|candidate| candidate.round_trip.unwrap_or(Duration::MAX));
    let measured_count = remote.partition_point(|candidate| candidate.round_trip.is_some());
    power_of_two_choices(&mut remote[measured_count..], rng);
    let mut rest = &mut remote[..measured_count];
    while let Some(nearest) = rest.first().and_then(|candidate| candidate.round_trip) {
        let tie_limit = nearest + nearest / 10 + Duration::from_micros(500);
        let ties = rest.partition_point(|candidate| candidate.round_trip <= Some(tie_limit));
        power_of_two_choices(&mut rest[..ties], rng);
        rest = &mut rest[ties..];
    }
    // If this node serves the method, no calls are diverted to measure the others.
    let explores = remote.len() == count && (1..count).contains(&measured_count);
    if explores && rng.random_ratio(1, EXPLORE_ONE_IN) {
        remote[..=measured_count].rotate_right(1);
    }
}

#[cfg(test)]
mod tests;
