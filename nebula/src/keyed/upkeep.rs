//! The plugin of a keyed service, and its task, which watches the directory and deactivates actors.

use std::borrow::Cow;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Weak};
use std::time::Duration;

use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use macula::Mesh;
use macula::directory::{NodeRecord, NodeStatus};
use macula::identity::NodeId;
use macula::rpc::Headers;
use macula::sync::Mutex;
use macula::text::Safe;
use macula_macros::plugin;
use nebula_supervisor::children::{Children, Restart};
use nebula_supervisor::lifecycle::{DesiredState, ServiceState, ServiceStatus};
use nebula_util::log_throttle::LogThrottle;
use tokio::runtime::Handle;
use tokio::sync::Semaphore;
use tokio::time::{Instant, MissedTickBehavior, interval, timeout};
use tokio_util::sync::CancellationToken;

use super::LeaveReason;
use super::activation::{FAILURE_LOG_INTERVAL, MAX_REACTIVATIONS};
use super::exchange::{self, Message, PREFIX};
use super::logic::peers::Listing;
use super::logic::table::{Availability, Settings, TICK};
use super::objects::Actors;
use super::report::ActorList;
use super::supervise::supervise;
use super::turn::Turn;
use crate::client::key::EXCLUSIVE_METADATA;
use crate::contract::ServiceInfo;
use crate::contract::limits::TIMEOUT_MAX;
use crate::contract::sticky_key::StickyKey;
use crate::error::Error;
use crate::lock::Lock;
use crate::service::plugin::{Host, KEYED_PLUGIN, Plugin};

/// Timeout of `on_leave`.
const ON_LEAVE_TIMEOUT: Duration = Duration::from_secs(5);
/// Maximum number of concurrent `on_leave` calls per service.
const MAX_CONCURRENT_DEACTIVATIONS: usize = 256;
/// How long a starting service waits for the current records of the other nodes.
const REFRESH_TIMEOUT: Duration = Duration::from_secs(3);
/// How long a stopping service waits for running methods before it aborts them. The stop hook times
/// out after 60 s, and other nodes may then activate the keys.
const STOP_PATIENCE: Duration = Duration::from_secs(50);
/// Maximum length of a service name, so that the names of its hidden service and its locks still
/// fit.
const MAX_NAME_BYTES: usize = 128 - PREFIX.len();

/// The node on which the service runs.
pub(super) struct Site {
    pub(super) mesh: Mesh,
    pub(super) host: Host,
    pub(super) hidden_name: String,
    pub(super) settings: Settings,
    /// The contract, under the name of this service.
    pub(super) info: &'static ServiceInfo,
    pub(super) runtime: Handle,
    /// Aborts the code of all actors.
    pub(super) stopped: CancellationToken,
    /// Throttles the log lines about failed activations.
    pub(super) failure_log: Mutex<LogThrottle>,
    pub(super) reactivations: Arc<Semaphore>,
    is_global: bool,
    /// One per shard, if the service is exclusive.
    pub(super) locks: Vec<ShardLock>,
}

#[derive(Default)]
pub(super) struct ShardLock {
    /// Held while the lock is requested.
    pub(super) taking: tokio::sync::Mutex<()>,
    pub(super) lock: Mutex<Weak<Lock>>,
}

/// The outermost plugin, so that the others start before the first activation and stop after the
/// last deactivation.
pub(crate) struct KeyedPlugin<T: Send + 'static> {
    pub(crate) objects: Arc<Actors<T>>,
    pub(crate) settings: Arc<Mutex<Settings>>,
    /// The origin of the table's clock.
    pub(crate) began: Instant,
}

