//! The builder of a node. Every setting has a default, and nothing happens before `start`.
//!
//! This file has the plain setters, which only record a value in `NodeSettings`. The child modules
//! add the methods for configuration sources (`config.rs`), addresses (`network.rs`),
//! credentials (`trust.rs`) and leases (`arbiter.rs`). `start.rs` starts the node, and `assemble.rs` wires its parts.

mod arbiter;
mod assemble;
mod config;
mod config_values;
mod method_access;
mod network;
mod settings;
mod start;
#[cfg(feature = "testing")]
mod testing;
mod trust;

use std::fmt;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use macula::rpc::MAX_EXTENSIONS;

use crate::bootstrap::serve::Servable;
use crate::call::intercept::Interceptor;
use crate::cluster::Topology;
use crate::cluster::routing::Routing;
use crate::contract::info::policy::Policy;
use crate::node::Node;
use crate::serve::dispatch::{Dispatch, Serve};
use crate::serve::instance::Service;
use settings::NodeSettings;

/// Builder for the configuration and services of a node: see [`Node::builder`].
///
/// Most programs need only five methods: [`realm`](Self::realm), [`tag`](Self::tag),
/// [`serve`](Self::serve), [`config_env`](Self::config_env) and [`start`](Self::start). The environment
/// then supplies the addresses and the cluster secret, which one machine does not need.
///
/// ```no_run
/// # use nebula::prelude::*;
/// # #[service(global)] trait Stock { #[api] async fn count(&self) -> u32; }
/// # async fn example(shelf: impl Stock) -> nebula::Result<()> {
/// let builder = Node::builder("db-1").realm("shop").tag("db").config_env("NODE");
/// let node = builder.serve(shelf).start().await?;
/// node.run_until_signal().await
/// # }
/// ```
///
/// # Methods by task
///
/// | to | use |
/// |---|---|
/// | serve | [`serve`](Self::serve), [`serve_with`](Self::serve_with), [`serve_as`](Self::serve_as) |
/// | configure from outside | [`config_env`](Self::config_env), [`config_file`](Self::config_file) |
/// | identify the node | [`realm`](Self::realm), [`tag`](Self::tag), [`tags`](Self::tags), [`identity`](Self::identity), [`identity_from_env`](Self::identity_from_env) |
/// | join other machines | [`listen`](Self::listen), [`advertise`](Self::advertise), [`seed`](Self::seed), [`seed_file`](Self::seed_file), [`seeds_from_env`](Self::seeds_from_env) |
/// | join without seeds | [`local_discovery`](Self::local_discovery), [`runtime_dir`](Self::runtime_dir), and `lan` with that Cargo feature |
/// | authenticate | [`cookie`](Self::cookie), [`accept_cookie`](Self::accept_cookie), [`certs`](Self::certs), [`certs_from_env`](Self::certs_from_env), [`allow_cookie`](Self::allow_cookie), [`require_policy`](Self::require_policy) |
/// | define what a majority counts | [`topology`](Self::topology), [`replicas`](Self::replicas), [`replicas_file`](Self::replicas_file), [`replica_group`](Self::replica_group) |
/// | run actors or caches on several machines | [`arbiter`](Self::arbiter), [`custom_arbiter`](Self::custom_arbiter), [`lease_duration`](Self::lease_duration) |
/// | set defaults for calls | [`default_timeout`](Self::default_timeout), [`max_extensions`](Self::max_extensions), [`policy`](Self::policy), [`routing`](Self::routing), [`inherit_header`](Self::inherit_header), [`intercept`](Self::intercept) |
/// | time the start and the shutdown | [`join_timeout`](Self::join_timeout), [`bootstrap_timeout`](Self::bootstrap_timeout), [`grace`](Self::grace) |
/// | cross NATs and firewalls | [`relay`](Self::relay), [`relay_tcp`](Self::relay_tcp), [`reach`](Self::reach), [`tcp_fallback`](Self::tcp_fallback) |
/// | run a tool or a device | [`hidden`](Self::hidden), [`via_hub`](Self::via_hub) |
/// | tune | [`limits`](Self::limits), [`overload_protection`](Self::overload_protection), [`io`](Self::io), [`tcp_links`](Self::tcp_links), [`unix_links`](Self::unix_links), [`partial_mesh`](Self::partial_mesh) |
/// | build one binary per role | [`roles`](Self::roles), [`generic_on_mismatch`](Self::generic_on_mismatch) |
/// | test | `memory` (feature `testing`), [`random_seed`](Self::random_seed), [`encode_local_calls`](Self::encode_local_calls) |
#[must_use = "a node does nothing until it is started: `.start().await`"]
pub struct NodeBuilder {
    settings: NodeSettings,
    /// Plain services, which need no lifecycle.
    services: Vec<Arc<dyn Dispatch>>,
    /// Services with plugins or a lifecycle, which are started after the node.
    managed: Vec<Service>,
}

