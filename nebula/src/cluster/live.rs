//! Maintains a read-optimized view of the cluster: the node snapshot, the callers, and the inputs of
//! rosters.
//!
//! Each node has one `LiveCluster`. Its task `run_refresh_loop` refreshes it whenever the mesh's
//! view changes, and with each sample of this machine. The terms:
//!
//! - The *view* is the mesh's list of live nodes, each with the *record* that the node announces.
//! - The *snapshot* (`Nodes`) adds each node's labels, metrics sample, gauges and load to the view.
//! - The *callers* are the names and tags that handlers see in `Context::caller`.
//! - A *roster* lists the nodes that should serve a service, including lost ones. It needs the
//!   *departures*, a replicated table of the nodes that have left or were lost, which
//!   `departures/` keeps up to date.
//!
//! The child modules add methods: `seen` remembers earlier records, `known` collects the inputs of
//! a roster, and `absent` adds the lost and declared nodes to a snapshot.

mod absent;
mod known;
mod refresh;
mod seen;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use arc_swap::ArcSwap;
use macula::Mesh;
use macula::directory::{NodeRecord, NodeStatus, View};
use macula::identity::NodeId;
use macula::trust::Role;
use nebula_util::collect::CollectMap as _;
use nebula_util::discard::Discard as _;
use nebula_util::sync::Mutex;
use nebula_util::text::Safe;
use tokio::sync::{Notify, watch};
use tokio::time::Instant;

pub(crate) use self::refresh::{ClusterObserver, run_refresh_loop};
use self::seen::SeenNode;
use super::callers::{CallerDirectory, caller};
use super::departures::namesakes::Namesakes;
use super::gauge::GaugeRegistry;
use super::logic::conflict::{ConflictLog, conflicts};
use super::logic::contract_conflict::ContractConflicts;
use super::logic::departures::{Departure, DepartureTable, table_time};
use super::logic::gauges::GaugeValues;
use super::logic::snapshot::NodeIndex;
use super::peer_topologies::PeerTopologies;
use super::{NodeFacts, NodeInfo, Nodes, Runtime};
use crate::cluster::logic::contract_conflict::ContractConflict;
use crate::cluster::logic::snapshot::{Path, path_to};
use crate::contract::context::Caller;
use crate::contract::info::by_name::ContractRegistry;

/// How a node reaches its cluster.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum ClusterAccess {
    /// The node has a view of all members.
    Direct,
    /// The node is no member, and its view has only the member that is its proxy.
    Proxied,
}

/// The known state of the cluster.
#[derive(Debug)]
pub(crate) struct LiveCluster {
    access: ClusterAccess,
    /// When the node started.
    pub(crate) started_at: Instant,
    nodes: ArcSwap<NodeIndex>,
    gauges: GaugeRegistry,
    /// The view at the last refresh. Locked during a refresh.
    last_refresh: Mutex<LastRefresh>,
    /// Changes with each snapshot.
    #[cfg(feature = "testing")]
    pub(crate) refreshed: tokio::sync::watch::Sender<()>,
    /// Incremented whenever a roster may have changed, and at least every second, so that failed
    /// fetches of topologies are retried.
    revision: watch::Sender<u64>,
    pub(crate) topologies: PeerTopologies,
    /// When this node first had a peer.
    joined_at: OnceLock<Instant>,
    /// Whether this node has had the records of all members at some time since then.
    has_synced: AtomicBool,
    /// What this node remembers of the earlier records of each node name.
    seen: Mutex<BTreeMap<String, SeenNode>>,
    /// The table of departures. Code that needs both locks takes `seen` first.
    pub(crate) departures: Arc<Mutex<DepartureTable>>,
    /// The latest view that the table reflects. A node that is in this view but not in the current
    /// one has departed, and may not be in the table yet.
    pub(crate) recorded_view: ArcSwap<View>,
    pub(super) namesakes: Namesakes,
    /// When a roster first needed the departures that other nodes know.
    departures_needed_at: OnceLock<Instant>,
    has_fetched_departures: AtomicBool,
    /// Wakes the refresh loop early.
    refresh_requested: Notify,
    /// Duplicate names among live nodes that have already been warned about.
    duplicate_names: Mutex<BTreeSet<String>>,
    /// Topology conflicts that have already been warned about.
    conflicts: Mutex<ConflictLog>,
    contract_conflicts: Mutex<ContractConflicts>,
}

