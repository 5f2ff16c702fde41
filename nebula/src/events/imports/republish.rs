//! How a bridge publishes the events of another cluster.
//!
//! `nebula-federation` calls these methods on the importing bridge. An event keeps its *run* (the
//! id of one start of its first publisher) and its sequence number in that run.
//!
//! - An import starts with `begin_import`, passes each event to `republish`, reports losses with
//!   `skip_to`, and finishes with `end_import`.
//! - Events for a queue group wait in the bridge's memory, so a crash would lose them. A bridge
//!   therefore saves `group_backlogs` in a *checkpoint*. Its successor learns from `ask_workers`
//!   which of those events were accepted, and passes the others to `replay`.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use futures_util::future::join_all;
use macula::identity::NodeId;
use nebula_util::fnv::fnv1a;
use tokio::time::{Instant, timeout_at};

use super::logic::opaque_event::OpaqueEvent;
use super::logic::positions::Import;
use super::opaque::OpaqueEvents;
use crate::events::contract::EventWorkerClient;
use crate::events::error::PublishError;
use crate::events::groups::sender::dispatch_to_workers;
use crate::events::outcomes::logic::ledger::Loss;
use crate::events::publishing::logic::subscribing_nodes::group_service;
use crate::events::publishing::pending::ensure_publishing;
use crate::events::publishing::publish::DEFAULT_TIMEOUT;
use crate::events::topic::Topic;
use crate::events::topic::logic::outbox::{Delivery, Imported};
use crate::events::topic::logic::pacing::Admission;
use crate::events::wire::cursor::EventCursor;
use crate::events::wire::event_set::EventSet;
use crate::events::wire::frames::Origin;
use crate::node::support::{in_runtime, since_epoch, spawn};
use crate::serve::discovery::ServiceInstance;

/// Upper bound for the bytes that an origin and a cluster's name add to a queued event.
const MAX_IMPORT_OVERHEAD: usize = 512;

/// The imported events that a queue group has not finished, and its workers.
#[derive(Clone, Debug, Default, serde::Deserialize, Eq, PartialEq, serde::Serialize)]
pub struct GroupBacklog {
    /// The events that are queued or in flight.
    pub events: EventSet,
    /// Hashes that change when a worker restarts.
    pub workers: BTreeSet<u64>,
    /// How many further events did not fit into a checkpoint.
    pub omitted: u64,
    /// Whether the workers allow redelivery, in case none of them survives to say so.
    pub is_idempotent: bool,
}

/// What the workers of a queue group remember of imported events.
#[derive(Clone, Debug, Default)]
pub struct WorkerReplies {
    /// The events that any of them has accepted.
    pub accepted: EventSet,
    /// The events that are too old for one of them to tell.
    pub forgotten: EventSet,
    /// For each [worker](GroupBacklog::workers), whether its event type is idempotent. `None` if it
    /// has not replied.
    pub is_idempotent: BTreeMap<u64, Option<bool>>,
}

/// How long a full group that finishes no event may stop an import for the feeds of gateways. The
/// exporter's log keeps the events meanwhile, so a slow handler or a restart costs the group none.
const HUNG_GROUP_TIMEOUT: Duration = Duration::from_secs(30);

impl OpaqueEvents {
    /// Discovers the subscribing nodes, as the first published event does. Before that,
    /// [`skip_to`](Self::skip_to) reaches no node.
    ///
    /// This method is cancel safe.
    ///
    /// # Errors
    ///
    /// As for [`Node::publish`](crate::Node::publish).
    pub async fn start_publishing(&self) -> Result<(), PublishError> {
        let deadline = Instant::now() + DEFAULT_TIMEOUT;
        in_runtime(&self.node, ensure_publishing(&self.node, &self.topic, deadline)).await
    }

    /// Publishes an event to the other nodes under its original run and number, by which
    /// subscribers deduplicate it. The events of a run must be republished sequentially. An event with
    /// a [time](OpaqueEvent::time) is retained as the last one of its key.
    ///
    /// Returns the number of older events that were evicted to make room. If the queue of a
    /// receiver is full:
    ///
    /// - With overload protection, the imports wait in turn. After `wait`, that queue loses its
    ///   oldest events whenever another receiver would otherwise run out of events, until it is
    ///   half empty.
    /// - Without it, each event waits for `wait` and then evicts, except from the queue of a
    ///   lossless node.
    ///
    /// This method is cancel safe.
    ///
    /// # Errors
    ///
    /// As for [`Node::publish`](crate::Node::publish). The event was not published.
    pub async fn republish(
        &self,
        event: &OpaqueEvent,
        delivery: Delivery,
        wait: Duration,
    ) -> Result<u64, PublishError> {
        // A publishing loop must yield to the tasks that send events.
        tokio::task::coop::consume_budget().await;
        self.start_publishing().await?;
        let cluster = self.cluster.as_deref();
        let enqueue = |admission| self.topic.republish(event, cluster, delivery, admission);
        in_runtime(&self.node, self.admit(wait, enqueue)).await
    }

