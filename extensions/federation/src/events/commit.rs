//! Replicates a reader's checkpoint to the other bridges of both clusters.
//!
//! The *reader* is the task of the elected bridge that reads one event from another cluster and
//! republishes it. Its checkpoint says where a successor resumes. The reader runs two loops here:
//!
//! - To *confirm* is to wait until the subscribers have acknowledged the republished events, and
//!   then to advance `Checkpoint::delivered`.
//! - To *commit* is to store the checkpoint on the *replicas*: the exporting bridges of the other
//!   cluster, and the other importing bridges of this one. It is best effort: a replica that fails
//!   is retried at the next commit, and does not block the reader.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use futures_util::future::join_all;
use nebula::extend::NodeExt as _;
use nebula::extend::events::GroupBacklog;
use nebula::extend::util::Discard as _;
use nebula::nodes::NodeId;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, timeout};

use super::checkpoint::{Checkpoint, WINDOW};
use super::contract::{FEED_PREFIX, IMPORTER};
use super::reader::Reader;

pub(super) const COMMIT_INTERVAL: Duration = Duration::from_secs(1);
/// The timeout for storing a checkpoint on one bridge.
pub(super) const STORE_TIMEOUT: Duration = Duration::from_secs(2);
/// How often an unchanged checkpoint is stored again, because a full table may have evicted it.
const REFRESH_INTERVAL: Duration = Duration::from_secs(60 * 60);

/// An incarnation of a bridge that stores a copy of the checkpoint.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub(super) struct Replica {
    node: NodeId,
    incarnation: u64,
    /// Whether the bridge belongs to the other cluster, and so is reached through the outer realm.
    is_exporter: bool,
}

/// What a replica has stored.
pub(super) struct StoredCopy {
    /// The `ImportState::version` at which the copy was made.
    version: u64,
    stored_at: Instant,
    checkpoint: Checkpoint,
}

pub(super) type StoredCopies = BTreeMap<Replica, StoredCopy>;

/// Pauses a reader that has republished [`WINDOW`] events since its last commit. That bounds what a
/// successor must treat as possibly republished.
#[derive(Default)]
pub(super) struct Window {
    uncommitted: AtomicU64,
    half_full: Notify,
    committed: Notify,
}

impl Window {
    /// Counts republished or skipped events, and triggers a commit once the window is half full.
    pub(super) fn add(&self, events: u64) {
        let events = events.min(WINDOW);
        let before = self.uncommitted.fetch_add(events, Ordering::Relaxed);
        if before + events >= WINDOW / 2 {
            self.half_full.notify_waiters();
        }
    }

    pub(super) async fn wait_for_capacity(&self) {
        // The commits run in the same task, so none can finish between the check and the wait.
        while self.uncommitted.load(Ordering::Relaxed) >= WINDOW {
            self.committed.notified().await;
        }
    }
}

impl Reader {
    /// Advances the checkpoint as subscribers acknowledge events.
    pub(super) async fn confirm_periodically(&self) {
        loop {
            self.confirm_delivery().await;
            sleep(COMMIT_INTERVAL / 4).await;
        }
    }

    /// Commits once per interval, or earlier if the window is half full.
    pub(super) async fn commit_periodically(&self) {
        loop {
            let Window { uncommitted, half_full, committed } = &self.window;
            if uncommitted.load(Ordering::Relaxed) < WINDOW / 2 {
                timeout(COMMIT_INTERVAL, half_full.notified()).await.discard("either is a reason");
            }

            // Events that are republished during the commit remain uncommitted.
            let events = uncommitted.load(Ordering::Relaxed);
            self.commit().await;
            uncommitted.fetch_sub(events, Ordering::Relaxed);
            committed.notify_waiters();
        }
    }

    /// The events of this import that are queued or in flight, by group.
    pub(super) fn group_backlogs(&self) -> BTreeMap<String, GroupBacklog> {
        let published =
            self.import.state.lock().checkpoint.as_ref().map(|last| last.published.clone());
        self.events.group_backlogs(&self.scoped_runs(&published.unwrap_or_default()))
    }