/// The view of the cluster at the last refresh.
#[derive(Debug, Default)]
struct LastRefresh {
    view: Arc<View>,
    /// The callers, each with the record that it was made from.
    callers: BTreeMap<NodeId, (Arc<NodeRecord>, Arc<Caller>)>,
}

impl LiveCluster {
    pub(crate) fn new(access: ClusterAccess) -> Self {
        let revision = watch::Sender::new(0);
        Self {
            access,
            started_at: Instant::now(),
            topologies: PeerTopologies::new(revision.clone()),
            revision,
            joined_at: OnceLock::new(),
            has_synced: AtomicBool::new(false),
            nodes: ArcSwap::new(Nodes::new(Vec::new()).0),
            gauges: GaugeRegistry::default(),
            last_refresh: Mutex::default(),
            #[cfg(feature = "testing")]
            refreshed: tokio::sync::watch::Sender::new(()),
            seen: Mutex::default(),
            departures: Arc::default(),
            recorded_view: ArcSwap::default(),
            namesakes: Namesakes::default(),
            departures_needed_at: OnceLock::new(),
            has_fetched_departures: AtomicBool::new(false),
            refresh_requested: Notify::new(),
            duplicate_names: Mutex::default(),
            conflicts: Mutex::default(),
            contract_conflicts: Mutex::default(),
        }
    }

    pub(crate) fn is_proxied(&self) -> bool {
        self.access == ClusterAccess::Proxied
    }

    /// The newest snapshot.
    #[inline]
    pub(crate) fn nodes(&self) -> Nodes {
        Nodes(self.nodes.load_full())
    }

    /// Reads one node of the newest snapshot, which is cheaper than taking the snapshot.
    #[inline]
    pub(crate) fn read_node<T>(&self, id: NodeId, read: impl FnOnce(&NodeInfo) -> T) -> Option<T> {
        self.nodes.load().get(id).map(read)
    }

    pub(crate) fn gauges(&self) -> &GaugeRegistry {
        &self.gauges
    }

    pub(crate) fn revision(&self) -> u64 {
        *self.revision.borrow()
    }

    /// Waits until the revision differs from this one.
    pub(crate) async fn changed_since(&self, revision: u64) {
        self.revision
            .subscribe()
            .wait_for(|latest| *latest != revision)
            .await
            .discard("the sender outlives this wait");
    }

    pub(crate) fn joined_at(&self) -> Option<Instant> {
        self.joined_at.get().copied()
    }

    /// Whether this node's own join is complete. Other nodes that join later do not change that.
    pub(crate) fn has_synced(&self, mesh: &Mesh) -> bool {
        self.has_synced.load(Relaxed) || mesh.with_view(|view| mesh.is_synced(view))
    }

    /// Whether a roster needs the departures that other nodes know. Members would deny the request
    /// of a leaf.
    pub(crate) fn needs_departures(&self, mesh: &Mesh) -> bool {
        let is_leaf =
            || mesh.certificate(&mesh.id()).is_some_and(|cert| cert.id.role == Role::Leaf);
        self.departures_needed_at.get().is_some() && !is_leaf()
    }

    /// Requests the departures that other nodes know. The first request wakes the refresh loop,
    /// whose observer fetches them.
    ///
    /// Returns the time of that first request, or `None` if there is nothing to wait for: they have
    /// arrived, there is no node to ask, or this node is a leaf.
    pub(crate) fn request_departures(&self, mesh: &Mesh) -> Option<Instant> {
        let has_peers = || mesh.view().nodes().iter().any(|node| node.id != mesh.id());
        if self.has_fetched_departures.load(Relaxed) || !has_peers() {
            return None;
        }

        let since = *self.departures_needed_at.get_or_init(|| {
            self.refresh_requested.notify_one();
            Instant::now()
        });
        self.needs_departures(mesh).then_some(since)
    }

    pub(crate) fn mark_departures_fetched(&self) {
        self.has_fetched_departures.store(true, Relaxed);
        self.note_change();
    }

