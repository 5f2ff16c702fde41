//! A node's gauges and routing rules.

use crate::cluster::gauge::{Gauge, GaugeError};
use crate::cluster::routing::Routing;
use crate::node::Node;

impl Node {
    /// Gets or creates this node's gauge `name`. A new gauge has no value.
    ///
    /// Its value reaches the [snapshot](Self::nodes) of every node within about two seconds, for
    /// [`balance_by`](crate::Call::balance_by), [`pick`](crate::Call::pick) and `nebula nodes`.
    /// Keep the handle, because looking it up takes a lock.
    ///
    /// In a cluster with more members than `Limits::kept_connections`, gauges go to connected
    /// nodes, and only nodes that have gauges themselves forward some. A snapshot can then lack the
    /// gauges of nodes that its node has not called.
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> nebula::Result<()> {
    /// let node = nebula::Node::builder("gpu-1").realm("doc-gauge").start().await?;
    /// let free = node.gauge("gpu_free_mb")?;
    /// free.set(11_500.0);
    /// # node.shutdown().await
    /// # }
    /// ```
    ///
    /// # Errors
    ///
    /// Fails if the node already has 16 other gauges, or if the name is not 1 to 32 ASCII letters,
    /// digits, `_`, `.` or `-`.
    pub fn gauge(&self, name: &str) -> Result<Gauge, GaugeError> {
        self.calling_node().live.gauges().get_or_create(name)
    }

    /// Replaces the routing rules for this node's calls of a service, including those from
    /// [`NodeBuilder::routing`](crate::NodeBuilder::routing) and the configuration. It takes effect
    /// for the next call of every client. The service name is case-insensitive.
    ///
    /// Calls through a bridge ignore the rules. Background jobs use only the rules of the node that
    /// runs them.
    ///
    /// ```
    /// use nebula::nodes::Routing;
    /// use nebula::{Node, Share, sel};
    ///
    /// fn shift_traffic(node: &Node, fraction: f64) -> nebula::Result<()> {
    ///     node.set_routing("Users", Routing::new().share(Share::new(sel!(&canary), fraction)?));
    ///     Ok(())
    /// }
    /// ```
    pub fn set_routing(&self, service: &str, routing: Routing) {
        self.calling_node().routing.set(service, &routing);
    }
}
