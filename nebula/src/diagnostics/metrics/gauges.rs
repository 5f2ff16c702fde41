//! Exports the state of the node, its connections and its quorums.

use std::collections::BTreeMap;
use std::time::{Duration, SystemTime};

use macula::{IncidentKind, Mesh, Transport};
use metrics::{Counter, Gauge, Unit, counter, describe_counter, describe_gauge, gauge};

use super::{Level, Levels};
use crate::cluster::Nodes;
use crate::cluster::live::LiveCluster;
use crate::diagnostics::quorums::machine_with_majority;
use crate::node::report::QuorumReport;
use crate::serve::slot::ServiceSlots;

/// How long an incident counts as a warning after its last occurrence.
const WARNING_WINDOW: Duration = Duration::from_secs(60);

const SERVICE_GAUGES: [&str; 2] = ["nebula_calls_here", "nebula_calls_queued"];
const QUORUM_GAUGES: [&str; 6] = [
    "nebula_quorum_members",
    "nebula_quorum_live",
    "nebula_quorum_required",
    "nebula_quorum_tolerance",
    "nebula_quorum_surplus",
    "nebula_quorum_colocated",
];

/// The metrics that are updated every second.
pub(crate) struct PeriodicNodeMetrics {
    node: String,
    members: Level,
    connections: Level,
    links: [(Transport, Level); 2],
    link_failures: Counter,
    lost_nodes: Level,
    crash_loops: Level,
    unreachable: Level,
    /// Registered only on a node with a certificate.
    certificate_expiry: Option<Level>,
    warnings: Vec<(IncidentKind, Level)>,
    /// Sent bytes and messages, by kind.
    sent: [[Counter; 2]; 3],
    dials: Counter,
    /// Rejected calls, by reason.
    rejected_calls: BTreeMap<&'static str, Counter>,
    services: Levels<&'static str, 2>,
    quorums: Levels<String, 6>,
}

impl PeriodicNodeMetrics {
    /// Registers the metrics with the installed recorder.
    pub(crate) fn new(node: &str) -> Self {
        describe();
        let sent = ["membership", "directory", "facts"].map(|kind| {
            ["nebula_gossip_bytes_total", "nebula_gossip_messages_total"]
                .map(|name| counter!(name, "node" => node.to_owned(), "kind" => kind))
        });
        let kinds = IncidentKind::ALL.iter().filter(|kind| **kind != IncidentKind::Other);
        let warnings = kinds
            .filter(|kind| kind.is_warning())
            .map(|kind| (*kind, Level(labelled("nebula_warnings", node, "kind", kind.name()))));

        Self {
            warnings: warnings.collect(),
            lost_nodes: level("nebula_nodes_lost", node),
            crash_loops: level("nebula_nodes_crash_looping", node),
            unreachable: level("nebula_peers_unreachable", node),
            members: level("nebula_members", node),
            connections: level("nebula_connections", node),
            links: [Transport::Tcp, Transport::Unix].map(|kind| {
                (kind, Level(labelled("nebula_links", node, "transport", kind.name())))
            }),
            link_failures: counter!("nebula_link_failures_total", "node" => node.to_owned()),
            dials: counter!("nebula_dials_total", "node" => node.to_owned()),
            certificate_expiry: None,
            rejected_calls: BTreeMap::new(),
            services: Levels::new(),
            quorums: Levels::new(),
            sent,
            node: node.to_owned(),
        }
    }

    pub(crate) fn refresh(&mut self, mesh: &Mesh, slots: &ServiceSlots, live: &LiveCluster) {
        let node = &*self.node;
        let view = mesh.view();
        self.members.set(view.nodes().len());
        self.unreachable
            .set(view.nodes().iter().filter(|peer| mesh.peer(&peer.id).suspect).count());
        self.lost_nodes.set(if mesh.is_hidden() {
            0
        } else {
            live.departures.lock().missing_count()
        });

        if let Some(expires) = mesh.certificate_expiry() {
            let seconds = match expires.duration_since(SystemTime::now()) {
                Ok(left) => left.as_secs_f64(),
                Err(expired) => -expired.duration().as_secs_f64(),
            };
            let register = || level("nebula_certificate_expiry_seconds", node);
            self.certificate_expiry.get_or_insert_with(register).0.set(seconds);
        }

        let incidents = mesh.incidents();
        let recent = incidents.iter().take_while(|incident| incident.last < WARNING_WINDOW);
        for (kind, level) in &self.warnings {
            level.set(recent.clone().filter(|incident| incident.kind == *kind).count());
        }
        self.crash_loops.set(incidents.iter().filter(|incident| incident.is_crash_loop()).count());

        let traffic = mesh.traffic();
        let kinds = [traffic.membership, traffic.directory, traffic.facts];
        for ([bytes, messages], sent) in self.sent.iter().zip(kinds) {
            bytes.absolute(sent.bytes);
            messages.absolute(sent.messages);
        }
        self.dials.absolute(traffic.dials);
        self.link_failures.absolute(traffic.link_failures);
        self.connections.set(mesh.connections());
        for (transport, level) in &self.links {
            level.set(mesh.connections_on(*transport));
        }

        for (reason, count) in mesh.refused_calls() {
            let register = || counter!("nebula_calls_refused_total", "node" => node.to_owned(), "reason" => reason);
            self.rejected_calls.entry(reason).or_insert_with(register).absolute(count);
        }
        let loads = slots.all().into_iter().map(|served| {
            (served.info().service_name(), [served.load() as f64, served.queued() as f64])
        });
        self.services.replace(loads, |service| {
            SERVICE_GAUGES.map(|name| labelled(name, node, "service", service))
        });
    }

    /// `quorums` has the least tolerance first.
    pub(crate) fn set_quorums(&mut self, quorums: &[QuorumReport], nodes: &Nodes) {
        let readings = quorums.iter().map(|quorum| {
            let machine =
                machine_with_majority(nodes, &quorum.live_names, quorum.required, quorum.members);
            let values = [
                quorum.members as f64,
                quorum.live as f64,
                quorum.required as f64,
                quorum.tolerance() as f64,
                quorum.surplus as f64,
                machine.is_some().into(),
            ];
            (quorum.service.clone(), values)
        });
        self.quorums.replace(readings, |service| {
            QUORUM_GAUGES.map(|name| labelled(name, &self.node, "service", service))
        });
    }
}

fn level(name: &'static str, node: &str) -> Level {
    Level(gauge!(name, "node" => node.to_owned()))
}

fn labelled(name: &'static str, node: &str, label: &'static str, value: &str) -> Gauge {
    gauge!(name, &[("node", node.to_owned()), (label, value.to_owned())])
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
