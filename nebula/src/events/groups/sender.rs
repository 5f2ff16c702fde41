//! The task that dispatches the events of one type to the workers of one queue group.

use std::mem::take;
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt as _;
use futures_util::future::OptionFuture;
use futures_util::stream::FuturesUnordered;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, sleep_until};

use super::health::WorkerHealth;
use super::logic::balancer::{WorkerBalancer, WorkerId};
use super::logic::queue::{DispatchFailure, GroupJob, WorkerReply};
use crate::call::error::CallError;
use crate::call::error::attempt::Executed;
use crate::call::plan::tracked::TrackedAttempt;
use crate::call::routing::outcome::Outcome as AttemptOutcome;
use crate::contract::fields::{ImportedAs, ImportedFrom, QueuedFor, RelayedFrom};
use crate::contract::wire_keys::{
    CONCURRENCY_METADATA, FROM_LEAVES_METADATA, IDEMPOTENT_METADATA, TRACEPARENT_HEADER,
};
use crate::events::contract::{DENIED_RETRY_DELAY, EventWorkerClient, HandleReply};
use crate::events::outcomes::logic::ledger::{Loss, Outcome};
use crate::events::outcomes::metrics::{count_loss, group_meter};
use crate::events::publishing::logic::subscribing_nodes::{EVENT_SERVICE_PREFIX, group_service};
use crate::events::topic::Topic;
use crate::events::topic::logic::outbox::WorkerGroup;
use crate::events::wire::leaf_protocol::LeafOrigin;
use crate::node::Node;
use crate::observe::meter::WorkMeter;
use crate::serve::discovery::ServiceInstance;

/// Delay before an unreachable worker is probed again.
const PROBE_RETRY_DELAY: Duration = Duration::from_millis(20);
/// How often the liveness of the workers is read while there are events, because that takes locks.
const LIVENESS_INTERVAL: Duration = Duration::from_millis(100);
/// How long events wait for a new worker after the last one has left, or denies them.
const WORKER_TIMEOUT: Duration = Duration::from_secs(60);
/// How long a handler may run before the outcome of its event counts as unknown. Equals the maximum
/// call timeout.
const HANDLER_TIMEOUT: Duration = Duration::from_secs(24 * 60 * 60);

/// Dispatches events to workers until the group has had no workers for `WORKER_TIMEOUT`.
pub(crate) async fn dispatch_to_workers(
    topic: Arc<Topic>,
    node: Node,
    group: String,
    wake: Arc<Notify>,
) {
    let service = group_service(&topic.service, &group);
    let client = match EventWorkerClient::named(&node, &service) {
        Ok(client) => client,
        Err(error) => {
            topic.outbox.lock().groups.remove(&group);
            return tracing::error!(target: "nebula::pubsub::group_sender", %error, "cannot dispatch events to workers");
        }
    };
    let meter = group_meter(&node, topic.info.name, &group);
    report_backlog(&meter, &topic, group.clone());

    let health = WorkerHealth::new(&node, topic.info.name, &group);
    let workers = WorkerBalancer::default();
    let queue = QueueHandle { topic: &topic, group: &group, wake: &wake };
    let next_check = Instant::now();
    Dispatcher { node: &node, queue, service, meter, workers, health, next_check }
        .run(&client)
        .await;
}

/// The state of the task. Its methods return `None` once the queue is closed.
struct Dispatcher<'t> {
    node: &'t Node,
    queue: QueueHandle<'t>,
    service: String,
    meter: Arc<WorkMeter>,
    workers: WorkerBalancer,
    health: WorkerHealth,
    /// When the liveness of the workers is out of date.
    next_check: Instant,
}

