//! `KeyedPlugin`, which starts, drains and stops the actors of a service on one node.

use std::borrow::Cow;
use std::sync::Arc;
use std::time::Duration;

use macula::Mesh;
use macula_macros::plugin;
use nebula_util::log_throttle::LogThrottle;
use nebula_util::sync::Mutex;
use nebula_util::task::Process;
use tokio::runtime::Handle;
use tokio::sync::{Semaphore, watch};
use tokio::time::{Instant, timeout};
use tokio_util::sync::CancellationToken;

use super::activation::FAILURE_LOG_INTERVAL;
use super::logic::table::{Availability, Settings};
use super::placement::exchange;
use super::placement::reactivation::MAX_REACTIVATIONS;
use super::registry::{Actors, without_lease};
use super::report::ActorList;
use super::upkeep::MaintenanceTask;
use crate::contract::error::{Error, Result};
use crate::contract::info::ServiceInfo;
use crate::lease::clock::time_of_day;
use crate::lease::handle::{Lease, Purpose};
use crate::serve::plugin::{Host, KEYED_PLUGIN, Plugin};
use crate::serve::supervisor::children::{Children, Restart};
use crate::serve::unfinished::UnfinishedWork;

/// How long a stopping service waits for running methods before it aborts them. The stop hook times
/// out after 60 s, and other nodes may then activate the keys.
const STOP_GRACE_PERIOD: Duration = Duration::from_secs(50);

/// What a running keyed service needs of its node. Created at each start of the plugin.
pub(super) struct HostContext {
    pub(super) mesh: Mesh,
    pub(super) host: Host,
    /// `None` unless the service is global.
    pub(super) lease: Option<Lease>,
    /// Notified when any service of the node changes.
    pub(super) service_changes: watch::Receiver<()>,
    pub(super) settings: Settings,
    /// The contract, under the name of this service.
    pub(super) info: &'static ServiceInfo,
    pub(super) runtime: Handle,
    pub(super) process: Process,
    /// Aborts the code of all actors.
    pub(super) stopped: CancellationToken,
    pub(super) unfinished: UnfinishedWork,
    /// Throttles the log lines about failed activations.
    pub(super) failure_log: Mutex<LogThrottle>,
    /// Limits concurrent reactivations. The reference count tells how many are pending.
    pub(super) reactivations: Arc<Semaphore>,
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

    async fn start(&self, host: &Host) -> Result<Children> {
        let host_context = Arc::new(self.host_context(host).await?);
        self.actors.with_table(|table| {
            table.set_settings(host_context.settings);
            table.tick(self.started_at.elapsed());
            if host_context.lease.is_none() {
                table.set_lease(without_lease(time_of_day().as_micros().try_into().unwrap_or(0)));
            }
        });

        *self.actors.host_context.lock() = Some(Arc::clone(&host_context));
        if let Some(extensions) = host.extensions() {
            extensions.insert(ActorList::new(&self.actors));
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

    async fn stop(&self, _: &Host) -> Result<()> {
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
    /// Creates the context. Fails if the service is global, and cannot take part in its lease.
    async fn host_context(&self, host: &Host) -> Result<HostContext> {
        let node = host.node().ok_or_else(|| Error::msg("the node has stopped"))?;
        let name = host.service();
        let mut lease = None;
        if self.actors.info.is_global() {
            let handler = Some(exchange::handler(&self.actors));
            lease = Some(node.leases().open(Purpose::Actors, name, handler).await?);
        }

        Ok(HostContext {
            mesh: node.mesh().clone(),
            host: host.clone(),
            lease,
            service_changes: node.server().changes.subscribe(),
            settings: *self.settings.lock(),
            info: node.served(name).map_or(self.actors.info, |served| served.info()),
            runtime: node.runtime().clone(),
            process: node.server().process.clone(),
            stopped: node.server().unfinished.aborted.child_token(),
            unfinished: node.server().unfinished.clone(),
            failure_log: Mutex::new(LogThrottle::new(1, FAILURE_LOG_INTERVAL)),
            reactivations: Arc::new(Semaphore::new(MAX_REACTIVATIONS)),
        })
    }
}
