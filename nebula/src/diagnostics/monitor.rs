//! Feeds node and cluster state into the node's history and metrics.
//!
//! The node's refresh loop (`cluster/live/refresh.rs`) calls the monitor at two points:
//!
//! - `on_sample`, once a second or less often on an idle leaf. The monitor completes the *sample*,
//!   the load statistics that the node shares with its peers, and does the periodic upkeep of the
//!   routers and the work log.
//! - `on_refresh`, with each new snapshot of the cluster.

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use macula::directory::View;
use macula::rpc::CallCounts;
use macula::{IncidentKind, Mesh};
use tokio::time::Instant;

#[cfg(feature = "metrics")]
use super::metrics::Exporters;
use super::service::NodeCell;
use crate::call::plan::proxy::Proxies;
use crate::call::routing::router::Routers;
use crate::cluster::departures::recorder::DepartureRecorder;
use crate::cluster::live::{ClusterObserver, LiveCluster};
use crate::cluster::logic::rejoin::{RejoinDetector, STALL_LIMIT};
use crate::cluster::{Nodes, Runtime};
use crate::contract::info::is_internal_service;
use crate::node::Node;
use crate::node::exclusion::Exclusion;
use crate::node::history::NodeHistory;
use crate::observe::WorkLog;
use crate::observe::logic::series::WINDOW;
use crate::serve::events::{NodeEvent, ServiceEventBus};
use crate::serve::served::ServedService;
use crate::serve::slot::ServiceSlots;

/// A window of the work log may close this much early. Otherwise a window that began at a late
/// sample would not be due at its last sample, and would last until the one after that.
const TICK_TOLERANCE: Duration = Duration::from_millis(500);
/// Replaces `STALL_LIMIT` on a proxied node. While idle, it is refreshed only every five seconds,
/// which must not count as a stall of its process.
const PROXIED_STALL_LIMIT: Duration = Duration::from_secs(8);

/// The parts of a node that its monitor reads and updates.
pub(crate) struct MonitoredParts {
    pub(crate) node: NodeCell,
    pub(crate) live: Arc<LiveCluster>,
    pub(crate) history: Arc<NodeHistory>,
    pub(crate) events: Arc<ServiceEventBus>,
    pub(crate) slots: Arc<ServiceSlots>,
    pub(crate) routers: Arc<Routers>,
    pub(crate) proxies: Proxies,
    pub(crate) work: Arc<WorkLog>,
}

/// Watches one node as long as it runs.
pub(crate) struct NodeMonitor {
    parts: MonitoredParts,
    /// The time of the last sample.
    sampled_at: Instant,
    /// The total of the calls that this node had served for other nodes at `sampled_at`.
    remote_calls: CallCounts,
    /// Whether a proxy had cached lookups at the last sample.
    has_lookups: bool,
    /// When the current window of the work log's meters began.
    window_start: Instant,
    /// The services and methods that had an adaptive limit at the last sample.
    limited_methods: BTreeSet<(&'static str, &'static str)>,
    departures: DepartureRecorder,
    exclusion: Exclusion,
    /// Decides when [`NodeEvent::Rejoined`] is broadcast.
    rejoins: RejoinDetector,
    #[cfg(feature = "metrics")]
    metrics: Exporters,
}

impl NodeMonitor {
    pub(crate) fn new(mesh: &Mesh, key_file: Option<&Path>, parts: MonitoredParts) -> Self {
        let stall_limit = if parts.live.is_proxied() { PROXIED_STALL_LIMIT } else { STALL_LIMIT };
        let source = super::contract::method("departures");
        Self {
            departures: DepartureRecorder::start(Arc::clone(&parts.live), mesh, key_file, source),
            parts,
            sampled_at: Instant::now(),
            remote_calls: CallCounts::default(),
            has_lookups: false,
            window_start: Instant::now(),
            limited_methods: BTreeSet::new(),
            exclusion: Exclusion::default(),
            rejoins: RejoinDetector::new(mesh.id(), stall_limit, Instant::now()),
            #[cfg(feature = "metrics")]
            metrics: Exporters::new(mesh.name()),
        }
    }

    /// The node, once it has started.
    fn node(&self) -> Option<Node> {
        self.parts.node.get()?()
    }

