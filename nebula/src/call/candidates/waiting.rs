//! Waits for a candidate while no node is known to serve the method.
//!
//! A call waits for two things, and never past its deadline:
//!
//! 1. A *synced* view: this node has joined the cluster, and has the directory record of every live
//!    node. Until then the view is *partial*, and may lack a provider that is running.
//! 2. A provider that has not started yet. By default the call waits only while one is likely to
//!    appear: shortly after the cluster has changed or this node has started (`wait_deadline`).

use std::collections::BTreeSet;
use std::pin::pin;
use std::time::Duration;

use macula::directory::View;
use nebula_util::text::Safe;
use tokio::time::{Instant, sleep_until};

use super::{Candidates, NoCandidates, cancelled};
use crate::call::error::candidate_report::abridged;
use crate::call::plan::calling_node::CallingNode;
use crate::call::plan::outgoing::{CastStep, Choice, OutgoingCall, TargetFilter};
use crate::contract::info::ProviderWaitLimit;

/// Timeout for the directory records of live nodes to arrive after this node has joined the
/// cluster, since such a node may turn out to be dead. Also how long a call waits for a provider
/// after a cluster change: a record arrives within milliseconds, and a service restarts within
/// about a second.
pub(crate) const SETTLE_TIMEOUT: Duration = Duration::from_secs(2);
/// How long after startup a node's calls wait for a provider while nodes are missing. Nodes that
/// are started together are usually up by then.
const STARTUP_WINDOW: Duration = Duration::from_secs(10);
/// The maximum number of missing nodes listed in an error.
const MAX_NAMES_IN_MESSAGE: usize = 3;

/// Returns the deadline of a provider wait that started at `began`, assuming that all live nodes
/// are known.
fn wait_deadline(
    local_node: &CallingNode,
    call: &OutgoingCall,
    view: &View,
    began: Instant,
) -> Instant {
    // A node that is targeted by its id was alive once, so if it is not in the view, it is gone.
    let is_gone = || call.node_ids().iter().any(|id| view.node(id).is_none());
    match call.wait {
        ProviderWaitLimit::NoWait => return began,
        _ if call.cast == Some(CastStep::Send) && is_gone() => return began,
        ProviderWaitLimit::UntilDeadline => return call.time_budget.deadline(),
        ProviderWaitLimit::WhileLikely => {}
    }

    // The local service reopens once its plugin has restarted.
    if call.local.as_ref().is_some_and(|served| served.is_changing_plugins()) {
        return call.time_budget.deadline();
    }

    // Only the local node can serve a non-global service.
    if !call.method.is_global() || is_gone() {
        return began;
    }

    // If the fallback proxy has candidates that are merely unresponsive, they may return at any
    // moment.
    let fallback = call.via.fallback(local_node, view);
    if fallback.is_some_and(|proxy| proxy.expects_candidates(call, view)) {
        return call.time_budget.deadline();
    }

    let settle_end = local_node.mesh.view_changed_at().min(began) + SETTLE_TIMEOUT;
    let startup_window_end = local_node.started + STARTUP_WINDOW;
    if startup_window_end > began && has_missing_nodes(local_node, call, view) {
        startup_window_end.max(settle_end)
    } else {
        settle_end
    }
}

/// Whether nodes are missing: all other nodes, or a node that the topology declares.
fn has_missing_nodes(local_node: &CallingNode, call: &OutgoingCall, view: &View) -> bool {
    !local_node.mesh.joining().borrow().met || !missing_nodes(local_node, call, view).is_empty()
}

/// Returns the nodes that the topology declares, that match the call, and that are not up.
fn missing_nodes(local_node: &CallingNode, call: &OutgoingCall, view: &View) -> Vec<String> {
    let records = view.nodes().iter().filter_map(|node| node.record.as_ref());
    let live: BTreeSet<_> = records.map(|record| &*record.name).collect();

    let declared = local_node.current_topology();
    let names = declared.iter().flat_map(|declared| match &call.targets {
        _ if matches!(call.choice, Choice::Picked(_)) => Vec::new(),
        TargetFilter::Selector(selector) => declared.topology.configured(selector),
        TargetFilter::AnyNode => declared.topology.names().collect(),
        TargetFilter::Among(set) => {
            declared.topology.names().filter(|name| set.contains(name)).collect()
        }
        TargetFilter::Node(_) => Vec::new(),
    });
    names.filter(|name| !live.contains(name)).map(str::to_owned).collect()
}

impl NoCandidates {
    /// Whether the call should wait for this condition to clear, assuming that all live nodes are
    /// known.
    pub(crate) fn may_change(&self, wait: ProviderWaitLimit) -> bool {
        match self {
            Self::Transient(_) => wait != ProviderWaitLimit::NoWait,
            Self::Incompatible(..) => wait == ProviderWaitLimit::UntilDeadline,
            Self::Final(_) | Self::Cancelled => false,
        }
    }

