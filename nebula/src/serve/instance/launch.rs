//! Starts a service on a node.
//!
//! `install` synchronously turns a `Service` builder into a registered `Instance`. The instance's
//! lifecycle task then starts the plugins, and opens and advertises the service. `launch` returns
//! without waiting for that task, while `start` and `adopt` wait for it.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, OnceLock};
use std::time::SystemTime;

use crate::serve::supervisor::lifecycle::managed::StatusCell;
use crate::serve::supervisor::lifecycle::{
    DesiredState, HookRunner, LifecycleError, LifecycleHandle, ServiceStatus,
};
use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use macula::sync::Mutex;
use macula::text::Safe;
use macula::trust::access::Permission;
use nebula_config::{ConfigCell, ConfigChange, LayerValues, SectionId, read_layers};
use nebula_util::discard::Discard as _;
use nebula_util::panics::panic_message;
use tokio::runtime::Handle;

use super::builder::{ImplementationSource, Service};
use super::{Instance, PluginSet, ServiceError, ServiceHandle};
use crate::cluster::is_version;
use crate::serve::discovery::ServiceInstance;
use crate::serve::plugin::order::resolve;
use crate::serve::remote::exported::{ExportOptions, export};
use crate::serve::served::ServedService;
use crate::serve::serving_node::ServingNode;

