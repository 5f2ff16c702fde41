//! A hub's task for one subscription of a leaf.
//!
//! The task reads the hub's log of the event type (`logs.rs`), and sends the leaf *pages*: events,
//! and the positions after them, from which the leaf can resume at any hub. One page is in flight
//! at a time, so a slow leaf only falls behind in the shared log.
//!
//! A returning leaf describes its `Absence`. If the hub's logs do not cover that time, the first
//! page says so, and the leaf reports `HistoryLost`. A leaf numbers its subscriptions by *slot*,
//! and a new request replaces the task of the same slot.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use macula::fleet::Leaf;
use macula::identity::NodeId;
use macula::rpc::HandlerError;
use macula::trust::access::Permission;
use nebula_util::sync::Mutex;
use nebula_util::text::Safe;
use tokio::sync::{Notify, Semaphore};
use tokio::task::AbortHandle;
use tokio::time::{Instant, sleep, timeout};

use super::logic::hub_log::MAX_AGE;
use super::logic::reader::Reader;
use super::logs::{HubLogs, SharedLog};
use super::{BACKOFF, PUSH, call, clock, permanent_error};
use crate::events::wire::leaf_protocol::{
    Absence, Continuity, MAX_NAME_BYTES, MAX_SUBSCRIPTIONS_PER_LEAF, Page, Subscribe, before,
};
use crate::node::Node;
use crate::node::support::spawn;

/// How often a leaf that gets no events is sent its position. Less than `MAX_AGE`, so that the
/// other hubs still have that position in their logs.
const POSITION_INTERVAL: Duration = MAX_AGE.saturating_sub(Duration::from_secs(60));
/// Pages are copied for each leaf. Smaller ones need no permit, and so never wait for slow leaves.
const BYTES_PER_PERMIT: usize = 8 << 10;
const MAX_BYTES_IN_FLIGHT: usize = 256 << 20;
/// How long a returning leaf waits for a hub's history to arrive, and for a hub to find its cluster.
const HISTORY_TIMEOUT: Duration = Duration::from_secs(10);
const ISOLATION_TIMEOUT: Duration = Duration::from_secs(60);
const HISTORY_POLL_INTERVAL: Duration = Duration::from_millis(250);

struct PushTask {
    subscription: u64,
    event: String,
    handle: AbortHandle,
}

struct Pushers {
    /// By leaf and slot.
    tasks: Mutex<BTreeMap<(NodeId, u8), PushTask>>,
    /// Limits the memory of the pages in flight to all leaves.
    in_flight: Semaphore,
    /// Makes the waiting tasks send their positions immediately.
    handover: Notify,
}

/// Tells the leaves their positions, because they are about to move.
pub(crate) fn report_positions(node: &Node) {
    node.extensions().get::<Pushers>().inspect(|pushers| pushers.handover.notify_waiters());
}

/// The leaves that subscribe to `event` at this hub.
pub(crate) fn subscribers(node: &Node, event: &str) -> BTreeSet<NodeId> {
    let Some(pushers) = node.extensions().get::<Pushers>() else { return BTreeSet::new() };
    let tasks = pushers.tasks.lock();
    tasks.iter().filter(|(_, task)| task.event == event).map(|((leaf, _), _)| *leaf).collect()
}

/// Aborts the task of a subscription. Returns whether the leaf had this subscription.
pub(crate) fn unsubscribe(node: &Node, leaf: NodeId, slot: u8, id: u64) -> bool {
    let Some(pushers) = node.extensions().get::<Pushers>() else { return false };
    let mut tasks = pushers.tasks.lock();
    let is_current = tasks.get(&(leaf, slot)).is_some_and(|task| task.subscription == id);
    if is_current && let Some(task) = tasks.remove(&(leaf, slot)) {
        task.handle.abort();
    }
    is_current
}

/// Starts the task of a subscription. `is_isolated` tells whether members may be running that this
/// hub does not see.
pub(crate) fn subscribe(
    node: &Node,
    leaf: Leaf,
    request: Subscribe,
    is_isolated: fn(&Node) -> bool,
) -> Result<(), HandlerError> {
    if request.slot >= MAX_SUBSCRIPTIONS_PER_LEAF || request.event.len() > MAX_NAME_BYTES {
        return Err(HandlerError::Malformed("invalid slot or event name".into()));
    }

    let pushers = node.extensions().get_or_insert_with(|| Pushers {
        tasks: Mutex::default(),
        in_flight: Semaphore::new(MAX_BYTES_IN_FLIGHT / BYTES_PER_PERMIT),
        handover: Notify::new(),
    });
    let slot = (leaf.record().node, request.slot);
    let (subscription, event, shared) = (request.id, request.event.clone(), Arc::clone(&pushers));
    let pusher = Pusher { node: node.clone(), leaf, event: event.clone(), shared, is_isolated };
    pusher.authorize()?;

    // Locked before the spawn, so that the task cannot exit before it is registered.
    let mut tasks = pushers.tasks.lock();
    let task = spawn(node, async move {
        tokio::select! {
            () = pusher.leaf.disconnected() => {}
            () = pusher.run(request) => {}
        }
        // A later request may have taken over the slot.
        let mut tasks = pusher.shared.tasks.lock();
        if tasks.get(&slot).is_some_and(|task| task.handle.id() == tokio::task::id()) {
            tasks.remove(&slot);
        }
    });

    let task = PushTask { subscription, event, handle: task.abort_handle() };
    tasks.insert(slot, task).inspect(|replaced| replaced.handle.abort());
    Ok(())
}