    /// Increments the revision, which invalidates the cached rosters and wakes `changed_since`.
    pub(crate) fn note_change(&self) {
        self.revision.send_modify(|revision| *revision += 1);
    }

    /// The current time on the clock of the table of departures.
    pub(crate) fn table_time(&self) -> Duration {
        table_time(self.started_at.elapsed())
    }

    /// All departures, including the expired ones, for a peer or for the file.
    pub(crate) fn all_departures(&self) -> Vec<Departure> {
        self.departures.lock().read_with_expired(self.table_time())
    }

    pub(crate) fn merge_departures(&self, departures: Vec<Departure>) {
        self.departures.lock().merge(departures, self.table_time());
        self.note_change();
    }

    /// Removes a lost node from all rosters that neither declare nor name it. Returns whether this
    /// node knows of its departure.
    pub(crate) fn forget(&self, name: &str) -> bool {
        let is_known = self.departures.lock().forget(name);
        self.note_change();
        is_known
    }

    /// Replaces the snapshot, and returns it with the view that it was made from.
    pub(crate) fn take_snapshot(&self, mesh: &Mesh) -> (Arc<View>, Nodes) {
        // Concurrent callers must not store their snapshots out of order.
        let _guard = self.last_refresh.lock();

        let view = mesh.view();
        let load_reports = mesh.facts(view.nodes().iter().map(|node| node.id));
        let gauges = mesh.broadcast_facts(view.nodes().iter().map(|node| node.id));
        let nodes = view.nodes().iter().zip(load_reports).zip(gauges).filter_map(
            |((node, load_report), gauges)| {
                let gauges = gauges.map(|(bytes, age)| GaugeValues::decode(&bytes, age));
                let facts = node_facts(mesh, node.record.as_ref()?, load_report);
                Some(NodeInfo::new(NodeFacts { gauges: gauges.unwrap_or_default(), ..facts }))
            },
        );

        let nodes = Nodes::new(nodes.collect());
        self.nodes.store(Arc::clone(&nodes.0));
        (view, nodes)
    }

    /// Updates the state from the current view of the mesh, and returns the new snapshot.
    pub(crate) fn refresh(&self, mesh: &Mesh, callers: &CallerDirectory) -> (Arc<View>, Nodes) {
        let has_joined = mesh.has_joined() && !mesh.is_standalone();
        let (view, nodes) = self.take_snapshot(mesh);

        if has_joined && view.nodes().len() > 1 {
            self.joined_at.get_or_init(Instant::now);
            if view.is_complete() && !self.has_synced.load(Relaxed) {
                // Once `has_synced` is set, `record_providers` takes each new node for one that has
                // just joined. These members were there before, so they are recorded first.
                self.record_providers(mesh, &view);
                self.has_synced.store(true, Relaxed);
            }
        }

        self.note_change();
        #[cfg(feature = "testing")]
        self.refreshed.send_replace(());

        let mut last_refresh = self.last_refresh.lock();
        if Arc::ptr_eq(&last_refresh.view, &view) {
            // Only samples and final records of departed nodes can be new.
            self.release_departed(&mut self.seen.lock(), mesh, &view);
            return (view, nodes);
        }

        self.record_providers(mesh, &view);
        self.warn_of_duplicate_names(&view);
        self.warn_of_conflicts(&view, &mesh.id());

        // Rebuild the callers. An unchanged record keeps its `Caller`.
        let previous = std::mem::take(&mut last_refresh.callers);
        let records = view.nodes().iter().filter_map(|node| node.record.clone());
        let cache_entry = |record: Arc<NodeRecord>| {
            let cached =
                previous.get(&record.node).filter(|(cached, _)| Arc::ptr_eq(cached, &record));
            let caller = cached.map_or_else(|| caller(&record), |(_, caller)| caller.clone());
            (record.node, (record, caller))
        };
        last_refresh.callers = records.map(cache_entry).collect_map();
        let current_callers =
            last_refresh.callers.iter().map(|(node, (_, caller))| (*node, caller.clone()));
        callers.store(current_callers.collect_map());

        last_refresh.view = Arc::clone(&view);
        (view, nodes)
    }

