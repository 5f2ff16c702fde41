//! The exporting side: fills the log of each exported event, and serves it to other clusters.
//!
//! Each exported event has a `Feed`: its log, and a record of each importing cluster. The *reader*
//! of such a cluster, which is one of its bridges, calls `FeedService` through the outer realm:
//!
//! 1. `load` returns the range of the log, and the checkpoint that is stored for the cluster.
//! 2. `seek` finds the reader's position in this log, and returns the first page.
//! 3. `fetch` long-polls the following pages, while `store` replicates the reader's checkpoint.
//!
//! Terms:
//!
//! - An *offset* is a log's id and the *index* of an entry. It is valid only in that log.
//! - A *cursor*, or position, has the next sequence number of each publisher run. It is valid in
//!   the logs of all bridges of this cluster.
//! - A *checkpoint* has the cursors from which the successor of a reader resumes. Its *epoch*
//!   increases whenever a reader connects or stops.
//! - The *baseline* is the cursor at which a cluster without a checkpoint starts.

use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use nebula::extend::NodeExt as _;
use nebula::extend::events::OpaqueEvents;
use nebula::extend::events::{EventCursor, ObserverGuard, OpaqueBatch};
use nebula::extend::util::Discard as _;
use nebula::extend::util::Mutex;
use nebula::extend::util::event_store::ByteSize as _;
use nebula::nodes::NodeId;
use nebula::{Context, Service};
use tokio::sync::Notify;
use tokio::time::{Instant, timeout, timeout_at};

use super::checkpoint::{Checkpoint, CheckpointUpdate};
use super::contract::{EventFeed, FEED_PREFIX, FeedState};
use super::log::{Item, Log, LogOffset, Page};
use super::log_copy::{self, ExporterService};
use crate::audience::{self, Audience};
use crate::error::BridgeError;
use crate::names::{AllowList, cluster_of};
use crate::quota::{Flow, Usage};
use crate::state::BridgeState;
use crate::wire_keys::AUDIENCE_METADATA;

/// How long `fetch` waits for an entry.
const POLL_TIMEOUT: Duration = Duration::from_secs(15);
/// The size at which a page is full, in bytes.
pub(super) const MAX_PAGE_BYTES: usize = 256 << 10;
/// The maximum number of clusters whose checkpoints are stored per event.
const MAX_CONSUMERS: usize = 4096;
/// An entry that was used within this time is not evicted from a full table of checkpoints.
pub(super) const MIN_RETENTION: Duration = Duration::from_secs(5 * 60);

/// The exported events of a bridge. Dropping it unsubscribes from them.
#[derive(Debug, Default)]
pub(crate) struct EventExports(Vec<(String, Arc<Feed>, ObserverGuard)>);

impl EventExports {
    /// Subscribes to the exported events, and serves their logs.
    pub(crate) async fn start(
        bridge: &Arc<BridgeState>,
        allowlist: &AllowList,
    ) -> Result<Self, BridgeError> {
        let started = allowlist.exports.iter().map(|(name, to)| Self::export(bridge, name, to));
        let exports: Result<Vec<_>, _> =
            join_all(Vec::from_iter(started)).await.into_iter().collect();
        let exports = exports?;

        if !exports.is_empty() {
            let feeds = exports.iter().map(|(name, feed, _)| (name.clone(), Arc::clone(feed)));
            let access = bridge.inner.access();
            let service = Service::new(ExporterService { access, feeds: feeds.collect() });
            bridge.inner.serve(service).await.map_err(BridgeError::node)?;
        }
        Ok(Self(exports))
    }

