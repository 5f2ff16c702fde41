//! An estimate of the goodput that a method can reach, with its uncertainty.

use std::time::Duration;

use super::stats::CallStats;

#[derive(Clone, Copy, Debug)]
pub(super) struct Capacity {
    /// Completed calls per second while the bottleneck is busy.
    pub(super) rate: f64,
    /// The number of calls behind the estimate.
    calls: f64,
    /// The variance of a count of completed calls, divided by its mean: one for a Poisson process,
    /// and less if calls take similar times.
    dispersion: f64,
}

impl Capacity {
    /// A rough estimate from a single count.
    pub(super) fn new(rate: f64, calls: u32) -> Self {
        Self { rate, calls: calls.max(1).into(), dispersion: 1.0 }
    }

    /// Measures windows in which calls have completed, and none has wasted the bottleneck's time.
    pub(super) fn from_windows(windows: &[CallStats]) -> Self {
        let total: CallStats = windows.iter().copied().sum();
        let deviation = |window: &CallStats| {
            let mean = total.goodput() * window.span.as_secs_f64();
            (f64::from(window.completed) - mean).powi(2) / mean
        };
        // A few windows can be alike by chance, so the estimate starts at one.
        let deviations = windows.iter().map(deviation).sum::<f64>() + 3.0;
        let dispersion = (deviations / (windows.len() + 2) as f64).min(1.5);
        Self { dispersion, ..Self::new(total.goodput(), total.completed) }
    }

    /// The number of calls that the bottleneck serves in this time.
    pub(super) fn calls_in(&self, time: Duration) -> f64 {
        self.rate * time.as_secs_f64()
    }

    /// Takes in a new measurement. A very different one replaces the estimate.
    pub(super) fn update(&mut self, rate: f64) {
        self.rate = self.rate.midpoint(rate).clamp(rate * 0.85, rate * 1.15);
    }

    /// The standard deviation of a count with this mean.
    pub(super) fn noise(&self, mean: f64) -> f64 {
        (self.dispersion * mean).sqrt()
    }

    /// Whether the goodput of `calls` is lower by more than `z` standard errors.
    pub(super) fn exceeds(&self, calls: &CallStats, z: f64) -> bool {
        let completed = f64::from(calls.completed) + 1.0;
        let error = self.noise(1.0 / completed + 1.0 / self.calls);
        completed * (1.03 + z * error) < self.calls_in(calls.span)
    }
}
