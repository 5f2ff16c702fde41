//! The steps of a graceful shutdown, in their order.
//!
//! Guarantee: admitted work finishes or is aborted before anything that it may use closes. That work
//! is calls, casts, the methods of actors, periodic runs, event handlers and jobs. One barrier waits
//! for all of it, so no feature waits for the application itself.
//!
//! A call or a stream has the grace period. Work that would be lost with its node has [`OVERTIME`]
//! more. The `on_leave` of actors and the stop hooks each have at least that long, even after
//! overdue work.

use std::mem::take;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::FutureExt as _;
use futures_util::future::{JoinAll, join, join_all};
use nebula_util::discard::Discard as _;
use nebula_util::task;
use nebula_util::wait::deadline_after;
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep, timeout, timeout_at};

use crate::contract::error::{Error, Result};
use crate::contract::info::{
    is_application_service, is_infrastructure_service, is_internal_service,
};
use crate::node::Node;
use crate::node::feature::{FinalCheck, Stage, Stopping};
use crate::serve::instance::{ServiceError, ServiceHandle};
use crate::serve::served::ServedService;

/// The part of the grace period that other services get even if keyed services have used it up.
const MIN_GRACE_LEFT: Duration = Duration::from_secs(2);

/// The time that event handlers, periodic runs, actors and plugins have after the grace period.
const OVERTIME: Duration = Duration::from_secs(5);

/// After that, the time for the services that wait for the application's, or have not stopped yet.
const LAST_STOP_TIMEOUT: Duration = Duration::from_secs(2);

/// How long the barrier waits for casts that have not reached a provider.
const CAST_SETTLE_TIME: Duration = Duration::from_millis(250);

/// How long to wait for aborted code, which may block its thread and never exit.
const ABORT_TIMEOUT: Duration = Duration::from_secs(1);

/// The minimum time for flushing the replies of calls that have just finished.
const MIN_REPLY_FLUSH_TIME: Duration = Duration::from_millis(200);

type StoppingService = (ServiceHandle, JoinHandle<Result<(), ServiceError>>);

/// Shuts a node down.
pub(super) async fn run(node: &Node) -> Result<()> {
    let mut checks = Vec::new();
    let grace = hand_over(node, &mut checks).await;
    let shutdown = Shutdown::new(node, grace);

    // Only a voter delays the drain. Otherwise, the status announces the withdrawal of all services.
    let delays = node.begin_stage(Stage::DelayDrain { deadline: shutdown.overtime_end });
    let _announcement_hold = delays.is_empty().then(|| drain_mesh(node));
    let (infrastructure, application) = shutdown.stop_admitting();

    // A voter may have to stay for other nodes, which must not delay this node's application.
    let stop_application = async {
        let mut errors = shutdown.finish_or_abort_work(&mut checks).await;
        shutdown.deactivate_actors().await;
        let stopping = shutdown.stop_services(application).await;
        errors.extend(run_checks(&mut checks));
        node.leases().close().await;
        node.server().unfinished.application_stopped.cancel();
        (errors, stopping)
    };
    let stop_infrastructure = async {
        join_all(delays).await;
        (drain_mesh(node), shutdown.stop_infrastructure(infrastructure))
    };
    let ((_announcement_hold, infrastructure), (mut errors, (mut stopping, hooks_end))) =
        join(stop_infrastructure, stop_application).await;
    stopping.extend(infrastructure);
    shutdown.abandon_services(stopping, hooks_end + LAST_STOP_TIMEOUT).await;

    // Nothing of the application runs any more, so events, shared state and locks can close.
    let mut checks = final_checks(node.stage(Stage::Close).await);
    errors.extend(run_checks(&mut checks));
    shutdown.leave().await;
    shutdown.result(errors)
}

/// Moves actors, leaves and shared state to other nodes, which must still be able to call this one.
/// Returns what is left of the grace period.
async fn hand_over(node: &Node, checks: &mut Vec<FinalCheck>) -> Duration {
    let grace = node.server().grace;
    let started_at = Instant::now();
    node.server().admitted.close();

    // The services stay open for the casts whose credits they have granted. Actors that have another
    // node move there instead, and their casts follow them.
    let mut services = node.slots(is_application_service);
    services.retain(|served| {
        let info = served.info();
        !info.is_keyed() || node.cluster().instances(info.service_name()).len() < 2
    });
    let last_cast = services.iter().filter_map(|served| served.recall_credits()).max();
    if let Some(due) = last_cast.filter(|due| *due > started_at) {
        sleep((due - started_at).min(grace / 2)).await;
    }

    checks.extend(final_checks(node.stage(Stage::HandOver { grace }).await));
    let grace_left = grace.saturating_sub(started_at.elapsed()).max(MIN_GRACE_LEFT.min(grace));

    node.stage(Stage::Replicate).await;
    grace_left
}

