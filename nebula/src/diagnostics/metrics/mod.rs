//! Exports the statistics of a node through the crate `metrics`. `docs/reference/metrics.md` lists
//! their names.

mod gauges;
mod methods;
mod work;

use std::collections::BTreeMap;

use metrics::Gauge;

use self::gauges::PeriodicNodeMetrics;
use self::methods::MethodMetrics;
use self::work::WorkMetrics;

/// The exporters of one node. Dropping them sets their gauges to zero.
pub(super) struct Exporters {
    pub(super) node: PeriodicNodeMetrics,
    pub(super) methods: MethodMetrics,
    pub(super) work: WorkMetrics,
}

impl Exporters {
    pub(super) fn new(node: &str) -> Self {
        Self {
            node: PeriodicNodeMetrics::new(node),
            methods: MethodMetrics::new(node),
            work: WorkMetrics::new(node),
        }
    }
}

/// A gauge that reads zero once it is dropped, so that idle work or a stopped node leaves no stale
/// value.
struct Level(Gauge);

impl Level {
    fn set(&self, value: usize) {
        self.0.set(value as f64);
    }
}

impl Drop for Level {
    fn drop(&mut self) {
        self.0.set(0.0);
    }
}

/// `N` gauges for each of a changing set of subjects, such as services.
struct Levels<K, const N: usize>(BTreeMap<K, [Level; N]>);

impl<K: Ord, const N: usize> Levels<K, N> {
    fn new() -> Self {
        Self(BTreeMap::new())
    }

    /// Sets the gauges of these subjects, and those of all others to zero. Of several readings of
    /// one subject, the first counts.
    fn replace(
        &mut self,
        readings: impl Iterator<Item = (K, [f64; N])>,
        register: impl Fn(&K) -> [Gauge; N],
    ) {
        let mut previous = std::mem::take(&mut self.0);
        for (subject, values) in readings {
            self.0.entry(subject).or_insert_with_key(|subject| {
                let levels =
                    previous.remove(subject).unwrap_or_else(|| register(subject).map(Level));
                levels.iter().zip(values).for_each(|(level, value)| level.0.set(value));
                levels
            });
        }
    }
}
