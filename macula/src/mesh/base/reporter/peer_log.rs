//! Logs peer state changes, using node names because ids are not human-readable.

use super::Reporter;
use crate::identity::NodeId;
use crate::util::log_throttle::{LogSubject, LogTopic};

impl Reporter {
    /// Logs that a member is alive. Its name must be known.
    pub(crate) fn log_up(&self, node: NodeId) {
        let addr = self.cluster.member(&node).map(|member| member.addr);
        if let (Some(addr), Some(suppressed)) =
            (addr, self.may_log(LogTopic::Up, LogSubject::Node(node)))
        {
            let name = self.cluster.name_of(&node);
            let suppressed = nonzero(suppressed);
            tracing::info!(
                target: "macula::mesh::troubles",
                node = %name,
                id = ?node,
                %addr,
                left_out = suppressed,
                "node up"
            );
        }
    }

    /// A crash looks like a stall or a partition, so only a shutdown is stated as a fact.
    pub(crate) fn log_down(&self, node: NodeId) {
        let Some(suppressed) = self.may_log(LogTopic::Down, LogSubject::Node(node)) else { return };
        let name = self.cluster.name_of(&node);
        let has_left = self
            .cluster
            .state()
            .replica()
            .get(&node)
            .is_some_and(|signed| signed.record().announces_shutdown());
        let message = if has_left {
            "node down after a graceful shutdown"
        } else {
            "node down without a shutdown; it may have crashed, stalled or been partitioned"
        };
        tracing::info!(
            target: "macula::mesh::troubles",
            node = %name,
            id = ?node,
            left_out = nonzero(suppressed),
            "{message}"
        );
    }

    pub(crate) fn log_unresponsive(&self, node: NodeId) {
        if let Some(suppressed) = self.may_log(LogTopic::Unresponsive, LogSubject::Node(node)) {
            let name = self.cluster.name_of(&node);
            let suppressed = nonzero(suppressed);
            tracing::info!(
                target: "macula::mesh::troubles",
                node = %name,
                left_out = suppressed,
                "node is unresponsive"
            );
        }
    }

    pub(crate) fn log_responsive(&self, node: NodeId) {
        if let Some(suppressed) = self.may_log(LogTopic::Recovered, LogSubject::Node(node)) {
            let name = self.cluster.name_of(&node);
            let suppressed = nonzero(suppressed);
            tracing::info!(
                target: "macula::mesh::troubles",
                node = %name,
                left_out = suppressed,
                "node is responsive again"
            );
        }
    }
}

/// Returns `None` for zero, so that the field is left out of the log line.
fn nonzero(suppressed: u64) -> Option<u64> {
    (suppressed > 0).then_some(suppressed)
}
