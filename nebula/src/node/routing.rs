//! A node's labels, gauges and routing rules.

use macula::Label;
use macula::directory::LabelError;

use crate::cluster::gauge::{Gauge, GaugeError};
use crate::cluster::routing::Routing;
use crate::node::Node;

impl Node {
    /// Adds a value to this node's label `key`, until the returned guard is dropped. A key can have
    /// many values, and calls [select](crate::nodes::label) nodes by them.
    ///
    /// A change reaches the connected nodes within a second. In a cluster with more members than
    /// `Limits::kept_connections`, the others take a few seconds more. So a call can arrive for a
    /// label that is gone, and its handler should then [decline](crate::guide::routing#declining-a-call).
    ///
    /// Labels are not authenticated: any member can forge those of any node. They therefore grant no
    /// access, and never lower the total of a majority.
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> nebula::Result<()> {
    /// let node = nebula::Node::builder("gpu-1").realm("doc-label").start().await?;
    /// let loaded = node.label("model", "meta-llama/Llama-3.1-8B")?;
    /// drop(loaded); // before the model is unloaded
    /// # node.shutdown().await
    /// # }
    /// ```
    ///
    /// # Errors
    ///
    /// - The key is not 1 to 64 ASCII letters, digits, `_`, `.`, `-` or `/`.
    /// - The value is not 1 to 256 bytes long, or has an invisible character.
    /// - The node already has 1,024 other labels, counting each value.
    /// - The node is hidden, or a leaf.
    pub fn label(&self, key: &str, value: impl AsRef<str>) -> Result<Label, LabelError> {
        self.mesh().label(key, value.as_ref())
    }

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
    /// Fails if the node already has 16 other gauges that are not [cleared](Gauge::clear), or if the name is not 1 to 32 ASCII letters,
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
