//! The handle of a running node: [`Node`].
//!
//! `feature.rs` is the interface of the optional parts. `drain.rs` takes the node out of rotation,
//! and `exclusion.rs` stops what it may no longer run. The other files add methods to the handle.

mod client;
pub(crate) mod cluster;
pub(crate) mod drain;
pub(crate) mod exclusion;
pub(crate) mod feature;
pub(crate) mod history;
pub(crate) mod report;
mod routes;
mod routing;
pub(crate) mod signals;
#[cfg(any(feature = "dht", feature = "events", feature = "shared-state"))]
pub(crate) mod support;
mod wait;

use std::collections::BTreeSet;
use std::fmt;
use std::net::SocketAddr;
use std::sync::{Arc, Weak};

use futures_util::future::BoxFuture;
use macula::Mesh;
use macula::identity::NodeId;
use nebula_util::discard::Discard as _;
use nebula_util::opaque::Opaque;
use tokio::sync::watch;

use self::cluster::ClusterHandle;
use crate::call::background::CastCounts;
use crate::call::plan::calling_node::{CallingNode, in_runtime};
use crate::cluster::Nodes;
use crate::cluster::live::LiveCluster;
use crate::contract::info::by_name::ContractRegistry;
use crate::lease::registry::Leases;
use crate::node::history::NodeHistory;
use crate::observe::WorkLog;
use crate::serve::events::Events;
use crate::serve::instance::ServiceHandle;
use crate::serve::plugin::host::Extensions;
use crate::serve::registry::Registry;
use crate::serve::served::ServedService;
use crate::serve::serving_node::ServingNode;

/// A running node. It serves its services, and clients make their calls through it.
///
/// A clone is another handle of the same node. Dropping the last handle does not stop the node: it
/// and its services run until [`shutdown`](Self::shutdown).
#[derive(Clone)]
pub struct Node {
    pub(crate) shared: Arc<Opaque<SharedNodeState>>,
}

/// The state that all handles of a node share.
pub(crate) struct SharedNodeState {
    /// Client-side state, shared by this node's outgoing calls.
    pub(crate) calling_node: Arc<CallingNode>,
    /// The calling node's view of the cluster, one pointer closer for [`Node::nodes`].
    pub(crate) live: Arc<LiveCluster>,
    /// Server-side state, shared by this node's services.
    pub(crate) server: Arc<ServingNode>,
    pub(crate) is_client_only: bool,
    pub(crate) extensions: Extensions,
    pub(crate) features: Vec<Box<dyn feature::Feature>>,
    pub(crate) history: Arc<NodeHistory>,
    pub(crate) signals: signals::ReceivedSignals,
}

impl Node {
    /// Client-side state, shared by this node's outgoing calls.
    pub(crate) fn calling_node(&self) -> &Arc<CallingNode> {
        &self.shared.calling_node
    }

    /// Server-side state, shared by this node's services.
    pub(crate) fn server(&self) -> &Arc<ServingNode> {
        &self.shared.server
    }

    pub(crate) fn from_shared(shared: SharedNodeState) -> Self {
        shared.extensions.insert(Registry::default());
        let shared = Arc::new(Opaque::new(shared));
        let node: Weak<Opaque<SharedNodeState>> = Arc::downgrade(&shared);
        shared.server.node.set(node).discard("set only here");
        Self { shared }
    }

    /// Subscribes to cluster events: status changes of the services of this node, and nodes that
    /// join or leave. Each receiver sees every event from now on. For the events that programs
    /// publish, see [`subscribe`](Self::subscribe).
    ///
    /// ```no_run
    /// # async fn example(node: nebula::Node) {
    /// let mut events = node.events();
    /// while let Some(event) = events.next().await {
    ///     if let nebula::nodes::NodeEvent::Service(event) = event {
    ///         println!("{event}");
    ///     }
    /// }
    /// # }
    /// ```
    pub fn events(&self) -> Events {
        let members = self.mesh().watch_member_changes();
        Events::new(&self.server().events, members)
    }

    /// Returns a receiver that is notified when a local service changes status, and when the node
    /// has stopped.
    pub(crate) fn watch_local_services(&self) -> watch::Receiver<()> {
        self.server().changes.subscribe()
    }

    /// The node's name.
    pub fn name(&self) -> &str {
        &self.shared.calling_node.name
    }

    /// The node's tags.
    pub(crate) fn tags(&self) -> &BTreeSet<String> {
        &self.shared.calling_node.tags
    }

    /// The node's unique id.
    pub fn id(&self) -> NodeId {
        self.shared.calling_node.mesh.id()
    }

    /// Whether the node runs as a client only, because its build omits the node's roles. See
    /// [`NodeBuilder::generic_on_mismatch`](crate::NodeBuilder::generic_on_mismatch).
    pub fn is_generic(&self) -> bool {
        self.shared.is_client_only
    }

    /// The service with this name on this node.
    pub fn service(&self, name: &str) -> Option<ServiceHandle> {
        self.server().services.get(name)
    }