impl Node {
    /// Returns a builder for a node called `name`, such as `db` or `db-1@host`.
    ///
    /// A name has 1 to 255 bytes with at most one `@`, and no white space, quotes, hidden
    /// characters or any of `&|!()`, so that it can be written in a selector and a topology.
    /// [`start`](NodeBuilder::start) rejects other names.
    pub fn builder(name: impl Into<String>) -> NodeBuilder {
        NodeBuilder::new(name.into())
    }
}

impl NodeBuilder {
    pub(crate) fn new(name: String) -> Self {
        Self { settings: NodeSettings::new(name), services: Vec::new(), managed: Vec::new() }
    }

    /// Adds a tag, by which selectors choose nodes. A tag has 1 to 64 bytes without white space,
    /// quotes, hidden characters (those of [`is_hidden`](crate::extend::util::text::is_hidden)) and any of `&|!@(),;`. A
    /// node has at most 64 tags.
    pub fn tag(mut self, tag: impl Into<String>) -> Self {
        self.settings.mesh.tags.push(tag.into());
        self
    }

    /// Adds tags, by which selectors choose nodes.
    pub fn tags<T: Into<String>>(mut self, tags: impl IntoIterator<Item = T>) -> Self {
        self.settings.mesh.tags.extend(tags.into_iter().map(Into::into));
        self
    }

    /// Sets the realm. Nodes of different realms never connect to each other.
    ///
    /// A name has 1 to 64 letters, digits, `.`, `_` and `-`, and does not start with `.`.
    pub fn realm(mut self, realm: impl Into<String>) -> Self {
        self.settings.mesh.realm = realm.into();
        self
    }

    /// Stores the key of the node in this file, so that it keeps its identity after a restart.
    ///
    /// The first start creates the file. If another node on this machine is using it, `start` waits
    /// up to five seconds for that node to exit, and then fails.
    ///
    /// On a read-only volume, the wall clock orders restarts, so it must not go backwards.
    pub fn identity(mut self, path: impl Into<PathBuf>) -> Self {
        self.settings.identity = Some(path.into());
        self
    }

    /// Reads the node's secret key from this environment variable.
    ///
    /// The value is 64 hexadecimal digits, as in the [`identity`](Self::identity) file, for example
    /// from `openssl rand -hex 32`. Each node needs its own key. The system clock distinguishes
    /// successive starts of the node, so it must not go backwards.
    pub fn identity_from_env(mut self, variable: impl Into<String>) -> Self {
        self.settings.identity_variable = Some(variable.into());
        self
    }

    /// Sets the topology: the expected nodes, over which a majority is counted. It can be replaced
    /// while the node runs: [`Node::reload_topology`](crate::Node::reload_topology).
    pub fn topology(mut self, topology: Topology) -> Self {
        self.settings.topology = Some(topology);
        self
    }

    /// Declares how many replicas of this node's services should run, like the `replicas` of a
    /// Kubernetes Deployment. The default is 0, which declares no count.
    /// [`Service::replicas`] overrides it for one service.
    ///
    /// A [`majority`](crate::call::majority) then counts at least this many members, so it needs no
    /// stable names, and callers need no setting. A lost member stops counting once the reachable
    /// members alone have filled the count for 10 s, or once a new replica has joined a majority of
    /// the others. A crashed replica counts at least until it is declared dead, so replicas that
    /// crash under new names every few seconds can block a majority.
    ///
    /// A count cannot tell a replaced node from a partitioned one. For replicated data, use stable
    /// names and a [`topology`](Self::topology) instead. For a cache, use a
    /// [`resync`](crate::plugin::Plugin::resync) hook.
    ///
    /// A node with a count is not ready while it is [isolated](macula::Mesh::is_isolated).
    ///
    /// The whole count applies even if a call's selector matches only some replicas. Declare such a
    /// subset as a [group](Self::replica_group).
    ///
    /// ```
    /// let builder = nebula::Node::builder("store-x7k2p").replicas(3);
    /// ```
    pub fn replicas(mut self, count: u16) -> Self {
        self.settings.replicas = count;
        self
    }

    /// Reads the [replica count](Self::replicas) from a file that contains only a number from 1 to
    /// 65,535, such as a key of a Kubernetes ConfigMap. It overrides a count that is set in code.
    ///
    /// The node fails to start if the file is missing or invalid. A later change applies within
    /// about two seconds. If it is invalid, the node keeps its count, and `nebula doctor` reports
    /// the error. While the replicas have different counts, the largest applies.
    ///
    /// ```
    /// let builder = nebula::Node::builder("store-x7k2p").replicas_file("/etc/shop/replicas");
    /// ```
    pub fn replicas_file(mut self, path: impl Into<PathBuf>) -> Self {
        self.settings.replicas_file = Some(path.into());
        self
    }

