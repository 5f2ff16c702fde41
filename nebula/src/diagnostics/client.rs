//! Client side of the diagnostics service.
//!
//! A method with a target node answers directly if the target is the local node, and otherwise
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
use crate::cluster::logic::conflict::{TopologyConflict, conflicts};
use crate::cluster::{NodeInfo, Selector};
use crate::node::Node;
use crate::node::cluster::{ClusterHandle, Diagnostics};
use crate::node::drain::{drain, resume};
use crate::node::history::figures::PastFigures;
use crate::node::history::{ClusterHistory, merge};
use crate::node::report::{NodeReport, ObjectsReport};
use crate::observe::report::WorkSamples;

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

impl ClusterHandle<'_> {
    /// Fetches a node's recent activity: served calls, failed outgoing calls, published events and
    /// problems.
    ///
    /// If this node cannot connect to the target, the report is requested through another node. See
    /// [`diagnostics`](crate::extend::diagnostics).
    ///
    /// This method is cancel safe.
    ///
    /// # Errors
    ///
    /// Returns the usual call errors.
    pub async fn report(self, node: NodeId) -> Result<NodeReport, CallError> {
        if node == self.0.id() {
            return Ok(service::report(self.0));
        }

        let client = NodeDiagnosticsClient::new(self.0);
        let error = match client.report().to(node).no_wait().await {
            Err(error @ CallError::Deadline(_)) => error,
            Err(error) if !self.0.mesh().peer(&node).connected => error,
            reply => return reply,
        };

        // The node may be behind a firewall, yet connected to the nodes that it has dialled.
        // Nodes on one machine usually fail alike, so ask one per machine.
        let mut machines = BTreeSet::new();
        let peers = peers_to_query(self.0).into_iter().filter(|peer| peer.id() != node);
        let peers = peers.filter(|peer| machines.insert(peer.machine().map(str::to_owned)));
        let forward = |peer: NodeInfo| {
            let report = client.report_of(node).to(peer.id()).no_wait().into_future();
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

    /// Returns which nodes joined, left or were lost in the last day, as seen by this node and up
    /// to three others. Nodes that do not reply within 5 s contribute nothing.
    ///
    /// This method is cancel safe.
    ///
    /// ```no_run
    /// # async fn example(node: &nebula::Node) {
    /// for gone in node.cluster().history().await.departures {
    ///     if gone.is_missed() {
    ///         println!("{} was lost {:?} ago", gone.name, gone.ago);
    ///     }
    /// }
    /// # }
    /// ```
    pub async fn history(self) -> ClusterHistory {
        self.0.run_in_runtime(cluster_history(self.0).boxed()).await
    }

    /// Notifies all nodes that the lost node `name` is not expected back, so that it is no longer
    /// [reported as missing](crate::extend::diagnostics::Departure::is_missed). Returns whether any node
    /// knew of its departure. If a member of a replica group has shut down, its departure lasts until
    /// it serves all its services with a replica count again, so that can be true of a live node.
    ///
    /// ```no_run
    /// # async fn example(node: &nebula::Node) {
    /// assert!(node.cluster().forget("db-3").await);
    /// # }
    /// ```
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped, some nodes may not have been notified. It is safe to call this
    /// again.
    pub async fn forget(self, name: &str) -> bool {
        /// How many nodes are notified concurrently.
        const MAX_CONCURRENT_CALLS: usize = 32;
        let client = NodeDiagnosticsClient::new(self.0);
        let notify = |peer: NodeInfo| {
            client.forget(name.to_owned()).to(peer.id()).no_wait().into_future().boxed()
        };

        let mut peers = peers_to_query(self.0).into_iter();
        let mut calls = FuturesUnordered::new();
        let mut was_known = self.0.live().forget(name) && !self.0.mesh().is_hidden();
        loop {
            calls.extend(peers.by_ref().take(MAX_CONCURRENT_CALLS - calls.len()).map(notify));
            match calls.next().await {
                Some(reply) => was_known |= reply.unwrap_or(false),
                None => return was_known,
            }
        }
    }

    /// Lists the busiest actors of a [keyed](crate::keyed) service on a node. `limit` limits their
    /// number, and is capped at 1000.
    ///
    /// With a key, lists only that actor, if it is active there. Returns `None` if the node has no
    /// keyed service of this name.
    ///
    /// This method is cancel safe.
    ///
    /// ```no_run
    /// # async fn example(node: &nebula::Node) -> nebula::Result<()> {
    /// for instance in node.cluster().instances("Cart") {
    ///     if let Some(carts) = node.cluster().objects(instance.node, "Cart", None, 5).await? {
    ///         println!("{} has {} carts", instance.node_name, carts.count);
    ///     }
    /// }
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    ///
    /// Returns the usual call errors.
    pub async fn objects(
        self,
        node: NodeId,
        service: &str,
        key: Option<&str>,
        limit: u32,
    ) -> Result<Option<ObjectsReport>, CallError> {
        if node == self.0.id() {
            let report = |service| service::report_actors(self.0, &service, key, limit as usize);
            return Ok(self.0.service(service).and_then(report));
        }
        let client = NodeDiagnosticsClient::new(self.0);
        client.objects(service.to_owned(), key.map(str::to_owned), limit).to(node).no_wait().await
    }

    /// Takes a node out of rotation until it is [resumed](Self::resume) or restarted.
    ///
    /// Its `global` services reject new calls, which go to other nodes, and its singletons fail
    /// over. Its outgoing calls, events, shared state, locks, jobs and Raft votes are unaffected,
    /// as is any service that is started later.
    ///
    /// Waits for in-flight calls for at most `within`, capped at an hour, and returns the names of
    /// the services that are still busy. Draining is idempotent. It aborts only the streams that
    /// delay the failover of a singleton beyond its grace period, and then lists that singleton too.
    ///
    /// ```no_run
    /// # use std::time::Duration;
    /// # async fn example(node: &nebula::Node, other: nebula::nodes::NodeId) -> nebula::Result<()> {
    /// let busy = node.cluster().drain(other, Duration::from_secs(30)).await?;
    /// assert!(busy.is_empty());
    /// node.cluster().resume(other).await?;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    ///
    /// Returns the usual call errors.
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped, the change applies either to all services of the node or to none.
    pub async fn drain(self, node: NodeId, within: Duration) -> Result<Vec<String>, CallError> {
        let within = within.min(MAX_DRAIN_TIMEOUT);
        if node == self.0.id() {
            return Ok(self.0.run_in_runtime(drain(self.0, within).boxed()).await);
        }
        let client = NodeDiagnosticsClient::new(self.0);
        client.drain(within).to(node).no_wait().timeout(within + CALL_TIMEOUT).await
    }

    /// Puts a [drained](Self::drain) node back into rotation. Returns an error message for each
    /// service that fails to resume.
    ///
    /// # Errors
    ///
    /// As for `drain`.
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped, the change applies either to all services of the node or to none.
    pub async fn resume(self, node: NodeId) -> Result<Vec<String>, CallError> {
        if node == self.0.id() {
            return Ok(self.0.run_in_runtime(resume(self.0).boxed()).await);
        }
        NodeDiagnosticsClient::new(self.0).resume().to(node).no_wait().await
    }
}

impl Diagnostics<'_> {
    /// Fetches a node's samples of slow, failed, running and recorded work. `name` selects the work
    /// of one [name](crate::extend::diagnostics::WorkKind), and `trace_id` that of one trace, given as 32
    /// lowercase hexadecimal digits.
    ///
    /// A node keeps 2,048 samples in memory, and shares them fairly among the names. Of each name,
    /// it keeps the first eight failures in 5 s and then fewer and fewer, and likewise for errors
    /// and slow units. A slow call outside any trace is noticed only if it spans the node's
    /// once-per-second check, and a call that never awaits is not noticed as slow.
    ///
    /// This method is cancel safe.
    ///
    /// ```
    /// # use nebula::extend::NodeExt as _;
    /// # async fn example(node: &nebula::Node) -> nebula::Result<()> {
    /// for sample in node.diagnostics().samples(node.id(), Some("Users.find"), None).await?.samples {
    ///     println!("{} after {:?}: {}", sample.outcome, sample.duration, sample.error);
    /// }
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    ///
    /// Returns the usual call errors. Under a policy, the caller must be an administrator.
    pub async fn samples(
        self,
        node: NodeId,
        name: Option<&str>,
        trace_id: Option<&str>,
    ) -> Result<WorkSamples, CallError> {
        if node == self.0.id() {
            return Ok(self.0.work().samples(name, trace_id));
        }
        let client = NodeDiagnosticsClient::new(self.0);
        client.samples(name.map(Into::into), trace_id.map(Into::into)).to(node).no_wait().await
    }

    /// Asks the node `from` how it would route a call of a method now, with the selector `on` or
    /// else the method's own. The policy is that of the method's attributes or of the node; the
    /// options of individual clients are unknown.
    ///
    /// This method is cancel safe.
    ///
    /// ```no_run
    /// # use nebula::extend::NodeExt as _;
    /// # async fn example(node: &nebula::Node, web: nebula::nodes::NodeId) -> nebula::Result<()> {
    /// for candidate in node.diagnostics().route_view(web, "Users", "find", None).await?.candidates {
    ///     println!("{}: ejected: {}", candidate.name, candidate.is_ejected);
    /// }
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    ///
    /// Returns the usual call errors.
    pub async fn route_view(
        self,
        from: NodeId,
        service: &str,
        method: &str,
        on: Option<&Selector>,
    ) -> Result<RouteView, CallError> {
        if from == self.0.id() {
            return Ok(super::calls::route_view(self.0, service, method, on.cloned()));
        }
        let client = NodeDiagnosticsClient::new(self.0);
        let on = on.map(Selector::to_string);
        client.route_view(service.to_owned(), method.to_owned(), on).to(from).no_wait().await
    }

    /// Fetches a node's metrics for the last `span`, up to four hours: one value per
    /// [step](PastFigures::STEP), oldest first. The last step is incomplete.
    ///
    /// This method is cancel safe.
    ///
    /// ```no_run
    /// # use nebula::extend::NodeExt as _;
    /// # use std::time::Duration;
    /// # async fn example(node: &nebula::Node) -> nebula::Result<()> {
    /// let hour = node.diagnostics().figures(node.id(), Duration::from_secs(3600)).await?;
    /// let failing = hour.iter().filter(|step| step.failed_per_second > 0.0).count();
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    ///
    /// Returns the usual call errors.
    pub async fn figures(
        self,
        node: NodeId,
        span: Duration,
    ) -> Result<Vec<PastFigures>, CallError> {
        if node == self.0.id() {
            return Ok(self.0.history().metrics.lock().last(span));
        }
        NodeDiagnosticsClient::new(self.0).figures(span).to(node).no_wait().await
    }

    /// The live nodes whose topology differs from this node's, sorted by name, as known locally.
    /// Empty if this node has no topology. Nodes without a topology are not listed.
    ///
    /// Each conflict is also logged once as a warning. Give all nodes the same topology, when they
    /// start or by [`reload_topology`](Node::reload_topology).
    pub fn topology_conflicts(self) -> Vec<TopologyConflict> {
        conflicts(&self.0.mesh().view(), &self.0.id())
    }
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
async fn cluster_history(node: &Node) -> ClusterHistory {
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