    /// The services on this node, sorted by name.
    pub fn local_services(&self) -> Vec<ServiceHandle> {
        self.server().services.all()
    }

    /// The service with this wire name on this node.
    pub(crate) fn served(&self, service: &str) -> Option<Arc<ServedService>> {
        self.shared.calling_node.slots.served(service)
    }

    /// The services that this node serves or has clients of, by name.
    pub(crate) fn contracts(&self) -> &ContractRegistry {
        &self.shared.calling_node.contracts
    }

    /// Whether the node has stopped.
    pub(crate) fn has_stopped(&self) -> bool {
        self.shared.calling_node.has_stopped()
    }

    /// A type map that all code on this node shares. Values live until the node is [shut
    /// down](Self::shutdown). It initially contains a [`Registry`].
    pub fn extensions(&self) -> &Extensions {
        &self.shared.extensions
    }

    /// The underlying mesh, for tests of nebula itself. It is exempt from semantic versioning.
    #[cfg(feature = "testing")]
    pub fn mesh(&self) -> &Mesh {
        &self.shared.calling_node.mesh
    }

    #[cfg(not(feature = "testing"))]
    pub(crate) fn mesh(&self) -> &Mesh {
        &self.shared.calling_node.mesh
    }

    /// The Tokio runtime that started the node. Spawn tasks here if they should live as long as the
    /// node.
    pub fn runtime(&self) -> &tokio::runtime::Handle {
        &self.shared.calling_node.handle
    }

    /// The address that other nodes connect to.
    pub fn local_addr(&self) -> SocketAddr {
        self.shared.calling_node.mesh.addr()
    }

    /// A snapshot of the known live nodes. It is refreshed in the background with each change of
    /// the cluster and every second. Reading it takes no lock and sends nothing.
    ///
    /// A crashed node stays listed for a few seconds. [`ClusterHandle::known_nodes`] also lists lost
    /// and declared nodes, and [`ClusterHandle::refresh_nodes`] fetches the metrics on demand.
    #[inline]
    pub fn nodes(&self) -> Nodes {
        self.shared.live.nodes()
    }

    /// Returns a handle for service discovery and cluster diagnostics.
    pub fn cluster(&self) -> ClusterHandle<'_> {
        ClusterHandle(self)
    }

    pub(crate) fn work(&self) -> &WorkLog {
        &self.calling_node().work
    }

    pub(crate) fn live(&self) -> &LiveCluster {
        &self.shared.live
    }

    pub(crate) fn leases(&self) -> &Arc<Leases> {
        &self.shared.server.leases
    }

    /// The services on this node.
    pub(crate) fn served_services(&self) -> Vec<Arc<ServedService>> {
        self.shared.calling_node.slots.all()
    }

    /// Counts the outcomes of the fire-and-forget calls ([`Call::cast`](crate::Call::cast)) made
    /// through this node so far.
    pub fn cast_counts(&self) -> CastCounts {
        self.shared.calling_node.background.counts.read()
    }

    /// Whether this node is [drained](ClusterHandle::drain). A gateway's probes then report it as
    /// not ready.
    pub fn is_drained(&self) -> bool {
        self.history().is_drained()
    }

    /// Whether this node is excluded from its cluster, because its certificate is
    /// [expired or revoked](macula::Mesh::check_certificate).
    ///
    /// An excluded node is not ready, and starts neither background jobs nor runs of periodic jobs.
    /// Within a second, it deactivates its keyed services and singletons, whose calls in flight get
    /// their grace period. All of that resumes once the node has a usable certificate and has
    /// reached a member again, or has tried to for 40 s.
    ///
    /// Writes to shared state that the node made while it was excluded then spread.
    ///
    /// Its other services keep serving local calls throughout.
    ///
    /// ```
    /// # fn example(node: &nebula::Node) {
    /// let may_write = !node.is_excluded();
    /// # }
    /// ```
    pub fn is_excluded(&self) -> bool {
        self.history().is_excluded() || self.mesh().check_certificate().is_err()
    }

    /// Runs `work` with the timers of this node's runtime, wherever it is awaited.
    pub(crate) fn run_in_runtime<'n, T: 'n>(
        &self,
        work: BoxFuture<'n, T>,
    ) -> impl Future<Output = T> + use<'n, T> {
        in_runtime(Some(Arc::clone(self.calling_node())), work)
    }

    /// This node's diagnostic history.
    pub(crate) fn history(&self) -> &NodeHistory {
        &self.shared.history
    }

    /// Returns a weak reference: a function that returns this node while it still exists.
    pub(crate) fn downgrade(&self) -> Box<dyn Fn() -> Option<Self> + Send + Sync> {
        let shared = Arc::downgrade(&self.shared);
        Box::new(move || shared.upgrade().map(|shared| Self { shared }))
    }
}

impl fmt::Debug for Node {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Node").field("name", &self.name()).field("id", &self.id()).finish()
    }
}
