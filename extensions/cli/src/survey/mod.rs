//! Collects status reports from all nodes and Raft voters.
//!
//! The CLI joins the cluster as a hidden node, and calls each member for its `NodeReport`. The
//! `query*` functions return those responses, and [`ClusterSnapshot`] combines them.

mod issuers;
pub(crate) mod jobs;
mod leaves;
mod providers;
mod rosters;
mod snapshot;
mod traces;

use std::future::pending;
use std::io::{self, IsTerminal as _};
use std::time::{Duration, SystemTime};

use futures_util::{StreamExt as _, stream};
use indicatif::{ProgressBar, ProgressDrawTarget, ProgressStyle};
use nebula::Node;
use nebula::extend::NodeExt as _;
use nebula::extend::diagnostics::{Departure, NodeReport};
use nebula::extend::util::Discard as _;
use nebula::lock::HeldLock;
use nebula::nodes::{NodeId, NodeInfo};
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};

pub(crate) use self::leaves::{
    LeafList, LeafRow, check_complete, count_leaves, has_hub_tag, has_hubs, leaf_methods,
};
pub(crate) use self::providers::{no_provider_error, unknown_method_error};
pub(crate) use self::rosters::{ColocatedMajority, may_be_quorum, rosters};
pub(crate) use self::snapshot::{Attempts, CliTrust, ClusterSnapshot};
pub(crate) use self::traces::ClusterSamples;
use crate::error::message_without_advice;
use crate::output::{join_limited, note, pluralize};
use crate::rows::{NamedReport, VoterRow, remote_nodes, voter_rows};

/// Maximum number of nodes queried concurrently.
pub(crate) const MAX_CONCURRENT_QUERIES: usize = 32;
/// Minimum number of nodes for showing a progress bar.
const MIN_NODES_FOR_PROGRESS: usize = 32;
/// Maximum time for the voters to elect a new leader.
const ELECTION_TIMEOUT: Duration = Duration::from_secs(5);
/// How often a live view polls for departed nodes.
const DEPARTURE_POLL_INTERVAL: Duration = Duration::from_secs(2);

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

/// Describes the members that are missing from all results, because the CLI does not trust them.
fn omitted_members(node: &Node) -> Vec<String> {
    let omitted = node.trust().omitted_members().into_iter();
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
    let view = node.membership().view();
    let unknown = view.nodes().iter().filter(|member| member.record.is_none());
    let unknown = Vec::from_iter(unknown.map(|member| member.addr.to_string()));
    if !unknown.is_empty() {
        let addresses = join_limited(&unknown, 3);
        note(&format!("warning: omitting members whose records have not arrived: {addresses}"));
    }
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

/// Says how many nodes have sent no report, on stderr.
pub(crate) fn note_missing_reports(responses: &[ReportResponse]) {
    let missing = responses.iter().filter(|response| response.report.is_err()).count();
    if missing > 0 {
        note(&format!("no response from {}", pluralize(missing, "node")));
    }
}

/// The successful reports among `responses`.
pub(crate) fn reports(responses: &[ReportResponse]) -> Vec<NamedReport<'_>> {
    responses
        .iter()
        .filter_map(|response| Some((&*response.name, response.report.as_ref().ok()?)))
        .collect()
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
        let mut changes = node.membership().watch_view();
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

/// Node reports that take longer are omitted.
pub(crate) const REPORTS_TIMEOUT: Duration = Duration::from_secs(3);

/// Test fixtures for types that only nebula can construct.
#[cfg(test)]
pub(crate) mod samples {
    use std::time::{Duration, SystemTime};

    use nebula::extend::diagnostics::{Departure, NodeReport};
    use nebula::nodes::NodeId;
    use serde_json::{Value, json};

    use crate::survey::ReportResponse;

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
