//! How a reader takes an import over, chooses an exporter, and hands the import on.
//!
//! An import is one event type from one remote cluster, and one local bridge at a time reads it.
//! When a bridge is elected, the first `connect` of its reader is a takeover:
//!
//! 1. It stops the readers of the other local bridges, and merges their checkpoints with the copies
//!    that the exporters (the remote cluster's bridges) store.
//! 2. It plans a replay for each queue group: the events that earlier readers have published, but
//!    that the group lacks.
//! 3. It chooses the exporter whose log loses the fewest events, and commits the new checkpoint.
//!
//! A later `connect`, as after a failure, repeats only step 3. A reader that stops calls
//! `hand_over`, which records what its successor must replay. `reader.rs` explains runs and
//! cursors.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::future::{join, join_all};
use nebula::extend::events::{EventCursor, EventSet, GroupBacklog};
use nebula::extend::util::Discard as _;
use nebula::nodes::NodeId;
use tokio::time::{Instant, sleep, timeout};

use super::checkpoint::{Checkpoint, Predecessor};
use super::contract::{FeedState, IMPORTER};
use super::groups;
use super::import::{Exporter, Import};
use super::reader::{HANDOVER_TIMEOUT, Reader};

/// How long the reader waits for another exporter before it accepts a loss. After an outage, the
/// bridges of a cluster do not all return at the same time.
const EXPORTER_GRACE: Duration = Duration::from_secs(5);
pub(super) const GRACE_POLL_INTERVAL: Duration = Duration::from_secs(1);
/// How often a stopping reader withdraws the events that busy workers have returned.
const WITHDRAW_INTERVAL: Duration = Duration::from_millis(25);

/// What a queue group lacks of the events that earlier readers have published.
struct Replay {
    /// The events to queue for the group again, by scoped run.
    events: EventSet,
    /// The number of further events that the group may have lost, and that cannot be replayed.
    lost: u64,
}

/// By group name.
type Replays = BTreeMap<String, Replay>;

impl Reader {
    /// Retries until an exporter is chosen. A choice that loses events is accepted only after
    /// `EXPORTER_GRACE`.
    pub(super) async fn connect_with_retries(&self) -> NodeId {
        let mut grace_deadline = None;
        loop {
            let is_reachable =
                |exporters: &Vec<Exporter>| exporters.iter().any(|exporter| exporter.is_responsive);
            self.import
                .exporters
                .subscribe()
                .wait_for(is_reachable)
                .await
                .discard("the sender outlives this wait");

            let accepts_loss = grace_deadline.is_some_and(|deadline| deadline <= Instant::now());
            match self.connect(accepts_loss).await {
                Ok(Some(source)) => {
                    // A gap inside the log shows only when it is read, so the reading gets the rest
                    // of the grace period.
                    *self.grace_deadline.lock() =
                        grace_deadline.unwrap_or(Instant::now() + EXPORTER_GRACE);
                    return source;
                }
                Ok(None) => {
                    grace_deadline.get_or_insert(Instant::now() + EXPORTER_GRACE);
                    sleep(GRACE_POLL_INTERVAL).await;
                }
                Err(reason) => self.back_off(&reason).await,
            }
        }
    }

