//! The targets of a multicast call that goes through [hubs](super::hubs).
//!
//! The hubs list the targets before anything is sent, and each leaf is assigned to one hub. So a
//! leaf that moves meanwhile is called once, and a hub that is lost later leaves no leaf unreported.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use macula::fleet::Batches;
use macula_selector::{matches_only_named, named_nodes};
use tokio::time::Instant;

use super::candidates::HubQuery;
use super::hubs::cache::Locations;
use super::hubs::located::Located;
use super::hubs::lookup::LookupError;
use super::hubs::protocol::MAX_LISTED_FOR_LEAF;
use crate::call::candidates::NoCandidates;
use crate::call::plan::calling_node::CallingNode;
use crate::call::plan::outgoing::{OutgoingCall, TargetFilter};
use crate::call::plan::proxy::{ProviderQuery, Proxied, ProxiedTargets};
use crate::call::quorum::fanout::FanoutKind;
use crate::call::reply::{Coverage, NodeRef};
use crate::cluster::short_name;
use crate::contract::info::ProviderWaitLimit;

/// How long a call waits for the views to agree on a hub that has just joined or left.
const CONVERGENCE_TIMEOUT: Duration = Duration::from_millis(1500);
/// How long a call to all leaves waits for a hub that is unresponsive, but still a member.
const STALL_TIMEOUT: Duration = Duration::from_secs(10);

pub(super) async fn find_targets(
    locations: &Arc<Locations>,
    query: ProviderQuery<'_>,
    kind: FanoutKind,
) -> Result<ProxiedTargets, NoCandidates> {
    let ProviderQuery { local_node, call } = query;
    let reject = |why: &str| Err(NoCandidates::Final(call.empty_report().with_fatal_error(why)));

    if kind.is_majority() && !matches!(call.targets, TargetFilter::Among(_)) {
        return reject(
            "a majority needs a fixed total, which hubs do not know; use `at_least`, or name the nodes with `among`",
        );
    }

    let mut query = HubQuery::multicast(locations, query)?;
    let found = look_up_until_settled(&mut query, kind).await?;
    let has_nodes = found.as_ref().is_ok_and(|located| !located.nodes.is_empty());
    let why = (!has_nodes).then(|| query.report(found.as_ref()));

    let mut located = found.unwrap_or_else(|_| Located::new(&query.lookup, Default::default()));
    if located.summary.is_truncated {
        return reject(&format!("a leaf can call at most {MAX_LISTED_FOR_LEAF} nodes at a time"));
    }

    // The hubs fan the call out, unless it is rolling or comes from a leaf.
    if !matches!(kind, FanoutKind::Rolling) && !query.lookup.is_for_leaf && !is_leaf(local_node) {
        let CallingNode { mesh, handle, .. } = local_node;
        located.batches = Some(Batches::new(mesh.clone(), handle.clone(), located.address.clone()));
    }

    let located = Arc::new(located);
    let Proxied { nodes, route } = query.proxied(Arc::clone(&located));
    let (nodes, coverage) = match &call.targets {
        TargetFilter::Among(_) => (nodes, duplicates(&located)),
        _ => listed(call, kind, &located),
    };
    Ok(ProxiedTargets { nodes, routes: vec![route], coverage, why })
}

/// Repeats the lookup while a later one is likely to list more of the call's nodes.
async fn look_up_until_settled(
    query: &mut HubQuery<'_>,
    kind: FanoutKind,
) -> Result<Result<Located, LookupError>, NoCandidates> {
    let call = query.call;
    let named = query.lookup.filter.named_count();
    let converged_at = Instant::now() + CONVERGENCE_TIMEOUT.min(call.remaining() / 3);
    let recovered_at = Instant::now() + STALL_TIMEOUT.min(call.remaining() / 3);

    let wait_limit = |located: &Located| {
        let listed = located.nodes.len();
        match kind {
            FanoutKind::Quorum(threshold)
                if call.wait == ProviderWaitLimit::UntilDeadline
                    && listed < threshold.required(named.unwrap_or(0), listed) =>
            {
                Some(call.time_budget.deadline())
            }
            _ if listed == 0 => None,
            FanoutKind::All | FanoutKind::Rolling
                if located.summary.has_stalled_hub && named != Some(listed) =>
            {
                Some(recovered_at)
            }
            _ if located.summary.gaps.values().any(|gap| gap.is_transient) => Some(converged_at),
            _ => Some(call.started),
        }
    };

    loop {
        let found = query.ask().await;
        let limit = found.as_ref().ok().and_then(wait_limit);
        let limit = limit.unwrap_or_else(|| query.wait_limit(found.as_ref()));
        if !query.back_off(limit).await? {
            return Ok(found);
        }
    }
}

