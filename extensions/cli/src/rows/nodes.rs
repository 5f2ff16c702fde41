//! Rows for live and departed nodes.

use std::collections::BTreeMap;
use std::fmt;
use std::net::SocketAddr;
use std::time::Duration;

use nebula::Node;
use nebula::extend::diagnostics::{Departure, is_internal_service};
use nebula::extend::util::Discard as _;
use nebula::nodes::NodeInfo;
use serde::Serialize;
use tokio::time::{sleep, timeout};

use super::micros;
use crate::output::{age, join_limited, latency, natural_order};

/// How long to wait for the metrics of all nodes.
const METRICS_TIMEOUT: Duration = Duration::from_millis(1500);
const MAX_LABELS_IN_CELL: usize = 2;

/// A node with its latest metrics, which are `None` until they arrive.
#[derive(Clone, Debug, Serialize)]
pub(crate) struct NodeRow {
    pub(crate) name: String,
    pub(crate) id: String,
    pub(crate) state: MemberState,
    /// Why a node is [`MemberState::Left`]. It is no state, because scripts match the states.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(crate) is_revoked: bool,
    /// Whether the node counts as left only because an operator has forgotten it.
    #[serde(skip)]
    pub(crate) is_forgotten: bool,
    pub(crate) tags: Vec<String>,
    /// The values of each label key.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) labels: BTreeMap<String, Vec<String>>,
    pub(crate) services: Vec<String>,
    /// For a node behind a NAT, its private address.
    pub(crate) address: Option<SocketAddr>,
    pub(crate) machine: Option<String>,
    pub(crate) reach: Reachability,
    pub(crate) roles: Vec<ClusterRole>,
    /// Time since the node was lost or left.
    pub(crate) gone_seconds: Option<u64>,
    /// The application's gauges, unless they are stale.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) gauges: BTreeMap<String, f64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) gauges_age_ms: Option<u64>,
    #[serde(flatten)]
    pub(crate) metrics: Option<NodeMetrics>,
}

/// The state of a node, ordered worst first.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd, Serialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum MemberState {
    Lost,
    Silent,
    /// Shutting down.
    Draining,
    /// Taken out of service by an operator.
    Drained,
    Up,
    Left,
}

/// How other nodes initially reach a node.
#[derive(Clone, Copy, Debug, Eq, PartialEq, Serialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Reachability {
    Direct,
    Relayed,
}

/// An infrastructure role of a node.
#[derive(Clone, Copy, Debug, Eq, PartialEq, Serialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum ClusterRole {
    Relay,
    Voter,
}

/// The metrics that a node sends every second.
#[derive(Clone, Debug, Default, Serialize)]
pub(crate) struct NodeMetrics {
    pub(crate) cpu_permille: u16,
    pub(crate) memory_permille: u32,
    pub(crate) process_memory: u64,
    /// Calls that are running or queued on this node.
    pub(crate) running: u32,
    pub(crate) queued: u32,
    pub(crate) calls_per_second: u32,
    pub(crate) failed_per_second: u32,
    pub(crate) errors_per_second: u32,
    pub(crate) p50_us: u64,
    pub(crate) p99_us: u64,
    pub(crate) uptime_seconds: u64,
    pub(crate) version: String,
    pub(crate) tcp_links: u8,
    pub(crate) unix_links: u8,
}

/// All live nodes except this one, sorted by name.
pub(crate) fn remote_nodes(node: &Node) -> Vec<NodeInfo> {
    node.nodes().iter().filter(|other| !other.is_self()).collect()
}

/// Waits briefly for the metrics of all nodes.
pub(crate) async fn wait_for_metrics(node: &Node) {
    let have_metrics = async {
        let is_missing = |other: &NodeInfo| other.connected() && other.runtime().is_none();
        // Polls, because `Node` offers no notification for a new snapshot.
        while remote_nodes(node).is_empty() || remote_nodes(node).iter().any(is_missing) {
            sleep(Duration::from_millis(20)).await;
        }
    };
    timeout(METRICS_TIMEOUT, have_metrics).await.discard("missing metrics stay empty");
}

/// Live and departed nodes, sorted by name.
pub(crate) fn node_rows(node: &Node, departures: &[Departure]) -> Vec<NodeRow> {
    let live = node.nodes();
    let departed = departures.iter().filter(|departed| live.by_name(&departed.name).is_none());
    let mut rows: Vec<_> = remote_nodes(node)
        .iter()
        .map(NodeRow::live)
        .chain(departed.map(NodeRow::departed))
        .collect();
    rows.sort_by(|a, b| natural_order(&a.name, &b.name));
    rows
}

