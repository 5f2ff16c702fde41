use std::fmt;
use std::sync::Arc;

use super::cluster::SimulatedCluster;
use super::machine::ServiceFactory;
use super::node::TestNode;
use crate::error::{Error, Result};
use crate::node::builder::NodeBuilder;
use crate::service::serve::Serve;

/// The builder of a node in a [`Cluster`](super::Cluster):
/// `cluster.node("db@h1").tags(["db"]).serve(store).start().await`.
///
/// The cluster sets its address, key and seeds: at its first start it joins through the nodes that
/// run then ([`Cluster::restart`](super::Cluster::restart) describes later starts). All settings
/// apply to each restart too.
#[must_use = "a node does nothing until it is started: `.start().await`"]
pub struct TestNodeBuilder {
    builder: NodeBuilder,
    services: Vec<ServiceFactory>,
    place: usize,
    shared: Arc<SimulatedCluster>,
}

impl TestNodeBuilder {
    pub(super) fn new(builder: NodeBuilder, place: usize, shared: Arc<SimulatedCluster>) -> Self {
        Self { builder, services: Vec::new(), place, shared }
    }

    /// Adds a tag that selectors can match.
    pub fn tag(self, tag: impl Into<String>) -> Self {
        self.with(|builder| builder.tag(tag))
    }

    /// Adds tags that selectors can match.
    pub fn tags<T: Into<String>>(self, tags: impl IntoIterator<Item = T>) -> Self {
        self.with(|builder| builder.tags(tags))
    }

    /// Serves a value that implements a `#[service]` trait. A restart serves the same value again,
    /// so its state survives, like data on a disk; use [`serve_fresh`](Self::serve_fresh) for state
    /// that does not.
    pub fn serve<ServeAs, S: Serve<ServeAs>>(mut self, service: S) -> Self {
        let service = service.erase();
        self.services.push(Arc::new(move || Arc::clone(&service)));
        self
    }

    /// Serves a value as the service of the client `C`: `.serve_as::<UsersClient>(store)`.
    pub fn serve_as<C>(self, service: impl Serve<C>) -> Self {
        self.serve::<C, _>(service)
    }

    /// Serves the value that `make` returns. It is called at each start of the node, so the state
    /// is lost in a restart, like the memory of a process.
    pub fn serve_fresh<ServeAs, S: Serve<ServeAs>>(
        mut self,
        make: impl Fn() -> S + Send + Sync + 'static,
    ) -> Self {
        self.services.push(Arc::new(move || make().erase()));
        self
    }

    /// Changes any other setting of the node: `.with(|node|
    /// node.topology(topology).policy(Policy::RoundRobin))`. The cluster sets the address and the
    /// key. Nodes with another realm or cookie cannot connect to the others, and the cluster then
    /// never [settles](super::Cluster::settle).
    pub fn with(self, set: impl FnOnce(NodeBuilder) -> NodeBuilder) -> Self {
        Self { builder: set(self.builder), ..self }
    }

    /// Starts the node, and waits until it has connected to another one if one is reachable (for
    /// five virtual seconds at most). It receives the records of the others a moment later:
    /// [`Cluster::settle`](super::Cluster::settle) waits for that.
    ///
    /// If the node does not start, with the reason: its settings are invalid
    /// ([`NodeBuilder::start`]). [`try_start`](Self::try_start) returns the error instead.
    pub async fn start(self) -> TestNode {
        let (shared, place) = (self.shared.clone(), self.place);
        let started = self.try_start().await;
        started.unwrap_or_else(|error| shared.does_not_start(place, &error))
    }

    /// Starts the node.
    ///
    /// # Errors
    /// Those of [`NodeBuilder::start`]. A [`Service`](crate::Service) cannot be given to the builder,
    /// since the node may be started more than once: start it with `node.serve(service)`.
    pub async fn try_start(self) -> Result<TestNode> {
        if self.builder.has_managed_services() {
            return Err(Error::msg(
                "a node of a test cluster may start more than once, and a `Service` that is given to its \
                 builder could not: start it with `node.serve(service)`",
            ));
        }
        self.shared.machine(self.place, |machine| {
            (machine.base, machine.services) = (self.builder, self.services);
        });
        self.shared.launch(self.place).await
    }
}

impl fmt::Debug for TestNodeBuilder {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("TestNodeBuilder").field("builder", &self.builder).finish_non_exhaustive()
    }
}