/// A call `among` names reaches one device per name, and so misses the others.
fn duplicates(located: &Located) -> Coverage {
    let Located { nodes, summary, .. } = located;
    let namesakes = nodes.chunk_by(|a, b| a.name == b.name).filter_map(|group| group.get(1));
    let namesakes = namesakes.map(|node| format!("{} (a second node with its name)", node.name));
    let mut coverage = Coverage::default();
    coverage.set_missing(summary.unlisted.clone_labels().chain(namesakes).collect());
    coverage
}

/// Whether a multicast call to the nodes of this lookup would be complete.
pub(super) fn is_complete(call: &OutgoingCall, located: &Located) -> bool {
    let (_, coverage) = listed(call, FanoutKind::First, located);
    coverage.missing.is_empty() && !located.summary.is_truncated
}

/// The targets of a call, and the nodes that they lack.
fn listed(call: &OutgoingCall, kind: FanoutKind, located: &Located) -> (Arc<[NodeRef]>, Coverage) {
    let Located { nodes, summary, .. } = located;
    let unreached =
        Vec::from_iter(summary.missing.iter().cloned().chain(summary.unlisted.labels()));

    // The names in the selector that are not fully listed.
    let mut absent = BTreeSet::new();
    if let TargetFilter::Selector(selector) = &call.targets {
        absent.extend(named_nodes(selector));
        for node in nodes.iter() {
            absent.remove(&*node.name);
            absent.remove(short_name(&node.name));
        }
        // A name without `@` selects several nodes, of which only some may be eligible.
        let named = BTreeSet::from_iter(named_nodes(selector));
        for name in &unreached {
            let short = short_name(name);
            if short != name && named.contains(short) && !absent.contains(short) {
                absent.insert(name);
            }
        }
    }

    let mut nodes = nodes.to_vec();
    if let FanoutKind::Quorum(_) = kind {
        nodes.dedup_by(|a, b| a.name == b.name);
    }
    let listed = nodes.len();

    // Gaps matter unless the call names its nodes, and all of them are listed.
    let is_named = match &call.targets {
        TargetFilter::Selector(selector) => matches_only_named(selector),
        targets => !matches!(targets, TargetFilter::AnyNode),
    };
    let is_bounded = is_named && !located.may_match_more;
    let mut missing = BTreeSet::from_iter(absent.into_iter().map(str::to_owned));
    if !is_bounded || !missing.is_empty() || listed == 0 {
        missing.extend(summary.gaps.values().map(|gap| &gap.hub).chain(&unreached).cloned());
        // The hub's own entry says why its leaves are missing.
        if let FanoutKind::All | FanoutKind::Rolling = kind {
            nodes.extend(
                summary
                    .gaps
                    .iter()
                    .map(|(id, gap)| NodeRef { id: *id, name: gap.hub.as_str().into() }),
            );
        }
    }
    missing.extend(summary.unlisted.clone_labels());

    let total = nodes.len().max(listed + missing.len());
    let mut coverage = Coverage { total, ..Coverage::default() };
    coverage.set_missing(missing.into_iter().collect());
    (nodes.into(), coverage)
}

fn is_leaf(local_node: &CallingNode) -> bool {
    local_node
        .mesh
        .certificate(&local_node.id())
        .is_some_and(|certificate| certificate.id.role == macula::trust::Role::Leaf)
}
