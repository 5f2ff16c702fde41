//! Reads the log of one exporter, and changes to another log that has more.
//!
//! Guarantee: the reader skips an event only if no responsive log has it, and finds an event that
//! only another log has within two [`POLL_INTERVAL`]s.
//!
//! This is the main loop of a `Reader`, on the importing bridge. An exporter is a bridge of the
//! remote cluster, the source is the exporter being read, and a filler is another exporter whose
//! log may have the events of a gap in the source's log.

use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::future::join_all;
use nebula::extend::util::Discard as _;
use nebula::nodes::NodeId;
use tokio::time::{Instant, sleep};

use super::contract::FeedState;
use super::import::Exporter;
use super::log::Item;
use super::other_logs::{KnownGaps, LogEnds};
use super::reader::Reader;
use super::takeover::GRACE_POLL_INTERVAL;

/// How often the ends of the other logs are polled. It is also the time for which the source may lag
/// behind them, because an event does not reach all logs simultaneously.
const POLL_INTERVAL: Duration = Duration::from_secs(2);

impl Reader {
    /// Republishes the events of whichever exporter has them, starting with `source`.
    pub(super) async fn read_exporters(&self, mut source: NodeId) {
        let mut gaps = KnownGaps::default();
        loop {
            // `Ok(Some(_))` names the log to change to. `Ok(None)` means that the source must be
            // chosen afresh.
            let next = tokio::select! {
                result = self.read_from(source, &mut gaps) => result.map(Some),
                node = self.wait_for_log_ahead(source) => Ok(Some(node)),
                () = self.wait_for_better_exporter(source) => Ok(None),
            };

            source = match next {
                Ok(Some(node)) => {
                    self.change_source(node).await;
                    node
                }
                Ok(None) => self.connect_with_retries().await,
                Err(reason) => {
                    self.back_off(&reason).await;
                    self.connect_with_retries().await
                }
            };
        }
    }

    /// Records `node` as the source in the checkpoint, and replicates that.
    async fn change_source(&self, node: NodeId) {
        self.update_progress(|checkpoint, _| checkpoint.next_epoch(self.id, Some(node)));
        // A successor must know which exporter to ask about the events in flight.
        self.commit().await;
    }

    /// Reads until another log may fill a gap, and returns its exporter.
    async fn read_from(&self, source: NodeId, gaps: &mut KnownGaps) -> Result<NodeId, String> {
        // Each round seeks to the reader's position, and then fetches page after page.
        loop {
            self.record_groups(self.group_backlogs());
            let (checkpoint, position) =
                self.update_progress(|checkpoint, position| (checkpoint.clone(), position.clone()));
            let epoch = checkpoint.reader.epoch;
            let needs_retained = !self.has_republished_retained.load(Ordering::Relaxed);
            let seek = self.feed.seek(checkpoint, position, needs_retained);
            let mut next = Some(seek.to(source).no_wait().await.map_err(to_string)?);

            let mut is_first_page = true;
            // `None` means that the log has evicted the offset, so the reader must seek again.
            while let Some(page) = next {
                let filler = self.apply_page(source, page.items, gaps).await?;
                // A page that is cut short may have skipped events without their retained ones.
                self.has_republished_retained.store(filler.is_none(), Ordering::Relaxed);
                if let Some(filler) = filler {
                    return Ok(filler);
                }
                // After progress, all logs may be tried again. The first page does not count as
                // progress, because it may have no entries.
                if !is_first_page {
                    *gaps = KnownGaps::default();
                }
                is_first_page = false;

                let fetch = self.feed.fetch(epoch, page.next).to(source).no_wait();
                next = fetch.await.map_err(to_string)?;
                self.consecutive_failures.store(0, Ordering::Relaxed);
            }
        }
    }

    /// Applies the items up to the first gap that another log may fill, and returns that log's
    /// exporter. Returns `None` if all items were applied.
    async fn apply_page(
        &self,
        source: NodeId,
        items: Vec<Item>,
        gaps: &mut KnownGaps,
    ) -> Result<Option<NodeId>, String> {
        let mut other_feeds = None;
        for item in items {
            while let Some((run, missing)) = self.gap_before(&item) {
                let feeds = match other_feeds.take() {
                    Some(feeds) => feeds,
                    None => self.load_other_feeds(source).await,
                };
                if let Some(filler) = gaps.find_filler(source, run, missing, &feeds) {
                    return Ok(Some(filler));
                }

                // No log has the events. Until the deadline, an exporter that has them may still
                // return from an outage. After it, `apply` reports them as lost, and the later gaps
                // of this page reuse the loaded states.
                if *self.grace_deadline.lock() <= Instant::now() {
                    other_feeds = Some(feeds);
                    break;
                }
                sleep(GRACE_POLL_INTERVAL).await;
            }
            self.apply(item).await?;
        }
        Ok(None)
    }

    async fn load_other_feeds(&self, source: NodeId) -> Vec<(NodeId, FeedState)> {
        let mut others = self.import.exporters.borrow().clone();
        others.retain(|exporter| exporter.node != source);
        let (feeds, _error) = self.load_feed_states(&others).await;
        feeds
    }

    /// Resolves when another log has had events for one interval that the log of `source` lacks.
    async fn wait_for_log_ahead(&self, source: NodeId) -> NodeId {
        let mut ends = LogEnds::default();
        loop {
            sleep(POLL_INTERVAL).await;
            let exporters = self.import.exporters.borrow().clone();
            let (own, others): (Vec<_>, Vec<_>) = (exporters.into_iter())
                .filter(|exporter| exporter.is_responsive)
                .map(|exporter| exporter.node)
                .partition(|node| *node == source);
            ends.retain(|node| own.contains(&node) || others.contains(&node));

            // `ends` has the other logs as of the previous round. If one is ahead, the reader may
            // merely be slow, so compare with the current end of the source's log.
            let ahead =
                |ends: &LogEnds| ends.furthest_ahead(source, &self.import.state.lock().position);
            if ahead(&ends).is_some() {
                self.poll_ends(&own, &mut ends).await;
                if let Some(node) = ahead(&ends) {
                    return node;
                }
            }
            self.poll_ends(&others, &mut ends).await;
        }
    }

    async fn poll_ends(&self, exporters: &[NodeId], ends: &mut LogEnds) {
        let poll = |node: &NodeId| self.feed.end(ends.offset(*node)).to(*node).no_wait();
        let polls = Vec::from_iter(exporters.iter().map(|node| poll(node).into_future()));
        for (node, reply) in exporters.iter().zip(join_all(polls).await) {
            // An unreachable bridge is reported by the checks of the outer realm.
            ends.update(*node, reply.ok());
        }
    }

    /// Resolves when another exporter responds and `source` does not.
    async fn wait_for_better_exporter(&self, source: NodeId) {
        let has_better = |exporters: &Vec<Exporter>| {
            let responsive = || exporters.iter().filter(|exporter| exporter.is_responsive);
            responsive().next().is_some() && responsive().all(|exporter| exporter.node != source)
        };
        let mut exporters = self.import.exporters.subscribe();
        exporters.wait_for(has_better).await.discard("the sender outlives this wait");
    }
}

fn to_string(error: impl ToString) -> String {
    error.to_string()
}
