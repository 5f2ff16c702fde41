//! The builder of a service: its implementation and its settings.

// Each additional service of one contract gets a copy of the contract's descriptor with a different
// name, which is also its name on the wire, because an instance key would add a lookup to every
// call. The copies are never freed, so their names must not come from external input.

use std::any::{Any, TypeId};
use std::collections::BTreeMap;
use std::fmt;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use nebula_util::sync::Mutex;
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::contract::info::{BadServiceName, ServiceInfo};
use crate::serve::dispatch::{Dispatch, Serve};
use crate::serve::plugin::erased::ErasedPlugin;
use crate::serve::plugin::{Host, Plugin};
use crate::serve::served::ServedService;
use crate::serve::settings::{Patch, Schema};

/// A service that has not started yet: an implementation and its settings.
///
/// ```
/// # use nebula::prelude::*;
/// # use nebula::Service;
/// # #[service]
/// # trait Greeter {
/// #     #[api]
/// #     async fn hello(&self, name: String) -> String;
/// # }
/// # struct English;
/// # impl Greeter for English {
/// #     async fn hello(&self, name: String) -> String {
/// #         format!("Hello, {name}!")
/// #     }
/// # }
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> nebula::Result<()> {
/// let node = Node::builder("server").start().await?;
/// let greeter = node.serve(Service::new(English).version("1.4.0")).await?;
/// assert!(greeter.status().accepts_calls());
/// greeter.pause("lunch").await?;
/// assert!(GreeterClient::new(&node).hello("Ada".into()).await.is_err());
/// greeter.activate("back").await?;
/// assert_eq!(GreeterClient::new(&node).hello("Ada".into()).await?, "Hello, Ada!");
/// # node.shutdown().await
/// # }
/// ```
#[must_use = "a service does nothing until it is started: `node.serve(service).await?`"]
pub struct Service {
    pub(super) source: ImplementationSource,
    /// The contract, under its original name.
    info: &'static ServiceInfo,
    /// The type of the generated client.
    contract: TypeId,
    name: Option<String>,
    pub(super) version: Option<String>,
    pub(super) metadata: BTreeMap<String, String>,
    pub(super) plugins: Vec<Arc<dyn ErasedPlugin>>,
    pub(super) config: Option<Schema>,
    pub(super) file: Option<PathBuf>,
    pub(super) env_prefix: Option<String>,
    pub(super) patch: Option<Patch>,
    pub(super) paused: bool,
    singleton: bool,
    /// Whether it is a singleton whose election has been set up.
    pub(super) is_elected: bool,
    pub(super) replicas: Option<u16>,
    pub(super) is_open_to_leaves: bool,
    pub(super) fairness_header: Option<String>,
    /// The actor settings, if the service is keyed.
    pub(crate) keyed: Option<Arc<dyn Any + Send + Sync>>,
    /// The name of an actor setting that was applied to a non-keyed service. Reported as an error
    /// at start.
    pub(crate) keyed_only_setting: Option<&'static str>,
    pub(super) grace: Option<Duration>,
    pub(super) start_timeout: Duration,
}

/// The default timeout of each start hook.
const DEFAULT_START_TIMEOUT: Duration = Duration::from_secs(60);

type ImplementationFactory = Box<dyn FnOnce(&Host) -> Arc<dyn Dispatch> + Send>;

/// The source of the implementation.
pub(super) enum ImplementationSource {
    Value(Arc<dyn Dispatch>),
    /// An implementation that the node already serves.
    Served(Arc<ServedService>),
    /// A factory that runs when the service starts. The mutex exists only to make [`Service`]
    /// `Sync`.
    Factory(Mutex<ImplementationFactory>),
}

impl Service {
    /// Creates a service from this implementation. If the value implements several services, name
    /// the client of one: `Service::new::<UsersClient>(store)`.
    pub fn new<S>(service: impl Serve<S>) -> Self {
        Self::from_erased(service.erase())
    }

    pub(crate) fn from_erased(service: Arc<dyn Dispatch>) -> Self {
        Self::with_defaults(
            service.info(),
            service.contract(),
            ImplementationSource::Value(service),
        )
    }

    /// Creates a service whose implementation is built when the service starts. `make` receives the
    /// [`Host`], which gives access to the configuration, the extensions and the node.
    pub fn build<S: crate::contract::payload::method::Service, T: Serve<S>>(
        make: impl FnOnce(&Host) -> T + Send + 'static,
    ) -> Self {
        let make: ImplementationFactory = Box::new(|host| make(host).erase());
        Self::with_defaults(
            S::INFO,
            TypeId::of::<S>(),
            ImplementationSource::Factory(Mutex::new(make)),
        )
    }

    /// The implementation, unless it is built only when the service starts.
    #[cfg(feature = "testing")]
    pub(crate) fn implementation(&self) -> Option<&dyn Dispatch> {
        match &self.source {
            ImplementationSource::Value(service) => Some(&**service),
            ImplementationSource::Served(served) => Some(served.dispatch()),
            ImplementationSource::Factory(_) => None,
        }
    }

    /// Returns the names and methods of the service, under its configured name.
    pub(crate) fn info(&self) -> Result<&'static ServiceInfo, BadServiceName> {
        match &self.name {
            Some(name) => self.info.named(self.contract, name),
            None => Ok(self.info),
        }
    }

    /// Clears the singleton flag, and returns whether the service was a singleton.
    pub(crate) fn take_singleton(&mut self) -> Result<bool, BadServiceName> {
        self.is_elected = std::mem::take(&mut self.singleton) || self.info()?.is_singleton();
        Ok(self.is_elected)
    }

    /// Whether the service starts paused.
    pub(crate) fn is_paused(&self) -> bool {
        self.paused
    }

    pub(super) fn with_defaults(
        info: &'static ServiceInfo,
        contract: TypeId,
        source: ImplementationSource,
    ) -> Self {
        Self {
            source,
            info,
            contract,
            name: None,
            version: None,
            metadata: BTreeMap::new(),
            plugins: Vec::new(),
            config: None,
            file: None,
            env_prefix: None,
            patch: None,
            paused: false,
            singleton: false,
            is_elected: false,
            replicas: None,
            is_open_to_leaves: false,
            fairness_header: None,
            keyed: None,
            keyed_only_setting: None,
            grace: None,
            start_timeout: DEFAULT_START_TIMEOUT,
        }
    }

    /// Serves the service under this name instead of the name of its contract.
    ///
    /// One node can then serve several instances of one contract: shards, tenants, or two versions
    /// side by side. Clients select one by name: `UsersClient::named(&node, "users-eu")?`. Clients
    /// without a name call the service that has the name of the contract.
    ///
    /// A name has 1 to 128 bytes, and no whitespace, invisible characters or `/`. With any other
    /// name the service fails to start. Each name stays in memory until the process exits, so do
    /// not build names from external input.
    ///
    /// ```
    /// # use nebula::prelude::*;
    /// # use nebula::Service;
    /// # #[service]
    /// # trait Greeter {
    /// #     #[api]
    /// #     async fn hello(&self) -> String;
    /// # }
    /// # struct Says(&'static str);
    /// # impl Greeter for Says {
    /// #     async fn hello(&self) -> String {
    /// #         self.0.to_owned()
    /// #     }
    /// # }
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> nebula::Result<()> {
    /// let node = Node::builder("server").start().await?;
    /// node.serve(Service::new(Says("Hello")).name("greeter-en")).await?;
    /// node.serve(Service::new(Says("Salut")).name("greeter-fr")).await?;
    /// let french = GreeterClient::named(&node, "greeter-fr")?;
    /// assert_eq!(french.hello().await?, "Salut");
    /// # node.shutdown().await
    /// # }
    /// ```
    pub fn name(mut self, name: impl Into<String>) -> Self {
        self.name = Some(name.into());
        self
    }

    /// Sets the version, at most 32 bytes. The default is the version of the contract. Clients may
    /// [require](crate::Options::version) a version. If the version is not of the form
    /// `major.minor.patch`, such as `1.4.0`, these clients ignore the service, and a warning is
    /// logged.
    pub fn version(mut self, version: impl Into<String>) -> Self {
        self.version = Some(version.into());
        self
    }

    /// Adds a metadata entry for people and tools. There can be 16 entries, with keys of 1 to 64
    /// bytes and values of at most 256 bytes.
    pub fn metadata(mut self, key: impl Into<String>, value: impl Into<String>) -> Self {
        self.metadata.insert(key.into(), value.into());
        self
    }

    /// Declares how many replicas of this service should run, instead of the
    /// [count of its node](crate::NodeBuilder::replicas). 0 declares no count. A singleton has none.
    ///
    /// ```
    /// # fn example(store: nebula::Service) -> nebula::Service {
    /// store.replicas(5)
    /// # }
    /// ```
    pub fn replicas(mut self, count: u16) -> Self {
        self.replicas = Some(count);
        self
    }

    /// Lets [leaves](macula::trust::Role::Leaf) call all methods of this service. By default their
    /// calls are [denied](crate::CallError::Denied). [`Authorize`](crate::plugins::Authorize) can
    /// narrow this by the name and tags in a leaf's certificate.
    ///
    /// ```
    /// # use nebula::Service;
    /// # use nebula::plugins::Authorize;
    /// # fn example(sales: Service) -> Service {
    /// sales.open_to_leaves().plugin(Authorize::new().allow_tag("till"))
    /// # }
    /// ```
    pub fn open_to_leaves(mut self) -> Self {
        self.is_open_to_leaves = true;
        self
    }

    /// Sheds load fairly between the values of this request header, instead of between calling
    /// nodes. A quiet tenant then keeps working alongside a noisy one behind the same node.
    ///
    /// Priorities still come first, and calls without the header count for their calling node. The
    /// header matters only while a fixed or adaptive limit sheds load. Its value is not verified,
    /// so a caller that invents values gets a share for each.
    ///
    /// The service fails to start with [`InvalidFairnessHeader`] unless `key` is a valid lower-case
    /// header key, or if the service is keyed.
    ///
    /// ```
    /// # use nebula::Service;
    /// # fn example(reports: Service) -> Service {
    /// reports.fair_by_header("tenant")
    /// # }
    /// ```
    ///
    /// [`InvalidFairnessHeader`]: crate::ServiceError::InvalidFairnessHeader
    pub fn fair_by_header(mut self, key: impl Into<String>) -> Self {
        self.fairness_header = Some(key.into());
        self
    }

    /// Adds a plugin. Plugins run in the order added: the first is the outermost, and starts last.
    pub fn plugin(mut self, plugin: impl Plugin) -> Self {
        self.plugins.push(Arc::new(plugin));
        self
    }

    /// Sets the type of the configuration and its default values.
    pub fn config<C>(self, defaults: C) -> Self
    where
        C: DeserializeOwned + PartialEq + Serialize + Send + Sync + 'static,
    {
        self.schema(Schema::new(defaults))
    }

    /// Sets the configuration by a [`Schema`], which can add validation.
    pub fn schema(mut self, schema: Schema) -> Self {
        self.config = Some(schema);
        self
    }

    /// Reads a layer of the configuration from this TOML file when the service starts. The file
    /// must exist.
    pub fn config_file(mut self, path: impl Into<PathBuf>) -> Self {
        self.file = Some(path.into());
        self
    }

    /// Reads a layer of the configuration from the environment when the service starts. With the
    /// prefix `USERS`, the variable `USERS__POOL__SIZE` sets the key `pool.size`.
    pub fn config_env(mut self, prefix: impl Into<String>) -> Self {
        self.env_prefix = Some(prefix.into());
        self
    }

    /// Sets configuration overrides, which take precedence over the defaults in code, the file and
    /// the environment. The start fails if there are values for an unknown plugin.
    pub fn start_with(mut self, patch: impl Into<Patch>) -> Self {
        self.patch = Some(patch.into());
        self
    }

    /// Starts the service paused: no plugin is started until the service is activated.
    pub fn paused(mut self) -> Self {
        self.paused = true;
        self
    }

    /// Runs the service on one node of the cluster at a time.
    ///
    /// Start it on each candidate node: one of them runs it, and the next takes over when that node
    /// stops or is partitioned. Calls are routed to the node that runs it.
    ///
    /// Like locks, a singleton needs a [Raft voter](crate::lock): the service runs on the node that
    /// holds the lock with its name. A handler finds the fencing token of the lock in its context:
    ///
    /// ```
    /// # use nebula::prelude::*;
    /// use nebula::lock::FencingToken;
    ///
    /// #[service(global)]
    /// trait Billing {
    ///     #[api(wait_for_provider)]
    ///     async fn pay(&self, cx: &Context, invoice: u64);
    /// }
    ///
    /// struct Accounts;
    /// impl Billing for Accounts {
    ///     async fn pay(&self, cx: &Context, invoice: u64) {
    ///         let token = cx.extension::<FencingToken>(); // begins the transaction that pays the invoice
    ///         println!("paying {invoice} with the token {token:?}");
    ///     }
    /// }
    ///
    /// # async fn example(node: &Node) -> nebula::Result<()> {
    /// node.serve(nebula::Service::new(Accounts).singleton()).await?;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// `#[service(singleton)]` declares the same in the contract, for all nodes.
    pub fn singleton(mut self) -> Self {
        self.singleton = true;
        self
    }

    /// Sets the grace period for calls and plugins when the service stops. The default is that of
    /// the node.
    pub fn grace(mut self, grace: Duration) -> Self {
        self.grace = Some(grace);
        self
    }

    /// Sets the start timeout of each plugin, whether it starts with the service or later. The
    /// default is 60 s. A singleton then has as long to become ready, before it yields to a standby.
    pub fn start_limit(mut self, limit: Duration) -> Self {
        self.start_timeout = limit;
        self
    }
}

impl fmt::Debug for Service {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Service")
            .field("name", &self.name.as_deref().unwrap_or(self.info.service_name()))
            .field("plugins", &self.plugins)
            .finish_non_exhaustive()
    }
}