impl Service {
    /// Launches the service, and waits until it has started. A service that fails to start is
    /// removed again. This implements `Node::serve`.
    pub(crate) fn start(
        self,
        node: &Arc<ServingNode>,
    ) -> BoxFuture<'_, Result<ServiceHandle, ServiceError>> {
        Box::pin(async move {
            let handle = self.launch(node)?;
            // A task, so that a failed service is removed even if the caller drops this future.
            let starting = tokio::spawn(
                async move {
                    match handle.started().await {
                        Ok(()) => Ok(handle),
                        Err(error) => {
                            handle.stop().await.discard("the start error is returned");
                            Err(error.without_retry())
                        }
                    }
                }
                .boxed(),
            );
            starting.await.unwrap_or_else(|_| Err(LifecycleError::Stopped.into()))
        })
    }

    /// Creates the lifecycle of a service that the node already serves.
    pub(crate) async fn adopt(
        served: Arc<ServedService>,
        node: &Arc<ServingNode>,
    ) -> Result<(), ServiceError> {
        let info = served.info();
        let contract = served.contract();
        let service = Self::with_defaults(info, contract, ImplementationSource::Served(served));
        service.launch(node)?.started().await
    }

    /// Installs the service without waiting for its start. A panic of its factory or of a plugin
    /// becomes an error. This implements `launch_on`.
    pub(crate) fn launch(self, node: &Arc<ServingNode>) -> Result<ServiceHandle, ServiceError> {
        if Handle::try_current().is_err() {
            return Err(ServiceError::NoRuntime);
        }
        let launched = catch_unwind(AssertUnwindSafe(|| self.install(node)));
        launched.unwrap_or_else(|panic| Err(ServiceError::Panicked(panic_message(panic))))
    }

    fn install(self, node: &Arc<ServingNode>) -> Result<ServiceHandle, ServiceError> {
        // Validate the builder's settings.
        let info = self.info()?;
        if let Some(setting) = self.keyed_only_setting {
            return Err(ServiceError::NotKeyed(setting));
        }
        if let Some(key) = &self.fairness_header {
            let invalid = |reason| ServiceError::InvalidFairnessHeader { key: key.clone(), reason };
            if info.is_keyed() {
                return Err(invalid("actors shed load per key; remove `fair_by_header`".into()));
            }
            // The trial insertion checks that the key is a valid header name.
            macula::rpc::Headers::new().insert(key, "").map_err(|err| invalid(err.to_string()))?;
        }

        // Check that this node may provide the service.
        let Self { source, version, class, metadata, plugins: requested, .. } = self;
        let name: Arc<str> = info.service_name().into();
        info.check_provider(node.live.is_proxied()).map_err(ServiceError::Record)?;
        let needed = Permission::to_serve(&name, |key| metadata.get(key).map(String::as_str));
        if let Some(needed) = needed.filter(|_| info.is_global()) {
            let authorized = node.mesh.authorize(node.mesh.id(), needed);
            authorized.map_err(|denial| ServiceError::Denied(denial.to_string().into()))?;
        }

        // Order the plugins, and load the configuration. No plugin is installed yet.
        let plugins = resolve(&requested, &[])?;
        let mut sections = Instance::sections(&plugins, &Default::default(), |_| false)?;
        if let Some(schema) = self.config {
            sections.insert(SectionId::Service, schema.section(&SectionId::Service)?);
        }

        let mut changes = vec![ConfigChange::Sections(sections)];
        let file = self.file.as_deref();
        let prefix = self.env_prefix.as_deref();
        changes.extend(read_layers(file, prefix, std::env::vars_os())?);
        if let Some(patch) = self.patch {
            changes.push(ConfigChange::Layer(LayerValues::start(patch)?));
        }
        let config = ConfigCell::new(changes)?;

        let now = SystemTime::now();
        let service = Arc::clone(&name);
        let changes = node.changes.clone();
        let events = Arc::clone(&node.events);
        let status_cell = Arc::new(StatusCell::new(ServiceStatus::fresh(now), move |old, new| {
            changes.send_replace(());
            events.send(&service, old, new);
        }));

        // Reserve the name, and create the instance. An early return releases the name.
        let reservation = node.reserve(&name)?;
        let started = recorded_start(node, &name).unwrap_or_else(|| unix_millis(now));
        let version = version.as_deref().or(info.version_text()).unwrap_or_default().to_owned();
        let defaults =
            ServiceInstance::from_contract(info, node.mesh.id(), node.mesh.name(), started);
        let instance = Arc::new(Instance {
            name: Arc::clone(&name),
            instance_info: ServiceInstance { version, class, metadata, ..defaults },
            node: Arc::downgrade(node),
            global: info.is_global(),
            slot: node.slots.slot(&name),
            config,
            extensions: Arc::default(),
            status_cell: Arc::clone(&status_cell),
            lifecycle: OnceLock::new(),
            core: OnceLock::new(),
            plugin_set: Mutex::new(PluginSet::default()),
            start_timeout: self.start_timeout,
            change_lock: Arc::default(),
            waiting_handlers: Mutex::default(),
            removed: AtomicBool::new(false),
            needs_readiness_check: AtomicBool::new(false),
            is_withdrawal_pending: Mutex::new(false),
            resync: Mutex::default(),
        });

        // Create the implementation. A factory reads its configuration from the instance.
        let already_served = matches!(source, ImplementationSource::Served(_));
        let core = match source {
            ImplementationSource::Value(service) => ServedService::named(service, info),
            ImplementationSource::Served(served) => served,
            ImplementationSource::Factory(factory) => {
                let factory = factory.into_inner();
                ServedService::named(factory(&instance.host(SectionId::Service)), info)
            }
        };

        let ServiceInstance { version, class, metadata, .. } = &instance.instance_info;
        if !version.is_empty() && !is_version(version) {
            tracing::warn!(
                target: "nebula::service::instance::launch",
                service = %name, version = %Safe(version),
                "service version does not have three numbers like `1.4.0`; clients that \
                 require a version will not call this service"
            );
        }
        core.set_version(version);

        let entries: Vec<_> = plugins.iter().map(|plugin| instance.new_entry(plugin)).collect();
        *instance.plugin_set.lock() =
            PluginSet { requested, entries: entries.clone(), ..PluginSet::default() };
        instance.core.set(Arc::clone(&core)).discard("set only here");

        // A new service stays closed and unadvertised until its lifecycle activates it. An adopted
        // service already accepts calls.
        if !already_served {
            core.close();
            if info.is_global() {
                let options = ExportOptions {
                    version,
                    class,
                    metadata,
                    started,
                    advertised: false,
                    is_open_to_leaves: self.is_open_to_leaves,
                    // The standbys of a singleton are not missing from a multicast call.
                    replicas: (!self.is_elected).then(|| node.replicas.for_service(self.replicas)),
                };
                let exported = export(&instance.slot, &core, &node.callers, options);
                let registration = node.mesh.serve(exported);
                registration.map_err(|error| ServiceError::Record(error.to_string()))?;
            }
            instance.set_chain(&entries);
        }

        // No application code runs from here on, so only `register` can fail.
        node.contracts.serve(info);
        let grace = self.grace.unwrap_or(node.grace);
        core.set_grace(grace);
        core.set_max_body(node.mesh.max_body());
        core.set_dropped_fields(&node.dropped_fields);
        core.activity().set_log(&node.work);
        if let Some(key) = &self.fairness_header {
            core.set_fairness_header(key);
        }
        if !node.has_overload_protection {
            core.disable_overload_protection();
        }

        // Register the service with the node, and only then let its lifecycle run.
        let initial = if self.paused { DesiredState::Paused } else { DesiredState::Active };
        let hooks = HookRunner { name, cell: status_cell, managed: instance.clone(), grace };
        let lifecycle = instance.lifecycle.get_or_init(|| LifecycleHandle::new(hooks, initial));

        let handle = ServiceHandle { instance: Arc::clone(&instance) };
        if let Err(error) = reservation.register(handle.clone()) {
            handle.abandon();
            return Err(error);
        }
        lifecycle.begin();
        Ok(handle)
    }
}

/// Returns the start time of a service that is already in the node's record.
fn recorded_start(node: &ServingNode, service: &str) -> Option<u64> {
    let record = node.mesh.record(&node.mesh.id())?;
    record.services.iter().find(|entry| entry.name == service).map(|entry| entry.started)
}

/// Returns the milliseconds since the Unix epoch.
fn unix_millis(time: SystemTime) -> u64 {
    let since = time.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
    u64::try_from(since.as_millis()).unwrap_or(u64::MAX)
}
