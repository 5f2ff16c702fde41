//! Finds the nodes that are currently eligible for a method, and why each other node is excluded.
//!
//! Call routing and the functions that only inspect a call share this code, so that their results
//! agree.
//!
//! The conditions for eligibility are implemented twice. `find_among` selects the nodes for a call.
//! `exclusion_reason` words why a node was not selected, for a `CandidateReport`. A new condition
//! must be added to both.

#![deny(clippy::disallowed_methods, clippy::disallowed_types)]
#![deny(clippy::unwrap_used, clippy::expect_used, clippy::indexing_slicing)]

use std::collections::BTreeSet;
use std::sync::Arc;

use macula::directory::standing::{self, Advertising};
use macula::directory::{NodeRecord, NodeStatus, NodeView, ServiceRecord, View};
use macula::identity::NodeId;
use macula_selector::has_labels;

use super::names::{newest, with_name};
use crate::call::error::candidate_report::{CandidateReport, abridged};
use crate::call::plan::outgoing::{Choice, TargetFilter, served_keys};
use crate::call::plan::proxy::ProviderQuery;
use crate::call::providers::provider_cache::{ProviderKey, ProviderList};
use crate::call::reply::NodeRef;
use crate::cluster::VersionRequirement;
use crate::contract::info::signature::SignatureKey;
use crate::contract::info::{DIAGNOSTICS_SERVICE, ServiceInfo};
use crate::serve::served::ServedService;

/// The maximum number of services listed in a description.
const MAX_NAMES_IN_MESSAGE: usize = 4;

/// The result of a query.
#[derive(Debug)]
pub(crate) struct FoundProviders {
    /// The eligible nodes, sorted by name.
    pub(crate) nodes: Vec<NodeRef>,
    /// A matching node that serves a different signature of the method, with its signature key.
    pub(crate) other_signature: Option<(NodeRef, SignatureKey)>,
}