    /// Retries `enqueue` until the queues admit its event, which is new or replayed. `enqueue`
    /// returns the number of evicted events, or `None` if the event has to wait.
    async fn admit(
        &self,
        wait: Duration,
        enqueue: impl Fn(Admission) -> Result<Option<u64>, PublishError>,
    ) -> Result<u64, PublishError> {
        let isolates_receivers = self.node.server().has_overload_protection;
        let mut admission = Admission { isolates_receivers, may_wait: true, is_overdue: false };
        // The lock is fair, so each cluster gets its share of a slow receiver.
        let _turn =
            if isolates_receivers { Some(self.topic.import_admission.lock().await) } else { None };

        let started = Instant::now();
        let mut deadline = started + wait.min(DEFAULT_TIMEOUT);
        loop {
            let changed = self.topic.changed.notified();
            if let Some(evicted) = enqueue(admission)? {
                return Ok(evicted);
            }
            if Instant::now() < deadline && timeout_at(deadline, changed).await.is_ok() {
                continue;
            }

            // The deadline has passed, so further attempts may evict older events.
            if isolates_receivers {
                // If the event is still delayed, no receiver is starved. It then waits without a
                // limit, because it is safe in the log of the exporting bridge.
                deadline = Instant::now() + DEFAULT_TIMEOUT;
            } else if admission.may_wait {
                // Only a lossless node can still delay the event, up to the timeout of a publish.
                deadline = started + DEFAULT_TIMEOUT;
            } else {
                return Err(PublishError::NoRoom { waited: DEFAULT_TIMEOUT });
            }
            admission.may_wait = false;
            admission.is_overdue = started.elapsed() >= HUNG_GROUP_TIMEOUT;
        }
    }

    /// Resolves when all subscribing nodes have acknowledged what was published or reported before
    /// this call, or have left. Never resolves once this node has stopped.
    ///
    /// This method is cancel safe.
    pub fn delivered(&self) -> impl Future<Output = ()> + Send + use<> {
        let topic = Arc::clone(&self.topic);
        let end = self.topic.outbox.lock().next_seq();
        async move { topic.wait_until(|outbox| outbox.has_delivered(end)).await }
    }

    /// Tells subscribers that this node republishes the events of its [cluster](Self::with_cluster)
    /// from `position` on. They report the earlier events that they lack as missed.
    pub fn begin_import(&self, position: EventCursor, evicted_keys: u64) {
        let cluster = self.cluster.as_deref().unwrap_or_default();
        self.topic.outbox.lock().begin_import(cluster, Import { position, evicted_keys });
    }

    /// Undoes [`begin_import`](Self::begin_import).
    pub fn end_import(&self) {
        self.topic.outbox.lock().imports.0.remove(self.cluster.as_deref().unwrap_or_default());
    }

    /// Advances `run` to `next`, and makes subscriptions on other nodes report `count` missed events.
    pub fn skip_to(&self, run: u64, next: u64, count: u64) {
        let mut outbox = self.topic.outbox.lock();
        outbox.imports.advance(self.cluster.as_deref(), run, next);
        outbox.report_missed(count);
    }

    /// The backlog of each queue group in these runs.
    pub fn group_backlogs(&self, runs: &[u64]) -> BTreeMap<String, GroupBacklog> {
        let mut backlogs = BTreeMap::new();
        for (name, group) in &self.topic.outbox.lock().groups {
            let events = group.queue.unsettled.with_runs(runs);
            // The workers that have imported events in flight.
            let workers = group.queue.imports_in_flight.keys();
            let workers = workers.map(|id| worker_hash(id.node, id.started)).collect();
            let is_idempotent = group.is_idempotent;
            backlogs
                .insert(name.clone(), GroupBacklog { events, workers, omitted: 0, is_idempotent });
        }

        // Add the workers that the directory lists, now that the outbox is unlocked.
        for (name, backlog) in &mut backlogs {
            let listed = self.workers(name);
            backlog.workers.extend(listed.iter().map(|id| worker_hash(id.node, id.started)));
        }
        backlogs
    }