/// Rejects all calls of other nodes. While the result lives, stopped services stay in the record.
fn drain_mesh(node: &Node) -> impl Send + use<> {
    node.mesh().drain();
    node.mesh().limit_wait_for_lost_peers(node.remaining_grace());
    node.mesh().hold_services()
}

/// A shutdown whose grace period runs.
struct Shutdown<'n> {
    node: &'n Node,
    /// The application's services, whose calls may outlast their stop.
    services: Vec<Arc<ServedService>>,
    grace: Duration,
    /// Until then, a queue group's worker takes the events that only the local node has.
    backlog_end: Instant,
    grace_end: Instant,
    overtime_end: Instant,
}

impl<'n> Shutdown<'n> {
    fn new(node: &'n Node, grace: Duration) -> Self {
        let grace_end = deadline_after(grace);
        let backlog_end = deadline_after(grace / 10 * 9);
        node.server().grace_deadline.get_or_init(|| grace_end);
        let services = node.slots(is_application_service);
        Self { node, services, grace, backlog_end, grace_end, overtime_end: grace_end + OVERTIME }
    }

    /// Rejects all new work, except the local calls of admitted work. Returns nebula's own services,
    /// which still run, and the others.
    fn stop_admitting(&self) -> (Vec<ServiceHandle>, ApplicationServices) {
        let services = self.node.server().services.close();
        self.node.restrict_to_nested_calls();
        for served in self.node.slots(|name| !is_infrastructure_service(name)) {
            if !served.is_restricted_to_nested() {
                served.close();
            }
        }

        // A restricted service only begins to stop: its plugins run until it is closed. A keyed
        // service would lose its actors immediately, so its stop begins after the barrier.
        let (infrastructure, others): (Vec<_>, Vec<_>) =
            services.into_iter().partition(|service| is_infrastructure_service(service.name()));
        let (keyed, others): (Vec<_>, Vec<_>) = others.into_iter().partition(|service| {
            self.node.served(service.name()).is_some_and(|served| served.info().is_keyed())
        });
        (infrastructure, ApplicationServices { keyed, stopping: begin_stop(others) })
    }

    /// The barrier. Returns the errors for the work that has outlasted its time.
    async fn finish_or_abort_work(&self, checks: &mut Vec<FinalCheck>) -> Vec<Error> {
        let finish = async {
            let mut errors = Vec::new();
            if !self.finish_in_grace_period().await {
                errors.extend(self.check_calls());
                self.finish_in_overtime().await;
            }
            errors
        };
        let support = async {
            self.node.stage(Stage::SupportWork).await;
            std::future::pending().await
        };
        let mut errors = tokio::select! {
            biased;
            errors = finish => errors,
            never = support => never,
        };

        if Instant::now() >= self.overtime_end {
            // The abort removes what the checks count.
            errors.extend(run_checks(checks));
            self.abort_tasks();
        }
        errors
    }

    /// Returns whether all work finished in time.
    async fn finish_in_grace_period(&self) -> bool {
        let finished = async || {
            self.node.idle_together(&self.services).await;

            // A cast may yet fail over to this node. But a plugin may send casts until it stops.
            let casts = self.node.calling_node().background.idle();
            timeout(CAST_SETTLE_TIME, casts).await.discard("casts finish after the stop hooks");
            self.node.idle_together(&self.services).await;
        };
        if timeout_at(self.backlog_end, finished()).await.is_ok() {
            return true;
        }

        self.services.iter().filter(|served| is_worker(served)).for_each(|worker| worker.close());
        timeout_at(self.grace_end, finished()).await.is_ok()
    }

    /// Streams are not counted here, because they are reported when they are aborted.
    fn check_calls(&self) -> Option<Error> {
        self.services.iter().any(|served| served.load() > served.open_streams()).then(|| {
            Error::msg(format!(
                "calls on `{}` were still in flight after the grace period of {:?}; increase it \
                 with `.grace(..)`, or shorten the method timeouts",
                self.node.name(),
                self.node.server().grace,
            ))
        })
    }

    fn has_calls(&self) -> bool {
        self.services.iter().any(|served| served.load() > 0)
    }

