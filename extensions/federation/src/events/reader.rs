//! Reads one event type from one remote cluster, and republishes its events in the local cluster.
//!
//! A `Reader` runs on the importing bridge that was elected for this import. `takeover.rs` finds
//! where to resume, `source.rs` fetches items from an exporter's log and passes each to
//! `Reader::apply`, and `commit.rs` replicates the progress to other bridges.
//!
//! A run is one publisher's sequence of events, and a cursor has the next sequence number of each
//! run. Three cursors track the progress:
//!
//! - `position`: what this reader has read. A takeover rewinds it for the slowest receiver.
//! - `Checkpoint::delivered`: what all subscribing nodes have acknowledged.
//! - `Checkpoint::published`: what this or an earlier reader may have republished.
//!
//! These cursors use the remote cluster's run ids, and local pub/sub uses `Reader::scoped` ones.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::time::Duration;

use futures_util::future::join;
use nebula::extend::bridging::{has_overload_protection, in_cluster};
use nebula::extend::events::{Delivery, EventCursor, EventSet};
use nebula::extend::events::{OpaqueEvent, OpaqueEvents};
use nebula::extend::util::Mutex;
use nebula::extend::util::backoff::Backoff;
use nebula::extend::util::event_store::ByteSize as _;
use nebula::pubsub::PublishError;
use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;

use super::checkpoint::Checkpoint;
use super::commit::{StoredCopies, Window};
use super::contract::{EventFeedClient, FEED_PREFIX, ImporterClient};
use super::import::Import;
use super::log::Item;
use crate::quota::Flow;
use crate::state::BridgeState;

/// The backoff after a failure.
const BACKOFF: Backoff = Backoff::new(Duration::from_millis(100), Duration::from_secs(2));
/// The number of consecutive failures that are reported. Fewer are part of any failover.
const FAILURE_REPORT_THRESHOLD: u32 = 4;
/// The time allowed for discovering other candidates, and for subscribers to acknowledge the last
/// events before a handover.
pub(super) const HANDOVER_TIMEOUT: Duration = Duration::from_secs(1);
/// How long a subscribing node or a group with a full queue may delay the other receivers.
const BACKPRESSURE_TIMEOUT: Duration = Duration::from_secs(2);
/// Without overload protection, how long all full queues drop events after that wait has timed out.
const DROP_PERIOD: Duration = Duration::from_secs(10);

/// Reads an import until `stop` is cancelled, and then stores a final checkpoint.
pub(super) async fn run(
    bridge: Arc<BridgeState>,
    import: Arc<Import>,
    id: u64,
    stop: CancellationToken,
) {
    // Lets the directory watcher restart the reader if it ends for any other reason.
    let _stopped = stop.clone().drop_guard();
    let reader_lock = import.reader_lock.lock().await;

    let reader = match Reader::new(Arc::clone(&bridge), Arc::clone(&import), id) {
        Ok(reader) => reader,
        Err(reason) => {
            return bridge.report_missing(&in_cluster(&import.event, &import.cluster), &reason);
        }
    };

    // Commits start before the takeover has finished, because this bridge may have the only copy of
    // the checkpoint.
    stop.run_until_cancelled(join(reader.read(), reader.commit_periodically())).await;

    if reader.has_taken_over.load(Ordering::Relaxed) {
        reader.hand_over().await;
        drop(reader_lock);
        reader.commit().await;
    }
}

pub(super) struct Reader {
    pub(super) bridge: Arc<BridgeState>,
    pub(super) import: Arc<Import>,
    /// Publishes in the local cluster.
    pub(super) events: OpaqueEvents,
    /// Calls the exporting bridges of the remote cluster.
    pub(super) feed: EventFeedClient,
    /// Calls the other importing bridges of the local cluster.
    pub(super) importer: ImporterClient,
    pub(super) stored_copies: Mutex<StoredCopies>,
    pub(super) window: Window,
    /// The events that earlier readers have published and that each group lacks, by scoped run.
    pub(super) replays: Mutex<BTreeMap<String, EventSet>>,
    /// The random id of this bridge's process, by which a checkpoint names its reader.
    pub(super) id: u64,
    /// Whether this reader has taken the import over, and has not handed it on.
    pub(super) has_taken_over: AtomicBool,
    /// Whether the retained events were republished since the takeover.
    pub(super) has_republished_retained: AtomicBool,
    pub(super) consecutive_failures: AtomicU32,
    /// Until then, a gap waits for the exporters that have not returned from an outage.
    pub(super) grace_deadline: Mutex<Instant>,
    /// Until then, full queues drop events.
    drop_events_until: Mutex<Instant>,
    /// Identifies this import in the remote cluster's quota.
    flow: Flow,
}

