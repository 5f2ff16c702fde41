//! Finds bridges that can forward a call to another cluster when this cluster has no candidate
//! left.
//!
//! A bridge candidate has the bridge's id and a name such as `bridge-1 → hq`, so replies, errors
//! and logs name the cluster.
//!
//! This runs on the caller. A bridge advertises each remote service as an *offer*, whose name
//! depends on the service name of the call:
//!
//! - `Stock` stays in the local cluster if it can, and otherwise uses the offer
//!   `nebula.bridged.Stock`.
//! - `Stock@hq` uses the offer of the same name, which leads to the cluster `hq`.
//! - `Stock@*` means every cluster. A multicast call uses one offer `Stock@<cluster>` for each
//!   cluster, and a unicast call uses `nebula.bridged.Stock`.

#![deny(clippy::unwrap_used, clippy::expect_used, clippy::indexing_slicing)]

use std::collections::BTreeMap;
use std::sync::Arc;

use macula::Mesh;
use macula::directory::{NodeRecord, NodeStatus, Provider, ServiceRecord, View};
use nebula_util::fnv::method_id;

use super::route::BridgeRoute;
use crate::call::candidates::Candidates;
use crate::call::candidates::query::signature_mismatch;
use crate::call::method::CalledMethod;
use crate::call::plan::no_candidates::NoCandidates;
use crate::call::plan::outgoing::{OutgoingCall, TargetFilter};
use crate::call::plan::proxy::{ProviderQuery, Proxied, ProxiedTargets, Proxy, ProxyRoute, Role};
use crate::call::providers::provider_cache::{ProviderCache, ProviderKey};
use crate::call::reply::{Coverage, NodeRef};
use crate::call::routing::route::Route;
use crate::contract::info::bridges::{
    BRIDGE_METHOD, UNRESPONSIVE_MARKER, any_cluster, bridged_method_id, is_bridged_name,
    versions_of, without_wildcard,
};
use crate::contract::wire_keys::{CLUSTERS_METADATA, KNOWN_CLUSTERS_METADATA};

const BRIDGE_METHOD_ID: u64 = method_id(BRIDGE_METHOD.0, BRIDGE_METHOD.1);

/// Returns the bridged service that has `method`, if any, and the clusters that it forwards to.
fn bridged_service(record: &NodeRecord, method: u64) -> Option<(&ServiceRecord, &str)> {
    record.services.iter().find_map(|service| {
        let clusters = service.metadata.get(CLUSTERS_METADATA)?;
        service.methods.iter().any(|entry| entry.id == method).then_some((service, clusters))
    })
}

/// Why a bridge does not offer `service`, if `record` belongs to a bridge with missing imports.
fn missing_import(record: &NodeRecord, service: &str) -> Option<String> {
    let marker = record.services.iter().find(|entry| entry.name == BRIDGE_METHOD.0)?;
    let missing = || marker.metadata.iter().filter(|(import, _)| import.contains('@'));
    let name = service.split('@').next();

    // Prefer the exact import, and then the same service in another cluster.
    let matching = missing().find(|(import, _)| *import == service);
    let matching =
        matching.or_else(|| missing().find(|(import, _)| import.split('@').next() == name));

    // Another import may be a misspelling of this service.
    let (import, why) = matching.or_else(|| missing().next())?;
    Some(match matching {
        Some(_) => format!("cannot import `{import}`: {why}"),
        None => {
            format!("does not offer `{}`, and cannot import `{import}`", without_wildcard(service))
        }
    })
}

/// The proxy that every call falls back to. It caches the eligible bridges of each method.
#[derive(Default)]
pub(super) struct BridgeProxy(ProviderCache);

impl Proxy for BridgeProxy {
    fn role(&self, _: &Mesh, _: &CalledMethod) -> Option<Role> {
        Some(Role::Fallback)
    }

    fn is_present(&self, view: &View) -> bool {
        view.provider_list(BRIDGE_METHOD_ID).is_some()
    }

