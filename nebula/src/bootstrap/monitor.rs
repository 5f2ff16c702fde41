//! Feeds node and cluster state into the node's history and metrics.

use std::sync::Arc;

use macula::Mesh;

#[cfg(feature = "metrics")]
use crate::bootstrap::gauges::PeriodicNodeMetrics;
use crate::cluster::live::ClusterObserver;
use crate::cluster::{Nodes, Runtime};
use crate::diagnostics::HistoryRecorder;
use crate::service::slot::ServiceSlots;

/// Watches one node as long as it runs.
pub(super) struct NodeMonitor {
    slots: Arc<ServiceSlots>,
    recorder: HistoryRecorder,
    #[cfg(feature = "metrics")]
    gauges: PeriodicNodeMetrics,
}

impl NodeMonitor {
    pub(super) fn new(node: &str, slots: Arc<ServiceSlots>, recorder: HistoryRecorder) -> Self {
        let _ = node;
        Self {
            slots,
            recorder,
            #[cfg(feature = "metrics")]
            gauges: PeriodicNodeMetrics::new(node),
        }
    }
}

impl ClusterObserver for NodeMonitor {
    fn sampled(&mut self, mesh: &Mesh, sample: &mut Runtime) {
        let queued: usize = self.slots.all().iter().map(|served| served.queued()).sum();
        sample.queued = u32::try_from(queued).unwrap_or(u32::MAX);
        self.recorder.add_sample(mesh, sample);
        #[cfg(feature = "metrics")]
        self.gauges.refresh(mesh, &self.slots, self.recorder.missed_nodes());
    }

    fn refreshed(&mut self, mesh: &Mesh, nodes: Nodes) {
        self.recorder.refresh(mesh, nodes);
    }
}