struct Pusher {
    node: Node,
    leaf: Leaf,
    event: String,
    shared: Arc<Pushers>,
    is_isolated: fn(&Node) -> bool,
}

impl Pusher {
    fn authorize(&self) -> Result<(), HandlerError> {
        let require = |id| self.node.mesh().require(id, Some(Permission::Subscribe(&self.event)));
        require(self.leaf.record().node).and_then(|()| require(self.node.id()))
    }

    /// Whether this hub knows every run (process of a publisher) that may have had events in the
    /// leaf's absence. Waits for publishers and other hubs to send them, and longer while isolated.
    async fn covers(&self, log: &SharedLog, absence: Absence) -> bool {
        let logs = HubLogs::for_node(&self.node);
        let since = before(clock(&self.node), absence.duration);
        let began = Instant::now();

        // The time that the leaf has waited in earlier attachments counts, because on a bad link or
        // with a clone, each may be shorter than the timeout. It counts only since the last change
        // of the view, so that a member that has just joined has time to send its history.
        let waited = absence.waited.min(self.node.mesh().view_changed_at().elapsed());
        let mut deadline = began + HISTORY_TIMEOUT.saturating_sub(waited);
        let isolation_timeout = ISOLATION_TIMEOUT.saturating_sub(absence.waited);

        // Waiting is futile once a log with events from the absence was evicted. `None`, for no
        // eviction, is less than any `Some`.
        while log.inspect(|log| log.forgotten_at < Some(since)) {
            if logs.complete_since() <= since
                && log.inspect(|log| absence.open_runs.iter().all(|run| log.get(*run).is_some()))
            {
                return true;
            }
            if began.elapsed() < isolation_timeout && (self.is_isolated)(&self.node) {
                deadline = Instant::now() + HISTORY_TIMEOUT;
            } else if Instant::now() >= deadline {
                break;
            }
            sleep(HISTORY_POLL_INTERVAL).await;
        }
        false
    }

    async fn run(&self, mut request: Subscribe) {
        let log = HubLogs::for_node(&self.node).open(&self.event);
        let subscription = request.id;
        let absence = request.absence.take();
        let mut reader = Reader::new(&self.leaf.record().name, request, clock(&self.node));
        let is_covered = match absence {
            Some(absence) => self.covers(&log, absence).await,
            None => true,
        };

        // Unset, so that a first page confirms the subscription.
        let mut open_runs = None;
        let mut number = 1;
        loop {
            let until = timeout(POSITION_INTERVAL, self.shared.handover.notified());
            let (parts, changed) =
                log.read(&self.node, &mut reader, open_runs.as_deref(), until).await;
            let cursor = std::mem::take(&mut reader.unreported);

            if changed.is_some() || !cursor.is_empty() {
                open_runs = changed.clone().or(open_runs);
                let broken_at = (number == 1 && !is_covered).then(|| self.node.name().to_owned());
                let continuity = changed.map(|open_runs| Continuity { broken_at, open_runs });
                let page = Page { subscription, number, cursor, parts, continuity };
                if !Box::pin(self.push(page)).await {
                    return;
                }
                number += 1;
            }
        }
    }

    /// Retries until the leaf has the page, and returns whether it is still subscribed.
    async fn push(&self, mut page: Page) -> bool {
        let record = self.leaf.record();
        let mut backoff = BACKOFF;
        let mesh = self.node.mesh();

        while mesh.leaf(&record.node).is_some() {
            // A denial is in the audit log. The subscription continues if the grant returns.
            if self.authorize().is_ok() {
                let permits = (page.bytes() / BYTES_PER_PERMIT) as u32;
                let _permit = self.shared.in_flight.acquire_many(permits).await;
                let error = match call(mesh, record.node, PUSH, &page).await {
                    Ok(is_subscribed) => return is_subscribed,
                    Err(error) => error,
                };

                tracing::debug!(target: "nebula::pubsub::transfer", leaf = %Safe(&record.name), %error, "cannot send events to leaf; retrying");
                // A page that can never be sent is retried without its events, as a loss.
                for part in page.parts.iter_mut().filter(|_| permanent_error(&error).is_some()) {
                    part.missed =
                        part.missed.saturating_add(std::mem::take(&mut part.events).len() as u64);
                }
            }
            sleep(backoff.next_delay()).await;
        }
        false
    }
}
