//! Five nodes, a few keys with three callers each, and a database, in simulated time.
//!
//! Each node runs the real actor table. The directory propagates a change to each node and caller
//! after a random delay, and the first connection between two nodes takes up to 0.7 s. The database
//! uses optimistic concurrency control, as in the `auction` example: it rejects a write that does
//! not follow the saved version, so versions never regress. The simulation counts how often a key's
//! actor code starts on one node while it is running on another.

mod callers;
mod faults;
mod nodes;
mod world;

use self::world::{Outcome, Scenario, World};

/// Runs `schedules` schedules on all cores, and sums their outcomes.
fn run_all(scenario: Scenario, schedules: u64) -> Outcome {
    let threads = std::thread::available_parallelism().map_or(1, usize::from);
    std::thread::scope(|scope| {
        let run = |first: usize| {
            let seeds = (first as u64..schedules).step_by(threads);
            scope.spawn(move || seeds.map(|seed| World::new(seed, scenario).run()).sum::<Outcome>())
        };
        let running: Vec<_> = (0..threads).map(run).collect();
        let outcome: Outcome = running.into_iter().map(|one| one.join().unwrap()).sum();
        println!("{scenario:?}, {schedules} schedules: {outcome}");
        outcome
    })
}

/// The number of schedules with kills and partitions.
fn schedules() -> u64 {
    test_support::by_profile(1000, 1000, 100_000)
}

/// A schedule has about a thousand calls.
#[test]
#[ignore = "slow"]
fn calls_of_a_key_never_overlap_on_graceful_joins_and_leaves() {
    let outcome = run_all(Scenario::Graceful, (schedules() / 10).max(1200));
    assert!(outcome.calls >= 1_000_000, "{outcome}");
    assert_eq!((outcome.overlaps, outcome.refused_writes), (0, 0), "{outcome}");
    assert_eq!((outcome.unserved_keys, outcome.stale_objects), (0, 0), "{outcome}");
}

#[test]
#[ignore = "slow"]
fn keys_answer_again_within_a_second_when_a_node_is_killed() {
    let mut outcome = run_all(Scenario::Kill, 1000);
    assert_eq!((outcome.overlaps, outcome.refused_writes), (0, 0), "{outcome}");
    assert!(outcome.outage_ms(0.99) <= 1000, "{outcome}");
    outcome.silences.retain(|silence| *silence > 200);
    assert!(outcome.silences.len() > 500, "too few keys were on the node that was killed");
}

#[test]
fn each_key_has_one_actor_again_after_kills_and_partitions() {
    let outcome = run_all(Scenario::Faults { is_exclusive: false }, schedules());
    assert!(outcome.overlaps > 0 && outcome.refused_writes > 0, "the faults are too mild");
    assert_eq!((outcome.unserved_keys, outcome.stale_objects), (0, 0), "{outcome}");
}

#[test]
fn exclusive_calls_never_overlap_under_kills_and_partitions() {
    let outcome = run_all(Scenario::Faults { is_exclusive: true }, schedules());
    assert_eq!((outcome.overlaps, outcome.refused_writes), (0, 0), "{outcome}");
    assert_eq!((outcome.unserved_keys, outcome.stale_objects), (0, 0), "{outcome}");
}

/// In this schedule, all callers of a key wait for its lock on a node that is then suspended.
#[test]
fn suspended_node_rejects_the_calls_that_wait_for_a_lock() {
    let outcome = World::new(4019, Scenario::Faults { is_exclusive: true }).run();
    assert_eq!(outcome.unserved_keys, 0, "{outcome}");
}