#[plugin]
impl<T: Send + 'static> Plugin for KeyedPlugin<T> {
    fn name(&self) -> Cow<'static, str> {
        KEYED_PLUGIN.into()
    }

    async fn start(&self, host: &Host) -> crate::error::Result<Children> {
        let site = Arc::new(self.site(host)?);
        let life = incarnation(&site.mesh);
        self.objects.with_table(|table| {
            table.start((site.mesh.id(), life), site.settings);
            table.tick(self.began.elapsed());
        });
        self.objects.cancels_with_caller.store(site.settings.cancels_with_caller, Relaxed);
        if site.is_global {
            let hidden = exchange::service(&self.objects, &site.hidden_name);
            site.mesh.serve(hidden).map_err(Error::new)?;
        }
        *self.objects.site.lock() = Some(Arc::clone(&site));
        if let Some(extensions) = host.extensions() {
            extensions.insert(ActorList::new(&self.objects));
        }
        let objects = Arc::clone(&self.objects);
        let began = self.began;
        let upkeep = Mutex::new(Some(MaintenanceTask { objects, site, began }));
        Ok(Children::new().child("objects", Restart::Never, move |stop| {
            let upkeep = upkeep.lock().take();
            async move {
                if let Some(upkeep) = upkeep {
                    stop.run_until_cancelled(upkeep.run()).await;
                }
            }
        }))
    }

    async fn drained(&self, _: &Host) -> Result<(), String> {
        self.objects.with_table(|table| table.set_availability(Availability::Stopped));
        match self.objects.with_table(|table| table.len()) {
            0 => Ok(()),
            count => Err(format!("actors that are still deactivating: {count}")),
        }
    }

    async fn stop(&self, _: &Host) -> crate::error::Result<()> {
        self.objects.with_table(|table| table.set_availability(Availability::Stopped));
        if timeout(STOP_PATIENCE, self.objects.all_deactivated()).await.is_err() {
            if let Some(site) = self.objects.site() {
                site.stopped.cancel();
            }
            self.objects.all_deactivated().await;
        }
        Ok(())
    }
}

impl<T: Send + 'static> KeyedPlugin<T> {
    fn site(&self, host: &Host) -> crate::error::Result<Site> {
        let node = host.node().ok_or_else(|| Error::msg("the node has stopped"))?;
        let name = host.service();
        let settings = *self.settings.lock();
        if name.len() > MAX_NAME_BYTES {
            let advice =
                format!("a keyed service name must be at most {MAX_NAME_BYTES} bytes long");
            return Err(Error::msg(advice));
        }
        let mut others = node.cluster().instances(name).into_iter().filter(|other| !other.local);
        if let Some(other) =
            others.find(|it| it.metadata.contains_key(EXCLUSIVE_METADATA) != settings.is_exclusive)
        {
            return Err(Error::msg(format!(
                "this node and {} disagree on `.exclusive()` for `{name}`; to change the \
                 setting, stop the service on all nodes first",
                Safe(&other.node_name)
            )));
        }
        let parts = if settings.is_exclusive { StickyKey::PARTS } else { 0 };
        Ok(Site {
            mesh: node.mesh().clone(),
            host: host.clone(),
            hidden_name: format!("{PREFIX}{name}"),
            settings,
            info: node.served(name).map_or(self.objects.info, |served| served.info()),
            runtime: node.runtime().clone(),
            stopped: CancellationToken::new(),
            failure_log: Mutex::new(LogThrottle::new(1, FAILURE_LOG_INTERVAL)),
            reactivations: Arc::new(Semaphore::new(MAX_REACTIVATIONS)),
            is_global: self.objects.info.is_global(),
            locks: (0..parts).map(|_| ShardLock::default()).collect(),
        })
    }
}

