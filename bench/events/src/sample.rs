//! Per-round results.

/// The results of one round. Fields that the workload does not measure are zero.
#[derive(Clone, Copy, Debug, Default)]
pub struct Sample {
    /// Published events per second.
    pub published: f64,
    /// Delivered events per second, summed over all subscribers.
    pub delivered: f64,
    /// The median latency in microseconds: of one delivery, or of a call.
    pub p50: f64,
    /// The 99th percentile of the same latency.
    pub p99: f64,
    /// The 99th percentile of call latency during a stream of events, in microseconds.
    pub p99_beside: f64,
    /// CPU time of all processes per delivered event, in microseconds.
    pub cpu: f64,
    /// The number of deliveries expected over the whole round.
    pub expected: f64,
    /// Expected events that were not delivered.
    pub lost: f64,
    /// Events that arrived after an event with a higher sequence number.
    pub out_of_order: f64,
    /// Background CPU load from other programs, in cores.
    pub others: f64,
}

/// The median of one metric (the upper median for an even count); zero without samples.
pub fn median(samples: &[Sample], value: impl Fn(&Sample) -> f64) -> f64 {
    let mut values: Vec<_> = samples.iter().map(value).collect();
    values.sort_by(f64::total_cmp);
    values.get(values.len() / 2).copied().unwrap_or_default()
}

/// The largest deviation of a value from its median, divided by the median.
pub fn spread(samples: &[Sample], value: impl Fn(&Sample) -> f64) -> f64 {
    let middle = median(samples, &value);
    let far = samples.iter().map(|sample| (value(sample) - middle).abs());
    far.fold(0.0, f64::max) / middle.max(f64::MIN_POSITIVE)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn median_and_spread_use_the_selected_metric() {
        let samples = [4.0, 1.0, 2.0].map(|cpu| Sample { cpu, ..Sample::default() });
        assert_eq!(median(&samples, |sample| sample.cpu), 2.0);
        assert_eq!(spread(&samples, |sample| sample.cpu), 1.0);
        assert_eq!(median(&[], |sample| sample.cpu), 0.0);
    }
}
