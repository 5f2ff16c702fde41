//! Runs a scenario with several seeds, and reports the one that fails.

#![deny(clippy::disallowed_methods, clippy::disallowed_types)]

use test_support::{by_profile, env_number};

/// Runs a scenario with `usual` seeds, unless environment variables override them. `name` is the
/// path of the test.
///
/// # Panics
/// Panics when a seed fails. The message contains the command that reproduces it.
pub(super) fn each(name: &str, usual: u64, scenario: impl Fn(u64) -> Result<(), String>) {
    let seeds = match (env_number("SEED"), env_number("SIM_SEEDS")) {
        (Some(seed), _) => seed..seed + 1,
        (None, Some(seeds)) => 0..seeds,
        (None, None) => 0..by_profile(usual, usual, 20_000),
    };
    for seed in seeds {
        if let Err(reason) = scenario(seed) {
            panic!(
                "SEED={seed} cargo test -p macula --lib sim::{name} -- --include-ignored   # {reason}"
            );
        }
    }
}
