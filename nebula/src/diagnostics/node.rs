//! Questions of operators.

use std::time::Duration;

use futures_util::FutureExt as _;
use macula::identity::NodeId;

use crate::client::error::CallError;
#[cfg(feature = "json")]
use crate::diagnostics::{EventWatch, describe_event};
use crate::diagnostics::{NodeReport, ask};
use crate::keyed::ObjectsReport;
use crate::node::cluster::ClusterHandle;
use crate::node::history::ClusterHistory;
use crate::node::history::figures::PastFigures;

impl ClusterHandle<'_> {
    /// Asks a node what it has done lately: the calls that it has served, those of its own that failed, the events that it
    /// has published, and what is wrong with it. If this node cannot connect to it, another one is asked to pass the report
    /// on. See [`diagnostics`](crate::diagnostics).
    ///
    /// # Errors
    ///
    /// Returns the errors of any call. Nodes of 0.1.0-alpha do not answer.
    pub async fn report(self, node: NodeId) -> Result<NodeReport, CallError> {
        ask::report(self.0, node).await
    }

    /// Returns which nodes came, left and were lost in the last day, as this node and up to three others know it. Those
    /// that do not answer within 5 s, or have 0.1.0-beta or an older one, add nothing.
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
        self.0.on_own_runtime(ask::cluster_history(self.0).boxed()).await
    }

    /// Tells all nodes that the lost node of this name is not expected back, so that it is no longer
    /// [missed](crate::diagnostics::Departure::is_missed). Returns whether any of them knew of its departure.
    ///
    /// ```no_run
    /// # async fn example(node: &nebula::Node) {
    /// assert!(node.cluster().forget("db-3").await);
    /// # }
    /// ```
    pub async fn forget(self, name: &str) -> bool {
        ask::forget(self.0, name).await
    }

    /// Asks a node for its figures in this time before now, up to four hours: one value for each
    /// [step](PastFigures::STEP), the oldest first. The last step has not ended yet.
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
    /// Returns the errors of any call. Nodes of 0.1.0-beta and older ones do not answer.
    pub async fn figures(
        self,
        node: NodeId,
        span: Duration,
    ) -> Result<Vec<PastFigures>, CallError> {
        ask::figures(self.0, node, span).await
    }

    /// Asks a node for the objects of a [keyed](crate::keyed) service: the `most` busiest ones, and never more than 1000.
    /// With a key it lists only that object, if the node has it. `None` if the node has no keyed service of this name.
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
    /// Returns the errors of any call. Nodes of releases without keyed services do not answer.
    pub async fn objects(
        self,
        node: NodeId,
        service: &str,
        key: Option<&str>,
        most: u32,
    ) -> Result<Option<ObjectsReport>, CallError> {
        ask::objects(self.0, node, (service, key), most).await
    }

    /// Takes a node out of use until it is [resumed](Self::resume) or restarted: its `global` services refuse new calls,
    /// which go to other nodes, and its singletons move. Its own calls, events, shared state, locks, jobs and votes go on,
    /// and so does a service that is started later.
    ///
    /// It waits until the running calls have ended, at most for `within` and for an hour, and returns the names of the
    /// services that still have work then. It can be repeated.
    ///
    /// ```no_run
    /// # use std::time::Duration;
    /// # async fn example(node: &nebula::Node, other: nebula::NodeId) -> nebula::Result<()> {
    /// let busy = node.cluster().drain(other, Duration::from_secs(30)).await?;
    /// assert!(busy.is_empty());
    /// node.cluster().resume(other).await?;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    ///
    /// Returns the errors of any call. Nodes of 0.1.0-beta and older ones cannot be drained.
    pub async fn drain(self, node: NodeId, within: Duration) -> Result<Vec<String>, CallError> {
        self.0.on_own_runtime(ask::drain(self.0, node, within).boxed()).await
    }

    /// Puts a [drained](Self::drain) node back into use. Returns a sentence for each service that does not run again.
    ///
    /// # Errors
    ///
    /// As for `drain`.
    pub async fn resume(self, node: NodeId) -> Result<Vec<String>, CallError> {
        self.0.on_own_runtime(ask::resume(self.0, node).boxed()).await
    }

    /// The [JSON schema](crate::codec::json_schema) of the events of this name, in the highest version that the first node
    /// to answer knows. `None` until a running node has published such an event or subscribed to it. Nodes of 0.1.0-beta
    /// do not answer. Needs the feature `json`, also on those nodes.
    ///
    /// ```no_run
    /// # async fn example(node: &nebula::Node) {
    /// if let Some(schema) = node.cluster().describe_event("Message").await {
    ///     println!("{schema:#}");
    /// }
    /// # }
    /// ```
    #[cfg(feature = "json")]
    pub async fn describe_event(self, name: &str) -> Option<serde_json::Value> {
        self.0.on_own_runtime(describe_event(self.0, name).boxed()).await
    }

    /// Follows the events of this name that other nodes publish from now on, as JSON. It is no subscription: publishers
    /// neither wait for it nor count it, and it misses events when it is read slowly. With a key, only events with that key
    /// are shown; for text keys it may be a [pattern](crate::pubsub::Pattern). Needs the feature `json`.
    ///
    /// ```no_run
    /// # async fn example(node: &nebula::Node) {
    /// let mut messages = node.cluster().watch_events("Message", Some("lobby"));
    /// while let Some(message) = messages.next().await {
    ///     println!("{}: {}", message.publisher, message.value);
    /// }
    /// # }
    /// ```
    #[cfg(feature = "json")]
    pub fn watch_events(self, name: impl Into<String>, key: Option<&str>) -> EventWatch {
        EventWatch::new(self.0, name.into(), key.map(str::to_owned), false)
    }

    /// Like [`watch_events`](Self::watch_events) for all keys, but begins with the last event of each key if the type
    /// [keeps](crate::pubsub::EventInfo::keep_last) them. If several nodes have published events of a key, each sends its
    /// last one, in any order. Nodes of 0.1.0-beta send none of them.
    #[cfg(feature = "json")]
    pub fn watch_last_events(self, name: impl Into<String>) -> EventWatch {
        EventWatch::new(self.0, name.into(), None, true)
    }
}