impl NodeRow {
    pub(crate) fn live(node: &NodeInfo) -> Self {
        // The metrics of an unresponsive node are stale.
        let metrics = node.runtime().filter(|_| node.connected()).map(|runtime| NodeMetrics {
            cpu_permille: runtime.cpu_permille,
            memory_permille: runtime.memory_permille().unwrap_or_default(),
            process_memory: runtime.process_memory,
            running: runtime.in_flight,
            queued: runtime.queued,
            calls_per_second: runtime.calls_per_second,
            failed_per_second: runtime.failed_per_second,
            errors_per_second: runtime.errors_per_second,
            p50_us: micros(runtime.latency_p50),
            p99_us: micros(runtime.latency_p99),
            uptime_seconds: runtime.uptime.as_secs(),
            version: runtime.version.to_string(),
            tcp_links: runtime.tcp_links,
            unix_links: runtime.unix_links,
        });

        let mut labels = BTreeMap::<_, Vec<_>>::new();
        for (key, value) in node.labels().iter() {
            labels.entry(key.to_owned()).or_default().push(value.to_owned());
        }

        let is_voter = node.services().any(|name| name == nebula::extend::locks::SERVICE);
        let services = node.services().filter(|name| !is_internal_service(name));
        Self {
            name: node.name().to_owned(),
            id: node.id().to_string(),
            state: match node.runtime() {
                _ if node.draining() => MemberState::Draining,
                _ if !node.connected() => MemberState::Silent,
                Some(runtime) if runtime.is_drained => MemberState::Drained,
                _ => MemberState::Up,
            },
            is_revoked: false,
            is_forgotten: false,
            tags: node.tags().iter().cloned().collect(),
            labels,
            services: services.map(str::to_owned).collect(),
            address: node.addr(),
            machine: node.machine().map(str::to_owned),
            reach: if node.needs_relay() { Reachability::Relayed } else { Reachability::Direct },
            roles: roles(node.is_relay(), is_voter),
            gone_seconds: None,
            gauges: node.gauges().iter().map(|(name, value)| (name.to_owned(), value)).collect(),
            gauges_age_ms: node.gauges().age().map(|age| micros(age) / 1000),
            metrics,
        }
    }

    pub(crate) fn departed(node: &Departure) -> Self {
        Self {
            name: node.name.clone(),
            id: node.id.to_string(),
            // A forgotten node is not expected back.
            state: if node.has_left || node.is_forgotten || node.is_revoked {
                MemberState::Left
            } else {
                MemberState::Lost
            },
            is_revoked: node.is_revoked,
            is_forgotten: node.is_forgotten && !node.has_left,
            tags: node.tags.clone(),
            labels: BTreeMap::new(),
            services: node.services.clone(),
            address: node.addr,
            machine: Some(node.machine.clone()).filter(|name| !name.is_empty()),
            reach: if node.needed_relay { Reachability::Relayed } else { Reachability::Direct },
            roles: roles(node.was_relay, node.was_voter),
            gone_seconds: Some(node.ago.as_secs()),
            gauges: BTreeMap::new(),
            gauges_age_ms: None,
            metrics: None,
        }
    }

    pub(crate) fn is_live(&self) -> bool {
        self.gone_seconds.is_none()
    }

    pub(crate) fn is_relay(&self) -> bool {
        self.roles.contains(&ClusterRole::Relay)
    }

    pub(crate) fn is_relayed(&self) -> bool {
        self.reach == Reachability::Relayed
    }

    /// The cell for the column `heading`, or `-` if unknown.
    pub(crate) fn cell(&self, heading: &str) -> String {
        let metric = self.metric(heading);
        let text = match heading {
            "NODE" => Some(self.name.clone()),
            "STATE" => Some(self.state_text()),
            "ADDRESS" => Some(self.address_text()),
            "MACHINE" => self.machine.clone(),
            "TAGS" => Some(self.tags.join(" ")),
            "LABELS" => Some(join_limited(self.label_clauses(), MAX_LABELS_IN_CELL)),
            "GAUGES" => self.gauges_text(),
            "LINKS" => self.links_text(),
            "VERSION" => self.metrics.as_ref().map(|metrics| metrics.version.clone()),
            "CPU" => metric.map(|permille| format!("{} %", permille / 10)),
            "MEMORY" => metric.map(|bytes| format!("{} MiB", bytes >> 20)),
            "P50" | "P99" => metric.map(latency),
            "UP" => metric.map(age),
            _ => metric.map(|count| count.to_string()),
        };
        text.unwrap_or_else(|| "-".to_owned())
    }

