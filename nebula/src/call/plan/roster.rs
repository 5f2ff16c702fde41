//! Builds the *roster* of a call on the calling node: the nodes that should serve the method, live
//! or not. A multicast call takes the total of a majority and the missing nodes from its roster.
//!
//! `cluster::logic::roster` computes the members. This module gathers the inputs, chooses the
//! topology that applies, and caches the result until the cluster changes. A *provider* is a live
//! node that serves the method, and a *voter* is a node that counts towards a majority.
//!
//! Two inputs may have to be fetched from other nodes: the *departures*, which name the members
//! that were lost before this node joined, and the topologies of providers, whose records have only
//! a hash. Building a roster starts these fetches but never waits. The roster is *unsettled* while
//! a fetch may still add members, so a caller can wait until `settles_at` and build it again.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use macula::identity::NodeId;
use nebula_util::sync::Mutex;
use tokio::time::{Instant, timeout_at};

use crate::call::method::CalledMethod;
use crate::call::plan::calling_node::CallingNode;
use crate::call::plan::outgoing::{Choice, OutgoingCall, TargetFilter};
use crate::call::plan::proxy::ProviderQuery;
use crate::call::quorum::fanout::QuorumRule;
use crate::call::reply::NodeRef;
use crate::call::reply::topology_mismatch::TopologyMismatch;
use crate::cluster::logic::conflict::hash_of;
use crate::cluster::logic::roster::{Absences, Roster, RosterInput, changed_voters};
use crate::cluster::peer_topologies::PeerTopology;
use crate::cluster::topology_cell::DeclaredTopology;
use crate::cluster::{Selector, Topology, TopologyHash};
use crate::contract::info::is_internal_service;
use crate::lease::handle::Purpose;

/// The number of selectors per method whose rosters are cached.
const MAX_CACHED: usize = 8;
/// How long a node that has joined waits for the records of the members.
pub(crate) const JOIN_TIMEOUT: Duration = Duration::from_secs(2);
/// How long calls wait for the departures, and for a topology that no majority depends on.
const FETCH_TIMEOUT: Duration = Duration::from_secs(1);

#[derive(Debug)]
pub(crate) struct CallRoster {
    pub(crate) nodes: Roster,
    /// Whether the service resynchronizes, so that its lease says whom a call to all must reach.
    pub(crate) resyncs: bool,
    pub(crate) absences: Arc<Absences>,
    /// This node's topology, or else that of the providers.
    pub(crate) topology: Option<Arc<Topology>>,
    /// Set unless the majorities of all topologies are known to intersect.
    pub(crate) mismatch: Option<TopologyMismatch>,
    /// Since when the topology of some provider is being fetched.
    pub(crate) fetching_since: Option<Instant>,
    /// Since when the departures that other nodes know are being fetched.
    departures_since: Option<Instant>,
    /// The providers, `selector` and `version` are the key of this roster in its `RosterCache`.
    providers: Arc<[NodeRef]>,
    pub(crate) selector: Option<Selector>,
    /// The revision of the cluster, and the hash of this node's topology.
    version: (u64, Option<TopologyHash>),
}

/// The record of a quorum call, so that the tools can tell how many more members may fail.
#[derive(Clone)]
pub(crate) struct QuorumUse {
    pub(crate) method: CalledMethod,
    pub(crate) roster: Arc<CallRoster>,
    pub(crate) threshold: QuorumRule,
    pub(crate) at: Instant,
}

impl fmt::Debug for QuorumUse {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("QuorumUse").field(&self.method.names()).finish()
    }
}

/// The rosters of one method, newest first.
#[derive(Debug, Default)]
pub(crate) struct RosterCache(Mutex<VecDeque<Arc<CallRoster>>>);