    /// Chooses the exporter in whose log the fewest events are missing. Returns `None` if events
    /// would be lost and that is not accepted yet.
    async fn connect(&self, accepts_loss: bool) -> Result<Option<NodeId>, String> {
        let is_takeover = !self.has_taken_over.load(Ordering::Relaxed);
        self.events.start_publishing().await.map_err(|error| error.to_string())?;
        let released = if is_takeover { self.release_siblings().await } else { Vec::new() };

        let exporters = self.import.exporters.borrow().clone();
        let (feeds, error) = self.load_feed_states(&exporters).await;
        let no_exporter = || error.clone().unwrap_or_else(|| "no exporting bridge responds".into());
        if feeds.is_empty() {
            return Err(no_exporter());
        }

        // Plan on copies, because this attempt may still be abandoned.
        let (mut checkpoint, mut position) = {
            let state = self.import.state.lock();
            (state.checkpoint.clone().unwrap_or_default(), state.position.clone())
        };

        // Whether a retry may do better, because a worker or an exporter may yet reply.
        let mut awaits_reply = false;
        let mut replays = Replays::new();
        if is_takeover {
            let predecessor = checkpoint.take_over(&released, &feeds);
            replays = self.plan_replays(&mut checkpoint, &predecessor, &feeds).await;
            position = self.replay_start(&checkpoint.delivered, &replays);
            awaits_reply = replays.values().any(|replay| replay.lost > 0);
        } else {
            for (group, events) in self.replays.lock().iter() {
                replays.insert(group.clone(), Replay { events: events.clone(), lost: 0 });
            }
        }

        // Without a baseline, the import looks new. But an exporter that has not replied may store
        // the only copy of its checkpoint.
        let had_baseline = checkpoint.has_baseline;
        awaits_reply |= !had_baseline && feeds.len() < exporters.len();
        if !had_baseline {
            start_at_baseline(&mut checkpoint, &mut position, &feeds);
        }

        let best = self.best_exporter(&feeds, &checkpoint, &position, &replays);
        let (loss, source, feed) = best.ok_or_else(no_exporter)?;

        let may_lose_events = awaits_reply || loss > 0;
        if may_lose_events && !accepts_loss {
            return Ok(None);
        }

        // Tell the subscribers where this reader starts, the first time that is known.
        if is_takeover || !had_baseline {
            let mut start = checkpoint.delivered.clone();
            start.merge(&position);
            let start = start.positions().into_iter().map(|(run, next)| (self.scoped(run), next));
            self.events.begin_import(start.collect(), feed.evicted_keys);
        }

        let logged_runs = feeds.iter().flat_map(|(_, feed)| self.scoped_runs(&feed.end));
        self.begin_replays(replays, &Vec::from_iter(BTreeSet::from_iter(logged_runs)));
        checkpoint.next_epoch(self.id, Some(source));
        self.update_progress(|stored, stored_position| {
            *stored = checkpoint;
            *stored_position = position;
        });

        self.has_taken_over.store(true, Ordering::Relaxed);
        // A successor must know which exporter to ask about the events in flight.
        self.commit().await;
        Ok(Some(source))
    }

