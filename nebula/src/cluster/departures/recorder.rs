//! Records the nodes that join and depart.
//!
//! The node calls `repair` every second, and `refresh` with each snapshot of the cluster.
//! Comparing two snapshots yields the nodes that came and went. They are recorded as incidents for
//! operators, and in the table of departures, from which rosters learn of lost members.
//!
//! A node that is gone has either *left* (shut down gracefully) or is *lost*. Its final record,
//! which tells the two apart, may arrive after it has disappeared. Until then, or until
//! `FINAL_RECORD_TIMEOUT`, its departure is *unconfirmed*.

use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use futures_util::FutureExt as _;
use macula::directory::standing::service_hash;
use macula::directory::{NodeRecord, NodeStatus, View};
use macula::identity::NodeId;
use macula::{IncidentKind, Mesh};
use nebula_util::task;
use tokio::sync::watch;

use super::file::{departures_path, persist_departures, read_departures};
use super::sync::DepartureSync;
use crate::cluster::live::LiveCluster;
use crate::cluster::logic::departures::Departure;
use crate::cluster::logic::departures::members::started_services;
use crate::cluster::logic::departures::seats::Seats;
use crate::cluster::{NodeInfo, Nodes};
use crate::contract::info::MethodInfo;

/// How long a stopped node's final record may lag behind the membership event that reports its
/// departure.
const FINAL_RECORD_TIMEOUT: Duration = Duration::from_secs(2);
/// Time allowed for a node with a new name to start the services of the node that it replaces.
const REPLACEMENT_STARTUP_WINDOW: Duration = Duration::from_secs(120);
/// Maximum number of tracked newcomers.
const MAX_NEWCOMERS: usize = 64;

/// Keeps the table of departures of one node up to date.
pub(crate) struct DepartureRecorder {
    live: Arc<LiveCluster>,
    /// The cluster at the last refresh, once this node has joined it.
    last_snapshot: Option<(Arc<View>, Nodes)>,
    /// Nodes that have just disappeared without notice, and when.
    unconfirmed_departures: Vec<(NodeInfo, Duration)>,
    /// Nodes that joined under a previously unknown name, with their join time. Each may turn out
    /// to replace a lost node.
    newcomers: Vec<(NodeId, Duration)>,
    /// Sends the departure table's digest to the task that persists the table.
    digest: watch::Sender<u64>,
    sync: DepartureSync,
    /// Decides when a lost member stops counting towards a replica count.
    seats: Seats,
}

impl DepartureRecorder {
    /// Starts with the departures stored next to the key file, if the node has one. `source` is the
    /// method that returns a peer's departures.
    pub(crate) fn start(
        live: Arc<LiveCluster>,
        mesh: &Mesh,
        key_file: Option<&Path>,
        source: &'static MethodInfo,
    ) -> Self {
        let path = key_file.filter(|_| !mesh.is_hidden()).map(departures_path);
        if let Some(path) = &path {
            live.merge_departures(read_departures(path, SystemTime::now()));
        }

        let (digest, changes) = watch::channel(live.departures.lock().digest_with_expired());
        if let Some(path) = path {
            let persist = persist_departures(path, Arc::clone(&live), mesh.clone(), changes);
            task::spawn(persist.boxed());
        }

        Self {
            sync: DepartureSync::new(Arc::clone(&live), source),
            seats: Seats::default(),
            live,
            last_snapshot: None,
            unconfirmed_departures: Vec::new(),
            newcomers: Vec::new(),
            digest,
        }
    }

    /// The digest of the table, which peers learn from this node's sample.
    pub(crate) fn digest(&self) -> u16 {
        self.sync.digest()
    }

    /// Call every second, for anti-entropy.
    pub(crate) fn repair(&mut self, mesh: &Mesh) {
        self.sync.repair(mesh);
    }

    /// Call with each new snapshot of the cluster, and the view that it was made from.
    pub(crate) fn refresh(&mut self, mesh: &Mesh, view: Arc<View>, nodes: Nodes) {
        // The view of a proxied node says nothing about departures.
        if self.live.is_proxied() || mesh.is_draining() {
            return;
        }

        self.sync.fetch_once(mesh);
        let now = self.live.table_time();
        self.resolve_unconfirmed_departures(mesh, |_, vanished_at| {
            now.saturating_sub(vanished_at) >= FINAL_RECORD_TIMEOUT
        });

        let previous = self.last_snapshot.take();
        // Two snapshots of the same view have the same members.
        if let Some((previous_view, previous_nodes)) = &previous
            && !Arc::ptr_eq(previous_view, &view)
        {
            self.record_departures(mesh, previous_view, previous_nodes, &nodes);
            self.record_arrivals(mesh, previous_nodes, &nodes);
        }

        let revoked = mesh.revoked_members();
        let occupants = self.live.occupants(mesh, now);
        let mut table = self.live.departures.lock();
        table.mark_revoked(&revoked);
        if !Arc::ptr_eq(&self.live.recorded_view.load(), &view) {
            self.live.namesakes.refresh(mesh, &view, &table);
        }

        // A newcomer is tracked until it replaces a lost node, departs, or has run for too long.
        self.newcomers.retain(|(id, joined_at)| {
            if now.saturating_sub(*joined_at) >= REPLACEMENT_STARTUP_WINDOW {
                return false;
            }
            let Some(node) = nodes.get(*id) else { return false };
            let is_replacement = table.mark_replaced_by(&node, *joined_at);
            !is_replacement
        });

        // A departure ends when its node is back, unless that node still has to start a service.
        let mut returned =
            Vec::from_iter(view.nodes().iter().filter_map(|node| node.record.as_deref()));
        returned.retain(|live| table.get(&live.name).is_some_and(|d| !d.is_restarting_as(live)));
        table.prune(returned.iter().map(|record| &*record.name), now);
        table.prune_namesakes(|id| view.node(id).is_some());

        let has_released = table.release_resyncing(|service| serves_freely(&view, service), now);
        let have_seats_changed = self.seats.update(&mut table, &occupants, now);
        if have_seats_changed || has_released {
            self.live.note_change();
        }

        let digest = table.digest_with_expired();
        drop(table);
        self.live.recorded_view.store(Arc::clone(&view));
        self.digest.send_if_modified(|known| std::mem::replace(known, digest) != digest);

        // Nodes that are already present when this node joins are not new arrivals, so the first
        // snapshot is kept only once it has every node of the view.
        if previous.is_some() || (mesh.has_joined() && view.nodes().len() == nodes.len()) {
            self.last_snapshot = Some((view, nodes));
        }
    }

