//! Bounds the memory that a node's stragglers hold, for each destination.
//!
//! A straggler over the budget is cancelled. Waiting for the budget would tie every writer to the
//! slowest replica, and skipping that replica would fail the quorums that need it.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use macula::identity::NodeId;
use nebula_util::log_throttle::LogThrottle;
use nebula_util::sync::Mutex;
use tokio::time::Instant;

use crate::call::reply::NodeRef;

pub(crate) const DEFAULT_STRAGGLER_BUDGET: usize = 32 << 20;
/// An estimate of the memory of an attempt and its task, without the arguments.
const ATTEMPT_BYTES: usize = 4096;
const WARNING_INTERVAL: Duration = Duration::from_secs(10);

#[derive(Debug)]
pub(crate) struct StragglerBudget {
    /// The bytes in use. A destination without stragglers has no entry.
    used: Mutex<BTreeMap<NodeId, usize>>,
    warnings: Mutex<LogThrottle>,
}

impl Default for StragglerBudget {
    fn default() -> Self {
        Self { used: Mutex::default(), warnings: Mutex::new(LogThrottle::new(1, WARNING_INTERVAL)) }
    }
}

/// Releases its bytes when it is dropped.
pub(crate) struct StragglerPermit {
    budget: Arc<StragglerBudget>,
    node: NodeId,
    bytes: usize,
}

impl StragglerBudget {
    /// Admits a straggler with `bytes` of arguments, unless that exceeds `limit`. The first one is
    /// always admitted, so that a write of any size can reach a healthy replica.
    pub(crate) fn admit(
        self: &Arc<Self>,
        node: &NodeRef,
        bytes: usize,
        limit: usize,
    ) -> Option<StragglerPermit> {
        let bytes = bytes + ATTEMPT_BYTES;
        let mut used_by_node = self.used.lock();
        let used = used_by_node.entry(node.id).or_default();
        if let Some(sum) = used.checked_add(bytes).filter(|sum| *used == 0 || *sum <= limit) {
            *used = sum;
            return Some(StragglerPermit { budget: Arc::clone(self), node: node.id, bytes });
        }
        drop(used_by_node);
        if self.warnings.lock().may_log(Instant::now()).is_some() {
            tracing::warn!(
                target: "nebula::client::fanout",
                %node,
                limit,
                "cancelling stragglers that exceed their budget, so this node misses calls; \
                 repair it from `Votes::stragglers`, or raise `straggler_budget`"
            );
        }
        None
    }
}

impl Drop for StragglerPermit {
    fn drop(&mut self) {
        let mut used_by_node = self.budget.used.lock();
        match used_by_node.get_mut(&self.node) {
            Some(used) if *used > self.bytes => *used -= self.bytes,
            _ => {
                used_by_node.remove(&self.node);
            }
        }
    }
}