impl Dispatcher<'_> {
    async fn run(mut self, client: &EventWorkerClient) -> Option<()> {
        let QueueHandle { topic, wake, .. } = self.queue;
        let mut calls = FuturesUnordered::new();
        let mut probes = FuturesUnordered::new();
        let mut view_changes = self.node.mesh().watch_view();
        view_changes.mark_unchanged();
        self.refresh_workers();
        // The deadline at which the queue closes, unless a worker joins first.
        let mut close_at = None;

        loop {
            while let Some((job, worker)) = self.next_job()? {
                calls.push(dispatch(client, topic, job, worker, self.health.track(&worker.node)));
            }
            self.count_losses()?;
            topic.notify_changed();

            let (has_workers, needs_worker) =
                self.queue.with(|group| (group.has_workers, group.queue.needs_worker()))?;
            if needs_worker {
                probes.extend(
                    self.workers
                        .probe_busy()
                        .map(|(worker, denied_at)| probe(client, worker, denied_at)),
                );
            } else if !probes.is_empty() {
                // Cancel the probes, so that no worker reserves a slot for this node any more.
                probes.clear();
                self.workers.clear_probes();
            }

            // No notification tells that a worker responds again.
            let awaits_recovery = needs_worker && !self.workers.unresponsive.is_empty();
            let check_at = awaits_recovery.then_some(self.next_check);
            close_at =
                (!has_workers).then(|| close_at.unwrap_or_else(|| Instant::now() + WORKER_TIMEOUT));
            tokio::select! {
                Some((job, worker, reply)) = calls.next() => self.on_reply(job, worker, &reply)?,
                Some((worker, reply)) = probes.next() => self.on_probe(worker, &reply)?,
                Ok(()) = view_changes.changed() => self.refresh_workers(),
                () = wake.notified() => {}
                Some(()) = OptionFuture::from(check_at.map(sleep_until)) => {}
                Some(()) = OptionFuture::from(close_at.map(sleep_until)) => {
                    close_at = None;
                    self.stop_waiting_for_workers()?;
                }
            }
        }
    }

    fn refresh_workers(&mut self) {
        let topic = self.queue.topic;
        let mut found = self.node.cluster().instances(&self.service);
        if found.is_empty() {
            found = draining_workers(self.node);
            found.retain(|worker| worker.service == self.service);
        }
        if topic.is_relay() {
            found.retain(|worker| worker.metadata.contains_key(FROM_LEAVES_METADATA));
        }

        // A relay or a bridge lacks the event type, and so asks the workers.
        if topic.is_opaque() && !found.is_empty() {
            self.queue.with(|group| group.is_idempotent = found.iter().all(is_idempotent_worker));
        }

        let id = |worker: &ServiceInstance| WorkerId { node: worker.node, started: worker.started };
        self.workers.set(&found.iter().map(|worker| (id(worker), concurrency(worker))).collect());
        self.health.set_workers(&found);
    }

    fn next_job(&mut self) -> Option<Option<(GroupJob, WorkerId)>> {
        let now = Instant::now();
        if now >= self.next_check {
            self.next_check = now + LIVENESS_INTERVAL;
            self.workers.unresponsive = self.health.unresponsive(self.node);
        }

        // An event that probes a recovering worker is the only one that it gets.
        self.workers.ejected = self.health.ejected();
        self.queue.with(|group| {
            group.queue.stamp(now);
            group.queue.next(&mut self.workers)
        })
    }

    fn count_losses(&self) -> Option<()> {
        for (loss, (count, error)) in self.queue.with(|group| take(&mut group.queue.losses))? {
            let reason = count_loss(self.node, &self.meter, loss, count, &error);

            // Publishing has counted an overflow, which is too frequent for the log.
            if loss != Loss::Overflow {
                self.queue.topic.metrics.dropped(count);
                tracing::warn!(target: "nebula::pubsub::group_sender", group = self.meter.name(), count, reason, "queue group lost events");
            }
        }
        Some(())
    }

    fn on_reply(&mut self, job: GroupJob, worker: WorkerId, reply: &WorkerReply) -> Option<()> {
        self.workers.finished(worker, !matches!(reply, Ok(HandleReply::Busy) | Err(_)));
        self.queue.with(|group| {
            let is_idempotent = self.queue.topic.info.idempotent || group.is_idempotent;
            group.queue.on_reply(job, worker, reply, is_idempotent);
            group.is_hung &= !matches!(reply, Ok(HandleReply::Done | HandleReply::Failed(_)));
        })?;
        self.track_denial(worker, reply.as_ref().err())
    }

    fn on_probe(&mut self, worker: WorkerId, reply: &ProbeReply) -> Option<()> {
        let has_capacity = matches!(reply, Ok(true));
        self.workers.on_reply(worker, has_capacity);
        // A probe calls another method than an event does, so the next event ends a denial.
        if has_capacity { Some(()) } else { self.track_denial(worker, reply.as_ref().err()) }
    }

    /// While all workers deny this node, events wait as long as they do without workers.
    fn track_denial(&mut self, worker: WorkerId, failure: Option<&DispatchFailure>) -> Option<()> {
        let Some(DispatchFailure::Denied(reason)) = failure else {
            if failure.is_none() {
                self.workers.set_denial(worker, None);
            }
            return Some(());
        };
        if self.workers.set_denial(worker, Some(Instant::now())) {
            tracing::warn!(target: "nebula::pubsub::group_sender", group = self.meter.name(), reason, "worker denies events; retrying");
        }

        let Some(since) = self.workers.denying_since() else { return Some(()) };
        let expired = Instant::now().checked_sub(WORKER_TIMEOUT).filter(|until| since <= *until);
        self.queue.with(|group| {
            group.queue.note_denial(&reason.as_str().into());
            if expired.is_some() {
                group.queue.discard(Outcome::Lost(Loss::Rejected, Some(reason)), expired);
            }
        })
    }

    /// Drops the backlog of a group without workers. The queue takes no more events, and remains
    /// only for those in flight, which a new worker may still have to repeat.
    fn stop_waiting_for_workers(&self) -> Option<()> {
        let QueueHandle { topic, group, .. } = self.queue;
        if topic.is_relay() && topic.awaits_workers(self.node, group) {
            return Some(());
        }

        self.queue.with(|group| {
            if !group.has_workers {
                group.is_suspended = true;
                group.queue.discard(Outcome::Lost(Loss::NoReceiver, None), None);
            }
        });
        self.count_losses()?;
        topic.outbox.lock().remove_unused_group(group);
        topic.refresh_cached_flags();
        topic.notify_changed();
        Some(())
    }
}