    /// Waits for the work outside calls, for actors, and for services with a longer grace period.
    async fn finish_in_overtime(&self) {
        let calls = self.services.iter().map(|served| self.finish_overdue_calls(served).boxed());
        let tasks = timeout_at(self.overtime_end, self.node.server().admitted.finished());
        drop(join(join_all(calls), tasks).await);
    }

    async fn finish_overdue_calls(&self, served: &ServedService) {
        // A stream gets no overtime, because its actor needs that time to leave.
        let own_time = served.grace().saturating_sub(self.grace).min(OVERTIME);
        if timeout_at(self.grace_end + own_time, served.streams_ended()).await.is_err() {
            let count = served.abort_streams().await;
            let name = served.info().service_name();
            self.node.server().unfinished.report_aborted_streams(name, count);
        }

        // The call of an actor or an event handler must last until it has replied.
        let has_overtime = served.info().is_keyed() || is_worker(served);
        let overtime = if has_overtime { OVERTIME } else { own_time };
        timeout_at(self.grace_end + overtime, served.idle()).await.discard("see `check_calls`");
    }

    /// Aborts event handlers, periodic runs and the methods of actors. None is polled again.
    fn abort_tasks(&self) {
        let server = self.node.server();
        if let count @ 1.. = server.admitted.count() {
            let failure =
                format!("aborted event handlers, periodic runs or actor methods: {count}");
            server.unfinished.report(failure);
        }
        server.unfinished.aborted.cancel();
    }

    /// Deactivates the actors that admitted work has used, while `on_leave` can still call services.
    async fn deactivate_actors(&self) {
        let overtime_left = self.overtime_end.saturating_duration_since(Instant::now());
        self.node.stage(Stage::Deactivate { timeout: overtime_left.max(OVERTIME) }).await;
    }

    /// Closes the application's services, which stops their plugins. Returns those that still run
    /// when their time has ended, and that end.
    async fn stop_services(
        &self,
        services: ApplicationServices,
    ) -> (Vec<StoppingService>, Instant) {
        // Overdue calls end first, and remote ones before local ones, with which they would fail.
        let is_overdue = Instant::now() >= self.grace_end;
        if is_overdue {
            if self.has_calls() {
                self.node.mesh().abort_calls();
            }
            self.finish_casts().await;
        }

        let ApplicationServices { keyed, mut stopping } = services;
        self.services.iter().for_each(|served| served.close());
        stopping.extend(begin_stop(keyed));
        let hooks_end = self.overtime_end.max(deadline_after(OVERTIME));
        wait_until_stopped(&mut stopping, hooks_end).await;

        if !is_overdue {
            self.finish_casts().await;
        }
        (stopping, hooks_end)
    }

    /// Waits for casts until the end of the grace period, and aborts the rest.
    async fn finish_casts(&self) {
        let background = &self.node.calling_node().background;
        if let calls @ 1.. = background.finish(self.grace_end).await {
            let failure = format!("cancelled {calls} casts or other background calls");
            self.node.server().unfinished.report(failure);
        }
    }

    fn stop_infrastructure(&self, services: Vec<ServiceHandle>) -> Vec<StoppingService> {
        self.node.slots(is_infrastructure_service).iter().for_each(|served| served.close());
        begin_stop(services)
    }

    /// Reports the services that do not stop in time, and aborts their hooks and child tasks.
    async fn abandon_services(&self, mut stopping: Vec<StoppingService>, deadline: Instant) {
        let server = self.node.server();
        wait_until_stopped(&mut stopping, deadline).await;
        for (service, _) in &stopping {
            tracing::warn!(
                target: "nebula::node::shutdown",
                node = self.node.name(),
                service = service.name(),
                "timed out waiting for a service's plugins to stop"
            );
            let plugin = service.stopping_plugin().map(|name| format!(", in the plugin `{name}`"));
            let (name, plugin) = (service.name(), plugin.unwrap_or_default());
            server.unfinished.report(format!("timed out stopping `{name}`{plugin}"));
        }

        for (service, _) in &stopping {
            service.abandon();
            server.services.release(service.name());
        }
        wait_until_stopped(&mut stopping, deadline_after(ABORT_TIMEOUT)).await;
    }