    /// Adds the sample to the history, and fills in the fields that it carries for other nodes.
    fn record_sample(&mut self, mesh: &Mesh, sample: &mut Runtime) {
        let history = &self.parts.history;
        let uptime = self.parts.live.started_at.elapsed();
        history.metrics.lock().add(sample, mesh.view().nodes().len(), uptime);
        sample.is_drained = history.is_drained();
        sample.departures_digest = self.departures.digest();

        if let Some(node) = self.node() {
            self.exclusion.update(&node);
            record_local_incidents(&node);
            self.departures.repair(mesh);
        }
    }

    fn application_services(&self) -> impl Iterator<Item = Arc<ServedService>> + use<> {
        let services = self.parts.slots.all().into_iter();
        services.filter(|served| !is_internal_service(served.info().service_name()))
    }

    /// Adds the calls since the last sample to the history's totals, and their rates to `sample`.
    ///
    /// The calls that this node has served are counted in three places, which are summed here. The
    /// mesh counts the remote calls, each method's meter counts those of them that returned an
    /// error, and the call table counts the local calls.
    fn sample_calls(&mut self, mesh: &Mesh, sample: &mut Runtime) {
        let now = Instant::now();

        // Start with the remote calls.
        let remote = mesh.all_served_calls(|service| !is_internal_service(service));
        let seconds = now.duration_since(self.sampled_at).as_secs_f64().max(0.1);
        let before = &self.remote_calls;
        // The total falls when a service is removed.
        let mut calls =
            if remote.ended < before.ended { CallCounts::default() } else { remote.since(before) };
        self.sampled_at = now;
        self.remote_calls = remote;

        // Add their method errors.
        let table = &self.parts.work.calls;
        for served in self.application_services() {
            let service = served.info().service_name();
            for info in served.info().methods() {
                let meter = served.activity().get(info.position());
                let mut counts = CallCounts::default();
                counts.errors = meter.map_or(0, |meter| meter.take_remote_errors());
                calls.errors += counts.errors;
                table.add_served(service, info.method_name(), &counts);
            }
        }
        #[cfg(feature = "metrics")]
        self.metrics.methods.set_running(self.application_services(), now);

        // Add the local calls. The table also has the outcomes of all outgoing calls.
        table.flush(now, |_service, _method, flushed| {
            let [_successes, _method_errors, failures] = flushed.outcomes;
            self.parts.history.metrics.lock().failures += failures;
            calls.add(&flushed.local);
            #[cfg(feature = "metrics")]
            self.metrics.methods.add_outgoing(_service, _method, flushed.outcomes);
        });

        // Forget the removed services, and start the table's next window if it is due.
        table.retain_served(|service| self.parts.slots.served(service).is_some());
        table.rotate(now, || mesh.served_calls());

        // The cast saturates.
        let per_second = |count: u64| (count as f64 / seconds).ceil() as u32;
        sample.calls_per_second = per_second(calls.ended);
        sample.failed_per_second = per_second(calls.failed);
        sample.errors_per_second = per_second(calls.errors);
        sample.latency_p50 = calls.percentile(50);
        sample.latency_p99 = calls.percentile(99);
    }

    /// Ticks the meters, and closes their window when it is due.
    fn advance_work(&mut self, mesh: &Mesh) {
        self.parts.work.meters().iter().for_each(|meter| meter.tick());
        if self.window_start.elapsed() < WINDOW - TICK_TOLERANCE {
            return;
        }

        // The mesh counts the calls, so the meters get its totals before their window closes.
        self.window_start = Instant::now();
        for calls in self.parts.work.calls.served_totals(mesh.served_calls()) {
            if calls.counts.ended + calls.counts.refused > 0
                && !is_internal_service(&calls.service)
                && let Some(served) = self.parts.slots.served(&calls.service)
                && let Some(method) =
                    served.info().methods().iter().find(|info| info.method_name() == calls.method)
            {
                served.meter(method.position()).set_call_totals(calls.counts);
            }
        }

        let failures = self.parts.work.close_window(Instant::now());
        self.parts.history.metrics.lock().failures += failures;

        #[cfg(feature = "metrics")]
        if let Some(node) = self.node() {
            self.metrics.node.set_quorums(&super::quorums::quorums(&node), &node.nodes());
        }
        #[cfg(feature = "metrics")]
        self.metrics.work.refresh(&self.parts.work, Instant::now());
    }

