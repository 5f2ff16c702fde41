//! Selects the seeds of a scenario, and reports failures.

use test_support::{by_profile, env_number};

/// Runs a scenario once per seed, each run with its own clock, and returns the measurements of each
/// run. `name` is the test's path. `usual` is the default number of seeds, which the environment
/// can override.
///
/// # Panics
/// Panics if a seed fails, with the command that replays it.
pub(super) fn each<T>(
    name: &str,
    usual: u64,
    scenario: impl Fn(u64) -> Result<T, String>,
) -> Vec<T> {
    let seeds = match (env_number("SEED"), env_number("SIM_SEEDS")) {
        (Some(seed), _) => seed..seed + 1,
        (None, Some(seeds)) => 0..seeds,
        (None, None) => 0..by_profile(usual, usual, 3000),
    };
    seeds
        .map(|seed| {
            in_paused_time(|| scenario(seed)).unwrap_or_else(|reason| {
                panic!("SEED={seed} cargo test -p nebula --lib sim::{name} -- --include-ignored   # {reason}")
            })
        })
        .collect()
}

/// Whether the run uses many seeds: some assertions hold only in aggregate.
pub(super) fn are_many() -> bool {
    env_number("SEED").is_none() && env_number("SIM_SEEDS").is_none_or(|seeds| seeds >= 20)
}

/// Runs a function with a clock that only the simulation advances.
pub(super) fn in_paused_time<T>(what: impl FnOnce() -> T) -> T {
    let mut builder = tokio::runtime::Builder::new_current_thread();
    let runtime = builder.enable_time().start_paused(true).build().unwrap();
    let _entered = runtime.enter();
    what()
}
