//! The builder of a node. Every setting has a default, and nothing happens before `start`.

mod config;
mod settings;
mod start;
#[cfg(feature = "testing")]
mod testing;

use std::fmt;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use macula::rpc::MAX_EXTENSIONS;
use macula::{Io, Limits, MemoryNetwork, Reach, RelayLimits};

use crate::bootstrap::serve::Servable;
use crate::client::intercept::Interceptor;
use crate::cluster::Topology;
use crate::contract::policy::Policy;
use crate::node::Node;
use crate::service::instance::Service;
use crate::service::serve::{Dispatch, Serve};
use settings::{NodeSettings, Secret};

/// The configuration and services of a node before its start:
/// `Node::builder("server").tag("db").serve(store).start().await?`.
#[must_use = "a node does nothing until it is started: `.start().await`"]
pub struct NodeBuilder {
    settings: NodeSettings,
    services: Vec<Arc<dyn Dispatch>>,
    /// Services with plugins or a lifecycle, which are started after the node.
    managed: Vec<Service>,
}

impl Node {
    /// Prepares a node called `name`, such as `db` or `db-1@host`. A name has 1 to 255 bytes with
    /// at most one `@`, and no white space, quotes, hidden characters or any of `&|!()`, so that it
    /// can be written in a selector and a topology. [`start`](NodeBuilder::start) refuses other
    /// names.
    pub fn builder(name: impl Into<String>) -> NodeBuilder {
        NodeBuilder::new(name.into())
    }
}

impl NodeBuilder {
    pub(crate) fn new(name: String) -> Self {
        Self { settings: NodeSettings::new(name), services: Vec::new(), managed: Vec::new() }
    }

    /// Adds a tag, by which selectors choose nodes. A tag has 1 to 64 bytes without white space,
    /// quotes, hidden characters (those of [`macula::text::is_hidden`]) and any of `&|!@(),;`. A
    /// node has at most 64 tags.
    pub fn tag(mut self, tag: impl Into<String>) -> Self {
        self.settings.tags.push(tag.into());
        self
    }

    /// Adds tags, by which selectors choose nodes.
    pub fn tags<T: Into<String>>(mut self, tags: impl IntoIterator<Item = T>) -> Self {
        self.settings.tags.extend(tags.into_iter().map(Into::into));
        self
    }

    /// Sets the realm. Nodes of different realms never connect to each other.
    pub fn realm(mut self, realm: impl Into<String>) -> Self {
        self.settings.realm = Some(realm.into());
        self
    }

    /// Sets the secret that nodes of the realm share.
    pub fn cookie(mut self, cookie: impl Into<String>) -> Self {
        self.settings.cookie = Some(Secret(cookie.into()));
        self
    }

    /// Stores the key of the node in this file, so that it keeps its identity after a restart.
    pub fn identity(mut self, path: impl Into<PathBuf>) -> Self {
        self.settings.identity = Some(path.into());
        self
    }

    /// Takes the key of the node from this environment variable: 64 hexadecimal digits, like the
    /// file of [`identity`](Self::identity), for example from `openssl rand -hex 32`. Each node
    /// needs its own key. The system clock distinguishes successive starts of the node, so it must
    /// not go back.
    pub fn identity_from_env(mut self, variable: impl Into<String>) -> Self {
        self.settings.identity_variable = Some(variable.into());
        self
    }

    /// Listens on this UDP address; port zero takes any free one.
    pub fn listen(mut self, address: SocketAddr) -> Self {
        self.settings.listen = Some(address);
        self
    }

    /// Sets the address that other nodes connect to, if it differs from the one the node listens
    /// on.
    pub fn advertise(mut self, address: SocketAddr) -> Self {
        self.settings.advertise = Some(address);
        self
    }

    /// Sets how other nodes reach this one. The default is [`Reach::Auto`], unless the node listens on this machine only
    /// or uses a network in memory.
    pub fn reach(mut self, reach: Reach) -> Self {
        self.settings.reach = Some(reach);
        self
    }

    /// Makes this node a relay for nodes behind NATs and firewalls. All nodes of the realm must be able to reach it at
    /// the address that it [advertises](Self::advertise).
    ///
    /// ```no_run
    /// use nebula::{Node, RelayLimits};
    ///
    /// # async fn start() -> nebula::Result<()> {
    /// let relay = Node::builder("relay")
    ///     .listen("0.0.0.0:9443".parse()?)
    ///     .advertise("203.0.113.7:9443".parse()?)
    ///     .relay(RelayLimits::default())
    ///     .start()
    ///     .await?;
    /// # Ok(())
    /// # }
    /// ```
    pub fn relay(mut self, limits: RelayLimits) -> Self {
        self.settings.relay = Some(limits);
        self
    }

