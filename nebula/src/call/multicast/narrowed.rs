//! The targets of a multicast call that has labels or a filter.
//!
//! Both judge only the providers that are up. A member that is down might have matched, so it stays
//! missing. The total of a majority is that of all members, or two majorities need not overlap.

use std::sync::Arc;

use super::targets::Targets;
use crate::call::candidates::names::with_name;
use crate::call::options::replicas::ReplicaSet;
use crate::call::plan::outgoing::TargetFilter;
use crate::call::plan::proxy::ProviderQuery;
use crate::call::quorum::fanout::FanoutKind;
use crate::call::reply::NodeRef;

impl Targets {
    /// `found` has the providers that the search has selected.
    pub(super) fn narrowed(query: ProviderQuery<'_>, kind: FanoutKind, found: &[NodeRef]) -> Self {
        let ProviderQuery { local_node, call } = query;
        let providers = query.providers(&local_node.mesh.view());
        let is_excluded = |node: &NodeRef| query.selects(&node.id) == Some(false);

        if let TargetFilter::Among(replicas) = &call.targets {
            // A quorum keeps its total, so an excluded replica counts as absent.
            if matches!(kind, FanoutKind::Quorum(_)) {
                return Self::members(replicas, found);
            }
            let is_target = |name: &&Arc<str>| {
                let namesakes = with_name(&providers, name);
                found.iter().any(|node| node.name == **name)
                    || namesakes.is_empty()
                    || !namesakes.iter().all(is_excluded)
            };
            return Self::members(&ReplicaSet::new(replicas.names.iter().filter(is_target)), found);
        }

        let mut targets = Self::with_roster(local_node, call, kind, &providers);
        let mut selected = Vec::new();
        let mut missing = targets.coverage.missing.to_vec();
        for node in targets.nodes.iter() {
            if found
                .binary_search_by(|other| (&other.name, other.id).cmp(&(&node.name, node.id)))
                .is_ok()
            {
                selected.push(node.clone());
            } else if is_excluded(node) {
                targets.excluded.push(node.id);
            } else {
                // Also a node that has begun to match since the search.
                missing.push(node.name.to_string());
                targets.has_undecided = true;
            }
        }

        targets.nodes = selected.into();
        targets.coverage.set_missing(missing);
        if !kind.is_majority() {
            targets.coverage.total -= targets.excluded.len();
        }
        targets
    }
}
