//! A hub's logs of the events for its leaves, and the readers that wait for them.
//!
//! [`HubLogs`] has one [`SharedLog`] per event type, which adds a lock and wakeups to the sans-I/O
//! [`EventLog`]. A publisher calls `send_to_hub`, which the hub serves with `append`. The task of
//! each leaf's subscription (`push.rs`) waits in `SharedLog::read`. A *run* is one process of a
//! publisher.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering::SeqCst};
use std::time::Duration;

use macula::identity::NodeId;
use macula::rpc::{HandlerError, RpcError};
use macula::trust::access::Permission;
use nebula_util::discard::Discard as _;
use nebula_util::sync::Mutex;
use tokio::sync::oneshot;

use super::logic::hub_log::EventLog;
use super::logic::reader::{Reader, Trigger};
use super::replicate::backfill;
use super::{APPEND, call, clock, to_rpc_error};
use crate::events::contract::BatchReply;
use crate::events::topic::Topic;
use crate::events::wire::batch::EventBatch;
use crate::events::wire::frames;
use crate::events::wire::frames::loss_marker_count;
use crate::events::wire::leaf_protocol::{Append, Millis, PagePart, Run, Source};
use crate::node::Node;

const RETRY_DELAY: Duration = Duration::from_secs(1);

/// The next sequence number of each run.
type Positions = Arc<[(u64, u64)]>;

pub(crate) struct HubLogs {
    /// Random, regenerated at each process start.
    pub(crate) run: u64,
    by_event: Mutex<BTreeMap<String, Arc<SharedLog>>>,
    complete_since: AtomicI64,
}

#[derive(Default)]
pub(crate) struct SharedLog(Mutex<LogState>);

#[derive(Default)]
struct LogState {
    log: EventLog,
    /// The waiting readers, by waiter id. A woken reader gets the log's head from before the
    /// change. It can skip to there, because no earlier change has fired one of its triggers.
    waiting: BTreeMap<u64, oneshot::Sender<Positions>>,
    /// Each trigger with the id of a waiter that it wakes.
    triggers: BTreeSet<(Trigger, u64)>,
    next_id: u64,
}

impl HubLogs {
    pub(crate) fn for_node(node: &Node) -> Arc<Self> {
        node.extensions().get_or_insert_with(|| Self {
            run: rand::random(),
            by_event: Mutex::default(),
            complete_since: AtomicI64::new(0),
        })
    }

    /// Returns the log of an event type, which is created if needed.
    pub(crate) fn open(&self, event: &str) -> Arc<SharedLog> {
        Arc::clone(self.by_event.lock().entry(event.to_owned()).or_default())
    }

    /// The logs that have publishers.
    pub(crate) fn all(&self) -> Vec<(String, Arc<SharedLog>)> {
        let logs = self.by_event.lock();
        let used = logs.iter().filter(|(_, log)| !log.inspect(EventLog::is_empty));
        used.map(|(event, log)| (event.clone(), Arc::clone(log))).collect()
    }

    /// Each run with events since this time is in the logs, or its publisher will send it.
    pub(crate) fn complete_since(&self) -> Millis {
        self.complete_since.load(SeqCst)
    }

    /// Moves `complete_since` back to `since`, unless it is already earlier.
    pub(crate) fn extend_history(&self, since: Millis) {
        self.complete_since.fetch_min(since, SeqCst);
    }

    /// Moves `complete_since` forward, because this hub may have missed events until `now`.
    pub(crate) fn restart_history(&self, now: Millis) {
        self.complete_since.store(now, SeqCst);
    }

    /// Changes when there is something new for the other hubs.
    pub(crate) fn version(&self) -> (Millis, u64) {
        let add = |sum, log: &EventLog| {
            log.runs()
                .map(|(run, log)| run.id.wrapping_add(log.next()))
                .fold(sum, u64::wrapping_add)
        };
        let logs = self.by_event.lock();
        (self.complete_since(), logs.values().fold(0, |sum, one| one.inspect(|log| add(sum, log))))
    }

    /// Expires old events, and removes the empty logs that no task uses.
    pub(crate) fn expire(&self, node: &Node) {
        let view = node.mesh().view();
        let now = clock(node);
        self.by_event.lock().retain(|_, shared| {
            shared.write(|log| log.expire(now, |id| view.node(id).is_some()));
            Arc::strong_count(shared) > 1 || !shared.inspect(EventLog::is_empty)
        });
    }
}

impl SharedLog {
    pub(crate) fn inspect<R>(&self, read: impl FnOnce(&EventLog) -> R) -> R {
        read(&self.0.lock().log)
    }

