//! The task that dispatches the events of one type to the workers of one queue group.

use std::future::pending;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use bytes::Bytes;
use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, sleep_until};

use super::health::WorkerHealth;
use super::logic::balancer::{WorkerBalancer, WorkerId};
use super::logic::queue::{DispatchFailure, GroupJob};
use crate::client::error::CallError;
use crate::client::error::attempt::Executed;
use crate::client::tracked::TrackedAttempt;
use crate::cluster::instances::ServiceInstance;
use crate::features::pubsub::contract::{
    CAPACITY_PROBE, EventWorkerClient, HandleReply, is_permanent_error,
};
use crate::features::pubsub::leaves::receive::leaf_header;
use crate::features::pubsub::outcomes::metrics::group_meter;
use crate::features::pubsub::publishing::logic::subscribing_nodes::{
    EVENT_SERVICE_PREFIX, group_service,
};
use crate::features::pubsub::topic::Topic;
use crate::features::pubsub::topic::logic::outbox::WorkerGroup;
use crate::features::pubsub::wire::leaf_protocol::IDEMPOTENT;
use crate::node::Node;
use crate::routing::outcome::Outcome;
use crate::wire_keys::{
    CLUSTER_HEADER, CONCURRENCY_METADATA, FROM_LEAVES_METADATA, IDEMPOTENT_METADATA, LEAF_HEADER,
    ORIGIN_HEADER, QUEUED_HEADER, TRACEPARENT_HEADER,
};
use crate::work::meter::WorkMeter;