    /// Logs the adaptive limits that were set or removed since the last sample.
    fn log_limits(&mut self) {
        // The methods that are still in this set after the loop have lost their limit.
        let mut previously_limited = std::mem::take(&mut self.limited_methods);

        for served in self.parts.slots.all() {
            for info in served.info().methods() {
                // This also expires the slowness and the limit of a method that gets no calls.
                if !served.is_congested(info.position()) {
                    continue;
                }
                let gate = served.gate(info.position());
                let Some(limit) = gate.adaptive_limit(info.wire_id()) else { continue };
                let service = served.info().service_name();
                let method = info.method_name();

                self.limited_methods.insert((service, method));
                if !previously_limited.remove(&(service, method)) {
                    tracing::warn!(
                        target: "nebula::overload",
                        service, method, limit,
                        "calls are missing their deadlines; limiting the method's concurrency"
                    );
                }
            }
        }

        for (service, method) in previously_limited {
            tracing::info!(target: "nebula::overload", service, method, "adaptive concurrency limit removed");
        }
    }
}

impl ClusterObserver for NodeMonitor {
    fn on_sample(&mut self, mesh: &Mesh, sample: &mut Runtime) {
        self.sample_calls(mesh, sample);

        // Only the mesh counts calls of internal services, and only the services count local calls.
        let load: usize = self.application_services().map(|served| served.load()).sum();
        sample.in_flight = sample.in_flight.max(u32::try_from(load).unwrap_or(u32::MAX));
        let queued: usize = self.parts.slots.all().iter().map(|served| served.queued()).sum();
        sample.queued = u32::try_from(queued).unwrap_or(u32::MAX);

        let links = |transport| u8::try_from(mesh.connections_on(transport)).unwrap_or(u8::MAX);
        sample.tcp_links = links(macula::Transport::Tcp);
        sample.unix_links = links(macula::Transport::Unix);

        self.record_sample(mesh, sample);
        self.log_limits();

        // Routers keep their statistics for the nodes that are in the view or behind a proxy.
        let view = mesh.view();
        // `expire` evicts old lookups, and returns the providers to remember if any lookup is left.
        let proxied = Vec::from_iter(self.parts.proxies.iter().filter_map(|proxy| proxy.expire()));
        self.has_lookups = !proxied.is_empty();
        let is_proxied = |node: &_| proxied.iter().any(|nodes| nodes.contains(node));
        self.parts
            .routers
            .tick(Instant::now(), |node| view.node(node).is_some() || is_proxied(node));

        #[cfg(feature = "metrics")]
        {
            self.metrics.node.refresh(mesh, &self.parts.slots, &self.parts.live);
            self.metrics
                .methods
                .set_served(self.parts.work.calls.served_totals(mesh.served_calls()));
        }

        self.advance_work(mesh);
    }

    fn schedule_sample(&mut self, mesh: &Mesh) -> Instant {
        // A member samples every second. A proxied node does so only while it has cached lookups,
        // which means that it makes calls, because their routers need a tick every second.
        if !self.parts.live.is_proxied() || self.has_lookups {
            return mesh.next_second();
        }

        let due = mesh.next_idle_tick();
        self.parts.routers.expect_tick(due);
        due
    }

    fn on_refresh(&mut self, mesh: &Mesh, view: Arc<View>, nodes: Nodes) {
        if self.rejoins.observe(&mesh.view(), Instant::now()) {
            self.parts.events.broadcast(NodeEvent::Rejoined);
        }
        self.parts.proxies.iter().for_each(|proxy| proxy.refresh(mesh));
        self.departures.refresh(mesh, view, nodes);
    }
}

/// Records the incidents of the node's features, and the failures of its services.
fn record_local_incidents(node: &Node) {
    node.features().for_each(|feature| feature.note_incidents(node));
    for service in node.local_services() {
        if let Some(failure) = &service.status().error {
            node.mesh().note_incident(
                IncidentKind::ServiceFailed,
                service.name(),
                &failure.message,
            );
        }
    }
}
