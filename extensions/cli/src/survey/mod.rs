//! Collects status reports from all nodes and Raft voters.
//!
//! The CLI joins the cluster as a hidden node, and calls each member for its `NodeReport`. The
//! `query*` functions return those responses. `ClusterSnapshot::take` combines them with the
//! voters, the leaves, the departed nodes and the rosters (the members of each service, as a
//! multicast call counts them) into the snapshot that `doctor` checks.

pub(crate) mod issuers;

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::future::pending;
use std::io::{self, IsTerminal as _};
use std::path::Path;
use std::time::{Duration, SystemTime};

use futures_util::future::join_all;
use futures_util::{StreamExt as _, stream};
use indicatif::{ProgressBar, ProgressDrawTarget, ProgressStyle};
use macula::discard::Discard as _;
use nebula::diagnostics::{
    ClusterHistory, Departure, IncidentKind, NodeReport, is_internal_service,
};
use nebula::extend::inspect::{ServiceRoster, machine_with_majority};
use nebula::lock::HeldLock;
use nebula::nodes::{NodeId, NodeInfo};
use nebula::trust::{Revocation, TrustStatus};
use nebula::{Node, Selector};
use nebula_voter::VoterState;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};

use crate::commands::inspect::leaves::LeafList;
use crate::error::message_without_advice;
use crate::output::{join_limited, note};
use crate::rows::{
    IncidentRow, NamedReport, NodeRow, ServiceRow, VoterRow, incident_rows, node_rows,
    remote_nodes, served_rows, service_rows, voter_rows,
};
use crate::survey::issuers::read_issuers;

/// Maximum number of nodes queried concurrently.
pub(crate) const MAX_CONCURRENT_QUERIES: usize = 32;
/// Minimum number of nodes for showing a progress bar.
const MIN_NODES_FOR_PROGRESS: usize = 32;
/// Maximum time for the CLI to learn that a node has left.
const DEPARTURE_PROPAGATION_DELAY: Duration = Duration::from_millis(1500);
/// Maximum time for the voters to elect a new leader.
const ELECTION_TIMEOUT: Duration = Duration::from_secs(5);
/// How often a live view polls for departed nodes.
const DEPARTURE_POLL_INTERVAL: Duration = Duration::from_secs(2);

/// For how many overloaded services, and for how long, the nodes are asked for their calls in flight.
const MAX_OVERLOADED_SERVICES: usize = 4;
const IN_FLIGHT_TIMEOUT: Duration = Duration::from_secs(1);
/// An overload is over if no call was rejected for this long.
const OVERLOAD_WINDOW_MS: u64 = 6000;

/// For a service and one of its providers, the calling nodes with their calls in flight.
pub(crate) type CallsInFlight = BTreeMap<(String, String), Vec<(String, u32)>>;

/// The outcome of requesting one node's report.
#[derive(Clone, Debug)]
pub(crate) struct ReportResponse {
    pub(crate) id: NodeId,
    pub(crate) name: String,
    /// The report, or why there is none.
    pub(crate) report: Result<NodeReport, String>,
    /// How long the request took.
    pub(crate) elapsed: Duration,
    /// Local wall-clock time at which the response arrived.
    pub(crate) received_at: SystemTime,
}

/// A snapshot of the whole cluster.
#[derive(Debug)]
pub(crate) struct ClusterSnapshot {
    /// Live and departed nodes.
    pub(crate) nodes: Vec<NodeRow>,
    pub(crate) departures: Vec<Departure>,
    /// Whether any node reported the departures.
    pub(crate) has_departure_reports: bool,
    /// One response for each node that was live when the snapshot began.
    pub(crate) responses: Vec<ReportResponse>,
    pub(crate) services: Vec<ServiceRow>,
    pub(crate) rosters: Vec<ServiceRoster>,
    pub(crate) colocated: Vec<ColocatedMajority>,
    pub(crate) incidents: Vec<IncidentRow>,
    pub(crate) voters: Vec<VoterRow>,
    /// The held locks, or why the voters cannot list them.
    pub(crate) locks: Result<Vec<HeldLock>, String>,
    /// The number of distinct topologies.
    pub(crate) topology_count: usize,
    pub(crate) cli: Option<CliTrust>,
    pub(crate) leaves: LeafList,
    /// Only for overloaded services.
    pub(crate) in_flight: CallsInFlight,
}

