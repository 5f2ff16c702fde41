//! Starts a service on a node.
//!
//! `install` synchronously turns a `Service` builder into a registered `Instance`. The instance's
//! lifecycle task then starts the plugins, and opens and advertises the service. `launch` returns
//! without waiting for that task, while `start` and `adopt` wait for it.

use std::collections::BTreeSet;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::atomic::{AtomicBool, AtomicUsize};
use std::sync::{Arc, OnceLock};
use std::time::SystemTime;

use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use macula::trust::access::Permission;
use nebula_util::discard::Discard as _;
use nebula_util::panics::panic_message;
use nebula_util::sync::Mutex;
use nebula_util::text::Safe;
use tokio::runtime::Handle;

use super::builder::{ImplementationSource, Service};
use super::{Instance, PluginSet, ServiceError, ServiceHandle};
use crate::cluster::is_version;
use crate::contract::info::ServiceInfo;
use crate::serve::discovery::ServiceInstance;
use crate::serve::plugin::MAX_PLUGINS;
use crate::serve::remote::exported::{ExportOptions, export};
use crate::serve::served::ServedService;
use crate::serve::serving_node::ServingNode;
use crate::serve::settings::{ConfigCell, ConfigChange, SectionId, Sources};
use crate::serve::supervisor::lifecycle::managed::StatusCell;
use crate::serve::supervisor::lifecycle::{
    DesiredState, HookRunner, LifecycleError, LifecycleHandle, ServiceStatus,
};

