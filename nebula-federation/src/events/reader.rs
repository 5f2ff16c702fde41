//! Reads one event from one cluster and republishes it.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::time::Duration;

use futures_util::future::{join, join_all};
use macula::sync::Mutex;
use nebula::NodeId;
use nebula::bridging::{Delivery, EventCursor, has_overload_protection, in_cluster};
use nebula::pubsub::{OpaqueEvent, OpaqueEvents, PublishError};
use nebula_util::backoff::Backoff;
use nebula_util::discard::Discard as _;
use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::CancellationToken;

use super::checkpoint::Checkpoint;
use super::commit::StoredCopies;
use super::contract::{
    ANNOTATED_KEYS_HEADER, EventFeedClient, FEED_PREFIX, FeedState, ImporterClient,
};
use super::import::{Exporter, Import};
use super::log::Item;
use crate::quota::Flow;
use crate::state::BridgeState;

/// The backoff after a failure.
const BACKOFF: Backoff = Backoff::new(Duration::from_millis(100), Duration::from_secs(2));
/// The number of consecutive failures that are reported. Fewer are part of any failover.
const FAILURE_REPORT_THRESHOLD: u32 = 4;
/// The time allowed for discovering other candidates, and for subscribers to acknowledge the last
/// events before a handover.
const HANDOVER_TIMEOUT: Duration = Duration::from_secs(1);
/// How long the reader waits for another exporter before it accepts a loss. After an outage, the
/// bridges of a cluster do not all return at the same time.
const EXPORTER_GRACE: Duration = Duration::from_secs(5);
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
    // It commits during the takeover too, when it may have the only copy of the checkpoint.
    stop.run_until_cancelled(join(reader.read(), reader.commit_periodically())).await;
    if reader.has_taken_over.load(Ordering::Relaxed) {
        timeout(HANDOVER_TIMEOUT, reader.confirm_delivery())
            .await
            .discard("the successor replays the rest");
        reader.update_progress(|checkpoint, _| checkpoint.next_epoch(id, None));
        drop(reader_lock);
        reader.commit().await;
    }
}

pub(super) struct Reader {
    pub(super) bridge: Arc<BridgeState>,
    pub(super) import: Arc<Import>,
    pub(super) events: OpaqueEvents,
    pub(super) feed: EventFeedClient,
    pub(super) importer: ImporterClient,
    pub(super) stored_copies: Mutex<StoredCopies>,
    id: u64,
    has_taken_over: AtomicBool,
    /// Whether the retained events were republished since the takeover.
    has_republished_retained: AtomicBool,
    consecutive_failures: AtomicU32,
    /// Until then, full queues drop events.
    drop_events_until: Mutex<Instant>,
    flow: Flow,
}

impl Reader {
    fn new(bridge: Arc<BridgeState>, import: Arc<Import>, id: u64) -> Result<Self, String> {
        let mut feed =
            EventFeedClient::named(&bridge.outer, &format!("{FEED_PREFIX}{}", import.event));
        if bridge.inner.behavior().import_event_keys {
            feed = feed.map(|feed| feed.with(|it| it.header(ANNOTATED_KEYS_HEADER, "1")));
        }
        Ok(Self {
            events: OpaqueEvents::new(&bridge.inner, &import.event)
                .map_err(|it| it.to_string())?
                .with_cluster(&import.cluster),
            feed: feed.map_err(|error| error.to_string())?,
            importer: ImporterClient::new(&bridge.inner),
            stored_copies: Mutex::default(),
            has_taken_over: AtomicBool::new(false),
            has_republished_retained: AtomicBool::new(false),
            consecutive_failures: AtomicU32::new(0),
            drop_events_until: Mutex::new(Instant::now()),
            flow: Flow::from_event(&in_cluster(&import.event, &import.cluster)),
            bridge,
            import,
            id,
        })
    }

    /// Changes the checkpoint and the position.
    pub(super) fn update_progress<T>(
        &self,
        update: impl FnOnce(&mut Checkpoint, &mut EventCursor) -> T,
    ) -> T {
        let state = &mut *self.import.state.lock();
        state.version += 1;
        update(state.checkpoint.get_or_insert_default(), &mut state.position)
    }

    async fn read(&self) {
        // Another bridge may have raced to announce its marker, which would stop this reader.
        self.bridge.inner.cluster().refresh(HANDOVER_TIMEOUT).await;
        let mut source = self.connect_with_retries().await;
        let read = async {
            loop {
                let result = tokio::select! {
                    result = self.read_from(source) => result,
                    () = self.wait_for_better_exporter(source) => Ok(()),
                };
                if let Err(reason) = result {
                    self.back_off(&reason).await;
                }
                source = self.connect_with_retries().await;
            }
        };
        tokio::join!(read, self.confirm_periodically());
    }

