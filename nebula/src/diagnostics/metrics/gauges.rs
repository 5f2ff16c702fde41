//! Exports the state of the node, its connections and its quorums.

use std::collections::BTreeMap;
use std::time::{Duration, SystemTime};

use macula::{IncidentKind, Mesh, Transport};
use metrics::{Counter, Gauge, Unit, counter, describe_counter, describe_gauge, gauge};

use crate::cluster::Nodes;
use crate::cluster::live::LiveCluster;
use crate::diagnostics::quorums::machine_with_majority;
use crate::node::report::QuorumReport;
use crate::serve::slot::ServiceSlots;

/// How long an incident counts as a warning after its last occurrence.
const WARNING_WINDOW: Duration = Duration::from_secs(60);

/// The metrics that are updated every second.
pub(crate) struct PeriodicNodeMetrics {
    node: String,
    members: Gauge,
    connections: Gauge,
    links: [(Transport, Gauge); 2],
    link_failures: Counter,
    lost_nodes: Gauge,
    crash_loops: Gauge,
    unreachable: Gauge,
    /// Registered only on a node with a certificate.
    certificate_expiry: Option<Gauge>,
    warnings: Vec<(IncidentKind, Gauge)>,
    /// Sent bytes and messages, by kind.
    sent: [(Counter, Counter); 3],
    dials: Counter,
    /// Rejected calls, by reason.
    rejected_calls: BTreeMap<&'static str, Counter>,
    /// Gauges of total and queued calls, by service.
    services: BTreeMap<&'static str, (Gauge, Gauge)>,
    /// The gauges `nebula_quorum_*`, by service.
    quorums: BTreeMap<String, [Gauge; 6]>,
}

impl PeriodicNodeMetrics {
    /// Registers the metrics with the installed recorder.
    pub(crate) fn new(node: &str) -> Self {
        describe();
        let node = node.to_owned();
        let sent = ["membership", "directory", "facts"].map(|kind| {
            let bytes =
                counter!("nebula_gossip_bytes_total", "node" => node.clone(), "kind" => kind);
            let messages =
                counter!("nebula_gossip_messages_total", "node" => node.clone(), "kind" => kind);
            (bytes, messages)
        });
        let kinds = IncidentKind::ALL.iter().filter(|kind| **kind != IncidentKind::Other);
        let warnings = kinds.filter(|kind| kind.is_warning()).map(|kind| {
            (*kind, gauge!("nebula_warnings", "node" => node.clone(), "kind" => kind.name()))
        });
        Self {
            warnings: warnings.collect(),
            lost_nodes: gauge!("nebula_nodes_lost", "node" => node.clone()),
            crash_loops: gauge!("nebula_nodes_crash_looping", "node" => node.clone()),
            unreachable: gauge!("nebula_peers_unreachable", "node" => node.clone()),
            members: gauge!("nebula_members", "node" => node.clone()),
            connections: gauge!("nebula_connections", "node" => node.clone()),
            links: [Transport::Tcp, Transport::Unix].map(|kind| {
                (kind, gauge!("nebula_links", "node" => node.clone(), "transport" => kind.name()))
            }),
            link_failures: counter!("nebula_link_failures_total", "node" => node.clone()),
            dials: counter!("nebula_dials_total", "node" => node.clone()),
            certificate_expiry: None,
            rejected_calls: BTreeMap::new(),
            services: BTreeMap::new(),
            quorums: BTreeMap::new(),
            sent,
            node,
        }
    }

    pub(crate) fn refresh(&mut self, mesh: &Mesh, slots: &ServiceSlots, live: &LiveCluster) {
        let lost_nodes = if mesh.is_hidden() { 0 } else { live.departures.lock().missing_count() };
        self.lost_nodes.set(lost_nodes as f64);
        if let Some(expires) = mesh.certificate_expiry() {
            let seconds = match expires.duration_since(SystemTime::now()) {
                Ok(left) => left.as_secs_f64(),
                Err(expired) => -expired.duration().as_secs_f64(),
            };
            let register =
                || gauge!("nebula_certificate_expiry_seconds", "node" => self.node.clone());
            self.certificate_expiry.get_or_insert_with(register).set(seconds);
        }
        let incidents = mesh.incidents();
        let recent = incidents.iter().take_while(|incident| incident.last < WARNING_WINDOW);
        for (kind, gauge) in &self.warnings {
            gauge.set(recent.clone().filter(|incident| incident.kind == *kind).count() as f64);
        }
        self.crash_loops.set(incidents.iter().filter(|it| it.is_crash_loop()).count() as f64);
        let view = mesh.view();
        let unreachable = view.nodes().iter().filter(|node| mesh.peer(&node.id).suspect);
        self.unreachable.set(unreachable.count() as f64);
        self.members.set(view.nodes().len() as f64);
        self.connections.set(mesh.connections() as f64);
        let traffic = mesh.traffic();
        let kinds = [traffic.membership, traffic.directory, traffic.facts];
        for ((bytes, messages), sent) in self.sent.iter().zip(kinds) {
            bytes.absolute(sent.bytes);
            messages.absolute(sent.messages);
        }
        self.dials.absolute(traffic.dials);
        self.link_failures.absolute(traffic.link_failures);
        for (transport, gauge) in &self.links {
            gauge.set(mesh.connections_on(*transport) as f64);
        }
        for (reason, count) in mesh.refused_calls() {
            let node = || self.node.clone();
            let counter = self.rejected_calls.entry(reason).or_insert_with(
                || counter!("nebula_calls_refused_total", "node" => node(), "reason" => reason),
            );
            counter.absolute(count);
        }
        let served = slots.all();
        let calls = served.iter().map(|served| {
            (served.info().service_name(), (served.load() as f64, served.queued() as f64))
        });
        self.set_services(&calls.collect());
    }