    /// Asks the workers of a group which events of these runs they have accepted.
    ///
    /// This method is cancel safe.
    pub async fn ask_workers(&self, group: &str, runs: &[u64]) -> WorkerReplies {
        let ask = async |worker: ServiceInstance| {
            let reply = async {
                let client = EventWorkerClient::named(&self.node, &worker.service).ok()?;
                client.accepted(runs.to_vec()).to(worker.node).no_wait().await.ok()
            };
            (worker_hash(worker.node, worker.started), reply.await)
        };

        let mut replies = WorkerReplies::default();
        let asked = Vec::from_iter(self.workers(group).into_iter().map(ask));
        for (worker, reply) in join_all(asked).await {
            if let Some((accepted, forgotten, _)) = &reply {
                replies.accepted.merge(accepted);
                replies.forgotten.merge(forgotten);
            }
            replies.is_idempotent.insert(worker, reply.map(|(.., is_idempotent)| is_idempotent));
        }
        replies
    }

    /// Queues events for a group that has no worker now, as if its last worker had just left.
    pub fn open_group(&self, group: &str) {
        let opened = self.topic.outbox.lock().open_group(group);
        if let Some(wake) = opened {
            let topic = Arc::clone(&self.topic);
            spawn(&self.node, dispatch_to_workers(topic, self.node.clone(), group.into(), wake));
        }
    }

    /// Like [`republish`](Self::republish), for one group only.
    ///
    /// This method is cancel safe.
    ///
    /// # Errors
    ///
    /// As for [`Node::publish`](crate::Node::publish). The event was not queued.
    pub async fn replay(
        &self,
        group: &str,
        event: &OpaqueEvent,
        wait: Duration,
    ) -> Result<u64, PublishError> {
        // Only retained events have a publish time.
        let time = 0;
        let encoded = event.without_annotation().encode(time)?;
        let encoded = encoded.edit(|frame| frame.cluster = self.cluster.as_deref());

        let enqueue = |admission| {
            let mut outbox = self.topic.outbox.lock();
            let is_admitted = !outbox.must_delay_import(&encoded.key(), encoded.len(), admission);
            Ok(is_admitted
                .then(|| outbox.replay(group, encoded.clone(), (event.run, event.number))))
        };
        let evicted = in_runtime(&self.node, self.admit(wait, enqueue)).await?;
        self.topic.metrics.dropped(evicted);
        Ok(evicted)
    }

    /// Removes the events of these runs that wait for a worker of the group, and returns them.
    pub fn withdraw(&self, group: &str, runs: &BTreeSet<u64>) -> EventSet {
        let mut outbox = self.topic.outbox.lock();
        let withdrawn = outbox.groups.get_mut(group).map(|group| group.queue.withdraw(runs));
        drop(outbox);
        self.topic.notify_changed();
        withdrawn.unwrap_or_default()
    }

    /// Logs and counts events that a group will not get. `None` stands for every group.
    pub fn report_group_loss(&self, group: Option<&str>, count: u64) {
        for (name, known) in &mut self.topic.outbox.lock().groups {
            if count > 0 && group.is_none_or(|group| group == name) {
                known.queue.record_loss(Loss::BetweenClusters, count, "");
                known.wake.notify_one();
            }
        }
    }

    fn workers(&self, group: &str) -> Vec<ServiceInstance> {
        self.node.cluster().instances(&group_service(&self.topic.service, group))
    }
}

/// Identifies one start of a worker. It is a hash because other clusters store it, and must not
/// learn node ids.
fn worker_hash(node: NodeId, started: SystemTime) -> u64 {
    fnv1a(since_epoch(started).as_millis() as u64, node.as_bytes())
}

impl Topic {
    /// Returns the number of dropped events, or `None` if the event has to wait.
    fn republish(
        &self,
        event: &OpaqueEvent,
        cluster: Option<&str>,
        delivery: Delivery,
        admission: Admission,
    ) -> Result<Option<u64>, PublishError> {
        let annotated_key = event.key_bytes();
        let event = &event.without_annotation();
        let is_retained = delivery == Delivery::Retained;

        // Only the events of a `keep_last` type have a time. A live one gets a new local timestamp,
        // so that it supersedes this cluster's earlier events, whatever the other cluster's clock.
        let time = match event.time {
            1.. if !is_retained => self.next_timestamp(event.key_bytes()),
            time => time,
        };
        let cbor = event.encode(time)?;

        let mut outbox = self.outbox.lock();
        if outbox.is_closed() {
            return Err(PublishError::NodeStopped);
        }
        if outbox.must_delay_import(event.key_bytes(), cbor.len() + MAX_IMPORT_OVERHEAD, admission)
        {
            return Ok(None);
        }

        // Record the time. The event is retained unless a newer event of its key is known.
        let retains = time > 0 && self.newest_event_times.lock().add(event.key_bytes(), time);
        let origin = Origin { run: event.run, seq: event.number, is_retained };
        let dropped =
            outbox.republish(&cbor, annotated_key, Imported { origin, cluster, delivery, retains });
        drop(outbox);

        let is_received_locally = false;
        self.metrics.published(is_received_locally, dropped);
        Ok(Some(dropped))
    }
}
