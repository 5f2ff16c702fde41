use macula::identity::NodeId;
use proptest::prelude::*;
use rand::SeedableRng;
use rand::rngs::SmallRng;

use super::*;

const MS: Duration = Duration::from_millis(1);

fn id(number: u8) -> NodeId {
    NodeId::from_bytes([number; 32])
}

fn candidate(number: u8) -> Candidate {
    Candidate::new(0, id(number))
}

fn candidates(count: u8) -> Vec<Candidate> {
    (1..=count).map(candidate).collect()
}

fn rng(seed: u64) -> SmallRng {
    SmallRng::seed_from_u64(seed)
}

/// The positions in `all` in the order of their attempts.
fn order(policy: Policy, all: &[Candidate], turn: u64, rng: &mut SmallRng) -> Vec<usize> {
    let mut all = Vec::from_iter(
        all.iter().enumerate().map(|(index, candidate)| Candidate { index, ..*candidate }),
    );
    sort(&mut all, policy, turn, rng);
    all.iter().map(|candidate| candidate.index).collect()
}

/// Counts how often each candidate comes first in `rounds` orders.
fn firsts(policy: Policy, candidates: &[Candidate], rounds: u64) -> Vec<u32> {
    let mut rng = rng(7);
    let mut counts = vec![0; candidates.len()];
    for turn in 0..rounds {
        counts[order(policy, candidates, turn, &mut rng)[0]] += 1;
    }
    counts
}

fn any_policy() -> impl Strategy<Value = Policy> {
    prop_oneof![
        Just(Policy::LocalFirst),
        Just(Policy::RoundRobin),
        Just(Policy::Random),
        Just(Policy::LeastLoaded),
        any::<u64>().prop_map(Policy::sticky),
        Just(Policy::Closest),
    ]
}

fn any_candidates() -> impl Strategy<Value = Vec<Candidate>> {
    let facts = (0..5_u32, any::<bool>(), proptest::option::of(0..5_u64));
    let all = (prop::collection::vec(facts, 0..20), any::<prop::sample::Index>(), any::<bool>());
    all.prop_map(|(facts, itself, serves)| {
        let itself = (serves && !facts.is_empty()).then(|| itself.index(facts.len()));
        let one =
            |(at, (load, suspect, round_trip)): (usize, (u32, bool, Option<u64>))| Candidate {
                node: id(at as u8),
                is_local: itself == Some(at),
                load,
                round_trip: round_trip.map(Duration::from_millis),
                is_unreachable: suspect && itself != Some(at),
                ..candidate(0)
            };
        facts.into_iter().enumerate().map(one).collect()
    })
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(256))]

    #[test]
    fn order_contains_each_candidate_once_with_suspects_last(
        policy in any_policy(),
        all in any_candidates(),
        turn: u64,
        seed: u64,
    ) {
        let tried = order(policy, &all, turn, &mut rng(seed));
        let mut sorted = tried.clone();
        sorted.sort_unstable();
        prop_assert_eq!(sorted, (0..all.len()).collect::<Vec<_>>());
        prop_assert!(tried.is_sorted_by_key(|at| all[*at].is_unreachable));
        prop_assert_eq!(&tried, &order(policy, &all, turn, &mut rng(seed)));
        let itself = all.iter().position(|candidate| candidate.is_local);
        if let (Some(itself), Policy::LocalFirst | Policy::Closest) = (itself, policy) {
            prop_assert_eq!(tried[0], itself);
        }
    }

    /// This holds for any start value of the counter.
    #[test]
    fn round_robin_reaches_each_of_n_nodes_in_n_calls(
        count in 1..20_u8,
        suspects in 0..5_u8,
        turn in 0..u64::MAX - 100,
    ) {
        let mut all = candidates(count + suspects);
        all[usize::from(count)..].iter_mut().for_each(|suspect| suspect.is_unreachable = true);
        let turns = turn..turn + u64::from(count);
        let mut first: Vec<_> =
            turns.map(|turn| order(Policy::RoundRobin, &all, turn, &mut rng(1))[0]).collect();
        first.sort_unstable();
        prop_assert_eq!(first, (0..usize::from(count)).collect::<Vec<_>>());
    }

    /// Removing a node does not change the ranking of the others, and marking one as suspect
    /// changes only its own position. The order of the candidates and the calling node do not
    /// matter.
    #[test]
    fn sticky_ranking_does_not_change_when_a_node_leaves(
        key: u64,
        count in 2..20_u8,
        gone in any::<prop::sample::Index>(),
        seed: u64,
    ) {
        let policy = Policy::sticky(key);
        let ranked = |all: &[Candidate]| -> Vec<NodeId> {
            order(policy, all, 0, &mut rng(seed)).into_iter().map(|at| all[at].node).collect()
        };
        let mut all = candidates(count);
        let before = ranked(&all);
        all.shuffle(&mut rng(seed));
        prop_assert_eq!(&ranked(&all), &before);
        let gone = gone.index(all.len());
        let node = all[gone].node;
        let mut expected: Vec<_> = before.into_iter().filter(|other| *other != node).collect();
        let rest: Vec<_> = all.iter().copied().filter(|other| other.node != node).collect();
        prop_assert_eq!(&ranked(&rest), &expected);
        all[gone].is_unreachable = true;
        all[(gone + 1) % usize::from(count)].is_local = true;
        expected.push(node);
        prop_assert_eq!(&ranked(&all), &expected);
    }
}

