//! Scales tests according to the profiles in `.config/nextest.toml`.

use std::env;

/// Returns the duration, rate or count for the running nextest profile. `cargo test` gets `quick`.
///
/// # Panics
/// If the profile is unknown, so that a long run never silently becomes a short one.
pub fn by_profile<T>(quick: T, ci: T, nightly: T) -> T {
    match env::var("NEXTEST_PROFILE").as_deref() {
        Err(_) | Ok("default" | "quick") => quick,
        Ok("ci") => ci,
        Ok("nightly") => nightly,
        Ok(other) => panic!("unknown profile {other:?}: use quick, ci or nightly"),
    }
}

/// Returns the number in this environment variable, such as a seed to replay.
///
/// # Panics
/// If the variable is set but is not a number.
pub fn env_number(variable: &str) -> Option<u64> {
    let text = env::var(variable).ok()?;
    Some(text.parse().unwrap_or_else(|_| panic!("{variable} must be a number, not {text:?}")))
}