impl<T: Send + 'static> Actors<T> {
    /// Records in the actor table whether the service accepts calls, and returns whether it does.
    pub(super) fn read_status(&self) -> bool {
        let service = self.site().and_then(|site| {
            let node = site.host.node()?;
            let name = site.host.service();
            Some((node.service(name)?, node.served(name)?, node))
        });
        self.with_table(|table| {
            table.set_availability(match &service {
                // The restart of a plugin holds calls back without withdrawing the service.
                Some((_, served, _)) if !served.is_withdrawn() => Availability::Serving,
                Some((service, _, node))
                    if is_expected_back(&service.status()) && !node.mesh().is_draining() =>
                {
                    Availability::Suspended
                }
                _ => Availability::Stopped,
            });
            table.serves()
        })
    }

    /// Acquires exclusive access (a `Turn`) to the next actor to deactivate.
    fn next_ending(self: &Arc<Self>) -> Option<(Turn<T>, LeaveReason)> {
        let (id, object, reason) = self.table.lock().next_ending()?;
        let mut turn = Turn::new(Arc::clone(self), id, Some(object));
        // From here on, dropping the `Turn` drops the actor.
        turn.begin();
        Some((turn, reason))
    }
}

/// The background task of a service. Once it is dropped, the service has no actors and answers no
/// claims.
struct MaintenanceTask<T: Send + 'static> {
    objects: Arc<Actors<T>>,
    site: Arc<Site>,
    began: Instant,
}

