//! The snapshot that `doctor` checks and the dashboard shows: the reports of the nodes, combined
//! with the voters, the leaves, the departed nodes and the rosters.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::time::Duration;

use futures_util::{StreamExt as _, stream};
use nebula::extend::NodeExt as _;
use nebula::extend::diagnostics::{ClusterHistory, Departure, IncidentKind};
use nebula::extend::inspect::ServiceRoster;
use nebula::lock::HeldLock;
use nebula::nodes::NodeId;
use nebula::trust::{Revocation, TrustStatus};
use nebula::{Node, Selector};
use nebula_voter::VoterState;
use tokio::time::sleep;

use super::issuers::read_issuers;
use super::rosters::{colocated_majorities, rosters};
use super::{
    ColocatedMajority, LeafList, MAX_CONCURRENT_QUERIES, ReportResponse, omitted_members, query,
    query_all, query_voters, reports, voters_or_departed,
};
use crate::rows::{
    IncidentRow, NamedReport, NodeRow, ServiceRow, VoterRow, incident_rows, node_rows, served_rows,
    service_rows,
};

/// Maximum time for the CLI to learn that a node has left.
const DEPARTURE_PROPAGATION_DELAY: Duration = Duration::from_millis(1500);
/// For how many overloaded services, and for how long, the nodes are asked for their calls in flight.
const MAX_OVERLOADED_SERVICES: usize = 4;
const IN_FLIGHT_TIMEOUT: Duration = Duration::from_secs(1);
/// An overload is over if no call was rejected for this long.
const OVERLOAD_WINDOW_MS: u64 = 6000;

/// For a service and one of its providers, the calling nodes with their calls in flight.
pub(crate) type CallsInFlight = BTreeMap<(String, String), Vec<(String, u32)>>;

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

        let view = node.membership().view();
        let records = view.nodes().iter().filter_map(|node| node.record.as_ref());
        let topology_count =
            BTreeSet::from_iter(records.filter_map(|record| record.topology)).len();
        let nodes = node_rows(node, &history.departures);
        let snapshot = Self::new(nodes, served_rows(node), responses, history, voters);

        let cli = Some(CliTrust {
            id: node.id(),
            status: node.trust().status(),
            revocations: node.trust().revocations(),
            private_revocations: node.trust().private_revocations(),
            omitted: omitted_members(node),
            issuers: BTreeMap::new(),
        });

        // The listing fails only if there is no hub.
        let leaves = leaves.unwrap_or_default().with_lost_hubs(&snapshot.departures);
        let services = snapshot.services.iter().map(|row| &*row.service).collect();
        let reports = snapshot.reports();
        let rosters = rosters(node, services, &reports).await;
        let colocated = colocated_majorities(node, &rosters, &reports);
        let in_flight = calls_in_flight(node, &snapshot).await;

        Self { leaves, locks, rosters, colocated, topology_count, cli, in_flight, ..snapshot }
    }

    /// The reports of the nodes that have responded.
    pub(crate) fn reports(&self) -> Vec<NamedReport<'_>> {
        reports(&self.responses)
    }

    pub(crate) fn live_nodes(&self) -> impl Iterator<Item = &NodeRow> + Clone {
        self.nodes.iter().filter(|node| node.is_live())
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
                let view = node.diagnostics().route_view(caller.id, service, method, None).await;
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