impl CallRoster {
    /// Returns the roster for these providers, and starts to fetch what it lacks.
    pub(crate) fn get(
        local_node: &CallingNode,
        call: &OutgoingCall,
        selector: Option<&Selector>,
        providers: &Arc<[NodeRef]>,
    ) -> Arc<Self> {
        // Labels change no roster, so the calls for all of their values share one.
        let selector = selector.map(Selector::without_labels);
        let selector = selector.as_ref();

        let revision = local_node.live.revision();
        let version = (revision, call.topology.as_ref().map(|ours| ours.hash));
        let cache = call.history.as_ref().map(|history| &history.rosters.0);
        let is_current = |roster: &&Arc<Self>| {
            roster.version == version
                && roster.selector.as_ref() == selector
                && (Arc::ptr_eq(&roster.providers, providers) || roster.providers == *providers)
        };
        if let Some(roster) = cache.and_then(|cache| cache.lock().iter().find(is_current).cloned())
        {
            return roster;
        }

        let ours = call.topology.as_deref();
        let (service, method) = call.method.names();
        let roster = Self::new(local_node, service, method, selector, ours, providers, revision);
        let roster = Arc::new(roster);

        if let Some(cache) = cache {
            let mut cache = cache.lock();
            cache.retain(|cached| cached.version == version);
            cache.truncate(MAX_CACHED - 1);
            cache.push_front(Arc::clone(&roster));
        }
        roster
    }

    /// Returns the roster of a unicast call with these candidates, unless the call has chosen its
    /// nodes itself or leaves the cluster.
    pub(crate) fn for_unicast(
        local_node: &CallingNode,
        call: &OutgoingCall,
        candidates: &Arc<[NodeRef]>,
    ) -> Option<Arc<Self>> {
        let applies = matches!(call.targets, TargetFilter::AnyNode | TargetFilter::Selector(_))
            && !matches!(call.choice, Choice::Picked(_))
            && !call.via.is_exclusive()
            && call.method.is_global();
        applies.then(|| {
            let query = ProviderQuery { local_node, call };
            let all = call.is_narrowed().then(|| query.providers(&local_node.mesh.view()));
            Self::get(local_node, call, call.targets.selector(), all.as_ref().unwrap_or(candidates))
        })
    }

    /// Returns the roster of a service with these providers, and starts to fetch what it lacks.
    pub(crate) fn for_service(
        local_node: &CallingNode,
        service: &str,
        selector: &Selector,
        providers: &Arc<[NodeRef]>,
        revision: u64,
    ) -> Self {
        let ours = local_node.current_topology();

        let no_method = "";
        Self::new(
            local_node,
            service,
            no_method,
            Some(&selector.without_labels()),
            ours.as_deref(),
            providers,
            revision,
        )
    }

    /// `ours` is this node's topology. `revision` is that of the cluster, read before the other
    /// inputs.
    fn new(
        local_node: &CallingNode,
        service: &str,
        method: &str,
        call_selector: Option<&Selector>,
        ours: Option<&DeclaredTopology>,
        providers: &Arc<[NodeRef]>,
        revision: u64,
    ) -> Self {
        let CallingNode { mesh, live, .. } = local_node;
        let selector = call_selector.cloned().unwrap_or_else(Selector::any);

        // Read first, so that departures which arrive meanwhile leave this roster unsettled.
        let departures_since =
            (!is_internal_service(service)).then(|| live.request_departures(mesh)).flatten();
        let TopologyComparison { topology, mismatch, fetching_since } =
            compare_topologies(local_node, service, &selector, ours, providers);
        let nodes = local_node.roster(service, providers, &selector, topology.as_deref());

        Self {
            resyncs: nodes.required.is_some()
                || local_node.leases.has(&Purpose::Resync.lease_name(service)),
            absences: Arc::new(Absences::new(service, method, &nodes, topology.is_some())),
            nodes,
            topology,
            mismatch,
            fetching_since,
            departures_since,
            providers: Arc::clone(providers),
            selector: call_selector.cloned(),
            version: (revision, ours.map(|ours| ours.hash)),
        }
    }