fn report_backlog(meter: &WorkMeter, topic: &Arc<Topic>, group: String) {
    let topic = Arc::downgrade(topic);
    let read = move |now: Instant| {
        let topic = topic.upgrade()?;
        let outbox = topic.outbox.lock();
        let queue = &outbox.groups.get(&group)?.queue;
        Some((queue.backlog() as u64, now.saturating_duration_since(queue.oldest()?)))
    };
    meter.set_backlog(move |now| read(now).unwrap_or_default());
}

/// The workers of this node while it shuts down. They are no longer listed, but still handle this
/// node's events if their group has no other worker.
pub(crate) fn draining_workers(node: &Node) -> Vec<ServiceInstance> {
    let mut services = node.local_services();
    services.retain(|service| {
        let name = service.name();
        name.starts_with(EVENT_SERVICE_PREFIX)
            && node.served(name).is_some_and(|own| own.is_closed() && own.accepts_local(false))
    });
    services.iter().map(|service| service.info()).collect()
}

/// Access to a group's queue, valid while this task owns the queue.
#[derive(Clone, Copy)]
struct QueueHandle<'t> {
    topic: &'t Topic,
    group: &'t str,
    wake: &'t Arc<Notify>,
}

impl QueueHandle<'_> {
    /// Calls `work` with the queue, if it still exists.
    fn with<R>(&self, work: impl FnOnce(&mut WorkerGroup) -> R) -> Option<R> {
        let mut outbox = self.topic.outbox.lock();
        let group = outbox.groups.get_mut(self.group);
        group.filter(|group| Arc::ptr_eq(&group.wake, self.wake)).map(work)
    }
}

/// Whether a probed worker has capacity.
type ProbeReply = Result<bool, DispatchFailure>;

/// Long-polls a busy worker until it is free.
async fn probe(
    client: &EventWorkerClient,
    worker: WorkerId,
    denied_at: Option<Instant>,
) -> (WorkerId, ProbeReply) {
    if let Some(denied_at) = denied_at {
        sleep_until(denied_at + DENIED_RETRY_DELAY).await;
    }
    let reply = match client.reserve().to(worker.node).no_wait().await {
        Ok(has_capacity) => return (worker, Ok(has_capacity)),
        Err(error) if error.is_denied_by_policy() => {
            Err(DispatchFailure::Denied(error.to_string()))
        }
        // A plugin that denies probes may still permit events, so the worker gets the next one.
        Err(CallError::Denied(_)) => Ok(true),
        Err(_) => Err(DispatchFailure::NotRun),
    };
    sleep(PROBE_RETRY_DELAY).await;
    (worker, reply)
}

