//! The plugin of a keyed service, and its task, which watches the directory and deactivates actors.

use std::borrow::Cow;
use std::panic::AssertUnwindSafe;
use std::sync::{Arc, Weak};
use std::time::Duration;

use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt as _, StreamExt as _};
use macula::Mesh;
use macula::directory::{NodeRecord, NodeStatus};
use macula::identity::NodeId;
use macula::sync::Mutex;
use macula::text::Safe;
use macula_macros::plugin;
use nebula_supervisor::children::{Children, Restart};
use tokio::runtime::Handle;
use tokio::time::{Instant, MissedTickBehavior, interval, sleep, timeout};

use super::LeaveReason;
use super::exchange::{self, Message, PREFIX};
use super::logic::peers::Listing;
use super::logic::table::{Settings, TICK};
use super::objects::{Actors, Turn};
use super::report::ActorList;
use crate::client::key::EXCLUSIVE_METADATA;
use crate::contract::sticky_key::StickyKey;
use crate::error::Error;
use crate::lock::Lock;
use crate::service::plugin::{Host, Plugin};

/// Timeout of `on_leave`.
const ON_LEAVE_TIMEOUT: Duration = Duration::from_secs(5);
/// Maximum number of concurrent `on_leave` calls per service.
const MAX_CONCURRENT_DEACTIVATIONS: usize = 256;
/// How long a starting service waits for the current records of the other nodes.
const REFRESH_TIMEOUT: Duration = Duration::from_secs(3);
/// How often a stopping service polls whether its actors are deactivated.
const STOP_POLL_INTERVAL: Duration = Duration::from_millis(2);
/// Maximum length of a service name, so that the names of its hidden service and its locks still
/// fit.
const MAX_NAME_BYTES: usize = 128 - PREFIX.len();

/// The node on which the service runs.
pub(super) struct Site {
    pub(super) mesh: Mesh,
    pub(super) host: Host,
    pub(super) hidden_name: String,
    pub(super) settings: Settings,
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
    pub(crate) is_global: bool,
    /// The origin of the table's clock.
    pub(crate) began: Instant,
}

#[plugin]
impl<T: Send + 'static> Plugin for KeyedPlugin<T> {
    fn name(&self) -> Cow<'static, str> {
        "keyed".into()
    }

    async fn start(&self, host: &Host) -> crate::error::Result<Children> {
        let site = Arc::new(self.site(host)?);
        let life = site.mesh.record(&site.mesh.id()).map_or(0, |record| record.incarnation);
        self.objects.with_table(|table| {
            table.start((site.mesh.id(), life), site.settings);
            table.tick(self.began.elapsed());
        });
        if site.is_global {
            let hidden = exchange::service(&self.objects, &site.hidden_name);
            site.mesh.serve(hidden).map_err(|error| Error::msg(error.to_string()))?;
        }
        *self.objects.site.lock() = Some(Arc::clone(&site));
        if let Some(extensions) = host.extensions() {
            extensions.insert(ActorList::new(&self.objects));
        }
        let (objects, began) = (Arc::clone(&self.objects), self.began);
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

    async fn stop(&self, _: &Host) -> crate::error::Result<()> {
        self.objects.with_table(|table| table.set_serves(false));
        while self.objects.with_table(|table| table.len()) > 0 {
            sleep(STOP_POLL_INTERVAL).await;
        }
        Ok(())
    }
}

impl<T: Send + 'static> KeyedPlugin<T> {
    fn site(&self, host: &Host) -> crate::error::Result<Site> {
        let node = host.node().ok_or_else(|| Error::msg("the node has stopped"))?;
        let (name, settings) = (host.service(), *self.settings.lock());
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
            is_global: self.is_global,
            locks: (0..parts).map(|_| ShardLock::default()).collect(),
        })
    }
}

impl<T: Send + 'static> Actors<T> {
    /// Records in the actor table whether the service accepts calls, and returns that flag.
    pub(super) fn read_status(&self) -> bool {
        let service = self.site().and_then(|site| site.host.node()?.service(site.host.service()));
        self.with_table(|table| {
            let serves = service.as_ref().is_some_and(|service| service.accepts_calls());
            table.set_serves(serves);
            serves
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
        let (mut changes, mut ticks) = (self.site.mesh.watch_view(), interval(TICK));
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let (mut notices, mut told) = (FuturesUnordered::new(), Vec::new());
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
        loop {
            let keys = self.objects.with_table(|table| table.strays(heir));
            let notice = Message::Strays(keys.iter().map(|key| &**key).collect());
            if keys.is_empty() || !matches!(self.site.send(heir, notice).await, Ok(true)) {
                return heir;
            }
            self.objects.with_table(|table| table.give_up(&keys));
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
        let Some(object) = turn.object.as_mut().filter(|object| object.is_usable()) else { return };
        let leave = async { (self.objects.leave)(&mut object.value, reason).await };
        let leave = timeout(ON_LEAVE_TIMEOUT, leave).map(|ended| ended.is_ok());
        let leave = AssertUnwindSafe(leave).catch_unwind();
        let ended = match &object.lock {
            None => Ok(leave.await),
            Some(lock) => lock.hold(leave).await,
        };
        let fault = match ended {
            Ok(Ok(true)) => return,
            Ok(Ok(false)) => "timed out after 5 s",
            Ok(Err(_)) => "panicked",
            Err(_) => "lost its lock",
        };
        let (service, key) = (self.site.host.service(), Safe(object.key.as_str()));
        tracing::error!(
            target: "nebula::keyed::upkeep",
            service,
            %key,
            "an actor's `on_leave` {fault} and did not complete"
        );
    }
}

impl<T: Send + 'static> Drop for MaintenanceTask<T> {
    fn drop(&mut self) {
        *self.objects.site.lock() = None;
        self.objects.with_table(|table| table.set_serves(false));
        while let Some((mut turn, _)) = self.objects.next_ending() {
            turn.drop_actor();
        }
        if self.site.is_global && Handle::try_current().is_ok() {
            self.site.mesh.remove_service(&self.site.hidden_name);
        }
    }
}

#[inline]
fn lists(record: &NodeRecord, service: &str) -> bool {
    record.services.iter().any(|known| known.name == service)
}
