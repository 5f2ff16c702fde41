//! Finds bridges that can forward a call to another cluster when this cluster has no candidate
//! left.
//!
//! A bridge candidate has the bridge's id and a name such as `bridge-1 → hq`, so replies, errors
//! and logs name the cluster.

#![deny(clippy::unwrap_used, clippy::expect_used, clippy::indexing_slicing)]

use std::sync::Arc;

use macula::directory::{NodeRecord, NodeStatus, Provider, ServiceRecord, View};

use super::Candidates;
use super::query::{ProviderQuery, signature_mismatch};
use crate::client::calling_node::CallingNode;
use crate::client::plan::{CallPlan, TargetFilter};
use crate::client::reply::NodeRef;
use crate::contract::bridges::{
    BRIDGE_METHOD, CLUSTERS_METADATA, bridged_method_id, is_bridged_name, method_id,
};

const BRIDGE_METHOD_ID: u64 = method_id(BRIDGE_METHOD.0, BRIDGE_METHOD.1);

#[inline]
pub(crate) fn has_bridges(view: &View) -> bool {
    view.provider_list(BRIDGE_METHOD_ID).is_some()
}

/// Returns the bridged service that has `method`, if any, and the clusters that it forwards to.
fn bridged_service(record: &NodeRecord, method: u64) -> Option<(&ServiceRecord, &str)> {
    record.services.iter().find_map(|service| {
        let clusters = service.metadata.get(CLUSTERS_METADATA)?;
        service.methods.iter().any(|it| it.id == method).then_some((service, clusters))
    })
}

/// Whether the provider only forwards calls of the method.
pub(super) fn is_bridged(view: &View, provider: &Provider, method: u64) -> bool {
    let record = || view.node(&provider.node)?.record.as_deref();
    has_bridges(view) && record().is_some_and(|record| bridged_service(record, method).is_some())
}

impl Candidates {
    /// Finds the bridges that accept the call. `None` if there are none.
    pub(crate) fn far(own_node: &CallingNode, plan: &CallPlan, view: &View) -> Option<Self> {
        if !has_bridges(view) || plan.is_near_only {
            return None;
        }
        let (query, (service, method)) = (ProviderQuery { own_node, plan }, plan.method.names());
        let id = bridged_method_id(service, method);
        let is_plain = plan.version.is_none() && matches!(plan.targets, TargetFilter::AnyNode);
        let key = plan.key.filter(|_| is_plain && plan.method.is_global()).map(|shape| (id, shape));
        let nodes = key.and_then(|key| own_node.far_routes.get(view, &key)).unwrap_or_else(|| {
            let nodes = query.find_bridges(view, id);
            key.inspect(|key| own_node.far_routes.put(view, *key, &nodes));
            nodes
        });
        let bridged_id = Some(id);
        (!nodes.is_empty()).then_some(Self { nodes, itself: None, complete: false, bridged_id })
    }

    /// Returns bridges instead of these nodes if all the nodes are unresponsive and a bridge is
    /// responsive.
    #[inline]
    pub(super) fn or_bridges_if_unresponsive(
        self,
        own_node: &CallingNode,
        plan: &CallPlan,
        view: &View,
    ) -> Self {
        if !has_bridges(view) || !self.are_unresponsive(own_node) {
            return self;
        }
        Self::far(own_node, plan, view)
            .filter(|far| !far.are_unresponsive(own_node))
            .unwrap_or(self)
    }

    fn are_unresponsive(&self, own_node: &CallingNode) -> bool {
        self.nodes.iter().all(|node| own_node.mesh.peer(&node.id).suspect)
    }
}

impl ProviderQuery<'_> {
    /// The bridges that accept the call under this wire id, sorted by name.
    fn find_bridges(&self, view: &View, id: u64) -> Arc<[NodeRef]> {
        let bridge = |provider: &Provider| {
            let record = view.node(&provider.node)?.record.as_deref()?;
            let (name, obstacle) = self.bridge(record)?;
            obstacle.is_none().then(|| NodeRef { id: record.node, name: name.into() })
        };
        let mut nodes: Vec<_> = view.providers(id).iter().filter_map(bridge).collect();
        nodes.sort_by(|a, b| (&a.name, a.id).cmp(&(&b.name, b.id)));
        nodes.dedup();
        nodes.into()
    }

    /// The name of a bridge that offers the method, and the reason if the bridge is not a first
    /// choice.
    pub(super) fn bridge_with_exclusion_reason(
        &self,
        view: &View,
        record: &NodeRecord,
    ) -> Option<(String, Option<String>)> {
        let (name, obstacle) = self.bridge(record)?;
        let near = || {
            let near = Candidates::from_nodes(self.own_node, self.find(view).nodes);
            let reason =
                "is a bridge to a remote cluster, used only if no node in this cluster is left";
            (!near.are_unresponsive(self.own_node)).then(|| reason.to_owned())
        };
        Some((name, obstacle.or_else(near)))
    }

    /// The name of a bridge that offers the method, and the reason if the bridge is ineligible.
    fn bridge(&self, record: &NodeRecord) -> Option<(String, Option<String>)> {
        let Self { own_node, plan } = self;
        let (name, method) = plan.method.names();
        let id = bridged_method_id(name, method);
        // The remote cluster chooses the method names of a bridged service, so a method id could
        // collide with that of another service.
        let (service, clusters) =
            bridged_service(record, id).filter(|(it, _)| is_bridged_name(&it.name, name))?;
        let names_nodes = !matches!(plan.targets, TargetFilter::AnyNode) && !name.contains('@');
        let picks = matches!(plan.targets, TargetFilter::PickPending | TargetFilter::Picked(_));
        let obstacle = if plan.is_near_only || names_nodes || picks || !plan.method.is_global() {
            Some(
                "is a bridge to a remote cluster, but this call stays in the local cluster"
                    .to_owned(),
            )
        } else if record.node == own_node.id() {
            Some("is the local node, which cannot use itself as a bridge".to_owned())
        } else if record.status != NodeStatus::Serving {
            Some("is shutting down".to_owned())
        } else {
            let shapes = service.methods.iter().filter(|it| it.id == id).map(|it| it.key);
            let shape = || signature_mismatch(|key| plan.accepts_signature(key), shapes);
            let version = || plan.version.as_ref()?.rejection_reason(&service.version);
            plan.targets.rejects(record).or_else(shape).or_else(version)
        };
        Some((format!("{} → {clusters}", record.name), obstacle))
    }
}