    /// Changes the log, and wakes the readers whose triggers that has fired.
    pub(crate) fn write<R>(&self, change: impl FnOnce(&mut EventLog) -> R) -> R {
        let LogState { log, waiting, triggers, .. } = &mut *self.0.lock();
        let head = Arc::from(log.head());
        let result = change(log);
        let fired = std::mem::take(&mut log.fired);

        let fired = fired.into_iter().flat_map(|key| triggers.range((key, 0)..=(key, u64::MAX)));
        for reader in fired.filter_map(|(_, id)| waiting.remove(id)) {
            reader.send(Arc::clone(&head)).discard("the receiver may be gone");
        }
        result
    }

    /// Returns the reader's next events, and its open runs (those of which it may get more events)
    /// if they differ from `open_runs`. If there is neither, it waits. Once `until` completes, it
    /// returns nothing, but has advanced the reader past the events that do not concern it.
    pub(crate) async fn read(
        &self,
        node: &Node,
        reader: &mut Reader,
        open_runs: Option<&[u64]>,
        until: impl Future,
    ) -> (Vec<PagePart>, Option<Vec<u64>>) {
        let mut until = std::pin::pin!(until);
        loop {
            let (sender, mut woken) = oneshot::channel();
            // Reads and registers under one lock, so that no write can fall in between.
            let waiter = {
                let mut state = self.0.lock();
                let parts = state.log.read(reader, clock(node));
                let changed =
                    Some(state.log.open_runs(reader)).filter(|runs| Some(&runs[..]) != open_runs);
                if !parts.is_empty() || changed.is_some() {
                    return (parts, changed);
                }

                let waiter =
                    Waiter { log: self, id: state.next_id, triggers: state.log.triggers(reader) };
                state.next_id += 1;
                state.waiting.insert(waiter.id, sender);
                state.triggers.extend(waiter.triggers.iter().map(|trigger| (*trigger, waiter.id)));
                waiter
            };

            tokio::select! {
                Ok(skipped) = &mut woken => reader.advance(&skipped),
                _ = &mut until => {
                    let state = self.0.lock();
                    // The lock excludes writes. Unless one has just woken the reader, nothing up to
                    // the head concerns it.
                    reader.advance(&woken.try_recv().unwrap_or_else(|_| state.log.head().into()));
                    return (Vec::new(), None);
                }
            }
            drop(waiter);
        }
    }
}

/// Removes a reader's triggers when it stops waiting.
struct Waiter<'a> {
    log: &'a SharedLog,
    id: u64,
    triggers: Vec<Trigger>,
}

impl Drop for Waiter<'_> {
    fn drop(&mut self) {
        let mut state = self.log.0.lock();
        state.waiting.remove(&self.id);
        for trigger in &self.triggers {
            state.triggers.remove(&(*trigger, self.id));
        }
    }
}

/// Serves `append` on a hub: adds a publisher's batch to the log.
pub(crate) fn append(
    node: &Node,
    publisher: NodeId,
    append: Append,
) -> Result<BatchReply, HandlerError> {
    node.mesh().require(publisher, Some(Permission::Publish(&append.event)))?;
    HubLogs::for_node(node).open(&append.event).write(|log| {
        if !log.has_capacity_for(append.head.run) {
            return Err(HandlerError::Overloaded { retry_after: RETRY_DELAY });
        }
        let next = log.append(publisher, append, clock(node));
        Ok(next.map_or(BatchReply::Reopen, BatchReply::Next))
    })
}

/// Whether the hub may lack events before or within the batch: it opens a session after the first
/// event of the run, or has fewer events than sequence numbers.
fn may_leave_gap(EventBatch { head, events }: &EventBatch) -> bool {
    let frames = frames::read(events).unwrap_or_default();
    let count = frames.iter().filter(|frame| loss_marker_count(frame).is_none()).count();
    head.opened > Some(1) || head.first + count as u64 != head.end
}

/// Sends a batch of this node's events to the log of a hub.
pub(crate) async fn send_to_hub(
    node: &Node,
    topic: &Topic,
    hub: NodeId,
    batch: EventBatch,
) -> Result<BatchReply, RpcError> {
    node.mesh().require(hub, Some(Permission::Subscribe(topic.info.name))).map_err(to_rpc_error)?;
    let name = node.name().to_owned();
    let source = Source { name, key_type: topic.type_keys.key, own_keys: topic.info.own_keys };
    if may_leave_gap(&batch) {
        let run = Run { id: batch.head.run, publisher: node.id(), source: source.clone() };
        backfill(node, topic, hub, run, batch.head.end).await?;
    }

    let EventBatch { head, events } = batch;
    let request = Append { event: topic.versioned_name().to_owned(), source, head, events };
    if hub == node.id() {
        return append(node, hub, request).map_err(to_rpc_error);
    }
    call(node.mesh(), hub, APPEND, &request).await
}
