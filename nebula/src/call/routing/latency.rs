//! Estimates a method's latency, which is the delay before a hedged call's second request.

// A hedged call goes to a second node after the p95 latency, because a fixed delay would be wrong
// for most methods. This adds about 5 % of traffic. Hedges draw on the retry budget, because during
// an outage every caller would hedge. Only idempotent methods allow hedging, since both nodes may
// run the call.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::time::Duration;

use macula::identity::NodeId;
use nebula_util::sync::Mutex;

/// The latency percentile that is estimated.
const PERCENTILE: u64 = 95;
/// The estimate before the first observation.
const INITIAL_ESTIMATE: Duration = Duration::from_millis(50);
/// The bounds of the estimate.
const MIN_ESTIMATE: Duration = Duration::from_millis(1);
const MAX_ESTIMATE: Duration = Duration::from_secs(10);

/// The most candidates that a hedged call compares, and the most nodes that have an estimate.
const MAX_COMPARED_NODES: usize = 15;
const MAX_NODES: usize = 256;

/// The latency of a method. Once it has been hedged, each node has an estimate of its own, because
/// one slow node of a few would raise a common percentile to its own latency.
#[derive(Debug, Default)]
pub(crate) struct MethodLatency {
    /// The initial estimate of each node.
    overall: LatencyEstimate,
    /// Spares the calls of other methods the lock.
    is_hedged: AtomicBool,
    nodes: Mutex<BTreeMap<NodeId, LatencyEstimate>>,
}

impl MethodLatency {
    /// Adds the duration of an attempt that was answered.
    #[inline]
    pub(crate) fn observe(&self, node: &NodeId, elapsed: Duration) {
        self.update(node, |estimate| estimate.observe(elapsed));
    }

    /// Adds an attempt without a reply if it was slow. Otherwise the estimate would see only the fast
    /// attempts.
    pub(crate) fn observe_unanswered(&self, node: &NodeId, elapsed: Duration) {
        self.update(node, |estimate| {
            if elapsed > estimate.get() {
                estimate.observe(elapsed);
            }
        });
    }

    #[inline]
    fn update(&self, node: &NodeId, update: impl Fn(&LatencyEstimate)) {
        update(&self.overall);
        if self.is_hedged.load(Relaxed) {
            self.nodes.lock().get(node).map(update);
        }
    }

    /// The lower median of the candidates' estimates, which half of them may be slow without raising.
    pub(crate) fn hedge_delay(&self, candidates: impl Iterator<Item = NodeId>) -> Duration {
        self.is_hedged.store(true, Relaxed);
        let overall = self.overall.get();
        let mut nodes = self.nodes.lock();
        if nodes.len() > MAX_NODES {
            nodes.clear();
        }
        let estimate =
            |node| nodes.entry(node).or_insert_with(|| LatencyEstimate::new(overall)).get();
        let mut delays = Vec::from_iter(candidates.take(MAX_COMPARED_NODES).map(estimate));
        delays.sort_unstable();
        delays.get(delays.len().saturating_sub(1) / 2).copied().unwrap_or(overall)
    }
}

/// A running estimate of the 95th percentile, in constant space. Each observation moves the
/// estimate by a proportional step: up with weight 95 if the call took longer, and down with weight
/// 5 otherwise, so it converges to the latency that 5% of calls exceed. Concurrent observations may
/// overwrite each other's step.
#[derive(Debug)]
struct LatencyEstimate {
    /// In nanoseconds.
    estimate: AtomicU64,
}

impl LatencyEstimate {
    fn new(estimate: Duration) -> Self {
        Self { estimate: AtomicU64::new(nanos(estimate)) }
    }

    fn get(&self) -> Duration {
        Duration::from_nanos(self.estimate.load(Relaxed))
    }

    /// Adds the duration of a call.
    fn observe(&self, elapsed: Duration) {
        let estimate = self.estimate.load(Relaxed);
        let step = estimate / 4000;
        let updated = if nanos(elapsed) > estimate {
            estimate.saturating_add(step * PERCENTILE)
        } else {
            estimate.saturating_sub(step * (100 - PERCENTILE))
        };
        self.estimate.store(updated.clamp(nanos(MIN_ESTIMATE), nanos(MAX_ESTIMATE)), Relaxed);
    }
}

impl Default for LatencyEstimate {
    fn default() -> Self {
        Self::new(INITIAL_ESTIMATE)
    }
}

fn nanos(duration: Duration) -> u64 {
    u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use rand::rngs::SmallRng;
    use rand::{RngExt, SeedableRng};

    use super::*;

    #[test]
    fn latency_estimate_settles_near_the_95th_percentile() {
        let mut rng = SmallRng::seed_from_u64(1);
        let estimate = LatencyEstimate::default();
        assert_eq!(estimate.get(), INITIAL_ESTIMATE);
        let mut longer = 0;
        for call in 0..20_000 {
            let elapsed = Duration::from_millis(rng.random_range(100..200));
            longer += usize::from(call >= 10_000 && elapsed > estimate.get());
            estimate.observe(elapsed);
        }
        assert!((450..=550).contains(&longer), "{longer} of 10 000 took longer");
    }

    #[test]
    fn hedge_delay_rises_only_if_most_nodes_are_slow() {
        for (count, slow, rises) in
            [(2, 1, false), (3, 1, false), (4, 2, false), (3, 2, true), (2, 2, true)]
        {
            let latency = MethodLatency::default();
            let nodes = || (0..count).map(|byte| NodeId::from_bytes([byte; 32]));
            for _ in 0..1000 {
                latency.hedge_delay(nodes());
                for (index, node) in nodes().enumerate() {
                    latency
                        .observe(&node, Duration::from_millis(if index < slow { 500 } else { 5 }));
                }
            }
            let delay = latency.hedge_delay(nodes());
            assert_eq!(delay > INITIAL_ESTIMATE, rises, "{slow} of {count} are slow: {delay:?}");
        }
    }

    #[test]
    fn latency_estimate_stays_within_its_bounds() {
        let estimate = LatencyEstimate::default();
        (0..10_000).for_each(|_| estimate.observe(Duration::ZERO));
        assert!(
            estimate.get() >= MIN_ESTIMATE && estimate.get() < 2 * MIN_ESTIMATE,
            "{:?}",
            estimate.get()
        );
        (0..10_000).for_each(|_| estimate.observe(Duration::from_secs(3600)));
        assert_eq!(estimate.get(), MAX_ESTIMATE);
    }

    #[test]
    fn call_that_takes_exactly_the_estimate_does_not_exceed_it() {
        let estimate = LatencyEstimate::default();
        estimate.observe(INITIAL_ESTIMATE);
        assert!(estimate.get() < INITIAL_ESTIMATE);
    }
}
