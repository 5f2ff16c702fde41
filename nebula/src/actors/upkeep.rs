//! The `MaintenanceTask` of a keyed service on one node.
//!
//! The actor table (`logic/table.rs`) is sans-I/O. The task gives it the time, the directory and
//! the state of the service, and carries out its decisions: it hands keys off and runs `on_leave`.
//!
//! - A *provider* is a node that runs the service. Rendezvous hashing *ranks* the providers for
//!   each key, and the key belongs to the first one that serves.
//! - Before it activates an actor, a provider *claims* the key from the others, through the hidden
//!   *claim service* (`placement/exchange.rs`).
//! - An exclusive service divides its keys into *shards*, each with a distributed lock.
//! - A *withdrawal* removes the service from the directory. An exclusive service delays it while
//!   running methods still *hold* their shards (`logic/held_shards.rs`).

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use futures_util::StreamExt as _;
use futures_util::future::join_all;
use futures_util::stream::FuturesUnordered;
use macula::Mesh;
use macula::directory::{NodeRecord, NodeStatus};
use macula::identity::NodeId;
use macula::rpc::{Headers, RpcError};
use macula::trust::access::Denial;
use nebula_util::discard::Discard as _;
use nebula_util::text::Safe;
use tokio::runtime::Handle;
use tokio::time::{Instant, MissedTickBehavior, interval, sleep, timeout};

use super::LeaveReason;
use super::logic::peers::DirectoryEntry;
use super::logic::table::{Availability, TICK};
use super::placement::exchange::Message;
use super::plugin::{HostContext, ShardLock};
use super::registry::Actors;
use super::supervise::supervise;
use super::turn::Turn;
use crate::contract::info::limits::TIMEOUT_MAX;
use crate::locks::yielding::is_suspended;

/// Timeout of `on_leave`.
const ON_LEAVE_TIMEOUT: Duration = Duration::from_secs(5);
/// Maximum number of concurrent `on_leave` calls per service.
const MAX_CONCURRENT_DEACTIVATIONS: usize = 256;
/// How long a starting service waits for the current records of the other nodes.
const REFRESH_TIMEOUT: Duration = Duration::from_secs(3);
/// How often a provider asks the providers with another policy whether they deny it.
const GRANT_CHECK_INTERVAL: Duration = Duration::from_secs(1);
impl<T: Send + 'static> Actors<T> {
    /// Records in the actor table whether the service accepts calls, and returns whether it does.
    pub(super) fn refresh_availability(&self) -> bool {
        // `None` if the plugin, the service or the node is gone, or if a provider denies this node.
        let service = self.host_context().and_then(|host_context| {
            let node =
                host_context.host.node().filter(|_| !host_context.is_denied.load(Relaxed))?;
            let name = host_context.host.service();
            Some((node.service(name)?, node.served(name)?, node))
        });

        self.with_table(|table| {
            // A service still counts as serving while one of its plugins restarts, because that
            // only holds calls back, and neither closes nor withdraws the service.
            let served = service.as_ref().map(|(_, served, _)| served);
            let open = served.filter(|served| !served.is_fully_closed());
            let is_serving = open.is_some_and(|served| !served.is_withdrawn());
            table.set_availability(match &service {
                _ if is_serving => Availability::Serving,
                Some((service, _, node))
                    if is_suspended(&service.status()) && !node.mesh().is_draining() =>
                {
                    Availability::Suspended
                }
                _ => Availability::Stopped,
            });

            // No call can reach a closed service, so holding its shards would be of no use.
            if open.is_none() {
                table.release_all_shards();
            }
            table.serves()
        })
    }

    /// Begins a withdrawal. Returns whether running methods still hold their shards.
    pub(super) fn stop_serving(&self) -> bool {
        self.with_table(|table| {
            // The service's status does not say yet whether it is expected back.
            if table.serves() {
                table.set_availability(Availability::Suspended);
            }
            table.holds_shards()
        })
    }

    /// Marks the service as stopped, which starts the deactivation of all its actors.
    pub(super) fn deactivate_all(&self) {
        self.with_table(|table| {
            table.set_availability(Availability::Stopped);
            table.release_all_shards();
        });
    }

    /// Acquires exclusive access (a `Turn`) to the next actor to deactivate.
    fn next_deactivation(self: &Arc<Self>) -> Option<(Turn<T>, LeaveReason)> {
        let (id, actor, reason) = self.table.lock().next_deactivation()?;
        let mut turn = Turn::new(Arc::clone(self), id, Some(actor));
        // From here on, dropping the `Turn` drops the actor.
        turn.begin();
        Some((turn, reason))
    }
}

/// The background task of a service. Once it is dropped, the service has no actors and answers no
/// claims.
pub(super) struct MaintenanceTask<T: Send + 'static> {
    pub(super) actors: Arc<Actors<T>>,
    pub(super) host_context: Arc<HostContext>,
    pub(super) started_at: Instant,
}