    /// `quorums` has the least tolerance first.
    pub(crate) fn set_quorums(&mut self, quorums: &[QuorumReport], nodes: &Nodes) {
        for QuorumReport { service, .. } in quorums {
            self.quorums.entry(service.clone()).or_insert_with(|| {
                let labels = [("node", self.node.clone()), ("service", service.clone())];
                [
                    gauge!("nebula_quorum_members", &labels),
                    gauge!("nebula_quorum_live", &labels),
                    gauge!("nebula_quorum_required", &labels),
                    gauge!("nebula_quorum_tolerance", &labels),
                    gauge!("nebula_quorum_surplus", &labels),
                    gauge!("nebula_quorum_colocated", &labels),
                ]
            });
        }
        for (service, gauges) in &self.quorums {
            let values = quorums.iter().find(|it| it.service == *service).map(|it| {
                let machine =
                    machine_with_majority(nodes, &it.live_names, (it.required, it.members));
                [
                    it.members as f64,
                    it.live as f64,
                    it.required as f64,
                    it.tolerance() as f64,
                    it.surplus as f64,
                    machine.is_some().into(),
                ]
            });
            gauges.iter().zip(values.unwrap_or_default()).for_each(|(gauge, it)| gauge.set(it));
        }
    }

    /// Updates each service's gauges of total and queued calls.
    fn set_services(&mut self, loads: &BTreeMap<&'static str, (f64, f64)>) {
        for service in loads.keys() {
            let node = || self.node.clone();
            self.services.entry(service).or_insert_with(|| {
                let load = gauge!("nebula_calls_here", "node" => node(), "service" => *service);
                let queued = gauge!("nebula_calls_queued", "node" => node(), "service" => *service);
                (load, queued)
            });
        }
        for (service, (load, queued)) in &self.services {
            // A service that was removed has no calls.
            let (calls, queued_calls) = loads.get(service).copied().unwrap_or_default();
            load.set(calls);
            queued.set(queued_calls);
        }
    }
}

/// Sets the gauges to zero when the node has stopped.
impl Drop for PeriodicNodeMetrics {
    fn drop(&mut self) {
        self.members.set(0.0);
        self.connections.set(0.0);
        self.links.iter().for_each(|(_, gauge)| gauge.set(0.0));
        self.lost_nodes.set(0.0);
        self.crash_loops.set(0.0);
        self.unreachable.set(0.0);
        self.certificate_expiry.iter().for_each(|gauge| gauge.set(0.0));
        self.warnings.iter().for_each(|(_, gauge)| gauge.set(0.0));
        self.set_services(&BTreeMap::new());
        self.set_quorums(&[], &Nodes::new(Vec::new()));
    }
}

fn describe() {
    describe_gauge!("nebula_members", "live cluster members known to this node");
    describe_gauge!("nebula_nodes_lost", "nodes lost in the last day that are still expected back");
    describe_gauge!("nebula_nodes_crash_looping", "nodes that keep getting lost and returning");
    describe_gauge!("nebula_peers_unreachable", "live members that this node cannot reach");
    describe_gauge!("nebula_warnings", "incidents on this node in the last minute");
    let expiry = "time until this node's certificate expires";
    describe_gauge!("nebula_certificate_expiry_seconds", Unit::Seconds, expiry);
    describe_gauge!("nebula_connections", "connections to other nodes");
    describe_gauge!("nebula_links", "connections whose calls use a TCP or Unix link");
    describe_counter!("nebula_link_failures_total", "links that failed, so that QUIC took over");
    describe_gauge!("nebula_calls_here", "running and queued calls of a service");
    describe_gauge!("nebula_calls_queued", "queued calls of a service");
    describe_gauge!("nebula_quorum_members", "members that a service's quorum counts");
    describe_gauge!("nebula_quorum_live", "members of a quorum that accept calls");
    describe_gauge!("nebula_quorum_required", "successes that a quorum needs");
    describe_gauge!("nebula_quorum_tolerance", "further members that a quorum can lose");
    describe_gauge!("nebula_quorum_surplus", "running replicas beyond the replica count");
    describe_gauge!("nebula_quorum_colocated", "1 if one machine holds a majority");
    let bytes = "gossip bytes sent";
    describe_counter!("nebula_gossip_bytes_total", Unit::Bytes, bytes);
    describe_counter!("nebula_gossip_messages_total", "gossip messages sent");
    describe_counter!("nebula_dials_total", "outgoing connection attempts");
    describe_counter!("nebula_calls_refused_total", "calls rejected without being executed");
    describe_counter!("nebula_retries_total", "retries after a failed attempt");
    describe_counter!("nebula_hedges_total", "hedged attempts started after a slow attempt");
    describe_counter!("nebula_attempts_failed_total", "remote attempts that got no reply");
}