    #[cfg(feature = "json")]
    fn is_foreign(&self, view: &View, service: &str) -> bool {
        let is_advertised = |name: &str| {
            let records = view.nodes().iter().filter_map(|node| node.record.as_deref());
            records.flat_map(|record| &record.services).any(|service| service.name == name)
        };
        let imported = || any_cluster(service);
        service.contains('@') || (!is_advertised(service) && is_advertised(&imported()))
    }

    fn known(
        &self,
        query: ProviderQuery<'_>,
        view: &View,
    ) -> Option<Result<Proxied, NoCandidates>> {
        let ProviderQuery { local_node, call } = query;
        let (service, method) = call.method.names();
        let id = bridged_method_id(service, method);

        // The cache's key has neither a version nor a selector, so such calls bypass the cache.
        let is_unrestricted = call.version.is_none()
            && matches!(call.targets, TargetFilter::AnyNode)
            && call.key.is_some()
            && call.method.is_global();

        let key = ProviderKey {
            method: id,
            signature: call.key,
            accepts_shorter: call.knows_shorter_keys(),
            includes_local: false,
        };
        let find = || ProviderQuery { local_node, call }.find_bridges(view, id);
        let cached =
            is_unrestricted.then(|| self.0.with(view, key, find, |list| Arc::clone(&list.nodes)));
        let nodes = cached.flatten().unwrap_or_else(|| find().into());

        (!nodes.is_empty()).then(|| Ok(Proxied { nodes, route: Arc::new(BridgeRoute(id)) }))
    }

    /// Whether a bridge has withdrawn the offer only because its providers are unresponsive.
    fn expects_candidates(&self, call: &OutgoingCall, view: &View) -> bool {
        let (service, _) = call.method.names();
        let name = without_wildcard(service);
        let offer = if name.contains('@') { name.to_owned() } else { any_cluster(name) };
        let may_cross = service.contains('@') || matches!(call.targets, TargetFilter::AnyNode);
        may_cross && !view.providers(method_id(UNRESPONSIVE_MARKER, &offer)).is_empty()
    }

    /// Chooses one bridge for each cluster. A majority is one of all clusters that export the
    /// service, including those that are unreachable.
    fn known_targets(
        &self,
        ProviderQuery { local_node, call }: ProviderQuery<'_>,
    ) -> Option<ProxiedTargets> {
        let view = local_node.mesh.view();
        let query = ProviderQuery { local_node, call };
        let (name, method) = call.method.names();
        // `Stock@*` calls every offer that starts with `Stock@`.
        let wildcard_prefix = name.strip_suffix('*');
        let is_called = |offered: &str| {
            wildcard_prefix.map_or(offered == name, |prefix| offered.starts_with(prefix))
        };

        // The bridges are in the order in which a call would try them, and for each cluster the
        // first one wins.
        let bridges = Candidates::fallback(local_node, call, &view)?;
        let bridges = Route::preview(&bridges.providers(call)?);

        let mut targets = BTreeMap::new();
        let mut known_clusters = 0;
        for record in bridges.iter().filter_map(|bridge| view.node(&bridge.node)?.record.as_deref())
        {
            for service in &record.services {
                let id = method_id(&service.name, method);
                // The offer for any cluster is no target. It only says how many clusters the bridge
                // knows, reachable or not.
                if wildcard_prefix.is_some() && is_bridged_name(&service.name, name) {
                    let count = service.metadata.get(KNOWN_CLUSTERS_METADATA);
                    let count = count.and_then(|count| count.parse().ok()).unwrap_or(0);
                    known_clusters = known_clusters.max(count);
                } else if is_called(&service.name)
                    && service.methods.iter().any(|entry| entry.id == id)
                    && query.offer_exclusion_reason(service, id).is_none()
                    && let Some(cluster) = service.metadata.get(CLUSTERS_METADATA)
                {
                    let bridged_name = NodeRef::bridged_name(&record.name, cluster);
                    let bridge = NodeRef { id: record.node, name: bridged_name.into() };
                    let route: Arc<dyn ProxyRoute> = Arc::new(BridgeRoute(id));
                    targets.entry(cluster).or_insert((bridge, route));
                }
            }
        }

        let (nodes, routes): (Vec<_>, _) = targets.into_values().unzip();
        let coverage = Coverage { total: known_clusters.max(nodes.len()), ..Coverage::default() };
        Some(ProxiedTargets { nodes: nodes.into(), routes, coverage, why: None })
    }