#[test]
fn least_loaded_and_random_do_not_prefer_the_local_node() {
    let mut all = candidates(2);
    (all[0].is_local, all[0].load) = (true, 3);
    assert_eq!(firsts(Policy::LeastLoaded, &all, 100), [0, 100]);
    assert_eq!(firsts(Policy::LocalFirst, &all, 100), [100, 0]);
    let even = firsts(Policy::Random, &all, 1000);
    assert!(even[0].abs_diff(500) < 80, "{even:?}");
    all[0].load = 0;
    let even = firsts(Policy::LeastLoaded, &all, 1000);
    assert!(even[0].abs_diff(500) < 80, "{even:?}");
}

#[test]
fn random_spreads_calls_evenly() {
    let counts = firsts(Policy::Random, &candidates(4), 8000);
    assert!(counts.iter().all(|count| count.abs_diff(2000) < 200), "{counts:?}");
}

#[test]
fn closest_orders_nodes_of_similar_distance_by_load() {
    let mut all = candidates(4);
    for (candidate, round_trip) in all.iter_mut().zip([30 * MS, 10 * MS, 11 * MS, 29 * MS]) {
        candidate.round_trip = Some(round_trip);
    }
    all[1].load = 1;
    assert_eq!(firsts(Policy::Closest, &all, 100), [0, 0, 100, 0]);
    let order = order(Policy::Closest, &all, 0, &mut rng(1));
    assert_eq!(order[..2], [2, 1]);
    all[2].is_unreachable = true;
    assert_eq!(firsts(Policy::Closest, &all, 100), [0, 100, 0, 0]);
}

#[test]
fn closest_sometimes_tries_unmeasured_nodes_first() {
    let mut all = candidates(4);
    all[0].round_trip = Some(10 * MS);
    all[1].round_trip = Some(50 * MS);
    let counts = firsts(Policy::Closest, &all, 16_000);
    assert_eq!(counts[1], 0);
    let explored = counts[2] + counts[3];
    assert!(explored.abs_diff(1000) < 150 && counts[2].abs_diff(counts[3]) < 150, "{counts:?}");
    // No round-trip time is known, so no node is preferred.
    assert!(firsts(Policy::Closest, &all[2..], 1000).iter().all(|count| *count > 400));
    // This node comes before all others.
    all[3].is_local = true;
    assert_eq!(firsts(Policy::Closest, &all, 1000), [0, 0, 0, 1000]);
}

#[test]
fn two_choices_prefers_less_loaded_nodes() {
    let all = [40, 0, 10, 30].map(|load| Candidate { load, ..candidate(0) });
    let counts = firsts(Policy::LeastLoaded, &all, 6000);
    // In order of increasing load, the nodes win 3, 2, 1 and 0 of the 6 possible pairs.
    assert_eq!(counts[0], 0);
    for (count, expected) in [(counts[1], 3000), (counts[2], 2000), (counts[3], 1000)] {
        assert!(count.abs_diff(expected) < 150, "{counts:?}");
    }
}

#[test]
fn two_choices_spreads_equal_loads_evenly() {
    let counts = firsts(Policy::LeastLoaded, &candidates(4), 8000);
    assert!(counts.iter().all(|count| count.abs_diff(2000) < 200), "{counts:?}");
}

#[test]
fn better_score_wins_until_its_load_is_clearly_higher() {
    let scored = |score, load| Candidate { score: Some(score), load, ..candidate(1) };
    let other = scored(1.0, 40);
    for (load, wins) in [(0, true), (52, true), (53, false)] {
        assert_eq!(beats(&scored(2.0, load), &other), wins, "{load}");
        assert_eq!(beats(&other, &scored(2.0, load)), !wins, "{load}");
    }
    assert!(!beats(&other, &other));
}