impl Reader {
    fn new(bridge: Arc<BridgeState>, import: Arc<Import>, id: u64) -> Result<Self, String> {
        let feed = EventFeedClient::named(&bridge.outer, &format!("{FEED_PREFIX}{}", import.event));
        Ok(Self {
            events: OpaqueEvents::new(&bridge.inner, &import.event)
                .map_err(|error| error.to_string())?
                .with_cluster(&import.cluster),
            feed: feed.map_err(|error| error.to_string())?,
            importer: ImporterClient::new(&bridge.inner),
            stored_copies: Mutex::default(),
            window: Window::default(),
            replays: Mutex::default(),
            has_taken_over: AtomicBool::new(false),
            has_republished_retained: AtomicBool::new(false),
            consecutive_failures: AtomicU32::new(0),
            grace_deadline: Mutex::new(Instant::now()),
            drop_events_until: Mutex::new(Instant::now()),
            flow: Flow::from_event(&in_cluster(&import.event, &import.cluster)),
            bridge,
            import,
            id,
        })
    }

    /// Runs `update` on the checkpoint and the position under their lock, and marks them as changed
    /// for the next commit.
    pub(super) fn update_progress<T>(
        &self,
        update: impl FnOnce(&mut Checkpoint, &mut EventCursor) -> T,
    ) -> T {
        let state = &mut *self.import.state.lock();
        state.version += 1;
        update(state.checkpoint.get_or_insert_default(), &mut state.position)
    }

    /// Takes the import over, and then republishes events until the future is dropped.
    async fn read(&self) {
        // Another bridge may have entered the election concurrently. Refreshing the view reveals it
        // before the takeover, so that this reader is stopped if it has lost.
        self.bridge.inner.cluster().refresh(HANDOVER_TIMEOUT).await;
        let source = self.connect_with_retries().await;
        tokio::join!(self.read_exporters(source), self.confirm_periodically());
    }

    /// Counts a failure, reports it if failures persist, and sleeps before the retry.
    pub(super) async fn back_off(&self, reason: &str) {
        let consecutive_failures =
            self.consecutive_failures.fetch_add(1, Ordering::Relaxed).saturating_add(1);
        let import = in_cluster(&self.import.event, &self.import.cluster);
        if consecutive_failures == FAILURE_REPORT_THRESHOLD {
            tracing::warn!(target: "nebula_federation::events", import, error = reason, "cannot import events; retrying");
        }
        if consecutive_failures >= FAILURE_REPORT_THRESHOLD {
            self.bridge.report_missing(&import, &format!("cannot read the event stream: {reason}"));
        }
        sleep(BACKOFF.delay(consecutive_failures)).await;
    }

    /// The events that applying this item would skip, with their run.
    pub(super) fn gap_before(&self, item: &Item) -> Option<(u64, Range<u64>)> {
        let (run, next) = match item {
            Item::Event(event, _) => (event.run, event.number),
            Item::Position { run, next } => (*run, *next),
            Item::Retained(..) => return None,
        };
        let state = self.import.state.lock();
        let missed = state.checkpoint.as_ref()?.missed_events(&state.position, run, next);
        (missed > 0).then(|| (run, next - missed..next))
    }

    /// Republishes an item unless it is a duplicate. This method is cancel safe.
    pub(super) async fn apply(&self, item: Item) -> Result<(), String> {
        let usage = self.bridge.usages.for_cluster(&self.import.cluster, Instant::now());
        usage.pace(self.flow, item.bytes()).await;
        let (run, end) = item.position_after();
        let is_duplicate =
            self.import.state.lock().position.get(run).is_some_and(|next| next >= end);

        match item {
            Item::Position { .. } => {
                self.skip_to(run, end);
                Ok(())
            }
            // A retained item is the last event of its key from before the position, so it is
            // expected to look like a duplicate.
            Item::Retained(mut event, time) if is_duplicate => {
                event.time = time;
                event.run = self.scoped(run);
                self.republish(&event, Delivery::Retained).await
            }
            Item::Event(mut event, time) if !is_duplicate => {
                event.time = time;
                self.skip_to(run, event.number);
                self.window.wait_for_capacity().await;

                let delivery = self.update_progress(|checkpoint, _| {
                    if checkpoint.delivered.is_past(run, event.number) {
                        // Subscribers have the event, and it was read again only for a queue group.
                        // This bridge must still retain it if it is the last one of its key.
                        // Only an event type with `keep_last` has a time.
                        (time > 0).then_some(Delivery::Retained)
                    } else if checkpoint.published.is_past(run, event.number) {
                        Some(Delivery::Replay)
                    } else {
                        Some(Delivery::New)
                    }
                });

                event.run = self.scoped(run);
                self.replay_to_groups(&event).await?;
                if let Some(delivery) = delivery {
                    self.republish(&event, delivery).await?;
                }
                self.advance(run, end);
                Ok(())
            }
            Item::Retained(..) | Item::Event(..) => Ok(()),
        }
    }