    /// Records in the checkpoint which events each queue group still lacks: its backlog, and the
    /// events of earlier readers that this one has yet to replay to the group.
    pub(super) fn record_groups(&self, mut backlogs: BTreeMap<String, GroupBacklog>) {
        // A replay is forgotten once it is complete, or if its group has no backlog entry.
        self.replays.lock().retain(|group, lacking| {
            let Some(backlog) = backlogs.get_mut(group) else { return false };
            backlog.events.merge(lacking);
            lacking.count() > 0
        });

        let state = &mut *self.import.state.lock();
        let Checkpoint { groups, reader, published, .. } = state.checkpoint.get_or_insert_default();
        // Another bridge may have taken the import over.
        if reader.id == self.id {
            let has_changed = groups.set(*reader, published, backlogs);
            state.version += u64::from(has_changed);
        }
    }

    /// Whether a responsive bridge stores the checkpoint, so that a successor would learn the
    /// positions of the groups.
    pub(super) fn has_replica(&self) -> bool {
        !self.replicas().is_empty()
    }

    /// Waits until the subscribing nodes have everything before the current position.
    pub(super) async fn confirm_delivery(&self) {
        let unconfirmed = {
            let state = self.import.state.lock();
            state.checkpoint.as_ref().map(|last| state.position.ahead_of(&last.delivered))
        };
        if let Some(position) = unconfirmed.filter(|position| !position.is_empty()) {
            self.events.delivered().await;
            self.update_progress(|checkpoint, _| checkpoint.delivered.merge(&position));
        }
    }

    /// The responsive bridges that store a copy.
    fn replicas(&self) -> Vec<Replica> {
        let exporters = self.import.exporters.borrow().clone();
        let exporters = exporters.iter().map(|peer| (peer.node, true));
        let siblings = self.bridge.siblings(IMPORTER, "store").into_iter();
        let bridges = exporters.chain(siblings.map(|node| (node, false)));
        let feed = format!("{FEED_PREFIX}{}", self.import.event);

        Vec::from_iter(bridges.filter_map(|(node, is_exporter)| {
            let members =
                if is_exporter { &self.bridge.outer } else { &self.bridge.inner }.membership();
            let record = members.record(&node).filter(|_| !members.is_suspect(&node))?;
            let name = if is_exporter { &feed } else { IMPORTER };
            let is_serving = record.services.iter().any(|own| own.name == name);
            is_serving.then_some(Replica { node, incarnation: record.incarnation, is_exporter })
        }))
    }

    /// Stores the checkpoint on each responsive replica that lacks it.
    pub(super) async fn commit(&self) {
        if self.has_taken_over.load(Ordering::Relaxed) {
            self.record_groups(self.group_backlogs());
        }

        let replicas = self.replicas();

        // A replica whose copy is forgotten here gets the full checkpoint again.
        self.stored_copies.lock().retain(|replica, copy| {
            replicas.contains(replica) && copy.stored_at.elapsed() < REFRESH_INTERVAL
        });
        join_all(replicas.iter().map(|replica| self.store_on(*replica))).await;
    }

    /// Sends a replica what has changed since its last copy, or everything if it has none.
    async fn store_on(&self, replica: Replica) {
        let (copy, update) = {
            let state = self.import.state.lock();
            let stored_copies = self.stored_copies.lock();
            let base = stored_copies.get(&replica);
            let is_stale = base.is_none_or(|base| base.version != state.version);
            let Some(checkpoint) = state.checkpoint.as_ref().filter(|_| is_stale) else { return };
            let update = checkpoint.update_since(base.map(|base| &base.checkpoint));
            let (version, checkpoint) = (state.version, checkpoint.clone());
            (StoredCopy { version, stored_at: Instant::now(), checkpoint }, update)
        };

        let event = self.import.event.clone();
        let cluster = self.import.cluster.clone();
        let result = if replica.is_exporter {
            let call = self.feed.store(update).to(replica.node).timeout(STORE_TIMEOUT);
            call.no_wait().await.map_err(|error| error.to_string())
        } else {
            let call = self.importer.store(event, cluster, update).to(replica.node);
            call.timeout(STORE_TIMEOUT).no_wait().await.map_err(|error| error.to_string())
        };

        match result {
            Ok(true) => drop(self.stored_copies.lock().insert(replica, copy)),
            // The replica lacks the base of the update, so the next commit sends everything.
            Ok(false) => drop(self.stored_copies.lock().remove(&replica)),
            // An unreachable bridge is reported by the checks of the cluster that it belongs to.
            Err(error) => tracing::debug!(
                target: "nebula_federation::events",
                event = self.import.event,
                cluster = self.import.cluster,
                error,
                "cannot store checkpoint; retrying"
            ),
        }
    }
}