impl<T: Send + 'static> MaintenanceTask<T> {
    pub(super) async fn run(&self) {
        tokio::join!(
            self.discover_peers(),
            self.watch_directory(),
            self.watch_grant(),
            self.complete_withdrawals(),
            self.deactivate_actors()
        );
    }

    /// Lets a withdrawal proceed once the last held shard is released.
    async fn complete_withdrawals(&self) {
        let HostContext { host, settings, .. } = &*self.host_context;
        if !settings.is_exclusive {
            return;
        }

        loop {
            let changed = self.actors.table_changed.notified();
            // The directory does not change during a delayed withdrawal, so `watch_directory` would
            // refresh the availability only at its next tick.
            self.actors.refresh_availability();
            if let Some(service) = host.node().and_then(|node| node.service(host.service())) {
                service.continue_withdrawal();
            }
            changed.await;
        }
    }

    /// Keeps `is_denied` up to date, which stops this node from hosting actors.
    ///
    /// A provider whose access policy denies this node activates keys without claiming them here,
    /// so a key could get two actors. Only providers with a different policy need to be probed.
    async fn watch_grant(&self) {
        let HostContext { mesh, host, claim_service_name, is_denied, .. } = &*self.host_context;
        loop {
            let view = mesh.view();
            let records = view.nodes().iter().filter_map(|node| node.record.as_deref());
            let peers =
                records.filter(|peer| peer.node != mesh.id() && mesh.has_other_policy(peer));
            let peers = peers.filter(|record| lists_service(record, claim_service_name));

            // An empty list of misplaced keys serves as the probe, since it deactivates no actor.
            let probe = |peer: &NodeRecord| {
                self.host_context.send::<bool>(peer.node, Message::Strays(Vec::new()))
            };
            let probes = Vec::from_iter(peers.map(probe));

            let denial = join_all(probes).await.into_iter().find_map(|reply| match reply {
                Err(RpcError::Denied(reason)) => Some(reason),
                _ => None,
            });

            let was_denied = is_denied.swap(denial.is_some(), Relaxed);
            if !was_denied && let Some(reason) = denial {
                let reason = Safe(Denial::message_in_reply(&reason).unwrap_or_default());
                let service = host.service();
                tracing::warn!(target: "macula::audit", service, %reason, "hosting no actors while another provider denies this node");
            }

            drop(view);
            sleep(GRANT_CHECK_INTERVAL).await;
        }
    }

    /// Waits until this node's claim service is announced and then re-reads the directory, so that
    /// if two nodes start concurrently, at least one discovers the other. Claims wait for this.
    async fn discover_peers(&self) {
        let HostContext { mesh, claim_service_name, is_global, .. } = &*self.host_context;
        if *is_global {
            let mut changes = mesh.watch_view();
            let is_listed = || {
                mesh.record(&mesh.id())
                    .is_some_and(|local_record| lists_service(&local_record, claim_service_name))
            };
            while !is_listed() {
                timeout(TICK, changes.changed()).await.discard("the loop checks again");
            }

            mesh.refresh(REFRESH_TIMEOUT).await;
            self.read_directory();
        }

        self.actors.with_table(|table| table.mark_peers_discovered());
    }

    /// Keeps the table up to date, and hands actors off to the nodes that rank higher for them.
    async fn watch_directory(&self) {
        let mut changes = self.host_context.mesh.watch_view();
        let mut ticks = interval(TICK);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut handoffs = FuturesUnordered::new();
        // The recipients of `handoffs`, so that each node gets one handoff at a time.
        let mut in_flight = Vec::new();
        let mut incarnation = local_incarnation(&self.host_context.mesh);
        self.read_directory();

        loop {
            tokio::select! {
                biased;
                _ = ticks.tick() => self.tick(),
                Ok(()) = changes.changed() => self.read_directory(),
                Some(new_owner) = handoffs.next() => {
                    in_flight.retain(|in_flight| *in_flight != new_owner);
                    continue;
                }
            }

            self.actors.refresh_availability();
            // The incarnation rises when a node has declared this one dead.
            let previous_incarnation = incarnation;
            incarnation = local_incarnation(&self.host_context.mesh);
            if incarnation > previous_incarnation {
                self.actors.with_table(|table| table.record_renewal());
            }

            let new_owners: Vec<_> = self.actors.with_table(|table| table.new_owners().collect());
            for new_owner in new_owners {
                if !in_flight.contains(&new_owner) {
                    in_flight.push(new_owner);
                    handoffs.push(self.hand_off(new_owner));
                }
            }
        }
    }

    /// Advances the table's clock, and deactivates the idle actors that have lost their lock.
    fn tick(&self) {
        let is_lost =
            |shard: &ShardLock| shard.lock.lock().upgrade().is_some_and(|lock| !lock.is_held());
        let has_lost = self.host_context.locks.iter().any(is_lost);
        self.actors.with_table(|table| {
            table.tick(self.started_at.elapsed());
            if has_lost {
                table.deactivate_unlocked(|actor| !actor.is_usable());
            }
        });
    }

    /// Tells the table which nodes run the claim service, and which of them accept calls.
    fn read_directory(&self) {
        let HostContext { mesh, host, claim_service_name, is_global, .. } = &*self.host_context;
        let view = mesh.view();
        let records = view.nodes().iter().filter_map(|node| node.record.as_deref());
        let listed = records
            .filter(|record| *is_global && lists_service(record, claim_service_name))
            .map(|record| {
                let serves =
                    record.status == NodeStatus::Serving && lists_service(record, host.service());
                DirectoryEntry { id: record.node, incarnation: record.incarnation, serves }
            });
        let listed: Vec<_> = listed.collect();
        self.actors.with_table(|table| table.set_listed(&listed));
    }

    /// Hands off the actors for which `new_owner` outranks this node, if `new_owner` replies that
    /// it is serving. Returns `new_owner`, so that the caller knows which handoff has finished.
    async fn hand_off(&self, new_owner: NodeId) -> NodeId {
        let mut cursor = 0;
        loop {
            let keys =
                self.actors.with_table(|table| table.misplaced_actors(new_owner, &mut cursor));
            let notice = Message::Strays(keys.iter().map(|key| &**key).collect());
            if keys.is_empty()
                || !matches!(self.host_context.send(new_owner, notice).await, Ok(true))
            {
                return new_owner;
            }
            self.actors.with_table(|table| table.release_keys(new_owner, &keys));
        }
    }

    /// Runs `on_leave` for each actor that the table has queued for deactivation. Never returns.
    async fn deactivate_actors(&self) {
        let mut deactivations = FuturesUnordered::new();
        loop {
            while deactivations.len() < MAX_CONCURRENT_DEACTIVATIONS
                && let Some((turn, reason)) = self.actors.next_deactivation()
            {
                deactivations.push(self.run_on_leave(turn, reason));
            }
            tokio::select! {
                biased;
                Some(()) = deactivations.next() => tokio::task::coop::consume_budget().await,
                () = self.actors.has_deactivations.notified() => {}
            }
        }
    }

    /// Runs `on_leave`, unless the actor was discarded or has lost its lock.
    async fn run_on_leave(&self, mut turn: Turn<T>, reason: LeaveReason) {
        let lock = turn.lock();
        let Some(actor) = turn.actor.as_mut().filter(|actor| actor.is_usable()) else { return };
        let key = actor.key.0.clone();

        let now = Instant::now();
        // Casts of `on_leave` may outlast it, so they inherit no deadline.
        let scope = self.actors.scope(key.as_str(), now + TIMEOUT_MAX, Headers::new());
        let on_leave = async { (self.actors.on_leave)(&mut actor.value, reason).await };
        if let Err(cause) = supervise(scope, now + ON_LEAVE_TIMEOUT, lock, on_leave).await {
            let service = self.host_context.host.service();
            let key = Safe(key.as_str());
            tracing::error!(
                target: "nebula::keyed::upkeep",
                service, %key, %cause,
                "an actor's `on_leave` did not complete"
            );
        }

        if self.host_context.settings.reactivates
            && matches!(reason, LeaveReason::Moved | LeaveReason::Stopped)
        {
            self.reactivate(turn, key.as_str()).await;
        }
    }

    /// Asks the new owner to activate the actor. The turn is kept until that node has the
    /// request, so that a drain waits for it.
    async fn reactivate(&self, mut turn: Turn<T>, key: &str) {
        turn.drop_actor();
        let is_settled = self.actors.hand_on_reactivation(&self.host_context, key).await;
        if !is_settled {
            // This node ranks first after all. It can reserve the key only once the turn has ended.
            drop(turn);
            self.actors.reactivate(key);
        }
    }
}

impl<T: Send + 'static> Drop for MaintenanceTask<T> {
    fn drop(&mut self) {
        *self.actors.host_context.lock() = None;
        self.host_context.stopped.cancel();
        self.actors.deactivate_all();
        while let Some((mut turn, _)) = self.actors.next_deactivation() {
            turn.drop_actor();
        }
        if self.host_context.is_global && Handle::try_current().is_ok() {
            self.host_context.mesh.remove_service(&self.host_context.claim_service_name);
        }
    }
}

#[inline]
pub(super) fn local_incarnation(mesh: &Mesh) -> u64 {
    mesh.record(&mesh.id()).map_or(0, |record| record.incarnation)
}

#[inline]
fn lists_service(record: &NodeRecord, service: &str) -> bool {
    record.services.iter().any(|known| known.name == service)
}
