//! Diagnostics methods of the cluster handle.

use std::time::Duration;

use futures_util::FutureExt as _;
use macula::identity::NodeId;
use macula::trust::Certificate;

use super::contract::NodeDiagnosticsClient;
use crate::call::error::CallError;
use crate::cluster::Selector;
use crate::diagnostics::{NodeReport, RouteView, WorkSamples, client};
use crate::node::cluster::ClusterHandle;
use crate::node::history::ClusterHistory;
use crate::node::history::figures::PastFigures;
use crate::node::report::ObjectsReport;

impl ClusterHandle<'_> {
    /// Fetches a node's recent activity: served calls, failed outgoing calls, published events and
    /// problems.
    ///
    /// If this node cannot connect to the target, the report is requested through another node. See
    /// [`diagnostics`](crate::diagnostics).
    ///
    /// This method is cancel safe.
    ///
    /// # Errors
    ///
    /// Returns the usual call errors.
    pub async fn report(self, node: NodeId) -> Result<NodeReport, CallError> {
        client::report(self.0, node).await
    }

    /// Fetches a node's samples of slow, failed, running and recorded work. `name` selects the work
    /// of one [name](crate::diagnostics::WorkKind), and `trace_id` that of one trace, given as 32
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
    /// # async fn example(node: &nebula::Node) -> nebula::Result<()> {
    /// for sample in node.cluster().samples(node.id(), Some("Users.find"), None).await?.samples {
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

    /// For `nebula revoke`: asks another hub for the certificates of its leaves that have this name
    /// or key, with their holders, and for one whose prefix covers the name.
    ///
    /// This method is cancel safe.
    ///
    /// # Errors
    ///
    /// Returns the usual call errors.
    pub(crate) async fn leaf_certificates(
        self,
        hub: NodeId,
        name: &str,
    ) -> Result<Vec<(Certificate, Vec<NodeId>)>, CallError> {
        NodeDiagnosticsClient::new(self.0)
            .leaf_certificates(name.to_owned())
            .to(hub)
            .no_wait()
            .await
    }

    /// Asks the node `from` how it would route a call of a method now, with the selector `on` or
    /// else the method's own. The policy is that of the method's attributes or of the node; the
    /// options of individual clients are unknown.
    ///
    /// This method is cancel safe.
    ///
    /// ```no_run
    /// # async fn example(node: &nebula::Node, web: nebula::nodes::NodeId) -> nebula::Result<()> {
    /// for candidate in node.cluster().route_view(web, "Users", "find", None).await?.candidates {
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
        client::route_view(self.0, from, (service, method), on).await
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
        self.0.run_in_runtime(client::cluster_history(self.0).boxed()).await
    }

    /// Notifies all nodes that the lost node `name` is not expected back, so that it is no longer
    /// [reported as missing](crate::diagnostics::Departure::is_missed). Returns whether any node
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
        client::forget(self.0, name).await
    }

    /// Fetches a node's metrics for the last `span`, up to four hours: one value per
    /// [step](PastFigures::STEP), oldest first. The last step is incomplete.
    ///
    /// This method is cancel safe.
    ///
    /// ```no_run
    /// # use std::time::Duration;
    /// # async fn example(node: &nebula::Node) -> nebula::Result<()> {
    /// let hour = node.cluster().figures(node.id(), Duration::from_secs(3600)).await?;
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
        client::metrics_history(self.0, node, span).await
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
        client::actors(self.0, node, (service, key), limit).await
    }

    /// Takes a node out of rotation until it is [resumed](Self::resume) or restarted.
    ///
    /// Its `global` services reject new calls, which go to other nodes, and its singletons fail
    /// over. Its outgoing calls, events, shared state, locks, jobs and Raft votes are unaffected,
    /// as is any service that is started later.
    ///
    /// Waits for in-flight calls for at most `within`, capped at an hour, and returns the names of
    /// the services that are still busy. Draining is idempotent.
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
        self.0.run_in_runtime(client::drain(self.0, node, within).boxed()).await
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
        self.0.run_in_runtime(client::resume(self.0, node).boxed()).await
    }
}