    /// Leaves the cluster, waits for the aborted code to exit, and releases the node's state.
    async fn leave(&self) {
        let (server, calling_node) = (self.node.server(), self.node.calling_node());
        self.node.mesh().shutdown(self.node.remaining_grace().max(MIN_REPLY_FLUSH_TIME)).await;

        let services = [self.node.slots(|_| true), self.services.clone()].concat();
        server.unfinished.tasks.close();
        let idle = join_all(services.iter().map(|served| served.idle()));
        if timeout(ABORT_TIMEOUT, join(server.unfinished.tasks.wait(), idle)).await.is_err() {
            let failure = "a handler blocks its thread, or its local caller does not poll it";
            server.unfinished.report(failure);
        }

        calling_node.stopped.store(true, Ordering::SeqCst);
        calling_node.refresh_task.abort();
        self.node.shared.extensions.clear();
        server.events.close();
        server.service_changed();
    }

    fn result(&self, errors: Vec<Error>) -> Result<()> {
        let failures = self.node.server().unfinished.failures();
        // A single error is returned as it is, so that it keeps its source.
        if failures.is_empty() && errors.len() <= 1 {
            return errors.into_iter().next().map_or(Ok(()), Err);
        }

        let all = Vec::from_iter(errors.iter().map(ToString::to_string).chain(failures));
        let name = self.node.name();
        Err(Error::msg(format!("`{name}` stopped with unfinished work: {}", all.join(". Also: "))))
    }
}

/// The services of the application, its subscriptions and its job runners.
struct ApplicationServices {
    /// The keyed services whose stop has not begun.
    keyed: Vec<ServiceHandle>,
    stopping: Vec<StoppingService>,
}

impl Node {
    /// Withdraws the application's services, except for the local calls of admitted work.
    pub(crate) fn restrict_to_nested_calls(&self) {
        let _announcement_hold = self.mesh().hold_services();
        for service in self.local_services() {
            if is_application_service(service.name()) && !self.may_have_standby(&service) {
                service.restrict_to_admitted_work();
            }
        }
    }

    /// Whether this is a singleton for which another node may be waiting.
    fn may_have_standby(&self, service: &ServiceHandle) -> bool {
        service.is_elected()
            && self.served(service.name()).is_some_and(|served| served.info().is_global())
            && self.mesh().view().nodes().len() > 1
    }

    /// Waits for the condition of the barrier, without a timeout.
    #[cfg(feature = "locks")]
    pub(crate) async fn admitted_work_finished(&self) {
        self.idle_together(&self.slots(is_application_service)).await;
    }

    /// Waits until all admitted work is idle at the same time, because each kind may start another.
    async fn idle_together(&self, services: &[Arc<ServedService>]) {
        loop {
            self.server().admitted.finished().await;
            self.stage(Stage::FinishWork).await;
            match services.iter().find(|served| served.load() > 0) {
                Some(busy) => busy.idle().await,
                None if self.server().admitted.count() == 0 => return,
                None => {}
            }
            tokio::task::coop::consume_budget().await;
        }
    }

    fn slots(&self, has_name: impl Fn(&str) -> bool) -> Vec<Arc<ServedService>> {
        let mut slots = self.calling_node().slots.all();
        slots.retain(|served| has_name(served.info().service_name()));
        slots
    }

    fn stage(&self, stage: Stage) -> JoinAll<Stopping<'_>> {
        join_all(self.begin_stage(stage))
    }

    fn begin_stage(&self, stage: Stage) -> Vec<Stopping<'_>> {
        self.features().filter_map(|feature| feature.stop(self, stage)).collect()
    }
}

/// Whether this service of the application is the worker of a queue group.
fn is_worker(served: &ServedService) -> bool {
    is_internal_service(served.info().service_name())
}

fn final_checks(parts: Vec<Option<FinalCheck>>) -> Vec<FinalCheck> {
    parts.into_iter().flatten().collect()
}

fn run_checks(checks: &mut Vec<FinalCheck>) -> Vec<Error> {
    take(checks).into_iter().filter_map(|check| check()).collect()
}

fn begin_stop(services: Vec<ServiceHandle>) -> Vec<StoppingService> {
    let stop = |service: ServiceHandle| {
        (service.clone(), task::spawn(async move { service.stop().await }.boxed()))
    };
    services.into_iter().map(stop).collect()
}

/// Removes the services that stop before the deadline. Each reports its own failures.
async fn wait_until_stopped(stopping: &mut Vec<StoppingService>, deadline: Instant) {
    for (service, mut task) in take(stopping) {
        if timeout_at(deadline, &mut task).await.is_err() {
            stopping.push((service, task));
        }
    }
}
