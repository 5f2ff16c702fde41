//! `KeyedPlugin`, which starts, drains and stops the actors of a service on one node.

use std::borrow::Cow;
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, Weak};
use std::time::Duration;

use macula::Mesh;
use macula_macros::plugin;
use nebula_util::log_throttle::LogThrottle;
use nebula_util::sync::Mutex;
use nebula_util::text::Safe;
use tokio::runtime::Handle;
use tokio::sync::Semaphore;
use tokio::time::{Instant, timeout};
use tokio_util::sync::CancellationToken;

use super::activation::FAILURE_LOG_INTERVAL;
use super::logic::table::{Availability, Settings};
use super::placement::exchange::{self, CLAIM_SERVICE_PREFIX};
use super::placement::reactivation::MAX_REACTIVATIONS;
use super::registry::Actors;
use super::report::ActorList;
use super::upkeep::{MaintenanceTask, local_incarnation};
use crate::contract::error::Error;
use crate::contract::info::ServiceInfo;
use crate::contract::info::sticky_key::StickyKey;
use crate::contract::wire_keys::EXCLUSIVE_METADATA;
use crate::locks::Lock;
use crate::serve::instance::withdrawal::WithdrawalHook;
use crate::serve::plugin::{Host, KEYED_PLUGIN, Plugin};
use crate::serve::supervisor::children::{Children, Restart};
use crate::serve::unfinished::UnfinishedWork;

/// How long a stopping service waits for running methods before it aborts them. The stop hook times
/// out after 60 s, and other nodes may then activate the keys.
const STOP_GRACE_PERIOD: Duration = Duration::from_secs(50);
/// Maximum length of a service name, so that the names of its hidden service and its locks still
/// fit.
const MAX_NAME_BYTES: usize = 128 - CLAIM_SERVICE_PREFIX.len();

/// What a running keyed service needs of its node. Created at each start of the plugin.
pub(super) struct HostContext {
    pub(super) mesh: Mesh,
    pub(super) host: Host,
    pub(super) claim_service_name: String,
    pub(super) settings: Settings,
    /// The contract, under the name of this service.
    pub(super) info: &'static ServiceInfo,
    pub(super) runtime: Handle,
    /// Aborts the code of all actors.
    pub(super) stopped: CancellationToken,
    pub(super) unfinished: UnfinishedWork,
    /// Throttles the log lines about failed activations.
    pub(super) failure_log: Mutex<LogThrottle>,
    /// Limits concurrent reactivations. The reference count tells how many are pending.
    pub(super) reactivations: Arc<Semaphore>,
    /// Whether other nodes can call the service. Otherwise it has no peers and no claim service.
    pub(super) is_global: bool,
    /// Whether another provider's policy does not let this node host actors.
    pub(super) is_denied: AtomicBool,
    /// One per shard, if the service is exclusive.
    pub(super) locks: Vec<ShardLock>,
}

/// This node's access to the distributed lock of one shard.
#[derive(Default)]
pub(super) struct ShardLock {
    /// Held while the lock is requested.
    pub(super) acquiring: tokio::sync::Mutex<()>,
    /// Weak, because the shard's actors own the lock, which is released with the last of them.
    pub(super) lock: Mutex<Weak<Lock>>,
}

/// The outermost plugin, so that the others start before the first activation and stop after the
/// last deactivation.
pub(crate) struct KeyedPlugin<T: Send + 'static> {
    pub(crate) actors: Arc<Actors<T>>,
    pub(crate) settings: Arc<Mutex<Settings>>,
    /// The origin of the table's clock.
    pub(crate) started_at: Instant,
}

