//! Three Raft voters, three nodes that contend for one lock, and random faults, in simulated time.
//!
//! The voters run a minimal Raft that sends its whole log each time. The lock table and the leases
//! use the production code. After each event two invariants must hold: every session that a node
//! relies on exists, and at most one node believes that it holds the lock. Each session rule is
//! also disabled in turn, and the simulation must detect the resulting violation.

mod nodes;
mod rolling;
mod voters;
mod world;

use self::world::{Fault, World};

/// The simulated duration of a run, in seconds.
const RUN_SECONDS: u64 = 40;

/// The first seed whose run violates an invariant, with the violation.
fn first_failure(fault: Fault, mut seeds: impl Iterator<Item = u64>) -> Option<(u64, String)> {
    seeds.find_map(|seed| Some((seed, World::new(seed, fault).run(RUN_SECONDS).err()?)))
}

/// Calls `run` with `runs` seeds, and panics with a failing seed.
fn run_all(runs: u64, run: impl Fn(u64) -> Result<(), String> + Sync) {
    let threads = std::thread::available_parallelism().map_or(1, usize::from);
    std::thread::scope(|scope| {
        for first in 0..threads {
            let run = &run;
            scope.spawn(move || {
                for seed in (first as u64..runs).step_by(threads) {
                    assert_eq!(run(seed), Ok(()), "seed {seed}");
                }
            });
        }
    });
}

#[test]
fn no_node_relies_on_an_expired_session() {
    let runs = test_support::by_profile(1000, 1000, 100_000);
    run_all(runs, |seed| World::new(seed, Fault::None).run(RUN_SECONDS));
}

#[test]
#[ignore = "slow"]
fn no_lock_or_run_is_lost_or_duplicated_in_a_rolling_restart() {
    run_all(1000, rolling::run);
}

#[test]
fn simulation_detects_each_disabled_rule() {
    // The first seed that detects each fault. With a different RNG, the search continues from
    // there.
    let seeds = [
        (Fault::NoRound, 2),
        (Fault::NoMargin, 3),
        (Fault::OldTimes, 302),
        (Fault::EarlierRound, 1423),
        (Fault::NoWait, 27_608),
        (Fault::Revival, 10),
        (Fault::AnyTerm, 86),
    ];
    for (fault, first) in seeds {
        assert_ne!(
            first_failure(fault, first..first + 100_000),
            None,
            "{fault:?} was not detected"
        );
    }
}
