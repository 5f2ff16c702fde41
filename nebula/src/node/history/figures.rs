//! A time series of a node's metrics over the last hours.

#![deny(clippy::disallowed_methods, clippy::disallowed_types)]

use std::collections::VecDeque;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::cluster::Runtime;

/// The number of steps that are kept: four hours.
const RETAINED_STEPS: u64 = 960;

/// A node's metrics for one time [step](Self::STEP): see
/// [`Diagnostics::figures`](crate::extend::diagnostics::Diagnostics::figures). All values are 0 if the node was
/// stalled.
#[derive(Clone, Copy, Debug, Default, Deserialize, PartialEq, Serialize)]
#[non_exhaustive]
pub struct PastFigures {
    /// The mean of [`Runtime::calls_per_second`].
    pub calls_per_second: f32,
    /// The mean of [`Runtime::failed_per_second`].
    pub failed_per_second: f32,
    /// The mean of [`Runtime::errors_per_second`].
    pub errors_per_second: f32,
    /// The failed units of all kinds of [work](crate::extend::diagnostics::WorkCounts::failures), and the
    /// node's own failed calls. A failure counts on each node that sees it.
    pub failures_per_second: f32,
    /// The highest [`Runtime::latency_p99`], in microseconds.
    pub p99_us: u32,
    /// The highest [`Runtime::cpu_permille`].
    pub cpu_permille: u16,
    /// The lowest number of live nodes that the node knew, including itself.
    pub nodes: u16,
}

impl PastFigures {
    /// The interval that one value covers.
    pub const STEP: Duration = Duration::from_secs(15);
}

/// The most recent time steps, oldest first.
#[derive(Debug, Default)]
pub(crate) struct MetricsLog {
    steps: VecDeque<PastFigures>,
    /// The index of the last step since the node started; `samples` counts the samples in that
    /// step.
    step: u64,
    samples: f32,
    /// The failures since the last sample.
    pub(crate) failures: u64,
}

impl MetricsLog {
    /// Adds a sample. `now` is the time since the start of the node.
    pub(crate) fn add(&mut self, sample: &Runtime, nodes: usize, now: Duration) {
        let step = now.as_secs() / PastFigures::STEP.as_secs();
        let new_steps = step.saturating_sub(self.step).max(self.steps.is_empty().into());
        for _ in 0..new_steps.min(RETAINED_STEPS) {
            if self.steps.len() as u64 == RETAINED_STEPS {
                self.steps.pop_front();
            }
            self.steps.push_back(PastFigures::default());
            self.step = step;
            self.samples = 0.0;
        }
        let Some(last) = self.steps.back_mut() else { return };
        let nodes = u16::try_from(nodes).unwrap_or(u16::MAX);
        last.nodes = if self.samples == 0.0 { nodes } else { last.nodes.min(nodes) };
        self.samples += 1.0;
        let add = |mean: &mut f32, value: u32| *mean += (value as f32 - *mean) / self.samples;
        add(&mut last.calls_per_second, sample.calls_per_second);
        add(&mut last.failed_per_second, sample.failed_per_second);
        add(&mut last.errors_per_second, sample.errors_per_second);
        let failures = u32::try_from(std::mem::take(&mut self.failures)).unwrap_or(u32::MAX);
        add(&mut last.failures_per_second, failures);
        let p99 = u32::try_from(sample.latency_p99.as_micros()).unwrap_or(u32::MAX);
        last.p99_us = last.p99_us.max(p99);
        last.cpu_permille = last.cpu_permille.max(sample.cpu_permille);
    }

    /// The current step, and the steps within `span` before it.
    pub(crate) fn last(&self, span: Duration) -> Vec<PastFigures> {
        let count = (span.as_secs() / PastFigures::STEP.as_secs()).min(RETAINED_STEPS) as usize + 1;
        self.steps.iter().skip(self.steps.len().saturating_sub(count)).copied().collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn add(log: &mut MetricsLog, calls: u32, second: u64) {
        let sample = Runtime { calls_per_second: calls, ..Runtime::default() };
        log.add(&sample, calls as usize, Duration::from_secs(second));
    }

    #[test]
    fn steps_have_the_mean_of_their_samples_and_zero_when_there_were_none() {
        let mut log = MetricsLog::default();
        [(20, 0), (10, 14), (7, 45)].into_iter().for_each(|(calls, at)| add(&mut log, calls, at));
        let read = |span| {
            Vec::from_iter(log.last(span).iter().map(|step| (step.calls_per_second, step.nodes)))
        };
        assert_eq!(read(Duration::MAX), [(15.0, 10), (0.0, 0), (0.0, 0), (7.0, 7)]);
        assert_eq!(read(PastFigures::STEP), [(0.0, 0), (7.0, 7)]);
    }

    #[test]
    fn log_keeps_four_hours_when_the_node_runs_or_sleeps_for_longer() {
        let mut log = MetricsLog::default();
        (0..20_000).chain([1 << 40]).for_each(|second| add(&mut log, 1, second));
        assert_eq!(PastFigures::STEP * log.steps.len() as u32, Duration::from_secs(4 * 3600));
    }
}
