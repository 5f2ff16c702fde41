//! Finds the nodes to which a bridge may forward a call.

use std::sync::Arc;
use std::time::Duration;

use nebula::extend::NodeExt as _;
use nebula::extend::bridging::{DrainGuard, Forwarder, Target, forwarder, method_id, versions_of};
use nebula::extend::directory::{Provider, View};
use nebula::nodes::{NodeId, VersionRequirement};

use crate::audience::Audience;
use crate::names::CallPath;
use crate::offers::Offer;
use crate::state::{BridgeState, Direction};

/// Routing state for the calls of an offered service.
pub(crate) struct Route {
    pub(crate) bridge: Arc<BridgeState>,
    pub(crate) direction: Direction,
    pub(crate) clusters: Vec<String>,
    pub(crate) audience: Audience,
    pub(crate) forwarder: Forwarder,
    /// The names under which the providers serve the service.
    pub(crate) services: Vec<String>,
    /// For each method, its wire id in each of the clusters.
    method_ids: Vec<Vec<u64>>,
    /// A route is dropped once its offer is withdrawn and its last call has finished.
    _drain: DrainGuard,
}

impl Route {
    pub(crate) fn new(bridge: &Arc<BridgeState>, direction: Direction, offer: &Offer) -> Self {
        let method_ids =
            |method: &&str| offer.targets.values().map(|name| method_id(name, method)).collect();
        let methods = Vec::from_iter(offer.methods.keys().map(String::as_str));
        let service = offer.targets.values().next().map_or("", String::as_str);
        let is_last_hop = direction == Direction::Export;
        Self {
            bridge: Arc::clone(bridge),
            direction,
            clusters: offer.targets.keys().cloned().collect(),
            audience: offer.audience.clone(),
            services: offer.targets.values().cloned().collect(),
            forwarder: forwarder(bridge.provider_side(direction), service, &methods, is_last_hop),
            method_ids: methods.iter().map(method_ids).collect(),
            _drain: DrainGuard::new(&bridge.inner),
        }
    }

    /// The clusters, each with the wire id that the method with this index has there.
    pub(crate) fn method_ids(&self, method_index: usize) -> impl Iterator<Item = (&String, u64)> {
        self.clusters.iter().zip(self.method_ids.get(method_index).into_iter().flatten().copied())
    }

    /// The providers of a method in a cluster. Any node of the outer realm can announce the
    /// method's id, so with certificates only those count that prove the cluster's name.
    fn providers<'a>(
        &'a self,
        view: &'a View,
        cluster: &'a str,
        method: u64,
    ) -> impl Iterator<Item = &'a Provider> {
        let trusts_all = self.direction == Direction::Export
            || !self.bridge.outer.trust().requires_certificates();
        let cluster_of = |node| self.bridge.cluster_of(view.node(node)?.record.as_deref()?);
        let is_service = |name: &str| self.services.iter().any(|own| own == name);
        let all = view
            .providers(method)
            .iter()
            .filter(move |provider| view.permits(&provider.node, is_service));
        all.filter(move |provider| trusts_all || cluster_of(&provider.node) == Some(cluster))
    }

    /// The eligible nodes of the clusters that the call has not passed. Nearer clusters are preferred.
    pub(crate) fn targets(
        &self,
        method_index: usize,
        key: [u8; 8],
        via: CallPath<'_>,
        version: Option<&VersionRequirement>,
    ) -> Vec<Target> {
        let local = self.bridge.provider_side(self.direction);
        let members = local.membership();
        let view = &*members.view();

        // If the type key matches no provider's signature, it identifies the caller's own types.
        // Only a node that has those types can validate it, so every provider is a candidate.
        let is_signature = (self.method_ids(method_index)).any(|(cluster, id)| {
            self.providers(view, cluster, id).any(|provider| provider.key == key)
        });

        let mut targets = Vec::new();
        let mut cluster_rtts = Vec::new();
        for (cluster, method) in
            self.method_ids(method_index).filter(|(cluster, _)| !via.contains(cluster))
        {
            let nodes = (self.providers(view, cluster, method))
                .filter(|provider| {
                    provider.node != local.id() && (!is_signature || provider.key == key)
                })
                .map(|provider| provider.node)
                .filter(|node| {
                    version.is_none_or(|requirement| has_version(view, node, method, requirement))
                });

            let start = targets.len();
            targets.extend(nodes.map(|node| Target { node, method, preference: 0, is_signature }));
            if self.clusters.len() > 1 {
                let round_trips =
                    targets[start..].iter().filter_map(|target| members.round_trip(&target.node));
                cluster_rtts
                    .push((round_trips.min().unwrap_or(Duration::MAX), start..targets.len()));
            }
        }

        cluster_rtts.sort_by_key(|(rtt, _)| *rtt);
        for (rtt, nodes) in &cluster_rtts {
            let rank = cluster_rtts.partition_point(|(other, _)| other < rtt);
            let preference = u8::try_from(rank).unwrap_or(u8::MAX);
            targets[nodes.clone()].iter_mut().for_each(|target| target.preference = preference);
        }

        // A node is listed once for each of its signatures.
        targets.dedup_by_key(|target| target.node);
        targets
    }
}

/// Whether the node, or one behind it, serves the method in an accepted version.
fn has_version(view: &View, node: &NodeId, method: u64, requirement: &VersionRequirement) -> bool {
    let record = view.node(node).and_then(|node| node.record.as_deref());
    let mut services = record.into_iter().flat_map(|record| &record.services);
    let service = services.find(|service| service.methods.iter().any(|own| own.id == method));
    service.is_some_and(|service| versions_of(service).any(|version| requirement.takes(version)))
}