/// What the CLI's own node proves and accepts, and the revocations that members have sent it.
#[derive(Debug)]
pub(crate) struct CliTrust {
    pub(crate) id: NodeId,
    pub(crate) status: TrustStatus,
    pub(crate) revocations: Vec<Revocation>,
    /// The revocations in the CLI's files that no member has sent it.
    pub(crate) private_revocations: Vec<Revocation>,
    /// See [`omitted_members`].
    pub(crate) omitted: Vec<String>,
    /// The trusted CAs that another trusted CA has issued, each with that issuer.
    pub(crate) issuers: BTreeMap<String, String>,
}

/// A machine that holds a majority of a service.
#[derive(Debug)]
pub(crate) struct ColocatedMajority {
    pub(crate) service: String,
    pub(crate) machine: String,
    pub(crate) is_problem: bool,
}

/// How many times an unresponsive node or voter is queried.
#[derive(Clone, Copy, Eq, PartialEq)]
pub(crate) enum Attempts {
    One,
    Two,
}

impl ClusterSnapshot {
    /// Queries the cluster. A node that does not respond is recorded as such, so this cannot fail.
    pub(crate) async fn take(node: &Node, attempts: Attempts) -> Self {
        let query_nodes = async {
            let mut responses = query_all(node).await;
            if attempts == Attempts::Two
                && responses.iter().any(|response| response.report.is_err())
            {
                // A node that has just left needs no finding, so its departure gets time to arrive.
                sleep(DEPARTURE_PROPAGATION_DELAY).await;
                let unresponsive = responses.extract_if(.., |response| response.report.is_err());
                let to_retry =
                    unresponsive.filter_map(|response| node.nodes().get(response.id)).collect();
                responses.extend(query(node, to_retry).await);
            }
            responses
        };

        let voters_and_locks = async {
            let (voters, locks) = query_voters(node).await;
            let is_unresponsive = |voter: &VoterRow| {
                voter.state == VoterState::Silent && node.nodes().by_name(&voter.name).is_some()
            };
            let has_no_leader = locks.is_err() && VoterRow::no_majority_reason(&voters).is_none();
            if attempts == Attempts::Two && (has_no_leader || voters.iter().any(is_unresponsive)) {
                query_voters(node).await
            } else {
                (voters, locks)
            }
        };

        let (mut responses, (voters, locks), leaves) =
            tokio::join!(query_nodes, voters_and_locks, LeafList::fetch(node, Selector::any()));
        let history = node.cluster().history().await;
        // Drop the responses of nodes that have departed in the meantime.
        responses.retain(|response| node.nodes().get(response.id).is_some());

        let view = node.mesh().view();
        let records = view.nodes().iter().filter_map(|node| node.record.as_ref());
        let topology_count =
            BTreeSet::from_iter(records.filter_map(|record| record.topology)).len();
        let nodes = node_rows(node, &history.departures);
        let snapshot = Self::new(nodes, served_rows(node), responses, history, voters);

        let cli = CliTrust {
            id: node.id(),
            status: node.mesh().trust_status(),
            revocations: node.mesh().revocations(),
            private_revocations: node.mesh().private_revocations(),
            omitted: omitted_members(node),
            issuers: BTreeMap::new(),
        };

        // The listing fails only if there is no hub.
        let leaves = leaves.unwrap_or_default().with_lost_hubs(&snapshot.departures);
        let services = snapshot.services.iter().map(|row| &*row.service).collect();
        let reports = reports(&snapshot.responses);
        let rosters = rosters(node, services, &reports).await;
        let colocated = colocated_majorities(node, &rosters, &reports);
        let in_flight = calls_in_flight(node, &snapshot).await;

        Self {
            leaves,
            locks,
            rosters,
            colocated,
            topology_count,
            cli: Some(cli),
            in_flight,
            ..snapshot
        }
    }

    /// Fills in `CliTrust::issuers` from the CLI's certificate directory.
    pub(crate) fn with_issuers(mut self, certs: Option<&Path>) -> Self {
        if let Some((cli, dir)) = self.cli.as_mut().zip(certs) {
            cli.issuers = read_issuers(dir, &cli.status.authorities).unwrap_or_default();
        }
        self
    }

    /// Builds the parts that need no further queries. `take` fills in the rest.
    pub(crate) fn new(
        nodes: Vec<NodeRow>,
        served: Vec<ServiceRow>,
        responses: Vec<ReportResponse>,
        history: ClusterHistory,
        voters: Vec<VoterRow>,
    ) -> Self {
        let reports = reports(&responses);
        Self {
            services: service_rows(served, &reports, &history.departures),
            incidents: incident_rows(&reports, &history),
            voters: voters_or_departed(voters, &history.departures),
            has_departure_reports: history.witnesses > 0,
            departures: history.departures,
            locks: Ok(Vec::new()),
            rosters: Vec::new(),
            colocated: Vec::new(),
            topology_count: 0,
            cli: None,
            leaves: LeafList::default(),
            in_flight: CallsInFlight::new(),
            nodes,
            responses,
        }
    }
}