    /// The exporter whose log lacks the fewest events, with their number and the state of that log.
    fn best_exporter<'f>(
        &self,
        feeds: &'f [(NodeId, FeedState)],
        checkpoint: &Checkpoint,
        position: &EventCursor,
        replays: &Replays,
    ) -> Option<(u64, NodeId, &'f FeedState)> {
        let losses = feeds.iter().map(|(node, feed)| {
            let runs = self.scoped_runs(&feed.end);
            let unlogged =
                |Replay { events, .. }: &Replay| events.count() - events.with_runs(&runs).count();
            let missed = checkpoint.missed_events_in(position, feed);
            let loss = replays.values().map(unlogged).fold(missed, u64::saturating_add);
            (loss, *node, feed)
        });

        // The reader's id is random, so ties spread the importing clusters over the exporters.
        let tie_breaker = |node: &NodeId| node.as_bytes()[0] ^ self.id as u8;
        losses.min_by_key(|(loss, node, _)| (*loss, tie_breaker(node)))
    }

    /// Determines what each group lacks of the events that earlier readers have published.
    ///
    /// A predecessor that has stopped has recorded that exactly. After a crash, the groups' workers
    /// are asked what they have, and their replies may advance `checkpoint.published`.
    async fn plan_replays(
        &self,
        checkpoint: &mut Checkpoint,
        predecessor: &Predecessor,
        feeds: &[(NodeId, FeedState)],
    ) -> Replays {
        let mut backlogs = checkpoint.groups.backlogs.clone();
        let since = match predecessor {
            Predecessor::Stopped => {
                return backlogs
                    .into_iter()
                    .map(|(name, backlog)| {
                        (name, Replay { events: backlog.events, lost: backlog.omitted })
                    })
                    .collect();
            }
            Predecessor::Lost { since } => since,
        };

        // Include the local groups that the checkpoint does not list.
        for name in self.events.group_backlogs(&[]).into_keys() {
            backlogs.entry(name).or_default();
        }

        let mut known = checkpoint.published.clone();
        feeds.iter().for_each(|(_, feed)| known.merge(&feed.end));
        let runs = self.scoped_runs(&known);
        let asked =
            Vec::from_iter(backlogs.keys().map(|name| self.events.ask_workers(name, &runs)));
        let replies = join_all(asked).await;

        // An event that a worker has received was published, even if the checkpoint is too old to
        // say so. That happens if the predecessor could reach none of the bridges that have
        // replied. Workers name scoped runs, which `originals` maps back.
        let originals = BTreeMap::from_iter(runs.iter().zip(known.positions()));
        for (run, range) in
            replies.iter().flat_map(|reply| reply.accepted.ranges().chain(reply.forgotten.ranges()))
        {
            if let Some((run, _)) = originals.get(&run) {
                checkpoint.published.advance(*run, range.end);
            }
        }

        // A group may lack its recorded backlog and everything that was published after `since`.
        // `resolve` removes what its workers have, and what is unsafe to repeat.
        let mut replays = Replays::new();
        for ((name, mut backlog), replies) in backlogs.into_iter().zip(replies) {
            for (run, end) in checkpoint.published.positions() {
                backlog.events.insert(self.scoped(run), since.get(run).unwrap_or(1)..end);
            }
            let lost = groups::resolve(&mut backlog, &replies, checkpoint.has_groups());
            let lost = lost.saturating_add(backlog.omitted);
            replays.insert(name, Replay { events: backlog.events, lost });
        }
        replays
    }

    /// The position of the receiver that is furthest behind.
    fn replay_start(&self, delivered: &EventCursor, replays: &Replays) -> EventCursor {
        let start = |(run, next)| {
            let firsts =
                replays.values().filter_map(|replay| replay.events.first(self.scoped(run)));
            (run, firsts.fold(next, u64::min))
        };
        delivered.positions().into_iter().map(start).collect()
    }

    /// Opens the queues of the groups, and counts the events that they will not get.
    fn begin_replays(&self, replays: Replays, logged_runs: &[u64]) {
        let mut remaining = BTreeMap::new();
        for (group, Replay { events, lost }) in replays {
            let logged = events.with_runs(logged_runs);
            self.events.open_group(&group);
            let lost = lost.saturating_add(events.count() - logged.count());
            self.events.report_group_loss(Some(&group), lost);
            if logged.count() > 0 {
                remaining.insert(group, logged);
            }
        }
        *self.replays.lock() = remaining;
    }

    /// Ends the reading, and records the last checkpoint.
    pub(super) async fn hand_over(&self) {
        let reader = self.import.state.lock().checkpoint.as_ref().map(|last| last.reader.id);
        if reader != Some(self.id) {
            // Another bridge has taken this one for crashed, and its checkpoint is the later one.
            self.has_taken_over.store(false, Ordering::Relaxed);
            return self.events.end_import();
        }

        let confirmed = timeout(HANDOVER_TIMEOUT, self.confirm_delivery());
        let (confirmed, withdrawn) = join(confirmed, self.withdraw_backlogs()).await;
        confirmed.discard("the successor replays the rest");

        self.events.end_import();
        self.has_taken_over.store(false, Ordering::Relaxed);
        self.update_progress(|checkpoint, _| checkpoint.next_epoch(self.id, None));
        self.record_groups(withdrawn);
    }

    /// Removes from the groups' queues the events that no worker has begun and that a successor can
    /// replay from a log, and returns them by group. This bridge still dispatches the rest, until
    /// its grace period ends.
    async fn withdraw_backlogs(&self) -> BTreeMap<String, GroupBacklog> {
        let mut backlogs = self.group_backlogs();
        // The runs that do not fit into a checkpoint stay here.
        groups::truncate(&mut backlogs);
        // This leaves an empty backlog for each group, which collects the withdrawn events below.
        let unsettled =
            Vec::from_iter(backlogs.values_mut().map(|backlog| std::mem::take(backlog).events));

        let exporters = self.import.exporters.borrow().clone();
        if unsettled.iter().all(|set| set.count() == 0) || !self.has_replica() {
            return backlogs;
        }

        let loaded = timeout(HANDOVER_TIMEOUT / 2, self.load_feed_states(&exporters)).await;
        // A log that does not reply is not known to lack anything.
        let (feeds, _) = loaded.unwrap_or_default();
        let firsts = feeds.iter().flat_map(|(_, feed)| feed.first.positions());
        let firsts = Vec::from_iter(firsts.map(|(run, first)| (self.scoped(run), first)));
        // A run can be replayed if some log starts at or before the run's first unsettled event.
        let logged_runs = |events: &EventSet| -> BTreeSet<u64> {
            if feeds.is_empty() {
                return events.ranges().map(|(run, _)| run).collect();
            }
            let logged = firsts.iter().filter(|(run, first)| events.first(*run) >= Some(*first));
            logged.map(|(run, _)| *run).collect()
        };
        let runs = Vec::from_iter(unsettled.iter().map(logged_runs));

        let deadline = Instant::now() + HANDOVER_TIMEOUT;
        loop {
            for ((group, backlog), runs) in backlogs.iter_mut().zip(&runs) {
                backlog.events.merge(&self.events.withdraw(group, runs));
            }
            let is_settled = self.group_backlogs().values().all(|left| left.events.count() == 0);
            if is_settled || Instant::now() >= deadline {
                return backlogs;
            }
            sleep(WITHDRAW_INTERVAL).await;
        }
    }

    /// Stops the readers of the other bridges and merges their checkpoints. Returns the ids of the
    /// bridges whose progress is known exactly.
    async fn release_siblings(&self) -> Vec<u64> {
        let Import { event, cluster, state, .. } = &*self.import;
        let release =
            |node| self.importer.release(event.clone(), cluster.clone()).to(node).no_wait();
        let siblings = self.bridge.siblings(IMPORTER, "store").into_iter();
        let replies = join_all(siblings.map(|node| release(node).into_future())).await;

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
    pub(super) async fn load_feed_states(
        &self,
        exporters: &[Exporter],
    ) -> (Vec<(NodeId, FeedState)>, Option<String>) {
        let baseline_age = {
            let state = self.import.state.lock();
            let has_baseline = state.checkpoint.as_ref().is_some_and(|last| last.has_baseline);
            (!has_baseline).then(|| state.baseline_time.elapsed())
        };

        let load = async |node| (node, self.feed.load(baseline_age).to(node).no_wait().await);
        let responsive = exporters.iter().filter(|peer| peer.is_responsive);
        let mut feeds = Vec::new();
        let mut error = None;
        for (node, reply) in join_all(Vec::from_iter(responsive.map(|e| load(e.node)))).await {
            match reply {
                Ok(feed) => feeds.push((node, feed)),
                Err(reason) => error = Some(reason.to_string()),
            }
        }
        (feeds, error)
    }
}

/// Starts a first import at the exporters' baselines, which are the ends of their logs at the time
/// from which the bridge wants events. A run that already has a position keeps it.
fn start_at_baseline(
    checkpoint: &mut Checkpoint,
    position: &mut EventCursor,
    feeds: &[(NodeId, FeedState)],
) {
    let baselines = feeds.iter().flat_map(|(_, feed)| feed.baseline.positions());
    let baseline =
        EventCursor::from_iter(baselines.filter(|(run, _)| position.get(*run).is_none()));
    position.merge(&baseline);
    checkpoint.delivered.merge(&baseline);
    checkpoint.published.merge(&baseline);
    checkpoint.has_baseline = true;
}