    fn forwards(&self, view: &View, provider: &Provider, method: u64) -> bool {
        let record = || view.node(&provider.node)?.record.as_deref();
        self.is_present(view) && record().is_some_and(|own| bridged_service(own, method).is_some())
    }

    fn describe(
        &self,
        ProviderQuery { local_node, call }: ProviderQuery<'_>,
        view: &View,
        record: &NodeRecord,
    ) -> Option<(String, Option<String>)> {
        let query = ProviderQuery { local_node, call };
        let (name, exclusion) = query.bridge_eligibility(record)?;
        let prefers_local_nodes = || {
            let local = Candidates::new(local_node, call, query.find(view).nodes.into());
            let reason =
                "is a bridge to a remote cluster, used only if no node in this cluster is left";
            (!local.are_unresponsive(local_node)).then(|| reason.to_owned())
        };
        Some((name, exclusion.or_else(prefers_local_nodes)))
    }

    fn missing_service(&self, record: &NodeRecord, service: &str) -> Option<String> {
        missing_import(record, service)
    }
}

impl ProviderQuery<'_> {
    /// The bridges that accept the call under this wire id, sorted by name.
    fn find_bridges(&self, view: &View, id: u64) -> Vec<NodeRef> {
        let bridge = |provider: &Provider| {
            let record = view.node(&provider.node)?.record.as_deref()?;
            let (name, exclusion) = self.bridge_eligibility(record)?;
            exclusion.is_none().then(|| NodeRef { id: record.node, name: name.into() })
        };
        let mut nodes: Vec<_> = view.providers(id).iter().filter_map(bridge).collect();
        nodes.sort_by(|a, b| (&a.name, a.id).cmp(&(&b.name, b.id)));
        nodes.dedup();
        nodes
    }

    /// Returns `None` unless `record` is a bridge that offers the method. Otherwise returns the
    /// bridge's name as a candidate, and why the call cannot use it, which is `None` for an
    /// eligible bridge.
    fn bridge_eligibility(&self, record: &NodeRecord) -> Option<(String, Option<String>)> {
        let Self { local_node, call } = self;
        let (name, method) = call.method.names();
        let id = bridged_method_id(name, method);
        // The remote cluster chooses the method names of a bridged service, so a method id could
        // collide with that of another service.
        let (service, clusters) =
            bridged_service(record, id).filter(|(offer, _)| is_bridged_name(&offer.name, name))?;

        // A call that selects nodes means those of the local cluster, unless its service has an
        // `@`.
        let selects_nodes = !matches!(call.targets, TargetFilter::AnyNode) && !name.contains('@');
        let stays_local = !call.via.has_fallback() || selects_nodes || !call.method.is_global();
        let exclusion = if stays_local {
            Some(
                "is a bridge to a remote cluster, but this call stays in the local cluster"
                    .to_owned(),
            )
        } else if record.node == local_node.id() {
            Some("is the local node, which cannot use itself as a bridge".to_owned())
        } else if record.status != NodeStatus::Serving {
            Some("is shutting down".to_owned())
        } else {
            call.targets
                .exclusion_reason(&local_node.mesh, record)
                .or_else(|| self.offer_exclusion_reason(service, id))
        };

        Some((NodeRef::bridged_name(&record.name, clusters), exclusion))
    }

    /// Why no instance behind a bridged service accepts the call, if none does.
    fn offer_exclusion_reason(&self, service: &ServiceRecord, method: u64) -> Option<String> {
        let entries = service.methods.iter().filter(|entry| entry.id == method);
        let signatures = entries.map(|entry| entry.key);
        signature_mismatch(|key| self.call.accepts_signature(key), signatures).or_else(|| {
            let requirement = self.call.version.as_ref()?;
            let mut last_reason = None;
            for version in versions_of(service) {
                // One accepted version makes the offer eligible.
                let reason = requirement.rejection_reason(version)?;
                last_reason = Some(reason);
            }
            last_reason
        })
    }
}
