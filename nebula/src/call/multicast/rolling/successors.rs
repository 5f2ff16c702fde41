//! Lets a rolling call follow the name of a target that restarts before its turn.
//!
//! A restarted node may have a new id, but keeps its name. The *successor* of a target is the
//! newest eligible node of that name that is not a target itself.

use std::collections::BTreeSet;
use std::sync::{Arc, Weak};
use std::time::Duration;

use macula::directory::View;
use macula::identity::NodeId;
use tokio::time::Instant;

use crate::call::candidates::names::{newest, with_name};
use crate::call::multicast::prepared::PreparedCall;
use crate::call::multicast::targets::wait_for_cluster_change;
use crate::call::plan::calling_node::CallingNode;
use crate::call::plan::outgoing::OutgoingCall;
use crate::call::plan::proxy::ProviderQuery;
use crate::call::reply::NodeRef;
use crate::contract::info::ProviderWaitLimit;

/// How long a target that has gone may take to return, unless the call waits for providers.
const RESTART_TIMEOUT: Duration = Duration::from_secs(10);
const PING_TIMEOUT: Duration = Duration::from_millis(500);

pub(crate) struct Successors {
    local_node: Arc<CallingNode>,
    call: OutgoingCall,
    /// The eligible nodes in `view`, sorted by name.
    eligible: Vec<NodeRef>,
    /// The view from which `eligible` was computed. Only its address is compared.
    view: Weak<View>,
    /// The nodes that have a turn of their own, and so succeed no other node of their name.
    assigned: BTreeSet<NodeId>,
}

impl Successors {
    /// Returns `None` if the targets were chosen by id, are clusters, or are behind a proxy.
    pub(crate) fn new(prepared: &PreparedCall) -> Option<Self> {
        let targets = &prepared.call.targets;
        let has_names = (targets.roster.is_some() || targets.replicas.is_some())
            && !prepared.shared_call()?.via.is_exclusive();
        let local_node = prepared.call.local_node.clone().filter(|_| has_names)?;
        let call = prepared.shared_call()?.clone();

        let mut assigned = BTreeSet::from_iter(targets.nodes.iter().map(|node| node.id));
        if call.is_narrowed() {
            // Nor does a node that the labels or the filter have excluded succeed its namesake.
            let query = ProviderQuery { local_node: &local_node, call: &call };
            assigned.extend(query.providers(&local_node.mesh.view()).iter().map(|node| node.id));
        }
        Some(Self { local_node, call, eligible: Vec::new(), view: Weak::new(), assigned })
    }

    /// Returns the node that has replaced `target`, or else `target`. If neither is eligible, waits
    /// up to `max_wait` for one to appear. Cancel safe.
    pub(crate) async fn resolve(&mut self, target: &NodeRef) -> NodeRef {
        let Self { local_node, call, eligible, view, assigned } = self;
        let mesh = &local_node.mesh;
        let until = Instant::now() + max_wait(call, target);
        loop {
            let revision = local_node.live.revision();
            let current = mesh.view();
            if view.as_ptr() != Arc::as_ptr(&current) {
                // A restarted node may have no labels yet.
                *eligible = ProviderQuery { local_node, call }.providers(&current).to_vec();
                *view = Arc::downgrade(&current);
            }

            // A target that is still listed is replaced only if it does not answer.
            let same_name = with_name(eligible, &target.name);
            let is_eligible = same_name.binary_search(target).is_ok();
            if let Some(successor) =
                newest(mesh, same_name.iter().filter(|node| !assigned.contains(&node.id)))
                && (!is_eligible || mesh.answering(&[target.id], PING_TIMEOUT).await.is_empty())
            {
                assigned.insert(successor.id);
                return successor.clone();
            }

            if is_eligible
                || Instant::now() >= until
                || wait_for_cluster_change(local_node, call, revision, until).await.is_err()
            {
                return target.clone();
            }
        }
    }
}

/// How long a rolling call waits for a target that is gone at its turn.
pub(crate) fn max_wait(call: &OutgoingCall, target: &NodeRef) -> Duration {
    let timeout = call.time_budget.deadline().saturating_duration_since(call.started);
    match call.wait {
        ProviderWaitLimit::UntilDeadline => timeout,
        ProviderWaitLimit::WhileLikely if target.known_id().is_some() => {
            timeout.min(RESTART_TIMEOUT)
        }
        ProviderWaitLimit::WhileLikely | ProviderWaitLimit::NoWait => Duration::ZERO,
    }
}