    /// Subscribes to one event, copies its older entries from another bridge, and serves the feed.
    async fn export(
        bridge: &Arc<BridgeState>,
        name: &str,
        audience: &Audience,
    ) -> Result<(String, Arc<Feed>, ObserverGuard), BridgeError> {
        let feed =
            Arc::new(Feed { log: Mutex::new(Log::new(super::random_id())), ..Feed::default() });
        let members = bridge.inner.membership();
        // Events that a bridge published are imports, and are not exported again.
        let is_local = move |node: &NodeId| {
            members.record(node).is_none_or(|known| cluster_of(&known).is_none())
        };
        let observed = Arc::clone(&feed);
        let is_exported = is_local.clone();
        let append = move |batch: &OpaqueBatch| {
            if is_exported(&batch.publisher.id) {
                observed.log.lock().append(batch, Instant::now());
                observed.appended.notify_waiters();
            }
        };

        let events = OpaqueEvents::new(&bridge.inner, name).map_err(BridgeError::node)?;
        let guard = events.observe(append).await.map_err(BridgeError::node)?;

        // Readers are told how many keys have lost their retained event, which includes the keys
        // that the publishers evicted before this bridge subscribed.
        let (evicted, ()) =
            tokio::join!(events.evicted_keys(), log_copy::fill(bridge, name, &feed));
        let evicted = evicted.iter().filter(|(node, _)| is_local(node)).map(|(_, keys)| *keys);
        feed.log.lock().raise_evicted_keys(evicted.fold(0, u64::saturating_add));

        let service = FeedService {
            bridge: Arc::clone(bridge),
            feed: Arc::clone(&feed),
            audience: audience.clone(),
            flow: Flow::from_event(name),
        };
        let mut service = Service::new(service).name(format!("{FEED_PREFIX}{name}"));
        if let Some(audience) = audience.metadata() {
            service = service.metadata(AUDIENCE_METADATA, audience);
        }
        bridge.outer.serve(service).await.map_err(BridgeError::node)?;
        Ok((name.to_owned(), feed, guard))
    }

    /// The exported events that no node has published since the bridge started.
    pub(crate) fn unpublished(&self) -> impl Iterator<Item = &str> {
        let exports = self.0.iter().filter(|(_, feed, _)| !feed.log.lock().has_publishers());
        exports.map(|(name, ..)| name.as_str())
    }

    /// Resolves when the connected readers have read what the logs hold now.
    pub(crate) async fn flush(&self) {
        let end_indices =
            self.0.iter().map(|(_, feed, _)| (feed, feed.log.lock().end_offset().index));
        for (feed, end) in Vec::from_iter(end_indices) {
            feed.wait_until_fetched(end).await;
        }
    }
}

/// The state of one exported event.
#[derive(Debug, Default)]
pub(super) struct Feed {
    pub(super) log: Mutex<Log>,
    /// By cluster.
    consumers: Mutex<BTreeMap<String, Consumer>>,
    appended: Notify,
    /// Wakes a shutdown that waits for the readers to reach the end of the log.
    fetch_started: Notify,
}

/// A cluster that imports the event.
#[derive(Debug)]
struct Consumer {
    checkpoint: Option<Checkpoint>,
    /// See [`FeedState::sent`].
    sent: Option<(u64, EventCursor)>,
    /// The time of the last `fetch`, and the index from which it read.
    last_fetch: Option<(Instant, u64)>,
    last_seen: Instant,
}

impl Feed {
    /// Runs `update` on the record of a cluster, which it creates if needed and marks as seen.
    /// Fails if the table is full and no record is old enough to be evicted.
    fn with_consumer<T>(
        &self,
        cluster: &str,
        update: impl FnOnce(&mut Consumer) -> T,
    ) -> Result<T, String> {
        let mut consumers = self.consumers.lock();
        let last_seen = Instant::now();
        if consumers.len() >= MAX_CONSUMERS && !consumers.contains_key(cluster) {
            let least_recent = consumers.iter().min_by_key(|(_, consumer)| consumer.last_seen);
            let evicted = least_recent
                .filter(|(_, consumer)| last_seen - consumer.last_seen >= MIN_RETENTION)
                .map(|(cluster, _)| cluster.clone())
                .ok_or_else(|| format!("more than {MAX_CONSUMERS} clusters import this event"))?;
            consumers.remove(&evicted);
        }

        let new = Consumer { checkpoint: None, sent: None, last_fetch: None, last_seen };
        let consumer = consumers.entry(cluster.to_owned()).or_insert(new);
        consumer.last_seen = last_seen;
        Ok(update(consumer))
    }