/// Dispatches an event to a worker.
async fn dispatch(
    client: &EventWorkerClient,
    topic: &Topic,
    job: GroupJob,
    worker: WorkerId,
    tracked: Option<TrackedAttempt>,
) -> (GroupJob, WorkerId, WorkerReply) {
    let mut call =
        client.handle(job.event.body()).to(worker.node).no_wait().timeout(HANDLER_TIMEOUT);

    let options = &mut call.spec.options;
    if let Some(cluster) = job.event.cluster() {
        options.set_field(&ImportedFrom(cluster.to_string()));
    }
    if let Some((run, seq)) = job.origin {
        options.set_field(&ImportedAs { run, seq });
    }
    if topic.is_relay() {
        let leaf = LeafOrigin::read(&job.event.key()).map(|leaf| (leaf.id, leaf.name.to_owned()));
        options.set_field(&RelayedFrom(leaf));
    }
    if let Some(queued) = job.queued_at.map(|at| at.elapsed()).filter(|time| time.as_millis() > 0) {
        options.set_field(&QueuedFor(queued));
    }
    if let Some(trace) = job.event.trace() {
        call = call.header(TRACEPARENT_HEADER, trace.to_string());
        call.spec.options.continue_trace();
    }

    let result = call.await;
    let is_denied = matches!(result, Err(CallError::Denied(_)));
    let reply = result.or_else(classify);
    if let Some(mut tracked) = tracked {
        tracked.outcome = match &reply {
            // A denial says nothing about the worker's health.
            _ if is_denied => AttemptOutcome::Inconclusive,
            Ok(HandleReply::Done) => AttemptOutcome::Succeeded,
            Ok(HandleReply::Failed(_)) => AttemptOutcome::MethodError,
            _ => AttemptOutcome::Inconclusive,
        };
    }
    (job, worker, reply)
}

/// What a failed call means for its event. As for any call, `executed` says whether it has run.
fn classify(error: CallError) -> WorkerReply {
    let is_invalid = matches!(error, CallError::TooLarge { .. } | CallError::Protocol(_));
    match (error.executed(), error) {
        (_, CallError::Panicked { message, .. }) => Ok(HandleReply::Failed(message.into())),
        // A policy denies all events of this node alike, so they can wait for a grant together.
        (Executed::No, error) if error.is_denied_by_policy() => {
            Err(DispatchFailure::Denied(error.to_string()))
        }
        // A plugin may deny only this event, which would block the queue if it were retried.
        (Executed::No | Executed::Yes, error @ CallError::Denied(_)) => {
            tracing::warn!(target: "nebula::pubsub::group_sender", %error, "cannot dispatch event to workers");
            Ok(HandleReply::Failed(error.to_string()))
        }
        // Another worker may have other limits.
        (Executed::No, error) if is_invalid => Ok(HandleReply::Unreadable(error.to_string())),
        (Executed::No, error) => {
            tracing::debug!(target: "nebula::pubsub::group_sender", %error, "cannot dispatch event to worker; trying another");
            Err(DispatchFailure::NotRun)
        }
        // The handler has returned, but its reply is unusable.
        (Executed::Yes, error) if is_invalid => Ok(HandleReply::Failed(error.to_string())),
        (_, error) => {
            let timed_out = matches!(error, CallError::Deadline(_));
            Err(DispatchFailure::MayHaveRun { timed_out, error: error.to_string() })
        }
    }
}

/// A worker's concurrency. An invalid value counts as the default of one.
fn concurrency(worker: &ServiceInstance) -> usize {
    worker.metadata.get(CONCURRENCY_METADATA).and_then(|value| value.parse().ok()).unwrap_or(1)
}

/// Whether a worker allows redelivery.
fn is_idempotent_worker(worker: &ServiceInstance) -> bool {
    worker.metadata.contains_key(IDEMPOTENT_METADATA)
}