impl<T: Send + 'static> MaintenanceTask<T> {
    async fn run(&self) {
        tokio::join!(self.meet_peers(), self.follow(), self.deactivate_actors());
    }

    /// Announces this node and then re-reads the directory, so that if two nodes start
    /// concurrently, at least one discovers the other.
    async fn meet_peers(&self) {
        let Site { mesh, hidden_name, is_global, .. } = &*self.site;
        if *is_global {
            let mut changes = mesh.watch_view();
            let is_listed = || mesh.record(&mesh.id()).is_some_and(|own| lists(&own, hidden_name));
            while !is_listed() {
                let _ = timeout(TICK, changes.changed()).await;
            }
            mesh.refresh(REFRESH_TIMEOUT).await;
            self.read_directory();
        }
        self.objects.with_table(|table| table.peers_are_known());
    }

    /// Keeps the table up to date, and hands actors off to the nodes that rank higher for them.
    async fn follow(&self) {
        let mut changes = self.site.mesh.watch_view();
        let mut ticks = interval(TICK);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut notices = FuturesUnordered::new();
        let mut told = Vec::new();
        let mut life = incarnation(&self.site.mesh);
        self.read_directory();
        loop {
            tokio::select! {
                biased;
                _ = ticks.tick() => self.tick(),
                Ok(()) = changes.changed() => self.read_directory(),
                Some(heir) = notices.next() => {
                    told.retain(|told| *told != heir);
                    continue;
                }
            }
            self.objects.read_status();
            if std::mem::replace(&mut life, incarnation(&self.site.mesh)) < life {
                self.objects.with_table(|table| table.note_renewal());
            }
            let heirs: Vec<_> = self.objects.with_table(|table| table.heirs().collect());
            for heir in heirs {
                if !told.contains(&heir) {
                    told.push(heir);
                    notices.push(self.hand_over(heir));
                }
            }
        }
    }

    fn tick(&self) {
        let is_lost = |part: &ShardLock| part.lock.lock().upgrade().is_some_and(|it| !it.is_held());
        let has_lost = self.site.locks.iter().any(is_lost);
        self.objects.with_table(|table| {
            table.tick(self.began.elapsed());
            if has_lost {
                table.end_unlocked(|object| !object.is_usable());
            }
        });
    }

    fn read_directory(&self) {
        let Site { mesh, host, hidden_name, is_global, .. } = &*self.site;
        let view = mesh.view();
        let records = view.nodes().iter().filter_map(|node| node.record.as_deref());
        let listed =
            records.filter(|record| *is_global && lists(record, hidden_name)).map(|record| {
                let serves = record.status == NodeStatus::Serving && lists(record, host.service());
                Listing { id: record.node, life: record.incarnation, serves }
            });
        let listed: Vec<_> = listed.collect();
        self.objects.with_table(|table| table.set_listed(&listed));
    }

    /// Hands off the actors for which `heir` outranks this node, if `heir` replies that it is
    /// serving.
    async fn hand_over(&self, heir: NodeId) -> NodeId {
        let mut next = 0;
        loop {
            let keys = self.objects.with_table(|table| table.strays(heir, &mut next));
            let notice = Message::Strays(keys.iter().map(|key| &**key).collect());
            if keys.is_empty() || !matches!(self.site.send(heir, notice).await, Ok(true)) {
                return heir;
            }
            self.objects.with_table(|table| table.give_up(heir, &keys));
        }
    }

    async fn deactivate_actors(&self) {
        let mut leaving = FuturesUnordered::new();
        loop {
            while leaving.len() < MAX_CONCURRENT_DEACTIVATIONS
                && let Some((turn, reason)) = self.objects.next_ending()
            {
                leaving.push(self.leave(turn, reason));
            }
            tokio::select! {
                biased;
                Some(()) = leaving.next() => tokio::task::coop::consume_budget().await,
                () = self.objects.has_endings.notified() => {}
            }
        }
    }

    /// Runs `on_leave`, unless the actor was discarded or has lost its lock.
    async fn leave(&self, mut turn: Turn<T>, reason: LeaveReason) {
        let lock = turn.lock();
        let Some(object) = turn.object.as_mut().filter(|object| object.is_usable()) else { return };
        let key = object.key.0.clone();
        let now = Instant::now();
        // Casts of `on_leave` may outlast it, so they inherit no deadline.
        let scope = self.objects.scope(key.as_str(), now + TIMEOUT_MAX, Headers::new());
        let leave = async { (self.objects.leave)(&mut object.value, reason).await };
        if let Err(cause) = supervise(scope, (now + ON_LEAVE_TIMEOUT, lock), leave).await {
            let service = self.site.host.service();
            let key = Safe(key.as_str());
            tracing::error!(
                target: "nebula::keyed::upkeep",
                service, %key, %cause,
                "an actor's `on_leave` did not complete"
            );
        }
        if self.site.settings.reactivates
            && matches!(reason, LeaveReason::Moved | LeaveReason::Stopped)
        {
            self.reactivate(turn, key.as_str()).await;
        }
    }

    /// Has the actor activated where it belongs now. The turn is kept until that node has the
    /// request, so that a drain waits for it.
    async fn reactivate(&self, mut turn: Turn<T>, key: &str) {
        turn.drop_actor();
        let successor = self.objects.table.lock().successor(turn.id);
        match successor {
            None => {}
            Some(node) if node == self.site.mesh.id() => {
                drop(turn);
                self.objects.reactivate(key);
            }
            Some(node) => {
                if let Err(error) = self.site.send::<()>(node, Message::Activate(key)).await {
                    let service = self.site.host.service();
                    let key = Safe(key);
                    tracing::warn!(
                        target: "nebula::keyed::upkeep",
                        service, %key, %node, %error,
                        "cannot reactivate a moved actor; its next call will activate it"
                    );
                }
            }
        }
    }
}

/// Whether a service that rejects calls is merely not ready.
#[inline]
fn is_expected_back(status: &ServiceStatus) -> bool {
    status.running == ServiceState::Running
        && status.admin == DesiredState::Active
        && !status.draining
}

impl<T: Send + 'static> Drop for MaintenanceTask<T> {
    fn drop(&mut self) {
        *self.objects.site.lock() = None;
        self.site.stopped.cancel();
        self.objects.with_table(|table| table.set_availability(Availability::Stopped));
        while let Some((mut turn, _)) = self.objects.next_ending() {
            turn.drop_actor();
        }
        if self.site.is_global && Handle::try_current().is_ok() {
            self.site.mesh.remove_service(&self.site.hidden_name);
        }
    }
}

#[inline]
fn incarnation(mesh: &Mesh) -> u64 {
    mesh.record(&mesh.id()).map_or(0, |record| record.incarnation)
}

#[inline]
fn lists(record: &NodeRecord, service: &str) -> bool {
    record.services.iter().any(|known| known.name == service)
}