    /// Moves the position and `published` to `next`, and counts the newly published events against
    /// the window of uncommitted events.
    fn advance(&self, run: u64, next: u64) {
        self.update_progress(|checkpoint, position| {
            position.advance(run, next);
            self.window.add(next.saturating_sub(checkpoint.published.get(run).unwrap_or(1)));
            checkpoint.published.advance(run, next);
        });
    }

    /// Advances a run to `next`, and reports the skipped events as lost to the receivers that lack
    /// them.
    fn skip_to(&self, run: u64, next: u64) {
        // After a rewind, a skipped event is no loss for subscribers if it is before `delivered`.
        // If it is before `published`, only the groups that wait for its replay lose it.
        let (missed, by_subscribers, by_groups) = self.update_progress(|checkpoint, position| {
            let missed = checkpoint.missed_events(position, run, next);
            let missed_beyond = |cursor: &EventCursor| {
                missed.min(next.saturating_sub(cursor.get(run).unwrap_or(0)))
            };
            (missed, missed_beyond(&checkpoint.delivered), missed_beyond(&checkpoint.published))
        });

        if missed > 0 {
            let scoped = self.scoped(run);
            if by_subscribers > 0 {
                self.events.skip_to(scoped, next, by_subscribers);
            }
            self.events.report_group_loss(None, by_groups);
            for (group, lacking) in &mut *self.replays.lock() {
                self.events.report_group_loss(Some(group), lacking.remove(scoped, 0..next));
            }
        }

        self.advance(run, next);
    }

    /// Queues an event that an earlier reader has published for each group that lacks it.
    async fn replay_to_groups(&self, event: &OpaqueEvent) -> Result<(), String> {
        let number = event.number..event.number.saturating_add(1);
        let groups = {
            let replays = self.replays.lock();
            let lacking =
                replays.iter().filter(|(_, events)| events.contains(event.run, event.number));
            Vec::from_iter(lacking.map(|(group, _)| group.clone()))
        };

        for group in groups {
            match self.events.replay(&group, event, self.backpressure_timeout()).await {
                Ok(evicted) => self.on_queued(evicted),
                Err(PublishError::TooLarge { .. } | PublishError::KeyTooLarge { .. }) => {
                    self.events.report_group_loss(Some(&group), 1);
                }
                Err(error) => return Err(error.to_string()),
            }
            if let Some(lacking) = self.replays.lock().get_mut(&group) {
                lacking.remove(event.run, number.clone());
            }
        }
        Ok(())
    }

    fn backpressure_timeout(&self) -> Duration {
        let is_dropping = Instant::now() < *self.drop_events_until.lock();
        if is_dropping { Duration::ZERO } else { BACKPRESSURE_TIMEOUT }
    }

    /// Without overload protection, the import stops waiting for a while once full queues have
    /// evicted events. Subscribers learn of those from their next batch.
    fn on_queued(&self, evicted: u64) {
        if evicted > 0 && !has_overload_protection(&self.bridge.inner) {
            *self.drop_events_until.lock() = Instant::now() + DROP_PERIOD;
        }
    }

    /// Publishes an event in the local cluster. An event that is too large counts as lost.
    async fn republish(&self, event: &OpaqueEvent, delivery: Delivery) -> Result<(), String> {
        match self.events.republish(event, delivery, self.backpressure_timeout()).await {
            Ok(evicted) => self.on_queued(evicted),
            // Reading it again would not help.
            Err(PublishError::TooLarge { .. } | PublishError::KeyTooLarge { .. }) => {
                self.events.skip_to(event.run, event.number.saturating_add(1), 1);
                self.events.report_group_loss(None, (delivery == Delivery::New).into());
            }
            Err(error) => return Err(error.to_string()),
        }
        Ok(())
    }

    /// The run under which this cluster knows a run of the other one. Subscribers deduplicate by
    /// run, so one cluster must not be able to name a run of another.
    pub(super) fn scoped(&self, run: u64) -> u64 {
        let cluster = self.import.cluster.as_bytes();
        let hash = blake3::Hasher::new().update(&run.to_le_bytes()).update(cluster).finalize();
        hash.as_bytes().first_chunk().map_or(run, |first| u64::from_le_bytes(*first))
    }

    /// The scoped runs of a cursor, in the order of its positions.
    pub(super) fn scoped_runs(&self, cursor: &EventCursor) -> Vec<u64> {
        cursor.positions().into_iter().map(|(run, _)| self.scoped(run)).collect()
    }
}
