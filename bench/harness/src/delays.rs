//! Propagation delay: the time from a change until another process observes it.

use std::time::Duration;

use nix::time::{ClockId, clock_gettime};

use crate::Failure;

/// The number of changes in a round.
pub const ROUND: usize = 100;
/// The interval between changes.
pub const GAP: Duration = Duration::from_millis(20);
/// Timeout for each change to arrive.
pub const LIMIT: Duration = Duration::from_secs(10);

/// The current time in nanoseconds, on a monotonic clock that all processes share.
///
/// # Errors
/// The kernel has no such clock.
pub fn now() -> Result<u64, Failure> {
    let time: Duration = clock_gettime(ClockId::CLOCK_MONOTONIC)?.into();
    Ok(u64::try_from(time.as_nanos())?)
}

/// The milliseconds elapsed since the timestamp `changed`.
///
/// # Errors
/// The kernel has no monotonic clock.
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
