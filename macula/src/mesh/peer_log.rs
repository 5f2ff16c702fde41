//! Logs peer state changes, using node names because ids are not human-readable.

use super::MeshInner;
use crate::identity::NodeId;
use crate::text::Safe;
use crate::util::log_throttle::{LogSubject, LogTopic};

impl MeshInner {
    /// Returns a node's name, or a prefix of its id if its record is unknown.
    pub(crate) fn name_of(&self, node: &NodeId) -> String {
        let state = self.state();
        let name = state.replica.get(node).map(|sealed| Safe(&sealed.record().name).to_string());
        name.unwrap_or_else(|| format!("{node:?}"))
    }

    /// Logs that a member is alive. Its name must be known.
    pub(super) fn log_up(&self, node: NodeId) {
        let addr = self.state().alive.get(&node).map(|member| member.addr);
        if let (Some(addr), Some(left_out)) =
            (addr, self.may_log(LogTopic::Up, LogSubject::Node(node)))
        {
            let (name, left_out) = (self.name_of(&node), nonzero(left_out));
            tracing::info!(
                target: "macula::mesh::troubles",
                node = %name,
                id = ?node,
                %addr,
                left_out,
                "node up"
            );
        }
    }

    pub(super) fn log_down(&self, node: NodeId) {
        if let Some(left_out) = self.may_log(LogTopic::Down, LogSubject::Node(node)) {
            let (name, left_out) = (self.name_of(&node), nonzero(left_out));
            tracing::info!(
                target: "macula::mesh::troubles",
                node = %name,
                id = ?node,
                left_out,
                "node down"
            );
        }
    }

    pub(super) fn log_unresponsive(&self, node: NodeId) {
        if let Some(left_out) = self.may_log(LogTopic::Silent, LogSubject::Node(node)) {
            let (name, left_out) = (self.name_of(&node), nonzero(left_out));
            tracing::info!(
                target: "macula::mesh::troubles",
                node = %name,
                left_out,
                "node is unresponsive"
            );
        }
    }

    pub(super) fn log_responsive(&self, node: NodeId) {
        if let Some(left_out) = self.may_log(LogTopic::Answers, LogSubject::Node(node)) {
            let (name, left_out) = (self.name_of(&node), nonzero(left_out));
            tracing::info!(
                target: "macula::mesh::troubles",
                node = %name,
                left_out,
                "node is responsive again"
            );
        }
    }
}

/// Returns `None` for zero, so that the field is left out of the log line.
fn nonzero(left_out: u64) -> Option<u64> {
    (left_out > 0).then_some(left_out)
}