/// Delay before an unreachable worker is probed again.
const PROBE_RETRY_DELAY: Duration = Duration::from_millis(20);
/// Timeout for a worker's reply to a capacity probe.
const PROBE_TIMEOUT: Duration = Duration::from_secs(5);
/// How long events wait for a new worker after the last one has left.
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
    let queue = GroupQueueHandle { topic: &topic, group: &group, wake: &wake };
    let service = group_service(&topic.service, &group);
    let client = match EventWorkerClient::named(&node, &service) {
        Ok(client) => client,
        Err(error) => {
            tracing::error!(
                target: "nebula::pubsub::group_sender",
                %error,
                "cannot dispatch events to workers"
            );
            topic.outbox.lock().close_group(&group);
            return;
        }
    };
    let meter = group_meter(&node, topic.info.name, &group);
    report_backlog(&meter, &topic, group.clone());
    let mut calls = FuturesUnordered::new();
    let mut probes = FuturesUnordered::new();
    let mut workers = WorkerBalancer::default();
    let mut health = WorkerHealth::new(&node, topic.info.name, &group);
    // A relay or a bridge lacks the event type, and so asks the workers.
    let is_idempotent = AtomicBool::new(topic.info.idempotent);
    let start = |worker: WorkerId, job, workers: &mut WorkerBalancer, health: &WorkerHealth| {
        let tracked = health.track(&worker.node);
        // An event that probes a recovering worker is the only one that it gets.
        workers.ejected = health.ejected();
        dispatch(&client, queue, worker, job, tracked, is_idempotent.load(Relaxed))
    };
    let refresh_workers = |workers: &mut WorkerBalancer, health: &mut WorkerHealth| {
        let id = |instance: &ServiceInstance| WorkerId {
            node: instance.node,
            started: instance.started,
        };
        let mut found = node.cluster().instances(&service);
        if found.is_empty() {
            found.extend(draining_workers(&node).into_iter().filter(|it| it.service == service));
        }
        if topic.is_relay() {
            found.retain(|it| it.metadata.contains_key(FROM_LEAVES_METADATA));
        }
        if topic.is_opaque() && !found.is_empty() {
            let allows_redelivery = found.iter().all(is_idempotent_worker);
            is_idempotent.store(allows_redelivery, Relaxed);
            queue.with(|group| group.is_idempotent = allows_redelivery);
        }
        workers.set(&found.iter().map(|instance| (id(instance), concurrency(instance))).collect());
        health.set_workers(&found);
    };
    let mut view_changes = node.mesh().watch_view();
    view_changes.mark_unchanged();
    refresh_workers(&mut workers, &mut health);
    // The deadline at which the queue closes, unless a worker joins first.
    let mut close_at = None;
    loop {
        workers.ejected = health.ejected();
        loop {
            let next = queue.with(|group| group.queue.take_undecodable(&mut workers));
            let Some(next) = next else { return };
            match next {
                Some((job, Some(worker))) => calls.push(start(worker, job, &mut workers, &health)),
                Some((job, None)) => {
                    if !job.is_withdrawn() {
                        let event = topic.info.name;
                        let error = &job.error;
                        meter.count_losses(
                            "unreadable",
                            1,
                            &format_args!("no worker can decode the event: {error}"),
                        );
                        tracing::warn!(
                            target: "nebula::pubsub::group_sender",
                            event,
                            group,
                            error,
                            "workers cannot decode event"
                        );
                    }
                    job.fail_as_undecodable();
                    topic.notify_changed();
                }
                None => break,
            }
        }
        let losses = queue.with(|WorkerGroup { queue, .. }| {
            queue.stamp(Instant::now());
            (std::mem::take(&mut queue.dropped), std::mem::take(&mut queue.missed))
        });
        let (dropped, missed) = losses.unwrap_or_default();
        meter.count_losses("dropped", dropped, &"the publisher's queue overflowed");
        if missed > 0 {
            topic.metrics.dropped(missed);
            meter.count_losses("dropped", missed, &"the events were lost between clusters");
            tracing::warn!(
                target: "nebula::pubsub::group_sender",
                event = topic.info.name,
                group,
                missed,
                "group may have missed imported events"
            );
        }
        let state = queue.with(|group| {
            (group.has_workers, group.queue.has_next(), group.queue.has_undecodable())
        });
        let Some((has_workers, mut has_next, has_undecodable)) = state else { return };
        close_at = if has_workers {
            None
        } else {
            close_at.or_else(|| Some(Instant::now() + WORKER_TIMEOUT))
        };
        let close_timer = async {
            match close_at {
                Some(at) => sleep_until(at).await,
                None => pending().await,
            }
        };
        while has_next && let Some(worker) = workers.next() {
            let next = |group: &mut WorkerGroup| {
                (group.queue.take(), group.queue.has_next(), group.queue.is_half_empty())
            };
            let Some((job, has_more, has_capacity)) = queue.with(next) else { return };
            has_next = has_more;
            let Some(job) = job else { continue };
            if has_capacity {
                topic.notify_changed();
            }
            calls.push(start(worker, job, &mut workers, &health));
        }
        if has_next || has_undecodable {
            probes.extend(workers.probe_busy().map(|worker| probe(&client, worker)));
        } else if !probes.is_empty() {
            // Cancel the probes, so that no worker reserves a slot for this node any more.
            probes.clear();
            workers.clear_probes();
        }
        tokio::select! {
            Some(JobOutcome { worker, has_capacity, length, origin, job }) = calls.next() => {
                workers.finished(worker, has_capacity);
                queue.with(|WorkerGroup { queue, .. }| {
                    if origin.is_some() {
                        queue.on_import_reply(worker);
                    }
                    match job {
                        Some(job) => queue.requeue(job),
                        None => {
                            queue.finish(length);
                            queue.settle(origin);
                        }
                    }
                });
                topic.notify_changed();
            }
            Some((worker, has_capacity)) = probes.next() => workers.on_reply(worker, has_capacity),
            Ok(()) = view_changes.changed() => refresh_workers(&mut workers, &mut health),
            () = wake.notified() => {}
            () = close_timer => {
                if topic.is_relay() && topic.awaits_workers(&node, &group) {
                    close_at = None;
                    continue;
                }
                let Some(abandoned) = topic.outbox.lock().close_unused_group(&group) else { continue };
                topic.refresh_cached_flags();
                if abandoned > 0 {
                    topic.metrics.dropped(abandoned as u64);
                    meter.count_losses("dropped", abandoned as u64, &"the group has no workers");
                    let event = topic.info.name;
                    tracing::warn!(
                        target: "nebula::pubsub::group_sender",
                        event,
                        group,
                        left = abandoned,
                        "events not handled: group has no workers"
                    );
                }
                topic.notify_changed();
                // Drain the calls in flight. The queue is closed, so their events are not
                // redelivered.
                while let Some(outcome) = calls.next().await {
                    outcome.job.into_iter().for_each(GroupJob::abandon);
                }
                return;
            }
        }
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
            && node.served(name).is_some_and(|it| it.is_closed() && it.accepts_local(false))
    });
    services.iter().map(|service| service.info()).collect()
}

/// Access to a group's queue, valid while this task owns the queue.
#[derive(Clone, Copy)]
struct GroupQueueHandle<'t> {
    topic: &'t Topic,
    group: &'t str,
    wake: &'t Arc<Notify>,
}

impl GroupQueueHandle<'_> {
    /// Calls `work` with the queue, if it still exists.
    fn with<R>(&self, work: impl FnOnce(&mut WorkerGroup) -> R) -> Option<R> {
        let mut outbox = self.topic.outbox.lock();
        let group = outbox.groups.get_mut(self.group);
        group.filter(|group| Arc::ptr_eq(&group.wake, self.wake)).map(work)
    }
}