impl ProviderQuery<'_> {
    /// Returns the eligible nodes.
    pub(crate) fn find(&self, view: &View) -> FoundProviders {
        self.find_among(view, &|record| self.selects(&record.node) == Some(true))
    }

    /// Returns the nodes that would be eligible without the call's labels and filter.
    pub(crate) fn providers(&self, view: &View) -> Arc<[NodeRef]> {
        match self.call.targets.selector() {
            Some(selector) => {
                self.matching(&TargetFilter::Selector(selector.without_labels()), view)
            }
            None => self.matching(&self.call.targets, view),
        }
    }

    /// Returns the nodes to call. For a replica set, returns the newest node of each name, in the
    /// order of the set.
    #[inline]
    pub(super) fn eligible(&self, view: &View) -> Arc<[NodeRef]> {
        let Self { local_node, call } = self;
        let nodes = match call.choice {
            Choice::None | Choice::Pending => self.apply_filter(self.matching(&call.targets, view)),
            Choice::Picked(_) | Choice::Kept(_) => self.find(view).nodes.into(),
        };

        let TargetFilter::Among(replicas) = &call.targets else { return nodes };
        let newest_with_name = |name: &Arc<str>| newest(&local_node.mesh, with_name(&nodes, name));
        replicas.names.iter().filter_map(newest_with_name).cloned().collect()
    }

    /// Returns the providers that match `targets`, usually from the node's `ProviderCache`. For a
    /// replica set, it may return all providers.
    #[inline]
    fn matching(&self, targets: &TargetFilter, view: &View) -> Arc<[NodeRef]> {
        let Self { local_node, call } = self;
        let key = ProviderKey {
            method: call.method.wire_id(),
            signature: call.key,
            accepts_shorter: call.knows_shorter_keys(),
            includes_local: call.accepting_local().is_some(),
        };

        // The cache holds all providers of the method, which `choose` narrows to the targets.
        let find_all = || self.find_among(view, &|_| true).nodes;
        let choose = |list: &ProviderList| match targets {
            TargetFilter::Selector(selector) => {
                let revision = has_labels(selector).then(|| local_node.mesh.label_revision());
                let matches = |record: &_| targets.matches(&local_node.mesh, record) == Some(true);
                list.matching(selector, revision, view, matches)
            }
            TargetFilter::Node(id) => list.with_id(id),
            _ => Arc::clone(&list.nodes),
        };

        // The cache knows no version requirement, and returns `None` if the view lists no provider.
        let cached =
            call.version.is_none().then(|| local_node.providers.with(view, key, find_all, choose));
        cached.flatten().unwrap_or_else(|| {
            let matches =
                |record: &NodeRecord| targets.matches(&local_node.mesh, record) == Some(true);
            self.find_among(view, &matches).nodes.into()
        })
    }

    /// Searches the view, without the cache, for the providers that `matches` accepts.
    fn find_among(&self, view: &View, matches: &dyn Fn(&NodeRecord) -> bool) -> FoundProviders {
        let Self { local_node, call } = self;
        let mut other_signature = None;
        let mut eligible = Vec::new();
        let matching = |id: &NodeId| {
            let record = view.node(id)?.record.as_ref()?;
            let is_match = matches(record) && self.accepts_version(record);
            is_match.then(|| (record.name.clone(), *id))
        };

        if call.accepting_local().is_some() {
            eligible.extend(matching(&local_node.id()));
        }
        // Nodes do not advertise the diagnostics service, so the view lists no providers of it.
        if call.method.names().0 == DIAGNOSTICS_SERVICE {
            let others = view.nodes().iter().filter(|node| node.id != local_node.id());
            eligible.extend(others.filter_map(|node| matching(&node.id)));
        }

        for provider in view.providers(call.method.wire_id()) {
            // The local node was handled above, and a node that only forwards the method is reached
            // through its proxy.
            let mut proxies = local_node.proxies.iter();
            if provider.node == local_node.id()
                || proxies.any(|proxy| proxy.forwards(view, provider, call.method.wire_id()))
            {
                continue;
            }
            let Some(target) = matching(&provider.node) else { continue };
            // The access policy must allow the node to serve this service.
            if !view.permits(&provider.node, |service| service == call.method.names().0) {
                continue;
            }
            if call.accepts_signature(provider.key) {
                eligible.push(target);
            } else {
                other_signature = Some((target, SignatureKey::from_bytes(provider.key)));
            }
        }

        let node = |(name, id): (String, NodeId)| NodeRef { id, name: name.into() };
        let other_signature = other_signature.map(|(target, theirs)| (node(target), theirs));
        // The view lists a node once for each of its signatures. The set removes those duplicates,
        // and sorts by name.
        let eligible = BTreeSet::from_iter(eligible);
        FoundProviders { nodes: eligible.into_iter().map(node).collect(), other_signature }
    }

    /// Lists each known node as eligible, or with the reason for its exclusion. Eligible nodes come
    /// first, and both groups are sorted by name.
    pub(crate) fn report(&self, view: &View) -> CandidateReport {
        let mut report = self.call.empty_report();
        for (name, reason) in self.reasons(view) {
            report = match reason {
                Some(reason) => report.node(&name, &reason),
                None => report.eligible_node(&name),
            };
        }

        let (service, _) = self.call.method.names();
        let records = view.nodes().iter().filter_map(|node| node.record.as_deref());
        for record in records.filter(|record| offers(record, service)) {
            report = report.provider(&record.name);
        }

        for name in self.absent_targets(view) {
            report = report.node(&name, "is not a live member of this cluster");
        }
        report
    }

    /// The name of each node in the view, with the reason if the call would not go there.
    fn reasons(&self, view: &View) -> Vec<(String, Option<String>)> {
        let contract = self.contract_to_suggest(view);
        let query = ProviderQuery { local_node: self.local_node, call: self.call };
        let as_proxy = |record: &NodeRecord| {
            self.local_node.proxies.iter().find_map(|proxy| proxy.describe(query, view, record))
        };
        let reason = |node_view: &NodeView| match &node_view.record {
            None => (node_view.id.short(), Some("has not announced its services yet".to_owned())),
            Some(record) => as_proxy(record).unwrap_or_else(|| {
                let reason = self.exclusion_reason(view, contract, node_view, record);
                (record.name.clone(), reason.or_else(|| self.filter_exclusion(&record.node)))
            }),
        };

        // A remote node that is otherwise eligible is listed with the access policy's denial.
        let call_denial = self.call_denial();
        let with_denial = |node_view: &NodeView| {
            let (name, reason) = reason(node_view);
            let denial = call_denial.as_ref().filter(|_| node_view.id != self.local_node.id());
            (name, reason.or_else(|| Some(format!("would deny the call: {}", denial?))))
        };
        view.nodes().iter().map(with_denial).collect()
    }

    /// The nodes that the call names, and that are not in the view.
    fn absent_targets(&self, view: &View) -> Vec<String> {
        let absent = self.call.node_ids().iter().filter(|id| view.node(id).is_none());
        let mut absent = Vec::from_iter(absent.map(NodeId::short));
        if let TargetFilter::Among(replicas) = &self.call.targets {
            let live = view.nodes().iter().filter_map(|node| Some(&*node.record.as_ref()?.name));
            let live = BTreeSet::from_iter(live);
            let names = replicas.names.iter().map(|name| &**name);
            absent.extend(names.filter(|name| !live.contains(name)).map(str::to_owned));
        }
        absent
    }

    /// Returns the first reason why a node is not eligible, if there is one. `contract` is the
    /// [contract to suggest](Self::contract_to_suggest).
    fn exclusion_reason(
        &self,
        view: &View,
        contract: Option<&ServiceInfo>,
        node_view: &NodeView,
        record: &NodeRecord,
    ) -> Option<String> {
        let Self { local_node, call } = self;
        let service = call.method.names().0;
        let is_local = node_view.id == local_node.id();

        if let Some(clause) = self.target_exclusion(record) {
            return Some(clause);
        }
        if is_local && call.accepting_local().is_some() {
            return self.version_mismatch(record);
        }
        if record.status != NodeStatus::Serving {
            return Some("is shutting down".into());
        }

        if is_local {
            let has_other_contract =
                call.method.client().is_some() && local_node.slots.served(service).is_some();
            return Some(match &call.local {
                Some(_) => "is not accepting calls".into(),
                None if has_other_contract => "serves a different contract with this name".into(),
                None => self.describe_local(contract),
            });
        }

        if !call.method.is_global() {
            return Some(format!(
                "is a remote node, and `{service}` is not `#[service(global)]`, so it accepts \
                 only local calls"
            ));
        }
        if let Some(denial) = self.provider_denial(record) {
            return Some(format!("is ignored: {denial}"));
        }

        let mut signatures = served_keys(view, call.method.wire_id(), &node_view.id).peekable();
        // If the node does not advertise the method at all, find the most specific explanation.
        if signatures.peek().is_none() {
            let info = local_node.live.nodes().get(node_view.id);
            if info.is_some_and(|info| info.runtime().is_some_and(|sample| sample.is_drained)) {
                return Some("is drained".into());
            }

            // A record's standings also cover services that the node has but does not advertise.
            let standing = record.standing(standing::service_hash(service));
            if standing.is_some_and(|standing| standing.state != Advertising::Advertised)
                && !local_node.live.has_served(&record.name, call.method.wire_id())
            {
                return Some("has the service, but is not accepting calls to it now".into());
            }

            let fallback = call.via.fallback(local_node, view);
            return fallback
                .and_then(|proxy| proxy.missing_service(record, service))
                .or_else(|| Some(self.describe_remote(contract, record)));
        }

        signature_mismatch(|key| call.accepts_signature(key), signatures)
            .or_else(|| self.version_mismatch(record))
    }

    /// The caller's contract, if a report should list the services that implement it under another
    /// name, as a hint that the caller may have used the wrong name. `None` if the caller has no
    /// contract, as in a call by name, or if some node has the service, so the name is correct.
    fn contract_to_suggest(&self, view: &View) -> Option<&'static ServiceInfo> {
        let (service, _) = self.call.method.names();
        let contract = self.call.method.client()?;
        let mut records = view.nodes().iter().filter_map(|node_view| node_view.record.as_ref());
        let is_known = self.local_node.slots.served(service).is_some()
            || records.any(|record| offers(record, service));
        (!is_known).then_some(contract)
    }

    /// Describes what this node serves instead of the method.
    fn describe_local(&self, contract: Option<&ServiceInfo>) -> String {
        let served = self.local_node.slots.all().into_iter().filter(|served| !served.is_closed());
        let same = |other: &&ServiceInfo| {
            implements(contract, |name, key| {
                let mut methods = other.methods().iter();
                methods.any(|method| method.method_name() == name && method.key() == key)
            })
        };
        describe(served.map(|served| served.info()).filter(same).map(ServiceInfo::service_name))
    }

    /// Describes what the node in `record` serves instead of the method.
    fn describe_remote(&self, contract: Option<&ServiceInfo>, record: &NodeRecord) -> String {
        if self.local_node.live.has_served(&record.name, self.call.method.wire_id()) {
            return "served it earlier, but is not accepting calls to it now".to_owned();
        }

        let same = record.services.iter().filter(|other| {
            implements(contract, |name, key| {
                other.methods.iter().any(|method| method.name == name && method.key == key)
            })
        });
        describe(same.map(|other| &*other.name))
    }

    /// Whether the node serves the method in a version that the call accepts.
    fn accepts_version(&self, record: &NodeRecord) -> bool {
        let accepts = |requirement: &VersionRequirement| requirement.takes(self.version_of(record));
        self.call.version.as_ref().is_none_or(accepts)
    }

    /// Returns why the call does not accept the node's version, if it does not.
    fn version_mismatch(&self, record: &NodeRecord) -> Option<String> {
        self.call.version.as_ref()?.rejection_reason(self.version_of(record))
    }

    /// Returns the version of the node's service that has the method; empty if none is announced.
    fn version_of<'r>(&'r self, record: &'r NodeRecord) -> &'r str {
        if record.node == self.local_node.id() {
            return self.call.local.as_deref().map_or("", ServedService::version);
        }
        let id = self.call.method.wire_id();
        let serves =
            |service: &&ServiceRecord| service.methods.iter().any(|method| method.id == id);
        record.services.iter().find(serves).map_or("", |service| &service.version)
    }
}

