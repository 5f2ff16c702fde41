//! Chooses the node to which a bridge forwards a call.

use std::borrow::Cow;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use macula::Mesh;
use macula::directory::{Provider, View};
use nebula::bridging::{DrainGuard, VIA_HEADER, method_id, versions_of};
use nebula::call::KEY_HEADER;
use nebula::{NodeId, VersionRequirement};

use crate::audience::Audience;
use crate::forward::ForwardedCall;
use crate::keyed;
use crate::names::Via;
use crate::node_types::NodeTypes;
use crate::offers::Offer;
use crate::state::{BridgeState, Direction};

/// Maximum number of nodes per cluster whose load is compared.
const MAX_LOAD_CANDIDATES: usize = 8;

/// Routing state for the calls of an offered service.
pub(crate) struct Route {
    pub(crate) bridge: Arc<BridgeState>,
    pub(crate) direction: Direction,
    pub(crate) clusters: Vec<String>,
    pub(crate) audience: Audience,
    pub(crate) types: NodeTypes,
    /// For each method, its wire id in each of the clusters.
    ids: Vec<Vec<u64>>,
    /// Round-robin counter that spreads calls over equally loaded nodes.
    turn: AtomicUsize,
    /// A route is dropped once its offer is withdrawn and its last call has finished.
    _drain: DrainGuard,
}

/// A candidate node for a call. The best candidate sorts first.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub(crate) struct Target {
    is_silent: bool,
    /// The lowest round-trip time to any node of the candidate's cluster.
    round_trip: Duration,
    pub(crate) load: usize,
    place: usize,
    pub(crate) node: NodeId,
    pub(crate) cluster: usize,
    pub(crate) method: u64,
    /// Whether the call's key is a signature of the node, and not the caller's types key.
    pub(crate) is_signature: bool,
}

impl Route {
    pub(crate) fn new(bridge: &Arc<BridgeState>, direction: Direction, offer: &Offer) -> Self {
        let ids =
            |method: &String| offer.targets.values().map(|it| method_id(it, method)).collect();
        Self {
            bridge: Arc::clone(bridge),
            direction,
            clusters: offer.targets.keys().cloned().collect(),
            audience: offer.audience.clone(),
            types: NodeTypes::default(),
            ids: offer.methods.keys().map(ids).collect(),
            turn: AtomicUsize::new(0),
            _drain: DrainGuard::new(&bridge.inner),
        }
    }

    /// The mesh of the realm that calls are forwarded to.
    pub(crate) fn mesh(&self) -> &Mesh {
        self.bridge.source_of(self.direction).mesh()
    }

    /// The providers of a method in a cluster. Any node of the outer realm can announce the
    /// method's id, so with certificates only those count that prove the cluster's name.
    fn providers<'v>(&self, view: &'v View, cluster: &str, method: u64) -> Cow<'v, [Provider]> {
        let all = view.providers(method);
        if self.direction == Direction::Export
            || !self.mesh().requires_certificates()
            || cfg!(mutant = "import_routed_to_any_provider")
        {
            return all.into();
        }
        let cluster_of = |node| self.bridge.cluster_of(view.node(node)?.record.as_deref()?);
        all.iter().filter(|it| cluster_of(&it.node) == Some(cluster)).copied().collect()
    }

    /// Picks the best node that is not in `asked`, and also returns whether another responsive node
    /// exists.
    pub(crate) fn choose(
        &self,
        view: &View,
        call: &ForwardedCall,
        asked: &[NodeId],
    ) -> Option<(Target, bool)> {
        let (mesh, ids) = (self.mesh(), self.ids.get(call.method)?);
        let via = Via::read(call.headers.get(VIA_HEADER));
        let object = call.headers.get(KEY_HEADER);
        let turn = if object.is_some() { 0 } else { self.turn.fetch_add(1, Ordering::Relaxed) };
        // If the type key matches no provider's signature, it identifies the caller's own types.
        // Only a node that has those types can validate it, so every provider is a candidate.
        let is_signature = self.clusters.iter().zip(ids).any(|(name, &method)| {
            self.providers(view, name, method).iter().any(|it| it.key == call.key)
        });
        let (mut best, mut answering, mut has_other) = (None::<Target>, None, false);
        let clusters = self.clusters.iter().zip(ids).enumerate();
        for (cluster, (name, &method)) in clusters.filter(|(_, (name, _))| !via.contains(name)) {
            let mut providers = self.providers(view, name, method);
            // Actor calls try the nodes in the actor key's ranking order, regardless of load.
            if let Some(object) = object {
                keyed::rank(providers.to_mut(), view, method, object);
            }
            let is_only_one = ids.len() == 1 && providers.len() == 1;
            let (before, after) = providers.split_at(turn % providers.len().max(1));
            let fitting =
                after.iter().chain(before).filter(|it| !is_signature || it.key == call.key);
            // A node is listed once for each of its signatures.
            let mut last = None;
            let nodes = fitting.map(|it| it.node).filter(|node| last.replace(*node) != Some(*node));
            let nodes = nodes.filter(|node| *node != mesh.id() && !asked.contains(node));
            let wanted = call.version.as_ref();
            let nodes = nodes
                .filter(|it| wanted.is_none_or(|wanted| has_version(view, it, method, wanted)));
            let mut round_trip = Duration::MAX;
            let targets = nodes.take(MAX_LOAD_CANDIDATES).enumerate().map(|(place, node)| {
                // Skip the lookup if there is only one candidate, because it takes locks.
                let peer = if is_only_one { Default::default() } else { mesh.peer(&node) };
                round_trip = round_trip.min(peer.round_trip.unwrap_or(Duration::MAX));
                has_other |= !peer.suspect && *answering.get_or_insert(node) != node;
                let load = peer.in_flight + usize::from(peer.foreign_load);
                let (is_silent, load) = (peer.suspect, if object.is_some() { 0 } else { load });
                Target {
                    is_silent,
                    round_trip: Duration::MAX,
                    load,
                    place,
                    node,
                    cluster,
                    method,
                    is_signature,
                }
            });
            let least = targets.min();
            best = best.into_iter().chain(least.map(|it| Target { round_trip, ..it })).min();
        }
        best.map(|best| (best, has_other))
    }
}

/// Whether the node, or one behind it, serves the method in an accepted version.
fn has_version(view: &View, node: &NodeId, method: u64, wanted: &VersionRequirement) -> bool {
    let record = view.node(node).and_then(|node| node.record.as_deref());
    let mut services = record.into_iter().flat_map(|record| &record.services);
    let service = services.find(|service| service.methods.iter().any(|it| it.id == method));
    service.is_some_and(|service| versions_of(service).any(|version| wanted.takes(version)))
}
