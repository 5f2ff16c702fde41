//! A test cluster node: its handle, its builder and its simulated machine.

use std::fmt;
use std::net::{Ipv4Addr, SocketAddr};
use std::ops::Deref;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use macula::MemoryNetwork;
use macula::identity::SecretKey;
use nebula_util::task::Process;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::cluster::SimulatedCluster;
use crate::bootstrap::builder::NodeBuilder;
use crate::bootstrap::serve::Servable;
use crate::contract::error::{Error, Result};
use crate::node::Node;
use crate::serve::dispatch::Serve;

/// A handle to a node in a [`Cluster`](super::Cluster). It wraps a [`Node`], and identifies the
/// node's simulated machine to the cluster's methods.
///
/// `UsersClient::new(&db)` accepts it, and `Node::from(&db)` returns the plain node. Dropping it
/// does not stop the node. After a restart, old handles and clients stay disconnected, but still
/// identify the machine: `cluster.kill(&db)` stops the node that runs there now.
#[derive(Clone)]
pub struct TestNode {
    pub(super) node: Node,
    pub(super) machine_index: usize,
    pub(super) shared: Arc<SimulatedCluster>,
}

impl Deref for TestNode {
    type Target = Node;

    fn deref(&self) -> &Node {
        &self.node
    }
}

impl AsRef<Node> for TestNode {
    fn as_ref(&self) -> &Node {
        &self.node
    }
}

impl From<TestNode> for Node {
    fn from(node: TestNode) -> Self {
        node.node
    }
}

impl From<&TestNode> for Node {
    fn from(node: &TestNode) -> Self {
        node.node.clone()
    }
}

impl fmt::Debug for TestNode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("TestNode").field("node", &self.node).finish_non_exhaustive()
    }
}

/// The builder of a node in a [`Cluster`](super::Cluster):
/// `cluster.node("db@h1").tags(["db"]).serve(store).start().await`.
///
/// The cluster sets the node's address, key and seeds: at its first start the node joins through
/// the nodes that are already running ([`Cluster::restart`](super::Cluster::restart) describes
/// later starts). All settings apply to each restart too.
#[must_use = "a node does nothing until it is started: `.start().await`"]
pub struct TestNodeBuilder {
    builder: NodeBuilder,
    services: Vec<ServiceFactory>,
    start_hooks: Vec<StartHook>,
    machine_index: usize,
    shared: Arc<SimulatedCluster>,
}

impl TestNodeBuilder {
    pub(super) fn new(
        builder: NodeBuilder,
        machine_index: usize,
        shared: Arc<SimulatedCluster>,
    ) -> Self {
        Self { builder, services: Vec::new(), start_hooks: Vec::new(), machine_index, shared }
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
        self.services.push(Arc::new(move |node| node.serve_erased(Arc::clone(&service))));
        self
    }

    /// Serves a value as the service of the client `C`: `.serve_as::<UsersClient>(store)`.
    pub fn serve_as<C>(self, service: impl Serve<C>) -> Self {
        self.serve::<C, _>(service)
    }

    /// Serves the value that `make` returns. It is called at each start of the node, so the state
    /// is lost in a restart, like the memory of a process. It may return a [`Service`](crate::Service), such as a keyed one.
    pub fn serve_fresh<ServeAs, S: Servable<ServeAs>>(
        mut self,
        make: impl Fn() -> S + Send + Sync + 'static,
    ) -> Self {
        self.services.push(Arc::new(move |node| node.serve(make())));
        self
    }

    /// Like [`serve_fresh`](Self::serve_fresh), for a value that needs its node, as in
    /// [`NodeBuilder::serve_with`].
    pub fn serve_with<S: crate::contract::payload::method::Service, T: Serve<S>>(
        mut self,
        make: impl Fn(&Node) -> T + Send + Sync + 'static,
    ) -> Self {
        let make = Arc::new(make);
        self.services.push(Arc::new(move |builder| {
            let make = Arc::clone(&make);
            builder.serve_with(move |node| make(node))
        }));
        self
    }

