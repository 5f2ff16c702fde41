//! Fits the growth of a resource.

use super::layout::CYCLE;
use super::records::{Resource, Sample};

/// The highest acceptable growth per hour: in MiB for memory, and otherwise in percent.
const TARGET: f64 = 1.0;

/// The lowest value of a resource in each cycle. A leak raises this floor, while buffers, links and
/// calls in flight come and go above it.
pub fn floors(
    samples: &[Sample],
    node: &str,
    resource: Resource,
    start: f64,
    cycles: usize,
) -> Vec<f64> {
    let mut floors = vec![f64::NAN; cycles];
    for sample in samples.iter().filter(|sample| sample.node == node && sample.time >= start) {
        if let Some(floor) = floors.get_mut(((sample.time - start) / CYCLE.as_secs_f64()) as usize)
        {
            *floor = floor.min(sample.values[resource as usize]);
        }
    }
    floors
}

/// The least-squares line through one value per cycle.
#[derive(Clone, Copy, Debug)]
pub struct Growth {
    pub mean: f64,
    /// In percent of the mean per hour, or [in MiB](Self::in_mib).
    pub slope: f64,
    /// The standard error of the slope, corrected for first-order autocorrelation, because values
    /// move in steps and sawtooths.
    pub error: f64,
}

impl Growth {
    pub fn fit(values: &[f64]) -> Self {
        let count = values.len() as f64;
        let mean = values.iter().sum::<f64>() / count;
        let hours =
            |cycle: usize| (cycle as f64 - (count - 1.0) / 2.0) * CYCLE.as_secs_f64() / 3600.0;
        let points =
            || values.iter().enumerate().map(|(cycle, value)| (hours(cycle), value - mean));
        let spread: f64 = points().map(|(x, _)| x * x).sum();
        let slope = points().map(|(x, y)| x * y).sum::<f64>() / spread;
        let residuals: Vec<_> = points().map(|(x, y)| y - slope * x).collect();
        let squares: f64 = residuals.iter().map(|residual| residual * residual).sum();
        let products: f64 = residuals.windows(2).map(|pair| pair[0] * pair[1]).sum();
        // Without residuals the quotient is NaN, which `max` replaces.
        let correlation = (products / squares).max(0.0);
        let inflation = (1.0 + correlation) / (1.0 - correlation);
        let error = (inflation * squares / (count - 2.0) / spread).sqrt();
        let percent = |value: f64| if mean == 0.0 { 0.0 } else { 100.0 * value / mean };
        Self { mean, slope: percent(slope), error: percent(error) }
    }

    /// Converts the growth of a value in KiB. Percentages would flatter it, because most of a node's
    /// memory is fixed buffers and code.
    pub fn in_mib(self) -> Self {
        let scale = self.mean / 100.0 / 1024.0;
        Self { slope: self.slope * scale, error: self.error * scale, ..self }
    }

    /// Whether the growth exceeds the target by more than two standard errors.
    pub fn misses_target(self) -> bool {
        self.slope - 2.0 * self.error > TARGET
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn line_has_an_exact_slope_and_noise_has_an_error() {
        let line = Growth::fit(&[5999.0, 6000.0, 6001.0]);
        assert!((line.slope - 1.0).abs() < 1e-9 && line.error < 1e-9, "{line:?}");
        assert!(Growth::fit(&[5998.0, 6000.0, 6002.0]).misses_target());
        assert!((Growth::fit(&[1024.0, 2048.0, 3072.0]).in_mib().slope - 60.0).abs() < 1e-9);
        let noisy = Growth::fit(&[5998.0, 6030.0, 6002.0]);
        assert!(noisy.slope > TARGET && !noisy.misses_target(), "{noisy:?}");
    }

    #[test]
    fn floor_is_the_lowest_sample_of_a_cycle() {
        let sample = |(time, heap)| Sample { node: "a".into(), time, values: vec![heap] };
        let samples = [(5.0, 1.0), (10.0, 7.0), (69.0, 5.0), (70.0, 6.0), (130.0, 1.0)].map(sample);
        assert_eq!(floors(&samples, "a", Resource::Heap, 10.0, 2), [5.0, 6.0]);
    }
}
