//! The `MaintenanceTask` of a keyed service on one node.
//!
//! The actor table (`logic/table.rs`) is sans-I/O. The task gives it the time, the lease and the
//! state of the service, and carries out its decisions: it reports views and runs `on_leave`.

use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use macula::rpc::Headers;
use nebula_util::text::Safe;
use tokio::time::{Instant, MissedTickBehavior, interval};

use super::LeaveReason;
use super::logic::placement::LeaseView;
use super::logic::table::{Availability, TICK};
use super::plugin::HostContext;
use super::registry::Actors;
use super::supervise::supervise;
use super::turn::Turn;
use crate::contract::info::limits::TIMEOUT_MAX;
use crate::lease::handle::{Lease, LeaseState};
use crate::locks::yielding::is_suspended;

/// Timeout of `on_leave`.
const ON_LEAVE_TIMEOUT: Duration = Duration::from_secs(5);
/// Maximum number of concurrent `on_leave` calls per service.
const MAX_CONCURRENT_DEACTIVATIONS: usize = 256;

impl<T: Send + 'static> Actors<T> {
    /// Records in the actor table whether the service accepts calls, and returns whether it does.
    pub(super) fn refresh_availability(&self) -> bool {
        // `None` if the plugin, the service or the node is gone.
        let service = self.host_context().and_then(|host_context| {
            let node = host_context.host.node()?;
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
            table.serves()
        })
    }

    /// Marks the service as stopped, which starts the deactivation of all its actors.
    pub(super) fn deactivate_all(&self) {
        self.with_table(|table| table.set_availability(Availability::Stopped));
    }

    /// Restores an actor that has moved or lost its lease, if the service has set
    /// `reactivate_after_move`.
    pub(super) fn reactivate_if_wanted(self: &Arc<Self>, key: &str) {
        if self.table.lock().settings().reactivates {
            self.reactivate(key);
        }
    }

    fn set_lease(&self, state: LeaseState) {
        let LeaseState { me, view, tenure, is_synced, .. } = state;
        // The table keeps the tenure alive, so no later one can have its address.
        let id = tenure.as_ref().map(|tenure| Arc::as_ptr(tenure).addr() as u64);
        self.with_table(|table| {
            table.set_lease(LeaseView { me, view, tenure: id, is_synced });
            self.tenure.store(tenure);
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

/// The background task of a service. Once it is dropped, the service has no actors, and leaves
/// its lease.
pub(super) struct MaintenanceTask<T: Send + 'static> {
    pub(super) actors: Arc<Actors<T>>,
    pub(super) host_context: Arc<HostContext>,
    pub(super) started_at: Instant,
}

impl<T: Send + 'static> MaintenanceTask<T> {
    pub(super) async fn run(&self) {
        tokio::join!(self.follow_service(), self.follow_lease(), self.deactivate_actors());
    }

    /// Gives the table the time, and whether the service accepts calls.
    async fn follow_service(&self) {
        let mut changes = self.host_context.service_changes.clone();
        let mut ticks = interval(TICK);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            tokio::select! {
                biased;
                _ = ticks.tick() => self.actors.with_table(|table| table.tick(self.started_at.elapsed())),
                Ok(()) = changes.changed() => {}
            }
            self.actors.refresh_availability();
        }
    }

    /// Gives the table each state of the lease, and the lease the table's role and reports.
    async fn follow_lease(&self) {
        let Some(lease) = &self.host_context.lease else { return };
        let mut states = lease.watch();
        states.mark_changed();
        loop {
            let table_changed = self.actors.table_changed.notified();
            self.update_lease(lease);
            tokio::select! {
                biased;
                Ok(()) = states.changed() => {
                    let state = states.borrow_and_update().clone();
                    self.actors.set_lease(state);
                }
                () = table_changed => {}
            }
        }
    }

    fn update_lease(&self, lease: &Lease) {
        // Under the table's lock, so that no actor is admitted between the check and a goodbye.
        let table = self.actors.table.lock();
        lease.set_role(table.role());
        if let Some(version) = table.reportable() {
            lease.report(version);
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

    /// Runs `on_leave`, unless the actor was discarded or its lease has lapsed.
    async fn run_on_leave(&self, mut turn: Turn<T>, reason: LeaveReason) {
        let tenure = turn.tenure();
        let Some(actor) = turn.actor.as_mut().filter(|actor| actor.is_usable()) else { return };
        let key = actor.key.0.clone();

        let now = Instant::now();
        // Casts of `on_leave` may outlast it, so they inherit no deadline.
        let scope = self.actors.scope(key.as_str(), now + TIMEOUT_MAX, Headers::new());
        let on_leave = async { (self.actors.on_leave)(&mut actor.value, reason).await };
        if let Err(cause) = supervise(scope, now + ON_LEAVE_TIMEOUT, tenure, on_leave).await {
            let service = self.host_context.host.service();
            let key = Safe(key.as_str());
            tracing::error!(
                target: "nebula::keyed::upkeep",
                service, %key, %cause,
                "an actor's `on_leave` did not complete"
            );
        }

        turn.drop_actor();
        if matches!(reason, LeaveReason::Moved | LeaveReason::Stopped) {
            self.actors.reactivate_if_wanted(key.as_str());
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
        if let Some(lease) = &self.host_context.lease {
            lease.close();
        }
    }
}