    /// Adds a [`tag`](Self::tag), and declares that this node's [replica count](Self::replicas)
    /// applies only to the providers with that tag, such as one shard. Each group has its own
    /// vacancies, and only its members replace each other.
    ///
    /// A call that matches several groups expects the sum of their counts, but cannot know of a
    /// group that has never run. A [`majority`](crate::call::majority) must therefore select one
    /// group.
    ///
    /// A group whose members have all shut down stays expected for a day. That includes members that
    /// return in the group but without the service, because they may be loading it. To retire the
    /// group sooner, [forget](crate::nodes::ClusterHandle::forget) its members. `nebula forget` accepts
    /// only stopped ones.
    ///
    /// A member that then crashes before it serves again still counts as shut down, and not as lost.
    /// The group does leave the total if a failed restart follows a crash or has started another
    /// service.
    ///
    /// ```
    /// let builder = nebula::Node::builder("index-x7k2p").replica_group("shard-2").replicas(3);
    /// ```
    pub fn replica_group(mut self, tag: impl Into<String>) -> Self {
        self.settings.replica_group = Some(tag.into());
        self
    }

    /// Sets the default call timeout. Defaults to 5 seconds. Calls, clients and attributes can
    /// override it. The node fails to start if it is zero or more than 24 hours.
    pub fn default_timeout(mut self, timeout: Duration) -> Self {
        self.settings.default_timeout = Some(timeout);
        self
    }

    /// Sets the default load-balancing policy of unicast calls. Defaults to [`Policy::LocalFirst`].
    /// Calls, clients and attributes can override it.
    pub fn policy(mut self, policy: Policy) -> Self {
        self.settings.policy = Some(policy);
        self
    }

    /// Sets the routing rules for this node's calls of a service. Calls and clients can override
    /// each rule, and [`Node::set_routing`](crate::Node::set_routing) replaces them at run time.
    pub fn routing(mut self, service: impl Into<String>, routing: Routing) -> Self {
        self.settings.routing.push((service.into(), routing));
        self
    }

    /// Sets whether the node protects its services and its calls from
    /// [overload](crate::guide::overload). Enabled by default.
    ///
    /// With `false`, services have only their fixed limits and FIFO queues, calls never spill over
    /// from the local node, load balancing ignores panics, method errors and rejections, and all
    /// services share one retry budget.
    ///
    /// On the inner node of a bridge, `false` also lets one method use a whole quota, and a slow
    /// receiver of an imported event slow down the import.
    ///
    /// The mailbox of an actor sheds load either way.
    ///
    /// # Adaptive concurrency limits
    ///
    /// An adaptive limit starts as a trial that only queues calls, and rejects calls once goodput
    /// has risen. It is removed when it costs more calls than it has saved. Every few timeouts it
    /// doubles for a moment, to test whether the bottleneck is still there. If nearly all calls
    /// hang, the node occasionally delays new ones by up to a third of the usual timeout, to tell a
    /// stall from a queue.
    ///
    /// ```
    /// let builder = nebula::Node::builder("web").overload_protection(false);
    /// # drop(builder);
    /// ```
    pub fn overload_protection(mut self, enabled: bool) -> Self {
        self.settings.overload_protection = enabled;
        self
    }

    /// Adds an interceptor: client-side middleware that sees every call of this node before it is
    /// sent and after it completes. Interceptors run in the order in which they are added.
    pub fn intercept(mut self, interceptor: impl Interceptor) -> Self {
        self.settings.interceptors = self.settings.interceptors.with(interceptor);
        self
    }

    /// Makes the calls of this node's handlers inherit the header with this lowercase key from the
    /// call that they serve, unless they set it themselves. Can be called several times.
    ///
    /// A task that a handler spawns needs a client `within` the handler's context. A call fails
    /// unsent if the inherited header exceeds its size limit. The node does not start if the key
    /// is invalid, or begins with `nebula-`.
    ///
    /// ```
    /// let builder = nebula::Node::builder("orders").inherit_header("tenant");
    /// ```
    pub fn inherit_header(mut self, key: impl Into<String>) -> Self {
        self.settings.inherited_headers.push(key.into());
        self
    }

    /// Seeds the RNG that this node's calls use for candidate order and retry backoff.
    ///
    /// On one platform and release, the same calls in the same order make the same choices, if the
    /// nodes have the same names and behave the same. [`Policy::sticky`] uses the nodes' public
    /// keys instead of the RNG, so it is reproducible only if the nodes keep their
    /// [`identity`](Self::identity). The seed is random by default. No secrets are derived from it.
    pub fn random_seed(mut self, seed: u64) -> Self {
        self.settings.random_seed = Some(seed);
        self
    }