/// Describes the members that are missing from all results, because the CLI does not trust them.
fn omitted_members(node: &Node) -> Vec<String> {
    let omitted = node.mesh().omitted_members().into_iter();
    let mut omitted = Vec::from_iter(omitted.map(|(name, error)| format!("{name} ({error})")));
    omitted.sort();
    omitted
}

/// Says which members a command does not see, on stderr.
pub(crate) fn note_omitted_members(node: &Node) {
    let untrusted = omitted_members(node);
    if !untrusted.is_empty() {
        note(&format!(
            "warning: omitting members that the CLI does not trust: {}; see `nebula doctor`",
            join_limited(&untrusted, 3)
        ));
    }
    note_unannounced_members(node);
}

/// Says which members are known only by their addresses, on stderr.
pub(crate) fn note_unannounced_members(node: &Node) {
    let view = node.mesh().view();
    let unknown = view.nodes().iter().filter(|member| member.record.is_none());
    let unknown = Vec::from_iter(unknown.map(|member| member.addr.to_string()));
    if !unknown.is_empty() {
        let addresses = join_limited(&unknown, 3);
        note(&format!("warning: omitting members whose records have not arrived: {addresses}"));
    }
}

/// Finds out who occupies the overloaded services. All nodes are asked as callers, because a server
/// does not record who has opened a stream, but each caller counts its own.
async fn calls_in_flight(node: &Node, snapshot: &ClusterSnapshot) -> CallsInFlight {
    // One overloaded method per service.
    let mut methods = BTreeMap::new();
    for incident in &snapshot.incidents {
        if incident.kind == IncidentKind::Overloaded && incident.last_ms < OVERLOAD_WINDOW_MS {
            methods.extend(incident.subject.rsplit_once('.'));
        }
    }

    let mut queries = Vec::new();
    for (service, method) in methods.into_iter().take(MAX_OVERLOADED_SERVICES) {
        for caller in snapshot.responses.iter().filter(|response| response.report.is_ok()) {
            queries.push(async move {
                let view = node.cluster().route_view(caller.id, service, method, None).await;
                // A caller that does not respond is left out.
                let candidates = view.map(|view| view.candidates).unwrap_or_default();
                (service.to_owned(), caller.name.clone(), candidates)
            });
        }
    }

    let views = stream::iter(queries).buffer_unordered(MAX_CONCURRENT_QUERIES);
    let views: Vec<_> = views.take_until(sleep(IN_FLIGHT_TIMEOUT)).collect().await;

    let mut in_flight = CallsInFlight::new();
    for (service, caller, candidates) in views {
        for provider in candidates.into_iter().filter(|provider| provider.in_flight > 0) {
            let callers = in_flight.entry((service.clone(), provider.name)).or_default();
            callers.push((caller.clone(), provider.in_flight));
        }
    }
    in_flight
        .values_mut()
        .for_each(|callers| callers.sort_by_key(|(_, in_flight)| Reverse(*in_flight)));
    in_flight
}

/// Falls back to departed voters: if no voter is running, the departures are the only evidence that
/// the cluster had voters.
pub(crate) fn voters_or_departed(voters: Vec<VoterRow>, departures: &[Departure]) -> Vec<VoterRow> {
    let departed =
        departures.iter().filter(|departed| departed.was_voter && !departed.is_forgotten);
    if voters.is_empty() {
        departed.map(|departed| VoterRow::missing(&departed.name)).collect()
    } else {
        voters
    }
}

/// The voters, and the held locks or why they cannot be listed.
pub(crate) async fn query_voters(node: &Node) -> (Vec<VoterRow>, Result<Vec<HeldLock>, String>) {
    let voters = voter_rows(node).await;
    if let Some(reason) = VoterRow::no_majority_reason(&voters) {
        return (voters, Err(reason));
    }

    let locks = match timeout(ELECTION_TIMEOUT, node.cluster().held_locks()).await {
        Ok(locks) => locks.map_err(|error| error.to_string()),
        Err(_) => Err("the voters have no leader".to_owned()),
    };
    (voters, locks)
}

/// The successful reports among `responses`.
pub(crate) fn reports(responses: &[ReportResponse]) -> Vec<NamedReport<'_>> {
    responses
        .iter()
        .filter_map(|response| Some((&*response.name, response.report.as_ref().ok()?)))
        .collect()
}