    /// Makes this node a [relay](Self::relay) that also listens for TCP, for nodes in networks that let no UDP pass.
    /// They need no setting: when a seed or a relay does not answer over UDP, they try port 443 of its host, the port of
    /// the seed, and the port that the relay announces. The start fails if the port is taken or not allowed.
    ///
    /// ```no_run
    /// use nebula::Node;
    ///
    /// # async fn start() -> nebula::Result<()> {
    /// let relay = Node::builder("relay")
    ///     .listen("0.0.0.0:9443".parse()?)
    ///     .advertise("203.0.113.7:9443".parse()?)
    ///     .relay_tcp("0.0.0.0:443".parse()?)
    ///     .start()
    ///     .await?;
    /// # Ok(())
    /// # }
    /// ```
    pub fn relay_tcp(mut self, addr: SocketAddr) -> Self {
        self.settings.relay.get_or_insert_default();
        self.settings.relay_tcp = Some(addr);
        self
    }

    /// Sets whether the node is hidden, like a hidden node of Erlang: it sees the cluster and calls its services, but no
    /// other node lists it, calls it, or logs that it comes and goes. For tools and scripts. The default is false.
    ///
    /// A hidden node serves nothing, so it can neither publish nor subscribe to events, nor use shared state. Services see it as a
    /// caller without a name or tags. It creates no cookie: one of the realm must exist. Nodes of 0.1.0-alpha do
    /// not accept it.
    ///
    /// ```no_run
    /// # use nebula::Node;
    /// # async fn example() -> nebula::Result<()> {
    /// let tool = Node::builder("report").hidden(true).start().await?;
    /// println!("{} nodes are there", tool.nodes().len());
    /// tool.shutdown().await
    /// # }
    /// ```
    pub fn hidden(mut self, on: bool) -> Self {
        self.settings.hidden = on;
        self
    }

    /// Adds a seed, an address through which the node joins the cluster: `10.0.0.1:9443`,
    /// `[::1]:9443`, `host:port`, `host` or `name@host`. See
    /// [`MeshBuilder::seed`](macula::MeshBuilder::seed) for the meaning of each form.
    pub fn seed(mut self, address: impl Into<String>) -> Self {
        self.settings.seeds.push(address.into());
        self
    }

    /// Adds the seeds in this file, one per line; a `#` starts a comment. The file may change while
    /// the node runs: see [`MeshBuilder::seed_file`](macula::MeshBuilder::seed_file).
    pub fn seed_file(mut self, path: impl Into<PathBuf>) -> Self {
        self.settings.seed_files.push(path.into());
        self
    }

    /// Whether to add the seeds in the environment variable `MACULA_SEEDS`, separated by commas or
    /// white space. True unless set. A node on an in-memory network never reads it.
    pub fn seeds_from_env(mut self, on: bool) -> Self {
        self.settings.seeds_from_env = on;
        self
    }

    /// Whether nodes of the same realm, user and machine find each other without seeds, through the
    /// runtime directory. True unless set.
    pub fn local_discovery(mut self, on: bool) -> Self {
        self.settings.local_discovery = on;
        self
    }

    /// Sets the directory through which nodes on this machine find each other, instead of the
    /// default directory of the user.
    pub fn runtime_dir(mut self, dir: impl Into<PathBuf>) -> Self {
        self.settings.runtime_dir = Some(dir.into());
        self
    }

    /// Runs the node on an in-memory network at this address: with QUIC and TLS as usual, but
    /// without sockets. Seeds are addresses on that network.
    pub fn memory(mut self, network: MemoryNetwork, addr: SocketAddr) -> Self {
        self.settings.memory = Some((network, addr));
        self
    }

    /// Sets whether nodes of the realm in one local network find each other without seeds, by multicast DNS. The default
    /// is false. The node listens on all addresses then, unless [`listen`](Self::listen) says another one.
    #[cfg(feature = "lan")]
    pub fn lan(mut self, on: bool) -> Self {
        self.settings.lan = on;
        self
    }