    /// Runs `setup` after each start of the node, like the rest of a program's `main`. Use it for
    /// services, subscriptions and job runners that need the [`Node`], because a restart drops
    /// whatever was added to the running node. If `setup` fails, the start fails.
    ///
    /// ```
    /// # use nebula::prelude::*;
    /// # #[service(global)]
    /// # trait Greeter { #[api] async fn name(&self) -> String; }
    /// # struct Host(Node);
    /// # impl Greeter for Host { async fn name(&self) -> String { self.0.name().into() } }
    /// # nebula::testing::run(1, async |mut cluster| {
    /// let app = cluster.node("app").on_start(|node| async move {
    ///     node.serve(Host(node.clone())).await?;
    ///     Ok(())
    /// });
    /// let app = cluster.restart(&app.start().await).await;
    /// assert!(app.service("Greeter").is_some());
    /// # });
    /// ```
    pub fn on_start<F>(mut self, setup: impl Fn(Node) -> F + Send + Sync + 'static) -> Self
    where
        F: Future<Output = Result<()>> + Send + 'static,
    {
        self.start_hooks.push(Arc::new(move |node| Box::pin(setup(node))));
        self
    }

    /// Changes any other setting of the node:
    /// `.with(|node| node.topology(topology).policy(Policy::RoundRobin))`. The cluster sets the
    /// address and the key. Nodes with another realm or cluster secret cannot connect to the
    /// others, and the cluster then never [settles](super::Cluster::settle).
    pub fn with(self, set: impl FnOnce(NodeBuilder) -> NodeBuilder) -> Self {
        Self { builder: set(self.builder), ..self }
    }

    /// Starts the node, and waits up to five virtual seconds for it to connect to a reachable peer.
    /// The other nodes' records arrive a moment later: [`Cluster::settle`](super::Cluster::settle)
    /// waits for that.
    ///
    /// Panics with the reason if the node fails to start because its settings are invalid
    /// ([`NodeBuilder::start`]). [`try_start`](Self::try_start) returns the error instead.
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped, the new node shuts down in the background.
    pub async fn start(self) -> TestNode {
        let shared = self.shared.clone();
        let machine_index = self.machine_index;
        let started = self.try_start().await;
        started.unwrap_or_else(|error| shared.panic_on_start_error(machine_index, &error))
    }

    /// Starts the node.
    ///
    /// # Errors
    /// Same as [`NodeBuilder::start`]. A [`Service`](crate::Service) cannot be passed to the
    /// builder, since the node may be started more than once: use `.serve_fresh(|| service)`, or
    /// start the service with `node.serve(service)`.
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped, the new node shuts down in the background.
    pub async fn try_start(self) -> Result<TestNode> {
        if self.builder.has_managed_services() {
            return Err(Error::msg(
                "cannot pass a `Service` to the builder of a test node: the node may start \
                 more than once; start the service with `node.serve(service)`",
            ));
        }
        self.shared.machine(self.machine_index, |machine| {
            machine.base_builder = self.builder;
            machine.services = self.services;
            machine.start_hooks = self.start_hooks;
        });
        self.shared.launch(self.machine_index).await
    }
}

impl fmt::Debug for TestNodeBuilder {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("TestNodeBuilder").field("builder", &self.builder).finish_non_exhaustive()
    }
}

/// The cluster's initial wall-clock time, in milliseconds since the Unix epoch. It is in 2030, so
/// that a clock that is years behind is still after 1970.
const START_TIME_MS: u64 = 1_893_456_000_000;
/// The port of every node; their IP addresses differ.
const PORT: u16 = 7000;

/// Creates a service for each start of the node.
pub(super) type ServiceFactory = Arc<dyn Fn(NodeBuilder) -> NodeBuilder + Send + Sync>;

type StartHook = Arc<dyn Fn(Node) -> BoxFuture<'static, Result<()>> + Send + Sync>;