    /// Each label as the selector that matches it.
    pub(crate) fn label_clauses(&self) -> impl Iterator<Item = String> {
        self.labels.iter().flat_map(|(key, values)| {
            values.iter().map(move |value| nebula::nodes::label(key, value).to_string())
        })
    }

    /// `2 tcp, 1 unix`, or `None` without links.
    pub(crate) fn links_text(&self) -> Option<String> {
        let metrics = self.metrics.as_ref()?;
        let links = [(metrics.tcp_links, "tcp"), (metrics.unix_links, "unix")];
        let links = links.iter().filter(|(count, _)| *count > 0);
        let links = Vec::from_iter(links.map(|(count, transport)| format!("{count} {transport}")));
        (!links.is_empty()).then(|| links.join(", "))
    }

    /// The gauges as `name=value`, with their age if it is unusually high.
    fn gauges_text(&self) -> Option<String> {
        let seconds = self.gauges_age_ms? / 1000;
        let gauges = self.gauges.iter().map(|(name, value)| format!("{name}={value}"));
        let age = (seconds >= 5).then(|| format!("({} ago)", age(seconds)));
        Some(Vec::from_iter(gauges.chain(age)).join(" ")).filter(|text| !text.is_empty())
    }

    /// The value for the column `heading`, if the column is numeric and the value is known.
    pub(crate) fn metric(&self, heading: &str) -> Option<u64> {
        let metrics = self.metrics.as_ref()?;
        Some(match heading {
            "CPU" => metrics.cpu_permille.into(),
            // Only reported on Linux.
            "MEMORY" => Some(metrics.process_memory).filter(|bytes| *bytes > 0)?,
            "CALLS/S" => metrics.calls_per_second.into(),
            "FAILED/S" => metrics.failed_per_second.into(),
            "ERRORS/S" => metrics.errors_per_second.into(),
            "P50" => metrics.p50_us,
            "P99" => metrics.p99_us,
            "RUNNING" => metrics.running.into(),
            "QUEUED" => metrics.queued.into(),
            "UP" => metrics.uptime_seconds,
            _ => return None,
        })
    }

    /// `up`, or `lost 3 min ago`.
    pub(crate) fn state_text(&self) -> String {
        match self.gone_seconds {
            Some(seconds) if self.is_revoked => format!("revoked {} ago", age(seconds)),
            Some(seconds) if self.is_forgotten => format!("lost {} ago, forgotten", age(seconds)),
            Some(seconds) => format!("{} {} ago", self.state, age(seconds)),
            None => self.state.to_string(),
        }
    }

    /// `10.0.0.7:9443`, or `192.168.1.2:9443 (relayed)`.
    pub(crate) fn address_text(&self) -> String {
        let address = self.address.map_or_else(|| "-".to_owned(), |address| address.to_string());
        if self.is_relayed() { format!("{address} (relayed)") } else { address }
    }

    /// `10.0.0.7:9443 on h1`
    pub(crate) fn location(&self) -> String {
        match &self.machine {
            Some(machine) => format!("{} on {machine}", self.address_text()),
            None => self.address_text(),
        }
    }

    /// Identifies the node's machine: by host name, falling back to the IP address.
    pub(crate) fn host(&self) -> String {
        match (&self.machine, self.address) {
            (Some(machine), Some(address)) => format!("{machine} ({})", address.ip()),
            (Some(machine), None) => machine.clone(),
            (None, Some(address)) => address.ip().to_string(),
            (None, None) => "a machine behind a NAT".to_owned(),
        }
    }
}

fn roles(is_relay: bool, is_voter: bool) -> Vec<ClusterRole> {
    let roles = [is_relay.then_some(ClusterRole::Relay), is_voter.then_some(ClusterRole::Voter)];
    roles.into_iter().flatten().collect()
}

impl fmt::Display for MemberState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.serialize(f)
    }
}

#[cfg(test)]
impl NodeRow {
    /// A sample node that is up, on a numbered machine.
    pub(crate) fn sample(name: &str, machine: u8) -> Self {
        Self {
            name: name.to_owned(),
            id: name.to_owned(),
            state: MemberState::Up,
            is_revoked: false,
            is_forgotten: false,
            tags: Vec::new(),
            labels: BTreeMap::new(),
            services: Vec::new(),
            address: Some(([10, 0, 0, machine], 9443).into()),
            machine: Some(format!("h{machine}")),
            reach: Reachability::Direct,
            roles: Vec::new(),
            gauges: BTreeMap::new(),
            gauges_age_ms: None,
            gone_seconds: None,
            metrics: Some(NodeMetrics { version: "0.2.0".into(), ..NodeMetrics::default() }),
        }
    }
}