    /// Whether the topology of the call lists the node with this name.
    pub(crate) fn declares(&self, name: &str) -> bool {
        self.topology.as_ref().is_some_and(|topology| topology.contains(name))
    }

    /// Whether every member is a provider. Never true on an isolated node if a replica count
    /// defines the total, because the replicas that it sees may be a second set.
    pub(crate) fn is_complete(&self, local_node: &CallingNode) -> bool {
        self.nodes.missing.is_empty() && self.unnamed(local_node) == 0
    }

    /// The number of missing members whose names are unknown. It can be raised to 1 while the
    /// call's topology is being fetched, because that topology may declare another member.
    pub(crate) fn unnamed(&self, local_node: &CallingNode) -> usize {
        let is_pending = self.fetching_since.is_some() && self.topology.is_none();
        self.nodes.unnamed_for(local_node.mesh.is_isolated()).max(is_pending.into())
    }

    /// The time until which any fetch that may add members is worth waiting for.
    pub(crate) fn settles_at(&self) -> Option<Instant> {
        let topology_since = self.fetching_since.filter(|_| self.topology.is_none());
        topology_since.max(self.departures_since).map(|since| since + FETCH_TIMEOUT)
    }

    /// Waits for the next change of an unsettled roster, but not beyond `limit`. Returns `true` if
    /// the cluster has changed in time, so that the roster should be built again.
    async fn wait_to_settle(&self, local_node: &CallingNode, limit: Instant) -> bool {
        let Some(until) = self.settles_at().map(|at| at.min(limit)) else { return false };
        until > Instant::now()
            && timeout_at(until, local_node.live.changed_since(self.version.0)).await.is_ok()
    }
}

impl CallingNode {
    /// The roster of a service with these providers.
    pub(crate) fn roster(
        &self,
        service: &str,
        providers: &[NodeRef],
        selector: &Selector,
        topology: Option<&Topology>,
    ) -> Roster {
        let known = &self.live.known_nodes(&self.mesh, service);
        Roster::new(RosterInput { providers, selector, topology, known })
    }
}

/// Returns the roster of a service, whichever methods its providers have.
pub(crate) async fn settled_roster(
    local_node: &CallingNode,
    service: &str,
    selector: &Selector,
) -> CallRoster {
    let selector = &selector.without_labels();
    let limit = Instant::now() + FETCH_TIMEOUT;
    loop {
        let revision = local_node.live.revision();
        let providers = providers_of(local_node, service, selector).into();
        let roster = CallRoster::for_service(local_node, service, selector, &providers, revision);
        if !roster.wait_to_settle(local_node, limit).await {
            return roster;
        }
    }
}

/// The matching nodes that advertise the service, with whichever methods, sorted by name.
fn providers_of(local_node: &CallingNode, service: &str, selector: &Selector) -> Vec<NodeRef> {
    let view = local_node.mesh.view();
    let records = view.nodes().iter().filter_map(|node| node.record.as_deref()).filter(|record| {
        record.status == macula::directory::NodeStatus::Serving
            && record.services.iter().any(|offered| offered.name == service)
            && selector.matches(&record.name, &record.tags)
    });
    let nodes = records.map(|record| NodeRef { id: record.node, name: (*record.name).into() });
    let mut providers = Vec::from_iter(nodes);
    providers.sort_by(|a, b| (&a.name, a.id).cmp(&(&b.name, b.id)));
    providers
}

/// A topology that some providers have, and this node does not.
struct OtherTopology {
    hash: TopologyHash,
    /// Whether those providers have no vote in the call.
    is_outsider: bool,
    state: PeerTopology,
}

/// The result of `compare_topologies`. The fields mean the same as in `CallRoster`.
struct TopologyComparison {
    topology: Option<Arc<Topology>>,
    mismatch: Option<TopologyMismatch>,
    fetching_since: Option<Instant>,
}