/// The rosters of those of these services that belong to the application, one per replica group.
pub(crate) async fn rosters(
    node: &Node,
    services: BTreeSet<&str>,
    reports: &[NamedReport<'_>],
) -> Vec<ServiceRoster> {
    let (any, services) = (Selector::any(), services.into_iter());
    let services = services.filter(|name| !is_internal_service(name));
    let mut rosters = Vec::new();
    for roster in
        join_all(services.map(|name| nebula::extend::inspect::roster(node, name, &any))).await
    {
        // The roster of all nodes is replaced by narrower ones, if there are selectors for them.
        let mut selectors = Vec::from_iter(roster.groups.iter().map(nebula::nodes::tag));
        // Without the contract's selector, the nodes of all roles in the topology would count.
        if roster.has_topology {
            selectors.extend(contract_scope(reports, &roster.service));
        }

        for selector in &selectors {
            rosters.push(nebula::extend::inspect::roster(node, &roster.service, selector).await);
        }
        if selectors.is_empty() {
            rosters.push(roster);
        }
    }
    rosters
}

/// Whether the majority of a service can matter. The providers of one that resynchronizes are caches,
/// even with a replica count, unless a node has called them by quorum.
pub(crate) fn may_be_quorum(roster: &ServiceRoster, reports: &[NamedReport<'_>]) -> bool {
    let mut called = reports.iter().flat_map(|(_, report)| &report.quorums);
    !roster.resyncs
        || called.any(|quorum| quorum.service == roster.service && quorum.since_call.is_some())
}

/// The nodes that the selectors in the contract of a service match, if it has any.
fn contract_scope(reports: &[NamedReport<'_>], service: &str) -> Option<Selector> {
    let services = reports.iter().flat_map(|(_, report)| &report.services);
    let selectors =
        services.filter(|local| local.name == service).flat_map(|local| local.selectors.values());
    let selectors = BTreeSet::from_iter(selectors).into_iter();
    selectors.filter_map(|text| text.parse::<Selector>().ok()).reduce(|one, other| one | other)
}

/// Finds the machines whose failure would cost a service its majority.
///
/// That can be a problem only if the majority is in use: a caller reports the quorum, or the
/// service declares a replica count. A topology alone does not say so, and gives a notice.
fn colocated_majorities(
    node: &Node,
    rosters: &[ServiceRoster],
    reports: &[NamedReport<'_>],
) -> Vec<ColocatedMajority> {
    let reported = reports.iter().flat_map(|(_, report)| &report.quorums);
    let reported = reported.map(|quorum| {
        let is_in_use = true;
        (&quorum.service, &quorum.live_names, (quorum.required, quorum.members), is_in_use)
    });

    let declared = rosters.iter().filter(|roster| roster.has_count() || roster.has_topology);
    let declared = declared.filter(|roster| may_be_quorum(roster, reports));
    let declared = declared.map(|roster| {
        (&roster.service, &roster.voters, (roster.required(), roster.total), roster.has_count())
    });

    // A service that is both called and declared is reported once per machine.
    let (nodes, mut found) = (node.nodes(), BTreeSet::new());
    Vec::from_iter(reported.chain(declared).filter_map(|(service, members, sizes, is_in_use)| {
        let machine = machine_with_majority(&nodes, members, sizes)?;
        let is_new = found.insert((service, machine.clone()));
        is_new.then(|| ColocatedMajority {
            service: service.clone(),
            machine,
            is_problem: is_in_use,
        })
    }))
}

/// Requests reports from all other nodes.
pub(crate) async fn query_all(node: &Node) -> Vec<ReportResponse> {
    query(node, remote_nodes(node)).await
}

/// Requests reports from `nodes`, with a progress bar on a terminal if there are many. Responses
/// are sorted by name.
pub(crate) async fn query(node: &Node, nodes: Vec<NodeInfo>) -> Vec<ReportResponse> {
    let is_shown = nodes.len() >= MIN_NODES_FOR_PROGRESS && io::stderr().is_terminal();
    let target = if is_shown { ProgressDrawTarget::stderr() } else { ProgressDrawTarget::hidden() };
    let progress = ProgressBar::with_draw_target(Some(nodes.len() as u64), target);
    if let Ok(style) = ProgressStyle::with_template("querying nodes {wide_bar} {pos}/{len}") {
        progress.set_style(style);
    }
    query_with_progress(node, nodes, progress, pending()).await
}

/// Like [`query`], for a view that owns the terminal.
pub(crate) async fn query_quietly(node: &Node, nodes: Vec<NodeInfo>) -> Vec<ReportResponse> {
    query_with_progress(node, nodes, ProgressBar::hidden(), pending()).await
}

/// Like [`query_all`], but omits the nodes that have not responded within the `limit`.
pub(crate) async fn query_within(node: &Node, limit: Duration) -> Vec<ReportResponse> {
    query_with_progress(node, remote_nodes(node), ProgressBar::hidden(), sleep(limit)).await
}

async fn query_with_progress(
    node: &Node,
    nodes: Vec<NodeInfo>,
    progress: ProgressBar,
    stop: impl Future<Output = ()>,
) -> Vec<ReportResponse> {
    let query = |peer: NodeInfo| {
        let progress = &progress;
        async move {
            let id = peer.id();
            let name = peer.name().to_owned();
            let started = Instant::now();
            let report =
                node.cluster().report(id).await.map_err(|error| message_without_advice(&error));
            progress.inc(1);
            ReportResponse {
                id,
                name,
                report,
                elapsed: started.elapsed(),
                received_at: SystemTime::now(),
            }
        }
    };

    let responses = stream::iter(nodes).map(query).buffer_unordered(MAX_CONCURRENT_QUERIES);
    let mut responses: Vec<_> = responses.take_until(stop).collect().await;
    progress.finish_and_clear();
    responses.sort_by(|a, b| (&a.name, a.id).cmp(&(&b.name, b.id)));
    responses
}

/// Keeps the list of departed nodes up to date until all receivers are dropped.
pub(crate) fn watch_departures(node: &Node) -> watch::Receiver<Vec<Departure>> {
    let node = node.clone();
    let (sender, departures) = watch::channel(Vec::new());
    tokio::spawn(async move {
        let mut changes = node.mesh().watch_view();
        while !sender.is_closed() {
            let history = node.cluster().history().await;
            // If no node responded, keep the previous list.
            if history.witnesses > 0 {
                sender.send_replace(history.departures);
            }
            timeout(DEPARTURE_POLL_INTERVAL, changes.changed())
                .await
                .discard("either starts a poll");
            // Debounce: other nodes may learn of a change slightly later, and changes come in
            // bursts.
            sleep(DEPARTURE_POLL_INTERVAL / 8).await;
        }
    });
    departures
}

/// Test fixtures for types that only nebula can construct.
#[cfg(test)]
pub(crate) mod samples {
    use serde_json::{Value, json};

    use super::*;

    pub(crate) fn seconds(seconds: u64) -> Value {
        json!({ "secs": seconds, "nanos": 0 })
    }

    fn with<T: serde::de::DeserializeOwned>(mut value: Value, fields: Value) -> T {
        let Value::Object(fields) = fields else { panic!("no fields: {fields}") };
        value.as_object_mut().unwrap().extend(fields);
        serde_json::from_value(value).unwrap()
    }

    /// The report of an idle node, with `fields` overridden.
    pub(crate) fn report(fields: Value) -> NodeReport {
        let quiet = json!({
            "time": SystemTime::now(), "window": seconds(30), "methods": [], "refused_calls": {},
            "failed_calls": [], "events": [], "refused_peers": [], "incidents": [],
        });
        with(quiet, fields)
    }

    pub(crate) fn response(name: &str, fields: Value) -> ReportResponse {
        let id = NodeId::from_bytes([0; 32]);
        let report = Ok(report(fields));
        ReportResponse {
            id,
            name: name.into(),
            report,
            elapsed: Duration::ZERO,
            received_at: SystemTime::now(),
        }
    }

    /// A node lost on machine `h2` a minute ago, with `fields` overridden.
    pub(crate) fn departure(name: &str, fields: Value) -> Departure {
        let lost = json!({
            "name": name, "id": NodeId::from_bytes([1; 32]), "ago": seconds(60), "has_left": false,
            "addr": "10.0.0.2:9443", "needed_relay": false, "machine": "h2", "tags": [], "services": [],
            "was_relay": false, "was_voter": false, "uptime": seconds(600), "is_forgotten": false,
        });
        with(lost, fields)
    }

    /// An incident that began `first` seconds ago and last occurred `last` seconds ago.
    pub(crate) fn incident(kind: &str, subject: &str, (first, last): (u64, u64)) -> Value {
        json!({
            "kind": kind, "subject": subject, "detail": "why", "first": seconds(first),
            "last": seconds(last), "count": 3,
        })
    }
}
