//! Client side of the diagnostics service.
//!
//! A function with a target node answers directly if the target is the local node, and otherwise
//! calls the `nebula.node` service of the target. No call waits for a provider to appear.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::time::Duration;

use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt as _, StreamExt as _};
use macula::identity::NodeId;
use tokio::time::{Instant, timeout_at};

use super::contract::NodeDiagnosticsClient;
use super::service;
use crate::call::client::route_view::RouteView;
use crate::call::error::CallError;
use crate::cluster::{NodeInfo, Selector};
use crate::node::Node;
use crate::node::drain;
use crate::node::history::figures::PastFigures;
use crate::node::history::{ClusterHistory, merge};
use crate::node::report::{NodeReport, ObjectsReport};

/// How many nodes are queried for membership history.
const HISTORY_FAN_OUT: usize = 3;
/// How many nodes are asked to forward the report of an unreachable node.
const FORWARD_FAN_OUT: usize = 3;
/// How long to wait for further replies after the first.
const STRAGGLER_TIMEOUT: Duration = Duration::from_millis(500);
/// Call timeout, in addition to the drain timeout.
const CALL_TIMEOUT: Duration = Duration::from_secs(5);
/// Maximum drain timeout.
const MAX_DRAIN_TIMEOUT: Duration = Duration::from_secs(3600);

/// Fetches the report of `target`. If the call times out or there is no connection, a few other
/// nodes are asked to fetch it. If they all fail, the error of the direct call is returned.
pub(crate) async fn report(node: &Node, target: NodeId) -> Result<NodeReport, CallError> {
    if target == node.id() {
        return Ok(service::report(node));
    }

    let client = NodeDiagnosticsClient::new(node);
    let error = match client.report().to(target).no_wait().await {
        Err(error @ CallError::Deadline(_)) => error,
        Err(error) if !node.mesh().peer(&target).connected => error,
        reply => return reply,
    };

    // The node may be behind a firewall, yet connected to the nodes that it has dialled.
    // Nodes on one machine usually fail alike, so ask one per machine.
    let mut machines = BTreeSet::new();
    let peers = peers_to_query(node).into_iter().filter(|peer| peer.id() != target);
    let peers = peers.filter(|peer| machines.insert(peer.machine().map(str::to_owned)));
    let forward = |peer: NodeInfo| {
        let report = client.report_of(target).to(peer.id()).no_wait().into_future();
        report.map(move |reply| {
            let Ok(Some(report)) = reply else { return None };
            Some(NodeReport { through: Some(peer.name().to_owned()), ..report })
        })
    };

    let mut reports: FuturesUnordered<_> = peers.take(FORWARD_FAN_OUT).map(forward).collect();
    while let Some(report) = reports.next().await {
        if let Some(report) = report {
            return Ok(report);
        }
    }
    Err(error)
}

pub(crate) async fn route_view(
    node: &Node,
    from: NodeId,
    (service, method): (&str, &str),
    on: Option<&Selector>,
) -> Result<RouteView, CallError> {
    if from == node.id() {
        return Ok(super::calls::route_view(node, service, method, on.cloned()));
    }
    let client = NodeDiagnosticsClient::new(node);
    let on = on.map(Selector::to_string);
    client.route_view(service.to_owned(), method.to_owned(), on).to(from).no_wait().await
}

/// The other nodes, ordered for querying: the most informative and cheapest to reach come first.
fn peers_to_query(node: &Node) -> Vec<NodeInfo> {
    let mut peers: Vec<_> = node.nodes().iter().filter(|peer| !peer.is_self()).collect();
    peers.sort_by_cached_key(|peer| {
        let has_connection = node.mesh().peer(&peer.id()).connected;
        let uptime = peer.runtime().map(|runtime| runtime.uptime);
        // `false` sorts first: live peers, then those that need no dial, and then the oldest.
        (!peer.connected(), !has_connection, Reverse(uptime))
    });
    peers
}

/// Merges the local membership history with those of a few peers. Peers that fail or are slow are
/// left out.
pub(crate) async fn cluster_history(node: &Node) -> ClusterHistory {
    let client = NodeDiagnosticsClient::new(node);
    let fetch =
        |peer: NodeInfo| client.cluster_history().to(peer.id()).no_wait().into_future().boxed();
    let mut replies: FuturesUnordered<_> =
        peers_to_query(node).into_iter().take(HISTORY_FAN_OUT).map(fetch).collect();

    let mut histories = vec![ClusterHistory::local(node.live(), node.mesh())];
    let mut deadline = Instant::now() + CALL_TIMEOUT;
    while let Ok(Some(reply)) = timeout_at(deadline, replies.next()).await {
        if let Ok(history) = reply {
            histories.push(history);
            deadline = deadline.min(Instant::now() + STRAGGLER_TIMEOUT);
        }
    }

    merge(histories, &node.nodes())
}

pub(crate) async fn metrics_history(
    node: &Node,
    target: NodeId,
    span: Duration,
) -> Result<Vec<PastFigures>, CallError> {
    if target == node.id() {
        return Ok(node.history().metrics.lock().last(span));
    }
    NodeDiagnosticsClient::new(node).figures(span).to(target).no_wait().await
}

pub(crate) async fn actors(
    node: &Node,
    target: NodeId,
    (service, key): (&str, Option<&str>),
    limit: u32,
) -> Result<Option<ObjectsReport>, CallError> {
    if target == node.id() {
        let service = node.service(service);
        return Ok(service.and_then(|service| {
            super::service::report_actors(node, &service, key, limit as usize)
        }));
    }

    let client = NodeDiagnosticsClient::new(node);
    client.objects(service.to_owned(), key.map(str::to_owned), limit).to(target).no_wait().await
}

/// Tells every node that the lost node of this name is not expected back. Returns whether any node
/// knew of its departure; a hidden local node does not count.
pub(crate) async fn forget(node: &Node, name: &str) -> bool {
    /// How many nodes are notified concurrently.
    const MAX_CONCURRENT_CALLS: usize = 32;
    let client = NodeDiagnosticsClient::new(node);
    let notify = |peer: NodeInfo| {
        client.forget(name.to_owned()).to(peer.id()).no_wait().into_future().boxed()
    };

    let mut peers = peers_to_query(node).into_iter();
    let mut calls = FuturesUnordered::new();
    let mut was_known = node.live().forget(name) && !node.mesh().is_hidden();
    loop {
        calls.extend(peers.by_ref().take(MAX_CONCURRENT_CALLS - calls.len()).map(notify));
        match calls.next().await {
            Some(reply) => was_known |= reply.unwrap_or(false),
            None => return was_known,
        }
    }
}

/// Takes `target` out of rotation. Returns the services that are still busy after `timeout`.
pub(crate) async fn drain(
    node: &Node,
    target: NodeId,
    timeout: Duration,
) -> Result<Vec<String>, CallError> {
    let timeout = timeout.min(MAX_DRAIN_TIMEOUT);
    if target == node.id() {
        return Ok(drain::drain(node, timeout).await);
    }
    let client = NodeDiagnosticsClient::new(node);
    client.drain(timeout).to(target).no_wait().timeout(timeout + CALL_TIMEOUT).await
}

/// Puts `target` back into rotation. Returns one message per service that failed to resume.
pub(crate) async fn resume(node: &Node, target: NodeId) -> Result<Vec<String>, CallError> {
    if target == node.id() {
        return Ok(drain::resume(node).await);
    }
    NodeDiagnosticsClient::new(node).resume().to(target).no_wait().await
}