    /// Logs a warning when several nodes begin to share a name: a selector matches all of them, and
    /// a vote counts the name once.
    fn warn_of_duplicate_names(&self, view: &View) {
        let mut names = BTreeSet::new();
        let records = view.nodes().iter().filter_map(|node| node.record.as_deref());
        let duplicates: BTreeSet<_> = records
            .filter(|record| !names.insert(record.name.as_str()))
            .map(|record| record.name.clone())
            .collect();

        let mut logged = self.duplicate_names.lock();
        for name in duplicates.difference(&logged) {
            let name = Safe(name);
            tracing::warn!(
                target: "nebula::cluster::live",
                %name,
                "several live nodes share this name; quorums count it once"
            );
        }
        *logged = duplicates;
    }

    /// Logs a warning for each new conflict between the topologies of nodes.
    fn warn_of_conflicts(&self, view: &View, local_id: &NodeId) {
        let found = conflicts(view, local_id);
        let mut logged = self.conflicts.lock();
        // A node that has returned is in the view before its record has arrived.
        let is_serving = |node: &NodeId| {
            let record = view.node(node).and_then(|node| node.record.as_ref());
            record.is_some_and(|record| record.status == NodeStatus::Serving)
        };

        for conflict in logged.take_new(&found, is_serving) {
            tracing::warn!(
                target: "nebula::cluster::live",
                id = %conflict.node.id,
                "{conflict}: majorities may be rejected until the topologies agree; give \
                 all nodes the same topology, at startup or with `Node::reload_topology`"
            );
        }
    }

    /// Returns the service names for which other nodes serve a different contract, and logs new
    /// conflicts.
    pub(crate) fn check_contracts(
        &self,
        mesh: &Mesh,
        contracts: &ContractRegistry,
    ) -> Vec<ContractConflict> {
        let mut tracker = self.contract_conflicts.lock();
        let new = tracker.update(mesh.view(), &mesh.id(), contracts.served_and_called());
        let current = tracker.current().to_vec();
        drop(tracker);

        for conflict in new {
            tracing::warn!(
                target: "nebula::cluster::live",
                node = %Safe(mesh.name()),
                "{conflict}; {}",
                ContractConflict::REMEDY
            );
        }
        current
    }
}

/// The running and queued calls of a remote node, including the `local_in_flight` calls from this
/// node. Other callers' load is taken from the node's last reply, or else from its sample, because
/// a hung node sends no replies.
pub(crate) fn remote_load(
    mesh: &Mesh,
    node: &NodeId,
    local_in_flight: usize,
    sample: Option<&Runtime>,
) -> usize {
    match mesh.reported_foreign_load(node) {
        Some(foreign) => local_in_flight.saturating_add(foreign.into()),
        None => local_in_flight.max(sample.map_or(0, |sample| sample.in_flight as usize)),
    }
}

/// The facts of a node from its record and its `load_report`, which is its last encoded sample and
/// the age of that sample.
pub(crate) fn node_facts(
    mesh: &Mesh,
    record: &NodeRecord,
    load_report: Option<(bytes::Bytes, Duration)>,
) -> NodeFacts {
    let mut facts = NodeFacts::new(record.node, record.name.clone());
    facts.is_self = record.node == mesh.id();
    facts.tags = record.tags.clone();
    let labels = mesh.labels(&record.node);
    facts.awaits_labels = labels.is_none() && record.optional.label_set.is_some();
    facts.labels = labels.unwrap_or_default();
    facts.addr = record.addr();
    facts.needs_relay = record.needs_relay();
    facts.is_relay = record.is_relay();
    facts.draining = record.status != NodeStatus::Serving;
    facts.services = record.services.iter().map(|service| service.name.clone()).collect();

    if let Some((bytes, age)) = load_report {
        facts.runtime = Runtime::decode(&bytes);
        facts.last_seen = Some(age);
    }

    if facts.is_self {
        facts.path = Some(Path::Local);
        facts.load = Some(u16::try_from(mesh.serving()).unwrap_or(u16::MAX));
    } else {
        let peer = mesh.peer(&record.node);
        facts.connected = !peer.suspect;
        let load = || remote_load(mesh, &record.node, peer.in_flight, facts.runtime.as_ref());
        facts.load = peer.connected.then(|| u16::try_from(load()).unwrap_or(u16::MAX));
        facts.path = peer.connected.then(|| path_to(mesh, &record.node));
    }
    facts
}