    /// At most `limit` checkpoints with their cluster and age, of the clusters that sort `after` one.
    pub(super) fn checkpoints(
        &self,
        after: &str,
        limit: usize,
    ) -> Vec<(String, Checkpoint, Duration)> {
        let consumers = self.consumers.lock();
        let later = consumers.range::<str, _>((Bound::Excluded(after), Bound::Unbounded));
        let stored = later.filter_map(|(cluster, consumer)| {
            Some((cluster.clone(), consumer.checkpoint.clone()?, consumer.last_seen.elapsed()))
        });
        stored.take(limit).collect()
    }

    /// Stores the checkpoint that another bridge has had for `age`.
    pub(super) fn adopt(&self, cluster: &str, checkpoint: &Checkpoint, age: Duration) {
        self.with_consumer(cluster, |consumer| {
            consumer.checkpoint.get_or_insert_default().merge(checkpoint);
            consumer.last_seen = consumer.last_seen.checked_sub(age).unwrap_or(consumer.last_seen);
        })
        .discard("the other bridge has the same limit");
    }

    /// Waits until each consumer has read the entries before the index `end`, or has not fetched
    /// for [`POLL_TIMEOUT`].
    async fn wait_until_fetched(&self, end: u64) {
        loop {
            let fetch_started = self.fetch_started.notified();
            let deadline = self.latest_fetch_before(end).map(|time| time + POLL_TIMEOUT);
            let Some(deadline) = deadline.filter(|at| *at > Instant::now()) else { return };
            timeout_at(deadline, fetch_started).await.discard("the loop checks again");
        }
    }

    /// The time of the latest `fetch` of the consumers that have not reached the index `end`.
    fn latest_fetch_before(&self, end: u64) -> Option<Instant> {
        let consumers = self.consumers.lock();
        let fetches = consumers.values().filter_map(|consumer| consumer.last_fetch);
        fetches.filter(|(_, index)| *index < end).map(|(time, _)| time).max()
    }

    /// Waits until the log has entries from this offset. Returns `None` if they were evicted.
    async fn next_page(&self, from: LogOffset, max_bytes: usize) -> Option<Page> {
        loop {
            let appended = self.appended.notified();
            let page = self.log.lock().read(from, max_bytes)?;
            if page.next != from {
                return Some(page);
            }
            appended.await;
        }
    }
}

struct FeedService {
    bridge: Arc<BridgeState>,
    feed: Arc<Feed>,
    audience: Audience,
    flow: Flow,
}

impl FeedService {
    /// Authorizes a call, and returns the caller's cluster and its quota usage.
    fn caller(&self, cx: &Context) -> Result<(String, Arc<Usage>), String> {
        if self.bridge.stopping.is_cancelled() {
            return Err("the bridge is shutting down".to_owned());
        }
        let cluster = cx.caller().and_then(|by| self.bridge.with_cluster_of(by.id, str::to_owned));
        let cluster = cluster.ok_or("the caller is not a known bridge")?;
        if !self.audience.includes(&cluster) {
            return Err(audience::denial_reason(&cluster));
        }

        let usage = self.bridge.usages.for_cluster(&cluster, Instant::now());
        Ok((cluster, usage))
    }

    /// Records the entries that the reader of this epoch is sent. If that reader crashes, its
    /// successor learns from this which events may already have been republished.
    fn record_sent(&self, cluster: &str, epoch: u64, entries: &[Item]) -> Result<(), String> {
        self.feed.with_consumer(cluster, |consumer| {
            if let Some((sent_epoch, sent)) = &mut consumer.sent
                && *sent_epoch == epoch
            {
                for (run, end) in entries.iter().map(Item::position_after) {
                    sent.advance(run, end);
                }
            }
        })
    }
}

const QUOTA_EXCEEDED: &str = "cluster quota exceeded";