/// Long-polls a busy worker until it is free. Returns whether it is free.
async fn probe(client: &EventWorkerClient, worker: WorkerId) -> (WorkerId, bool) {
    let call = client.handle_idempotent(Bytes::from_static(CAPACITY_PROBE));
    match call.to(worker.node).no_wait().timeout(PROBE_TIMEOUT).await {
        Ok(HandleReply::Busy) => (worker, false),
        Ok(_) => (worker, true),
        Err(_) => {
            sleep(PROBE_RETRY_DELAY).await;
            (worker, false)
        }
    }
}

/// The outcome of dispatching an event to a worker.
struct JobOutcome {
    worker: WorkerId,
    /// Whether the worker may have capacity for another event.
    has_capacity: bool,
    /// The length of the event.
    length: usize,
    origin: Option<(u64, u64)>,
    /// The event, if it must be redelivered: it definitely was not handled, or is idempotent.
    job: Option<GroupJob>,
}

/// Dispatches an event to a worker.
async fn dispatch(
    client: &EventWorkerClient,
    queue: GroupQueueHandle<'_>,
    worker: WorkerId,
    job: GroupJob,
    tracked: Option<TrackedAttempt>,
    is_idempotent: bool,
) -> JobOutcome {
    let length = job.event.len();
    let origin = job.origin;
    if job.receipt.as_ref().is_some_and(|receipt| !receipt.try_mark_sent()) {
        return JobOutcome { worker, has_capacity: true, length, origin, job: None };
    }
    let info = queue.topic.info;
    let group = queue.group;
    let mut call =
        client.handle(job.event.body()).to(worker.node).no_wait().timeout(HANDLER_TIMEOUT);
    if let Some(cluster) = job.event.cluster() {
        call = call.header(CLUSTER_HEADER, cluster);
    }
    if let Some((run, seq)) = origin {
        queue.with(|group| *group.queue.imports_in_flight.entry(worker).or_default() += 1);
        call = call.header(ORIGIN_HEADER, format!("{run},{seq}"));
    }
    if queue.topic.is_relay() {
        call = call.header(LEAF_HEADER, leaf_header(&job.event));
    }
    let queued_ms = job.queued_at.map_or(0, |at| at.elapsed().as_millis());
    if queued_ms > 0 {
        call = call.header(QUEUED_HEADER, queued_ms.to_string());
    }
    if let Some(trace) = job.event.trace() {
        call = call.header(TRACEPARENT_HEADER, trace.to_string());
        call.spec.options.continue_trace();
    }
    let result = call.await;
    if let Some(mut tracked) = tracked {
        tracked.outcome = match &result {
            Ok(HandleReply::Done) => Outcome::Succeeded,
            Ok(HandleReply::Failed(_)) | Err(CallError::Panicked { .. }) => Outcome::MethodError,
            _ => Outcome::Inconclusive,
        };
    }
    let mut inconclusive_error = None;
    let result = match result {
        Ok(reply) => Ok(reply),
        Err(CallError::Panicked { message, .. }) => Ok(HandleReply::Failed(message.into())),
        Err(error) if is_permanent_error(&error) => {
            tracing::warn!(
                target: "nebula::pubsub::group_sender",
                event = info.name,
                group,
                %error,
                "cannot dispatch event to workers"
            );
            Ok(HandleReply::Failed(error.to_string()))
        }
        Err(error) if error.executed() != Executed::No => {
            // The handler keeps running after the deadline.
            let timed_out = matches!(error, CallError::Deadline(_));
            inconclusive_error = Some(error);
            Err(DispatchFailure::MayHaveRun { timed_out })
        }
        Err(error) => {
            tracing::debug!(
                target: "nebula::pubsub::group_sender",
                %error,
                "cannot dispatch event to worker; trying another"
            );
            Err(DispatchFailure::NotRun)
        }
    };
    let has_capacity = !matches!(result, Ok(HandleReply::Busy) | Err(_));
    let job = job.on_reply(worker, result, is_idempotent);
    if let (None, Some(error)) = (&job, inconclusive_error) {
        tracing::warn!(
            target: "nebula::pubsub::group_sender",
            event = info.name,
            group,
            %error,
            "event outcome unknown: worker may have failed"
        );
    }
    JobOutcome { worker, has_capacity, length, origin, job }
}

/// A worker's concurrency. `None` for a worker of 0.1.0-beta, which does not immediately report that
/// it is busy.
fn concurrency(worker: &ServiceInstance) -> Option<usize> {
    worker.metadata.get(CONCURRENCY_METADATA)?.parse().ok()
}

/// Whether a worker allows redelivery. Workers of 0.1.2 and 0.1.3 say so only if they accept the
/// events of leaves, and older ones never do.
fn is_idempotent_worker(worker: &ServiceInstance) -> bool {
    worker.metadata.contains_key(IDEMPOTENT_METADATA)
        || worker.metadata.get(FROM_LEAVES_METADATA).is_some_and(|value| value == IDEMPOTENT)
}