fn offers(record: &NodeRecord, service: &str) -> bool {
    record.services.iter().any(|offered| offered.name == service)
}

/// Returns why a node that serves a method with these signatures is ineligible. Returns `None` if
/// the call accepts one of them, or if there are none.
pub(crate) fn signature_mismatch(
    accepts: impl Fn([u8; 8]) -> bool,
    served: impl Iterator<Item = [u8; 8]>,
) -> Option<String> {
    let mut other = None;
    for key in served {
        if accepts(key) {
            return None;
        }
        other = Some(SignatureKey::from_bytes(key));
    }
    other.map(|theirs| format!("serves only signature {theirs} of the method"))
}

/// Whether a service has all methods of the contract. `has_method` returns whether the service has
/// a given method with a given signature key.
fn implements(contract: Option<&ServiceInfo>, has_method: impl Fn(&str, [u8; 8]) -> bool) -> bool {
    contract.is_some_and(|contract| {
        contract.methods().iter().all(|method| has_method(method.method_name(), method.key()))
    })
}

/// The exclusion reason of a node that serves the contract only under these names, if at all.
fn describe<'n>(service_names: impl Iterator<Item = &'n str>) -> String {
    let names = Vec::from_iter(service_names);
    if names.is_empty() {
        return "does not serve it".to_owned();
    }

    let quoted = names.iter().map(|name| format!("`{name}`"));
    format!("serves this contract only as {}", abridged(quoted, names.len(), MAX_NAMES_IN_MESSAGE))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn node_is_eligible_when_one_of_its_signatures_matches() {
        let error = |served: &[u8]| {
            signature_mismatch(|key| key == [1; 8], served.iter().map(|byte| [*byte; 8]))
        };
        assert_eq!(error(&[]), None);
        assert!(error(&[2]).unwrap().contains("serves only signature 0202"));
        for served in [&[1, 2], &[2, 1]] {
            assert_eq!(error(served), None);
        }
    }

    #[test]
    fn description_names_four_services_and_counts_the_rest() {
        assert_eq!(describe([].into_iter()), "does not serve it");
        assert_eq!(describe(["a"].into_iter()), "serves this contract only as `a`");
        let many = ["a", "b", "c", "d", "e", "f"].into_iter();
        assert_eq!(describe(many), "serves this contract only as `a`, `b`, `c`, `d` and 2 more");
    }
}
