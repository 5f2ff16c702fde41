//! Exports the statistics of a node through the crate `metrics`. `docs/reference/metrics.md` lists
//! their names.

mod gauges;
mod methods;
mod work;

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
