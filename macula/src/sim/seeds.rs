//! Runs a scenario with several seeds, and reports the one that fails.

#![deny(clippy::disallowed_methods, clippy::disallowed_types)]

use std::env;

/// Runs the scenario `name`, the path of a test, with `usual` seeds, or with those that the
/// environment sets.
///
/// # Panics
/// Panics when a seed fails. The message contains the command that repeats it.
pub(super) fn each(name: &str, usual: u64, scenario: impl Fn(u64) -> Result<(), String>) {
    let seeds = match (number("SEED"), number("SIM_SEEDS")) {
        (Some(seed), _) => seed..seed + 1,
        (None, Some(seeds)) => 0..seeds,
        (None, None) => 0..usual,
    };
    for seed in seeds {
        if let Err(reason) = scenario(seed) {
            panic!("SEED={seed} cargo test -p macula --lib sim::{name}   # {reason}");
        }
    }
}

/// Reads a number from the environment.
///
/// # Panics
/// Panics if the value is not a number.
pub(super) fn number(name: &str) -> Option<u64> {
    let text = env::var(name).ok()?;
    Some(text.parse().unwrap_or_else(|_| panic!("{name}={text} is no number of seeds")))
}