/// Chooses the topology of a call, and compares it with those of all providers of the service.
///
/// A provider may differ by one voter, because its majorities then still intersect with those of this
/// call. Among the topologies of the caller and the voters, the larger one applies.
fn compare_topologies(
    local_node: &CallingNode,
    service: &str,
    selector: &Selector,
    ours: Option<&DeclaredTopology>,
    providers: &[NodeRef],
) -> TopologyComparison {
    let CallingNode { mesh, live, handle, .. } = local_node;
    let view = mesh.view();
    let our_hash = ours.map(|ours| ours.hash);

    let is_declared = |name: &str| {
        ours.is_none_or(|ours| {
            ours.topology.tags_of(name).is_some_and(|tags| selector.matches(name, tags))
        })
    };
    let voters = providers.iter().filter(|node| is_declared(&node.name));
    let voters = BTreeSet::from_iter(voters.map(|node| node.id));

    let mut peers = providers_of(local_node, service, selector);
    peers.retain(|node| node.id != mesh.id());
    let with_hash = |node: NodeRef| hash_of(&view, &node.id).map(|hash| (node, hash));
    let mut peer_hashes = Vec::from_iter(peers.into_iter().filter_map(with_hash));

    // Group the peers by the topology that they hold. The topologies of voters sort first, so that
    // a caller without a topology adopts theirs.
    let mut holders = BTreeMap::<_, Vec<NodeId>>::new();
    for (node, hash) in peer_hashes.iter().filter(|(_, hash)| Some(*hash) != our_hash) {
        let is_outsider = !voters.contains(&node.id);
        holders.entry((is_outsider, *hash)).or_default().push(node.id);
    }
    let others = Vec::from_iter(holders.into_iter().map(|((is_outsider, hash), holders)| {
        let state = live.topologies.get(mesh, handle, hash, holders);
        OtherTopology { hash, is_outsider, state }
    }));
    let mut topology = choose_topology(ours, &others, selector);

    // Find the topologies whose majorities may not intersect with those of the chosen one.
    let mut differing = BTreeSet::new();
    let mut fetching_since = None;
    for OtherTopology { hash, state, .. } in others {
        let differs = match state {
            PeerTopology::Known(other) => {
                topology.as_ref().is_some_and(|chosen| changed_voters(chosen, &other, selector) > 1)
            }
            PeerTopology::Pending(since) => {
                fetching_since = fetching_since.max(Some(since));
                true
            }
        };
        if differs {
            differing.insert(hash);
        }
    }

    // Report only the peers that differ. Without a topology of its own, this node cannot say which
    // side differs, so it then reports all of them.
    if our_hash.is_some() || differing.is_empty() {
        peer_hashes.retain(|(_, hash)| differing.contains(hash));
    }
    let mismatch = TopologyMismatch::compare(our_hash, peer_hashes.into_iter());

    // Drop an adopted topology that declares no matching node, since it is about other nodes.
    topology.take_if(|adopted| our_hash.is_none() && adopted.configured(selector).is_empty());
    TopologyComparison { topology, mismatch, fetching_since }
}

/// Returns this node's topology, or else the first known one of the `others`. A voter's topology
/// that adds exactly one voter replaces it, at most once.
fn choose_topology(
    ours: Option<&DeclaredTopology>,
    others: &[OtherTopology],
    selector: &Selector,
) -> Option<Arc<Topology>> {
    let mut topology = ours.map(|ours| Arc::clone(&ours.topology));
    let mut may_grow = true;
    for OtherTopology { is_outsider, state, .. } in others {
        let PeerTopology::Known(other) = state else { continue };
        let chosen = topology.get_or_insert_with(|| Arc::clone(other));
        let adds_one = || {
            other.configured(selector).len() > chosen.configured(selector).len()
                && changed_voters(chosen, other, selector) == 1
        };
        if may_grow && !is_outsider && adds_one() {
            *chosen = Arc::clone(other);
            may_grow = false;
        }
    }
    topology
}
