//! Feeds node and cluster state into the node's history and metrics.

use std::collections::BTreeSet;
use std::sync::Arc;

use macula::Mesh;

#[cfg(feature = "metrics")]
use crate::bootstrap::gauges::PeriodicNodeMetrics;
use crate::client::service_history::ServiceHistories;
use crate::cluster::live::ClusterObserver;
use crate::cluster::{Nodes, Runtime};
use crate::diagnostics::HistoryRecorder;
use crate::service::slot::ServiceSlots;

/// Watches one node as long as it runs.
pub(super) struct NodeMonitor {
    slots: Arc<ServiceSlots>,
    histories: Arc<ServiceHistories>,
    /// The services and methods that had an adaptive limit at the last sample.
    limited: BTreeSet<(&'static str, &'static str)>,
    recorder: HistoryRecorder,
    #[cfg(feature = "metrics")]
    gauges: PeriodicNodeMetrics,
}

impl NodeMonitor {
    pub(super) fn new(
        node: &str,
        slots: Arc<ServiceSlots>,
        histories: Arc<ServiceHistories>,
        recorder: HistoryRecorder,
    ) -> Self {
        let _ = node;
        Self {
            slots,
            histories,
            limited: BTreeSet::new(),
            recorder,
            #[cfg(feature = "metrics")]
            gauges: PeriodicNodeMetrics::new(node),
        }
    }

    /// Logs the adaptive limits that were set or removed since the last sample.
    fn log_limits(&mut self) {
        let mut before = std::mem::take(&mut self.limited);
        for served in self.slots.all().iter().filter(|served| served.is_congested()) {
            for info in served.info().methods() {
                let gate = served.gate(info.position());
                let Some(limit) = gate.adaptive_limit(info.wire_id()) else { continue };
                let (service, method) = (served.info().service_name(), info.method_name());
                self.limited.insert((service, method));
                if !before.remove(&(service, method)) {
                    tracing::warn!(
                        target: "nebula::overload",
                        service, method, limit,
                        "calls are missing their deadlines; limiting the method's concurrency"
                    );
                }
            }
        }
        for (service, method) in before {
            tracing::info!(target: "nebula::overload", service, method, "adaptive concurrency limit removed");
        }
    }
}

impl ClusterObserver for NodeMonitor {
    fn sampled(&mut self, mesh: &Mesh, sample: &mut Runtime) {
        let queued: usize = self.slots.all().iter().map(|served| served.queued()).sum();
        sample.queued = u32::try_from(queued).unwrap_or(u32::MAX);
        self.recorder.add_sample(mesh, sample);
        self.log_limits();
        self.histories.prune(&mesh.view());
        #[cfg(feature = "metrics")]
        self.gauges.refresh(mesh, &self.slots, self.recorder.missed_nodes());
    }

    fn refreshed(&mut self, mesh: &Mesh, nodes: Nodes) {
        self.recorder.refresh(mesh, nodes);
    }
}