    /// Sets the limits on sizes, counts and times of the node.
    pub fn limits(mut self, limits: Limits) -> Self {
        self.settings.limits = Some(limits);
        self
    }

    /// Sets where the I/O of the node runs: on the runtime that starts it (unless set), or on a
    /// separate thread.
    pub fn io(mut self, io: Io) -> Self {
        self.settings.io = io;
        self
    }

    /// Sets the topology: the expected nodes, over which a majority is counted. It can be replaced
    /// while the node runs: [`Node::reload_topology`](crate::Node::reload_topology).
    pub fn topology(mut self, topology: Topology) -> Self {
        self.settings.topology = Some(topology);
        self
    }

    /// Sets the default timeout of calls; 5 seconds unless set. Calls, clients and attributes can
    /// override it. With zero, or more than 24 hours, the node does not start.
    pub fn default_timeout(mut self, timeout: Duration) -> Self {
        self.settings.default_timeout = Some(timeout);
        self
    }

    /// Sets the default policy by which calls to one node choose it; [`Policy::LocalFirst`] unless
    /// set. Calls, clients and attributes can override it.
    pub fn policy(mut self, policy: Policy) -> Self {
        self.settings.policy = Some(policy);
        self
    }

    /// Adds an interceptor, which sees all calls of this node before they are sent and after they
    /// have ended. Interceptors run in the order in which they are added.
    pub fn intercept(mut self, interceptor: impl Interceptor) -> Self {
        self.settings.interceptors = self.settings.interceptors.with(interceptor);
        self
    }

    /// Sets the seed of the random numbers for calls from this node: for the order of candidates
    /// and the pauses between attempts. On one platform and release, the same calls in the same
    /// order make the same choices, if the nodes have the same names and behave the same.
    /// [`Policy::sticky`] uses no random numbers but the keys of the nodes, so it is reproducible
    /// only if the nodes keep their [`identity`](Self::identity). The seed is random unless set. No
    /// secrets are derived from it.
    pub fn random_seed(mut self, seed: u64) -> Self {
        self.settings.random_seed = Some(seed);
        self
    }

    /// Sets how often handlers may extend a call by default: 10 times unless set, at most 1000
    /// (more is reduced to that), and 0 for never. Calls, clients and attributes can override it.
    pub fn max_extensions(mut self, extensions: u32) -> Self {
        self.settings.max_extensions = Some(extensions.min(MAX_EXTENSIONS));
        self
    }

    /// Sets how long the start waits for another node; 5 seconds unless set. After that, `start`
    /// returns and the node goes on trying in the background.
    pub fn join_timeout(mut self, timeout: Duration) -> Self {
        self.settings.join_timeout = timeout;
        self
    }

    /// Sets the grace period: how long a shutdown waits for running calls; 10 seconds unless set.
    pub fn grace(mut self, grace: Duration) -> Self {
        self.settings.grace = grace;
        self
    }

    /// Whether calls from this node to itself encode and decode their values like calls to another
    /// node, if the service is `global`. A test then finds values that do not survive it, such as a
    /// field with `#[serde(skip)]`. It takes time: unless set, it is done in builds with debug
    /// assertions only, and in `nebula::testing` always.
    pub fn encode_local_calls(mut self, encode: bool) -> Self {
        self.settings.encode_local_calls = encode;
        self
    }

    /// Serves a value that implements a `#[service]` trait, or a [`Service`] with plugins and other
    /// settings. If it fails to start, so does the node.
    ///
    /// If the value implements several such traits, choose one with [`serve_as`](Self::serve_as).
    pub fn serve<ServeAs, S: Servable<ServeAs>>(self, service: S) -> Self {
        service.add_to(self)
    }

    pub(super) fn serve_after_start(mut self, service: Service) -> Self {
        self.managed.push(service);
        self
    }

    pub(crate) fn serve_erased(mut self, service: Arc<dyn Dispatch>) -> Self {
        match service.info().is_singleton() {
            true => self.managed.push(Service::of_erased(service)),
            false => self.services.push(service),
        }
        self
    }

    /// Serves a value as the service of the client `C`: `.serve_as::<UsersClient>(store)`.
    pub fn serve_as<C>(self, service: impl Serve<C>) -> Self {
        self.serve::<C, _>(service)
    }
}

impl fmt::Debug for NodeBuilder {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("NodeBuilder")
            .field("settings", &self.settings)
            .field("services", &self.services)
            .finish()
    }
}