impl Service {
    /// Launches the service, and waits until it has started. A service that fails to start is
    /// removed again. This implements `Node::serve`.
    pub(crate) fn start(
        self,
        node: &Arc<ServingNode>,
    ) -> BoxFuture<'_, Result<ServiceHandle, ServiceError>> {
        Box::pin(async move {
            let handle = node.process.enter(|| self.launch(node))?;
            // A task, so that a failed service is removed even if the caller drops this future.
            let starting = tokio::spawn(
                node.process.own(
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
                ),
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

    fn install(mut self, node: &Arc<ServingNode>) -> Result<ServiceHandle, ServiceError> {
        let info = self.info()?;
        self.check(info, node)?;
        let config = self.load_config()?;

        // An early return releases the name.
        let name: Arc<str> = info.service_name().into();
        let reservation = node.reserve(&name)?;
        let instance = self.new_instance(info, config, node);

        // Create the implementation. A factory reads its configuration from the instance.
        let already_served = matches!(self.source, ImplementationSource::Served(_));
        let core = match self.source {
            ImplementationSource::Value(service) => ServedService::named(service, info),
            ImplementationSource::Served(served) => served,
            ImplementationSource::Factory(factory) => {
                let factory = factory.into_inner();
                ServedService::named(factory(&instance.host(SectionId::Service)), info)
            }
        };

        let ServiceInstance { version, metadata, started, .. } = &instance.instance_info;
        warn_of_unusual_version(&name, version);
        core.set_version(version);

        let entries = Vec::from_iter(self.plugins.iter().map(|plugin| instance.new_entry(plugin)));
        instance.plugin_set.lock().entries = entries.clone();
        instance.core.set(Arc::clone(&core)).discard("set only here");

        // A new service stays closed and unadvertised until its lifecycle activates it. An adopted
        // service already accepts calls.
        if !already_served {
            core.close();
            if info.is_global() {
                let options = ExportOptions {
                    version,
                    metadata,
                    started: unix_millis(*started),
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
        core.set_max_body(node.mesh.limits().max_body);
        core.activity().set_log(&node.work);
        if let Some(key) = &self.fairness_header {
            core.set_fairness_header(key);
        }
        if !node.has_overload_protection {
            core.disable_overload_protection();
        }

        // Register the service with the node, and only then let its lifecycle run.
        let initial = if self.paused { DesiredState::Paused } else { DesiredState::Active };
        let cell = Arc::clone(&instance.status_cell);
        let hooks = HookRunner { name, cell, managed: instance.clone(), grace };
        let lifecycle = instance.lifecycle.get_or_init(|| LifecycleHandle::new(hooks, initial));

        let handle = ServiceHandle { instance: Arc::clone(&instance) };
        if let Err(error) = reservation.register(handle.clone()) {
            handle.abandon();
            return Err(error);
        }
        lifecycle.begin();
        Ok(handle)
    }

    /// Validates the builder's settings.
    fn check(&self, info: &'static ServiceInfo, node: &ServingNode) -> Result<(), ServiceError> {
        if let Some(setting) = self.keyed_only_setting {
            return Err(ServiceError::NotKeyed(setting));
        }
        if let Some(key) = &self.fairness_header {
            let invalid = |reason| ServiceError::InvalidFairnessHeader { key: key.clone(), reason };
            if info.is_keyed() {
                return Err(invalid("actors shed load per key; remove `fair_by_header`".into()));
            }
            // The trial insertion checks that the key is a valid header name.
            macula::rpc::Headers::new()
                .insert(key, "")
                .map_err(|error| invalid(error.to_string()))?;
        }

        // Check that this node may provide the service.
        info.check_provider(node.live.is_proxied()).map_err(ServiceError::Record)?;
        let needed = Permission::to_serve(info.service_name(), |key| {
            self.metadata.get(key).map(String::as_str)
        });
        if let Some(needed) = needed.filter(|_| info.is_global()) {
            let authorized = node.mesh.authorize(node.mesh.id(), needed);
            authorized.map_err(|denial| ServiceError::Denied(denial.to_string().into()))?;
        }

        if self.plugins.len() > MAX_PLUGINS {
            return Err(ServiceError::TooManyPlugins(self.plugins.len()));
        }
        let mut names = BTreeSet::new();
        match self.plugins.iter().find(|plugin| !names.insert(plugin.name())) {
            Some(plugin) => Err(ServiceError::DuplicatePlugin(plugin.name().into_owned())),
            None => Ok(()),
        }
    }

    /// Reads, merges and validates the configuration of the service and its plugins.
    fn load_config(&mut self) -> Result<ConfigCell, ServiceError> {
        let mut changes = vec![ConfigChange::Schema(SectionId::Service, self.config.take())];
        for plugin in &self.plugins {
            let section_id = SectionId::Plugin(plugin.name().into());
            changes.push(ConfigChange::Schema(section_id, plugin.config()));
        }

        let prefix = self.env_prefix.as_deref();
        let sources = Sources::read(self.file.as_deref(), prefix, std::env::vars_os())?;
        changes.push(ConfigChange::Sources(Box::new(sources)));
        changes.extend(self.patch.take().map(ConfigChange::Start));
        Ok(ConfigCell::new(changes)?)
    }

    fn new_instance(
        &self,
        info: &'static ServiceInfo,
        config: ConfigCell,
        node: &Arc<ServingNode>,
    ) -> Arc<Instance> {
        let name: Arc<str> = info.service_name().into();
        let now = SystemTime::now();
        let service = Arc::clone(&name);
        let changes = node.changes.clone();
        let events = Arc::clone(&node.events);
        let status_cell = Arc::new(StatusCell::new(ServiceStatus::fresh(now), move |old, new| {
            changes.send_replace(());
            events.send(&service, old, new);
        }));

        let started = recorded_start(node, &name).unwrap_or_else(|| unix_millis(now));
        let version =
            self.version.as_deref().or(info.version_text()).unwrap_or_default().to_owned();
        let defaults =
            ServiceInstance::from_contract(info, node.mesh.id(), node.mesh.name(), started);
        let metadata = self.metadata.clone();
        Arc::new_cyclic(|this| Instance {
            this: this.clone(),
            name: Arc::clone(&name),
            instance_info: ServiceInstance { version, metadata, ..defaults },
            node: Arc::downgrade(node),
            global: info.is_global(),
            is_open_to_leaves: self.is_open_to_leaves,
            slot: node.slots.slot(&name),
            config,
            extensions: Arc::default(),
            status_cell,
            lifecycle: OnceLock::new(),
            core: OnceLock::new(),
            plugin_set: Mutex::new(PluginSet::default()),
            start_timeout: self.start_timeout,
            change_lock: Arc::default(),
            waiting_handlers: Mutex::default(),
            removed: AtomicBool::new(false),
            needs_readiness_check: AtomicBool::new(false),
            listing_lock: Mutex::default(),
            aborted_streams: AtomicUsize::new(0),
            resync: Mutex::default(),
        })
    }
}

fn warn_of_unusual_version(name: &str, version: &str) {
    if !version.is_empty() && !is_version(version) {
        tracing::warn!(
            target: "nebula::service::instance::launch",
            service = %name, version = %Safe(version),
            "service version does not have three numbers like `1.4.0`; clients that \
             require a version will not call this service"
        );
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