/// A machine of the cluster, which runs at most one node at a time.
pub(super) struct SimulatedMachine {
    pub(super) name: String,
    pub(super) addr: SocketAddr,
    /// The node of this machine; it may have stopped by itself.
    pub(super) node: Option<Node>,
    /// The node during its graceful shutdown, in which it can still be killed.
    pub(super) draining: Option<Node>,
    /// The tasks of the latest start.
    pub(super) process: Process,
    pub(super) is_frozen: bool,
    /// The settings and services reused on every start.
    pub(super) base_builder: NodeBuilder,
    pub(super) services: Vec<ServiceFactory>,
    pub(super) start_hooks: Vec<StartHook>,
    /// The seeds of the node, set at its first start.
    seeds: Option<Vec<SocketAddr>>,
    rng: StdRng,
    key: SecretKey,
    /// The offset of its clock, in milliseconds.
    pub(super) clock_offset_ms: i64,
    /// The incarnation of the latest start.
    pub(super) incarnation: u64,
}

impl SimulatedMachine {
    pub(super) fn set_frozen(&mut self, is_frozen: bool) {
        self.is_frozen = is_frozen;
        if is_frozen { self.process.freeze() } else { self.process.thaw() }
    }

    /// Creates a machine with no running node. `machine_id` is unique in the cluster.
    pub(super) fn new(seed: u64, machine_id: u16, name: String) -> Self {
        let mut bytes = [0; 32];
        bytes[..8].copy_from_slice(&seed.to_be_bytes());
        bytes[8..10].copy_from_slice(&machine_id.to_be_bytes());
        let mut rng = StdRng::from_seed(bytes);
        let key = SecretKey::from_bytes(rng.random());
        let base_builder = Node::builder(&name).realm("testing").cookie("of a cluster in a test");
        let base_builder = base_builder.random_seed(rng.random()).encode_local_calls(true);
        let [high, low] = machine_id.to_be_bytes();
        let addr = SocketAddr::from((Ipv4Addr::new(10, 0, high, low), PORT));
        let services = Vec::new();
        Self {
            name,
            addr,
            node: None,
            draining: None,
            process: Process::default(),
            is_frozen: false,
            base_builder,
            services,
            start_hooks: Vec::new(),
            seeds: None,
            rng,
            key,
            clock_offset_ms: 0,
            incarnation: 0,
        }
    }

    /// The builder for the next start. `running` has the addresses of the running nodes, and `age`
    /// is the time since the cluster was created.
    pub(super) fn builder_for_next_start(
        &mut self,
        network: &MemoryNetwork,
        running: &[SocketAddr],
        age: Duration,
    ) -> NodeBuilder {
        // Computed like the incarnation of a node with a key file: from the clock, and always
        // increasing.
        let age = u64::try_from(age.as_millis()).unwrap_or(u64::MAX);
        let now = START_TIME_MS.saturating_add(age).saturating_add_signed(self.clock_offset_ms);
        self.incarnation = now.max(self.incarnation + 1);
        let builder = self.base_builder.clone_for_restart().memory(network.clone(), self.addr);
        let builder = builder.key(self.key.clone(), self.incarnation);
        let seeds = self.seeds(running).iter();
        let builder = seeds.fold(builder, |builder, seed| builder.seed(seed.to_string()));
        self.services.iter().fold(builder, |builder, service| service(builder))
    }

    /// Returns the seeds for the next start. A process restarts with the same configuration, so
    /// some seeds may be down. If all are down, or the node was the first and had none, falls back
    /// to all running nodes, so that it does not form a separate cluster. Seeds set by the test are
    /// never changed.
    fn seeds<'s>(&'s mut self, running: &'s [SocketAddr]) -> &'s [SocketAddr] {
        let has_explicit_seeds = self.base_builder.has_seeds();
        let initial = self.seeds.get_or_insert_with(|| running.to_vec());
        let are_all_down = !initial.iter().any(|seed| running.contains(seed));
        if are_all_down && !has_explicit_seeds && !running.is_empty() { running } else { initial }
    }

    /// Changes the key, so that the next start is a different node.
    pub(super) fn change_key(&mut self) {
        self.incarnation = 0;
        self.key = SecretKey::from_bytes(self.rng.random());
    }

    /// The running node, if there is one.
    pub(super) fn running(&self) -> Option<&Node> {
        self.node.as_ref().filter(|node| !node.has_stopped())
    }
}
