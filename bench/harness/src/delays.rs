//! The time from a change until another process has heard of it.

use std::time::Duration;

use nix::time::{ClockId, clock_gettime};

use crate::Failure;

/// The number of changes in a round.
pub const ROUND: usize = 100;
/// The time between two changes.
pub const GAP: Duration = Duration::from_millis(20);
/// The time in which each change must arrive.
pub const LIMIT: Duration = Duration::from_secs(10);

/// The time by a clock that all processes share, in nanoseconds.
///
/// # Errors
/// The kernel has no such clock.
pub fn now() -> Result<u64, Failure> {
    let time: Duration = clock_gettime(ClockId::CLOCK_MONOTONIC)?.into();
    Ok(u64::try_from(time.as_nanos())?)
}

/// The milliseconds since a change that was made at this time.
///
/// # Errors
/// The kernel has no clock.
pub fn since(changed: u64) -> Result<f64, Failure> {
    Ok(now()?.saturating_sub(changed) as f64 / 1e6)
}

/// The median and the 99th percentile.
pub fn p50_p99(mut values: Vec<f64>) -> [f64; 2] {
    values.sort_by(f64::total_cmp);
    [50, 99].map(|of_hundred| values.get(values.len() * of_hundred / 100).copied().unwrap_or(0.0))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn percentiles_are_of_sorted_values() {
        assert_eq!(p50_p99((0..1000).rev().map(f64::from).collect()), [500.0, 990.0]);
        assert_eq!(p50_p99(Vec::new()), [0.0, 0.0]);
    }
}