    fn record_departures(&mut self, mesh: &Mesh, view: &View, previous: &Nodes, nodes: &Nodes) {
        let now = self.live.table_time();
        let mut departed = Vec::new();
        for node in previous.iter().filter(|node| nodes.get(node.id()).is_none()) {
            let has_left = has_left(mesh, &node);
            let record = view.node(&node.id()).and_then(|node| node.record.as_deref());
            let membership = record.map(|record| self.live.membership(record)).unwrap_or_default();
            if !record.is_some_and(|record| self.is_failed_restart(record)) {
                let mut departure = Departure { membership, ..Departure::new(&node, has_left) };
                let own_name = self.live.namesakes.name_if_lost(node.name(), node.id());
                departure.name = own_name.filter(|_| !has_left).unwrap_or(departure.name);
                departed.push(departure);
            }
            if has_left {
                record_incident(mesh, IncidentKind::Left, &node);
            } else {
                self.unconfirmed_departures.push((node, now));
            }
        }

        if !departed.is_empty() {
            self.live.departures.lock().merge(departed, now);
        }
    }

    /// Whether a member of a replica group has shut down, and has gone again before it started any
    /// service. Its earlier departure must stay, because only that declares the group's count.
    fn is_failed_restart(&self, record: &NodeRecord) -> bool {
        let table = self.live.departures.lock();
        started_services(record).is_empty()
            && table.get(&record.name).is_some_and(|earlier| earlier.is_restarting_as(record))
    }

    fn record_arrivals(&mut self, mesh: &Mesh, previous: &Nodes, nodes: &Nodes) {
        for node in nodes.iter().filter(|node| previous.get(node.id()).is_none()) {
            // If the node has restarted, its departure must be recorded before its arrival.
            self.resolve_unconfirmed_departures(mesh, |departed, _| departed.name() == node.name());
            record_incident(mesh, IncidentKind::Came, &node);
            self.live.departures.lock().replace_namesake(node.name(), node.id());
            if self.newcomers.len() < MAX_NEWCOMERS
                && !self.live.departures.lock().contains(node.name())
                && previous.by_name(node.name()).is_none()
            {
                self.newcomers.push((node.id(), self.live.table_time()));
            }
        }
    }

    /// Records each unconfirmed departure as `Left` if the final record has arrived, or else as
    /// `Lost` if it `is_overdue`. The others stay unconfirmed.
    fn resolve_unconfirmed_departures(
        &mut self,
        mesh: &Mesh,
        is_overdue: impl Fn(&NodeInfo, Duration) -> bool,
    ) {
        self.unconfirmed_departures.retain(|(node, vanished_at)| {
            if has_left(mesh, node) {
                self.live.departures.lock().mark_graceful(node.name(), node.id());
                record_incident(mesh, IncidentKind::Left, node);
            } else if is_overdue(node, *vanished_at) {
                record_incident(mesh, IncidentKind::Lost, node);
            } else {
                return true;
            }
            false
        });
    }
}

/// Whether a provider serves this resynchronizing service, and has no topology that expects others.
fn serves_freely(view: &View, service: u64) -> bool {
    view.nodes().iter().filter_map(|node| node.record.as_deref()).any(|record| {
        record.topology.is_none()
            && record.resyncs(service)
            && record.services.iter().any(|served| service_hash(&served.name) == service)
    })
}

/// Whether a node that is gone had announced its shutdown.
fn has_left(mesh: &Mesh, node: &NodeInfo) -> bool {
    let last = mesh.record(&node.id());
    node.draining() || last.is_some_and(|record| record.status != NodeStatus::Serving)
}

fn record_incident(mesh: &Mesh, kind: IncidentKind, node: &NodeInfo) {
    // A hidden node records departures only for its own rosters.
    if !mesh.is_hidden() {
        let addr = node.addr().map(|addr| addr.to_string()).unwrap_or_default();
        mesh.note_incident(kind, node.name(), &addr);
    }
}