impl EventFeed for FeedService {
    async fn load(&self, cx: &Context, ago: Option<Duration>) -> Result<FeedState, String> {
        let (cluster, _) = self.caller(cx)?;
        let stored = |consumer: &mut Consumer| (consumer.checkpoint.clone(), consumer.sent.clone());
        let (checkpoint, sent) = self.feed.with_consumer(&cluster, stored)?;

        let log = self.feed.log.lock();
        let now = Instant::now();
        let baseline = ago.map(|ago| log.position_at(now.checked_sub(ago))).unwrap_or_default();
        Ok(FeedState {
            checkpoint,
            sent,
            first: log.start_cursor(),
            end: log.end_cursor(),
            baseline,
            evicted_keys: log.evicted_keys(),
        })
    }

    async fn store(&self, cx: &Context, update: CheckpointUpdate) -> Result<bool, String> {
        let (cluster, _) = self.caller(cx)?;
        self.feed.with_consumer(&cluster, |consumer| update.apply(&mut consumer.checkpoint))
    }

    async fn end(
        &self,
        cx: &Context,
        since: Option<LogOffset>,
    ) -> Result<(LogOffset, EventCursor), String> {
        self.caller(cx)?;
        let log = self.feed.log.lock();
        Ok((log.end_offset(), log.end_cursor_since(since)))
    }

    async fn seek(
        &self,
        cx: &Context,
        checkpoint: Checkpoint,
        position: EventCursor,
        all_retained: bool,
    ) -> Result<Page, String> {
        let (cluster, usage) = self.caller(cx)?;
        let _permit = usage.try_acquire(self.flow).ok_or(QUOTA_EXCEEDED)?;
        // The size of the page is not known yet. So this charges nothing, and only waits until the
        // quota has recovered from earlier pages. The page is charged at the end.
        usage.pace(self.flow, 0).await;

        // The reply includes the first entries, because a full log would evict its oldest entry
        // before a `fetch` could arrive.
        let max_bytes = MAX_PAGE_BYTES.min(usage.burst_bytes());
        let (mut page, entries) = {
            let log = self.feed.log.lock();
            let head = log.seek(&position, all_retained);
            let entries = log.read(head.next, max_bytes);
            (head, entries)
        };

        self.feed.with_consumer(&cluster, |consumer| {
            consumer.checkpoint.get_or_insert_default().merge(&checkpoint);
            consumer.sent = Some((checkpoint.reader.epoch, position));
        })?;
        if let Some(Page { items, next }) = entries {
            self.record_sent(&cluster, checkpoint.reader.epoch, &items)?;
            page.items.extend(items);
            page.next = next;
        }
        usage.charge(self.flow, page.items.iter().map(Item::bytes).sum());
        Ok(page)
    }

    async fn fetch(
        &self,
        cx: &Context,
        epoch: u64,
        from: LogOffset,
    ) -> Result<Option<Page>, String> {
        let (cluster, usage) = self.caller(cx)?;
        let _permit = usage.try_acquire(self.flow).ok_or(QUOTA_EXCEEDED)?;

        self.feed.with_consumer(&cluster, |c| c.last_fetch = Some((Instant::now(), from.index)))?;
        self.feed.fetch_started.notify_waiters();

        // As in `seek`, wait for the quota first, and charge the page afterwards.
        let next = async {
            usage.pace(self.flow, 0).await;
            self.feed.next_page(from, MAX_PAGE_BYTES.min(usage.burst_bytes())).await
        };
        let polled = self.bridge.stopping.run_until_cancelled(timeout(POLL_TIMEOUT, next)).await;
        let page = match polled {
            Some(Ok(Some(page))) => page,
            // The offset was evicted, so the reader must seek again.
            Some(Ok(None)) => return Ok(None),
            // The poll has timed out, or the bridge is stopping.
            Some(Err(_)) | None => return Ok(Some(Page { items: Vec::new(), next: from })),
        };

        usage.charge(self.flow, page.items.iter().map(Item::bytes).sum());
        self.record_sent(&cluster, epoch, &page.items)?;
        Ok(Some(page))
    }
}