#[plugin]
impl<T: Send + 'static> Plugin for KeyedPlugin<T> {
    fn name(&self) -> Cow<'static, str> {
        KEYED_PLUGIN.into()
    }

    async fn start(&self, host: &Host) -> crate::contract::error::Result<Children> {
        let host_context = Arc::new(self.host_context(host)?);
        let incarnation = local_incarnation(&host_context.mesh);
        self.actors.with_table(|table| {
            table.start((host_context.mesh.id(), incarnation), host_context.settings);
            table.tick(self.started_at.elapsed());
        });

        if host_context.is_global {
            let claim_service = exchange::service(&self.actors, &host_context.claim_service_name);
            host_context.mesh.serve(claim_service).map_err(Error::new)?;
        }

        *self.actors.host_context.lock() = Some(Arc::clone(&host_context));
        if let Some(extensions) = host.extensions() {
            extensions.insert(ActorList::new(&self.actors));
            if host_context.settings.is_exclusive {
                let actors = Arc::downgrade(&self.actors);
                let hook = move || actors.upgrade().is_some_and(|actors| actors.stop_serving());
                extensions.insert(WithdrawalHook(Box::new(hook)));
            }
        }

        let actors = Arc::clone(&self.actors);
        let started_at = self.started_at;
        // The closure must be callable repeatedly, but `Restart::Never` calls it only once.
        let maintenance = Mutex::new(Some(MaintenanceTask { actors, host_context, started_at }));
        Ok(Children::new().child("objects", Restart::Never, move |stop| {
            let maintenance = maintenance.lock().take();
            async move {
                if let Some(maintenance) = maintenance {
                    // `UnfinishedWork::supervise` would cancel the task when a shutdown aborts the
                    // calls in flight, but `on_leave` must still run after that.
                    let UnfinishedWork { tasks, application_stopped, .. } =
                        &maintenance.host_context.unfinished;
                    let run = application_stopped.run_until_cancelled(maintenance.run());
                    stop.run_until_cancelled(tasks.track_future(run)).await;
                }
            }
        }))
    }

    async fn drained(&self, _: &Host) -> Result<(), String> {
        self.actors.with_table(|table| table.set_availability(Availability::Stopped));
        let pending = self.actors.host_context().map_or(0, |host| host.pending_reactivations());
        match pending + self.actors.with_table(|table| table.len()) {
            0 => Ok(()),
            count => Err(format!("actors that are still deactivating: {count}")),
        }
    }

    async fn stop(&self, _: &Host) -> crate::contract::error::Result<()> {
        self.actors.deactivate_all();
        if timeout(STOP_GRACE_PERIOD, self.actors.all_deactivated()).await.is_err() {
            if let Some(host_context) = self.actors.host_context() {
                host_context.stopped.cancel();
            }
            self.actors.all_deactivated().await;
        }
        Ok(())
    }
}

impl<T: Send + 'static> KeyedPlugin<T> {
    /// Creates the context. Fails if the service's name is too long, or if another provider
    /// disagrees on exclusive mode.
    fn host_context(&self, host: &Host) -> crate::contract::error::Result<HostContext> {
        let node = host.node().ok_or_else(|| Error::msg("the node has stopped"))?;
        let name = host.service();
        let settings = *self.settings.lock();
        if name.len() > MAX_NAME_BYTES {
            let message =
                format!("a keyed service name must be at most {MAX_NAME_BYTES} bytes long");
            return Err(Error::msg(message));
        }

        let mut remote_instances =
            node.cluster().instances(name).into_iter().filter(|other| !other.local);
        if let Some(other) = remote_instances
            .find(|peer| peer.metadata.contains_key(EXCLUSIVE_METADATA) != settings.is_exclusive)
        {
            return Err(Error::msg(format!(
                "this node and {} disagree on `.exclusive()` for `{name}`; to change the \
                 setting, stop the service on all nodes first",
                Safe(&other.node_name)
            )));
        }

        let shards = if settings.is_exclusive { StickyKey::PARTS } else { 0 };
        Ok(HostContext {
            mesh: node.mesh().clone(),
            host: host.clone(),
            claim_service_name: format!("{CLAIM_SERVICE_PREFIX}{name}"),
            settings,
            info: node.served(name).map_or(self.actors.info, |served| served.info()),
            runtime: node.runtime().clone(),
            stopped: node.server().unfinished.aborted.child_token(),
            unfinished: node.server().unfinished.clone(),
            failure_log: Mutex::new(LogThrottle::new(1, FAILURE_LOG_INTERVAL)),
            reactivations: Arc::new(Semaphore::new(MAX_REACTIVATIONS)),
            is_global: self.actors.info.is_global(),
            is_denied: AtomicBool::new(false),
            locks: (0..shards).map(|_| ShardLock::default()).collect(),
        })
    }
}