    /// Adds how long the call waited, and the missing nodes.
    fn with_wait_details(self, waited: Duration, missing: &[String]) -> Self {
        let Self::Transient(why) = self else { return self };

        // A shorter wait is not worth mentioning.
        let tenths = waited.as_millis() / 100;
        if tenths == 0 {
            return Self::Transient(why);
        }

        let mut text = format!("waited {}.{} s for a provider", tenths / 10, tenths % 10);
        if !missing.is_empty() {
            let names = missing.iter().map(|name| Safe(name).to_string());
            text += "; topology nodes that are not up: ";
            text += &abridged(names, missing.len(), MAX_NAMES_IN_MESSAGE);
        }
        Self::Transient(why.waited(&text))
    }
}

impl Candidates {
    /// Whether a call without a candidate waits for one even though all live nodes are known.
    pub(crate) fn provider_may_appear(
        local_node: &CallingNode,
        call: &OutgoingCall,
        view: &View,
        no_candidates: &NoCandidates,
    ) -> bool {
        let now = Instant::now();
        no_candidates.may_change(call.wait) && wait_deadline(local_node, call, view, now) > now
    }

    /// Waits for the next snapshot after `revision`, because a closure has picked no node. Fails with
    /// `why` once the wait that `began` at this time is over.
    pub(crate) async fn wait_to_pick(
        local_node: &CallingNode,
        call: &mut OutgoingCall,
        began: Instant,
        revision: u64,
        why: NoCandidates,
    ) -> Result<(), NoCandidates> {
        let until = wait_deadline(local_node, call, &local_node.mesh.view(), began);
        let until = until.min(call.time_budget.deadline());

        if why.may_change(call.wait) && until > Instant::now() {
            tokio::select! {
                biased;
                () = cancelled(call.cancellation.as_ref()) => return Err(NoCandidates::Cancelled),
                () = sleep_until(until) => {}
                () = local_node.live.changed_since(revision) => {
                    call.refresh_local();
                    return Ok(());
                }
            }
        }
        Err(why.with_wait_details(began.elapsed(), &[]))
    }

    /// Searches again after each change of the cluster or of the local services, until there is a
    /// candidate or the wait is over.
    pub(crate) async fn wait_for(
        local_node: &CallingNode,
        call: &mut OutgoingCall,
    ) -> Result<Self, NoCandidates> {
        let mut view_changes = local_node.mesh.watch_view();
        let mut service_changes = local_node.local_services_changed.clone();
        let mut joining = local_node.mesh.joining();

        let began = Instant::now();
        // The deadline for the records of the other nodes. It is set once this node has joined,
        // because they start to arrive only then.
        let mut settle_deadline = None;
        let token = call.cancellation.clone();
        let mut cancelled = pin!(cancelled(token.as_ref()));

        // Most calls take the first provider that appears. A pick closure should see all
        // providers, so it first waits a limited time for this node's own join.
        let accepts_partial_view_at = began + SETTLE_TIMEOUT;
        let has_picker = matches!(call.choice, Choice::Pending);
        let mut accepts_partial_view = !has_picker
            || local_node.live.has_synced(&local_node.mesh)
            || call.wait == ProviderWaitLimit::NoWait;

        loop {
            // Marked before the search, so that no change during the search is missed.
            view_changes.mark_unchanged();
            service_changes.mark_unchanged();
            let revision = local_node.live.revision();
            let joined = joining.borrow_and_update().joined;
            let view = local_node.mesh.view();
            let is_synced = local_node.mesh.is_synced(&view);
            call.refresh_local();

            // Stays `None` if the search is postponed because the view is partial.
            let mut no_candidates = None;
            if is_synced || accepts_partial_view {
                no_candidates = match Self::search(local_node, call, &view) {
                    Ok(found) => return Ok(found),
                    Err(no_candidates) if no_candidates.may_change(call.wait) => {
                        Some(no_candidates)
                    }
                    // The node with a different signature may not be the only provider.
                    Err(no_candidates @ NoCandidates::Incompatible(..))
                        if !is_synced && call.wait != ProviderWaitLimit::NoWait =>
                    {
                        Some(no_candidates)
                    }
                    Err(no_candidates) => return Err(no_candidates),
                };
            }

            let wait_deadline = || wait_deadline(local_node, call, &view, began);
            let until = match (&no_candidates, joined) {
                (None, _) => accepts_partial_view_at,
                // Before the join, an empty view says nothing about the providers.
                (Some(_), false) => call.time_budget.deadline(),
                (Some(_), true) if is_synced => wait_deadline(),
                // This node has joined, but some records are still missing.
                (Some(_), true) => {
                    let settle_deadline =
                        settle_deadline.get_or_insert_with(|| Instant::now() + SETTLE_TIMEOUT);
                    wait_deadline().max(*settle_deadline)
                }
            };

            tokio::select! {
                biased;
                () = &mut cancelled => return Err(NoCandidates::Cancelled),
                _ = view_changes.changed() => {}
                Ok(()) = service_changes.changed() => {}
                _ = joining.changed() => {}
                () = local_node.live.changed_since(revision), if call.is_narrowed() => {}
                () = sleep_until(until.min(call.time_budget.deadline())) => match no_candidates {
                    Some(no_candidates) => {
                        return Self::fallback(local_node, call, &view).ok_or_else(|| {
                            let missing = missing_nodes(local_node, call, &view);
                            no_candidates.with_wait_details(began.elapsed(), &missing)
                        });
                    }
                    None => accepts_partial_view = true,
                },
            }
        }
    }
}