    /// Sets how many times a handler may extend the deadline of a call. Defaults to 10 and is
    /// capped at 1000; 0 disables extensions. Calls, clients and attributes can override it.
    pub fn max_extensions(mut self, extensions: u32) -> Self {
        self.settings.max_extensions = Some(extensions.min(MAX_EXTENSIONS));
        self
    }

    /// Sets how long startup waits for another node. Defaults to 5 seconds. After that, `start`
    /// returns and the node keeps retrying in the background.
    pub fn join_timeout(mut self, timeout: Duration) -> Self {
        self.settings.mesh.join_timeout = timeout;
        self
    }

    /// Sets how long a node that is one of its own seeds waits for the others. The default is 10 s,
    /// and `Duration::MAX` waits indefinitely. Each address is tried at least once.
    ///
    /// The node then runs [standalone](macula::Mesh::is_standalone): it counts as joined, keeps
    /// dialling, and merges with the others when they respond. It keeps waiting while a seed rejects
    /// its credentials, so that a rollout with a wrong cluster secret stops at the first node.
    ///
    /// The default applies only if the other seeds are known to be down. Set a timeout to also start
    /// an [isolated](macula::Mesh::is_isolated) node.
    ///
    /// A standalone node is ready, unless it is an isolated replica. Its cluster is
    /// [provisional](macula::Mesh::is_provisional) until it has found more than half of its seeds.
    /// Raft voters still wait for each other. A sole voter waits for no other, so do not run one on
    /// each of several replicas.
    ///
    /// ```
    /// let node = nebula::Node::builder("db-1").bootstrap_timeout(std::time::Duration::MAX);
    /// ```
    pub fn bootstrap_timeout(mut self, timeout: Duration) -> Self {
        self.settings.mesh.bootstrap_timeout = Some(timeout);
        self
    }

    /// Sets the grace period: how long a shutdown waits for in-flight calls. Defaults to 10
    /// seconds, and is capped at one year.
    pub fn grace(mut self, grace: Duration) -> Self {
        self.settings.grace = grace;
        self
    }

    /// Sets whether local calls to a `global` service are encoded and decoded like remote calls.
    ///
    /// This lets tests catch values that do not round-trip, such as a field with `#[serde(skip)]`.
    /// It costs time, so by default it is enabled only in builds with debug assertions, and always
    /// in `nebula::testing`.
    pub fn encode_local_calls(mut self, encode: bool) -> Self {
        self.settings.encode_local_calls = encode;
        self
    }

    /// Makes a simulated node report constant CPU and memory usage instead of the machine's.
    #[cfg(feature = "testing")]
    pub fn constant_samples(mut self, are_constant: bool) -> Self {
        self.settings.has_constant_samples = are_constant;
        self
    }

    /// Serves a value that implements a `#[service]` trait, or a [`Service`] with plugins and other
    /// settings. If it fails to start, so does the node.
    ///
    /// If the value implements several such traits, choose one with [`serve_as`](Self::serve_as).
    pub fn serve<ServeAs, S: Servable<ServeAs>>(self, service: S) -> Self {
        service.add_to(self)
    }

    /// Serves the value that `make` returns, for a service whose handlers call other services.
    /// `make` runs once, while the node starts.
    ///
    /// ```
    /// use nebula::prelude::*;
    /// # #[service(global)] trait Stock { #[api] async fn count(&self) -> u32; }
    /// # #[service(global)] trait Shop { #[api] async fn is_open(&self) -> bool; }
    ///
    /// struct Counter(StockClient);
    ///
    /// impl Shop for Counter {
    ///     async fn is_open(&self) -> bool {
    ///         self.0.count().await.is_ok()
    ///     }
    /// }
    ///
    /// let builder = Node::builder("shop").serve_with(|node| Counter(StockClient::new(node)));
    /// ```
    ///
    /// To add plugins or settings, use [`Service::build`], whose [`Host`](crate::plugin::Host) has
    /// the node.
    pub fn serve_with<S: crate::contract::payload::method::Service, T: Serve<S>>(
        self,
        make: impl FnOnce(&Node) -> T + Send + 'static,
    ) -> Self {
        self.serve_after_start(Service::build(|host| {
            make(&host.node().expect("a node outlives the start of its builder's services"))
        }))
    }

    pub(super) fn serve_after_start(mut self, service: Service) -> Self {
        self.managed.push(service);
        self
    }

    /// Adds a service without plugins. A singleton is managed all the same, because it runs on only
    /// one node at a time.
    pub(crate) fn serve_erased(mut self, service: Arc<dyn Dispatch>) -> Self {
        if service.info().is_singleton() {
            self.managed.push(Service::from_erased(service));
        } else {
            self.services.push(service);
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