    async fn back_off(&self, reason: &str) {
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

    /// Resolves when another exporter responds and `source` does not, or has no log.
    async fn wait_for_better_exporter(&self, source: Exporter) {
        let has_better = |exporters: &Vec<Exporter>| {
            let is_unresponsive =
                !exporters.iter().any(|it| it.node == source.node && it.is_responsive);
            let mut other_exporters =
                exporters.iter().filter(|it| it.node != source.node && it.is_responsive);
            other_exporters.any(|other| is_unresponsive || (other.has_log && !source.has_log))
        };
        self.import
            .exporters
            .subscribe()
            .wait_for(has_better)
            .await
            .discard("the sender outlives this wait");
    }

    async fn connect_with_retries(&self) -> Exporter {
        let mut grace_deadline = None;
        loop {
            let is_reachable =
                |exporters: &Vec<Exporter>| exporters.iter().any(|it| it.is_responsive);
            self.import
                .exporters
                .subscribe()
                .wait_for(is_reachable)
                .await
                .discard("the sender outlives this wait");
            match self
                .connect(grace_deadline.is_some_and(|deadline| deadline <= Instant::now()))
                .await
            {
                Ok(Some(source)) => return source,
                Ok(None) => {
                    grace_deadline.get_or_insert(Instant::now() + EXPORTER_GRACE);
                    sleep(EXPORTER_GRACE / 5).await;
                }
                Err(reason) => self.back_off(&reason).await,
            }
        }
    }

    /// Chooses the exporter in whose log the fewest events are missing. Returns `None` if events
    /// would be lost and that is not accepted yet.
    async fn connect(&self, accepts_loss: bool) -> Result<Option<Exporter>, String> {
        let is_takeover = !self.has_taken_over.load(Ordering::Relaxed);
        let released = if is_takeover { self.release_siblings().await } else { Vec::new() };
        let exporters = self.import.exporters.borrow().clone();
        let (feeds, error) = self.load_feed_states(&exporters).await;
        let live_only = exporters.iter().find(|it| it.is_responsive && !it.has_log).copied();
        if feeds.is_empty() && live_only.is_none() {
            return Err(error.unwrap_or_else(|| "no exporting bridge responds".to_owned()));
        }
        let chosen = {
            let state = &mut *self.import.state.lock();
            let mut checkpoint = state.checkpoint.clone().unwrap_or_default();
            let mut position = state.position.clone();
            if is_takeover {
                checkpoint.take_over(&released, &feeds);
                position = checkpoint.delivered.clone();
            }
            // A bridge that has not replied may store the only checkpoint.
            let may_miss_checkpoint = !checkpoint.has_baseline
                && feeds.len() < exporters.iter().filter(|it| it.has_log).count();
            if !checkpoint.has_baseline && !feeds.is_empty() {
                let baselines = feeds.iter().flat_map(|(_, feed)| feed.baseline.positions());
                let baseline = EventCursor::from_iter(
                    baselines.filter(|(run, _)| position.get(*run).is_none()),
                );
                position.merge(&baseline);
                checkpoint.delivered.merge(&baseline);
                checkpoint.has_baseline = true;
            }
            let losses = feeds
                .iter()
                .map(|(node, feed)| (checkpoint.missed_events_in(&position, feed), *node));
            // Spread the importing clusters over the exporters.
            let best =
                losses.min_by_key(|(loss, node)| (*loss, node.as_bytes()[0] ^ self.id as u8));
            if !accepts_loss && (may_miss_checkpoint || best.is_some_and(|(loss, _)| loss > 0)) {
                return Ok(None);
            }
            let with_log =
                best.map(|(_, node)| Exporter { node, has_log: true, is_responsive: true });
            let chosen = with_log.or(live_only);
            checkpoint.next_epoch(self.id, chosen.map(|source| source.node));
            state.checkpoint = Some(checkpoint);
            state.position = position;
            state.version += 1;
            chosen
        };
        self.has_taken_over.store(true, Ordering::Relaxed);
        // A successor must know which exporter to ask about the events in flight.
        self.commit().await;
        Ok(chosen)
    }

    /// Stops the readers of the other bridges and merges their checkpoints. Returns the ids of the
    /// bridges whose progress is known exactly.
    async fn release_siblings(&self) -> Vec<u64> {
        let Import { event, cluster, state, .. } = &*self.import;
        let release =
            |node| self.importer.release(event.clone(), cluster.clone()).to(node).no_wait();
        let replies =
            join_all(self.siblings().into_iter().map(|node| release(node).into_future())).await;
        let mut released = vec![self.id];
        // A bridge that does not reply is treated as crashed.
        for (id, checkpoint) in replies.into_iter().flatten() {
            released.push(id);
            if let Some(checkpoint) = checkpoint {
                state.lock().checkpoint.get_or_insert_default().merge(&checkpoint);
            }
        }
        released
    }

    /// Returns the state of each log that responds, and one of the errors.
    async fn load_feed_states(
        &self,
        exporters: &[Exporter],
    ) -> (Vec<(NodeId, FeedState)>, Option<String>) {
        let baseline_age = {
            let state = self.import.state.lock();
            let has_baseline = state.checkpoint.as_ref().is_some_and(|it| it.has_baseline);
            (!has_baseline).then(|| state.baseline_time.elapsed())
        };
        let load = async |node| (node, self.feed.load(baseline_age).to(node).no_wait().await);
        let responsive = exporters.iter().filter(|it| it.has_log && it.is_responsive);
        let mut feeds = Vec::new();
        let mut error = None;
        for (node, reply) in join_all(Vec::from_iter(responsive.map(|it| load(it.node)))).await {
            match reply {
                Ok(feed) => feeds.push((node, feed)),
                Err(reason) => error = Some(reason.to_string()),
            }
        }
        (feeds, error)
    }

    async fn read_from(&self, source: Exporter) -> Result<(), String> {
        if source.has_log {
            self.read_log(source.node).await
        } else {
            self.follow(source.node).await
        }
    }

    async fn read_log(&self, source: NodeId) -> Result<(), String> {
        loop {
            let (checkpoint, position) =
                self.update_progress(|it, position| (it.clone(), position.clone()));
            let epoch = checkpoint.reader.epoch;
            let has_republished_retained = self.has_republished_retained.load(Ordering::Relaxed);
            let seek = self
                .feed
                .seek(checkpoint, position, !has_republished_retained)
                .to(source)
                .no_wait();
            let mut next = Some(seek.await.map_err(|error| error.to_string())?);
            while let Some(page) = next {
                for item in page.items {
                    self.apply(item).await?;
                }
                self.has_republished_retained.store(true, Ordering::Relaxed);
                let fetch = self.feed.fetch(epoch, page.next).to(source).no_wait();
                next = fetch.await.map_err(|error| error.to_string())?;
                self.consecutive_failures.store(0, Ordering::Relaxed);
            }
        }
    }

    /// Reads the live events of a bridge without a log.
    async fn follow(&self, source: NodeId) -> Result<(), String> {
        let mut events = self.feed.follow().to(source).await.map_err(|error| error.to_string())?;
        self.consecutive_failures.store(0, Ordering::Relaxed);
        while let Some(event) = events.next().await {
            self.apply(Item::Event(event.map_err(|error| error.to_string())?, 0)).await?;
        }
        Err("the remote bridge has ended the stream".to_owned())
    }

    /// Republishes an item unless it is a duplicate. This method is cancel safe.
    async fn apply(&self, item: Item) -> Result<(), String> {
        let usage = self.bridge.usages.for_cluster(&self.import.cluster, Instant::now());
        usage.pace(self.flow, item.size()).await;
        let (run, end) = item.position_after();
        let is_duplicate =
            self.import.state.lock().position.get(run).is_some_and(|next| next >= end);
        match item {
            Item::Position { .. } => self.skip_to(run, end).await,
            Item::Retained(mut event, time) if is_duplicate => {
                event.time = time;
                self.republish(&event, Delivery::Retained).await
            }
            Item::Event(mut event, time) if !is_duplicate => {
                event.time = time;
                self.skip_to(run, event.number).await?;
                let is_replay =
                    self.update_progress(|it, _| it.published.is_past(run, event.number));
                let delivery = if is_replay { Delivery::Replay } else { Delivery::New };
                self.republish(&event, delivery).await?;
                self.advance(run, end);
                Ok(())
            }
            Item::Retained(..) | Item::Event(..) => Ok(()),
        }
    }

    fn advance(&self, run: u64, next: u64) {
        self.update_progress(|checkpoint, position| {
            position.advance(run, next);
            checkpoint.published.advance(run, next);
        });
    }

    /// Reports the events of a run before `next` that were not read as missed.
    async fn skip_to(&self, run: u64, next: u64) -> Result<(), String> {
        if let missed @ 1.. = self
            .update_progress(|checkpoint, position| checkpoint.missed_events(position, (run, next)))
        {
            self.events.start_publishing().await.map_err(|error| error.to_string())?;
            self.events.report_missed(missed);
        }
        self.advance(run, next);
        Ok(())
    }

    async fn republish(&self, event: &OpaqueEvent, delivery: Delivery) -> Result<(), String> {
        let mut event = event.clone();
        event.run = scoped_run(&self.import.cluster, event.run);
        let is_dropping = Instant::now() < *self.drop_events_until.lock();
        let wait = if is_dropping { Duration::ZERO } else { BACKPRESSURE_TIMEOUT };
        match self.events.republish(&event, delivery, wait).await {
            Ok(1..) if !has_overload_protection(&self.bridge.inner) => {
                *self.drop_events_until.lock() = Instant::now() + DROP_PERIOD;
            }
            // Subscribers learn of dropped events from their next batch.
            Ok(_) => {}
            // Reading it again would not help.
            Err(PublishError::TooLarge { .. } | PublishError::KeyTooLarge { .. }) => {
                self.events.report_missed(1);
            }
            Err(error) => return Err(error.to_string()),
        }
        Ok(())
    }
}

/// Subscribers deduplicate by run, so one cluster must not be able to name a run of another.
fn scoped_run(cluster: &str, run: u64) -> u64 {
    let hash =
        blake3::Hasher::new().update(&run.to_le_bytes()).update(cluster.as_bytes()).finalize();
    hash.as_bytes().first_chunk().map_or(run, |first| u64::from_le_bytes(*first))
}
