//! Copies the logs and checkpoints of a running exporter to a new one of the same cluster.
//!
//! Otherwise, a rolling restart during an outage would lose the events that no cluster has read.
//! The new bridge subscribes first and copies afterwards, so that the two parts overlap.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use nebula::extend::Access;
use nebula::extend::NodeExt as _;
use nebula::nodes::NodeId;
use nebula::trust::access::Permission;
use nebula::{CallError, Context, Node};
use tokio::time::{Instant, sleep};

use super::checkpoint::Checkpoint;
use super::contract::{Exporter, ExporterClient};
use super::export::{Feed, MAX_PAGE_BYTES};
use super::log::{Log, LogChunk, LogOffset};
use crate::state::BridgeState;

/// How long a new bridge copies one event before it starts without the copy.
const COPY_TIMEOUT: Duration = Duration::from_secs(10);
/// How long the other bridge may lag behind the start of this one's subscription.
const OVERLAP_TIMEOUT: Duration = Duration::from_secs(1);
const OVERLAP_POLL_INTERVAL: Duration = Duration::from_millis(50);
const CHECKPOINTS_PER_CALL: usize = 8;

pub(super) struct ExporterService {
    pub(super) access: Access,
    /// By event.
    pub(super) feeds: BTreeMap<String, Arc<Feed>>,
}

impl ExporterService {
    /// The feed of an event, if the caller may subscribe to it. The permission to act as a bridge
    /// is not enough to read the events that other bridges export.
    fn granted_feed(&self, cx: &Context, event: &str) -> Option<&Feed> {
        let feed = self.feeds.get(event)?;
        self.access.authorize(cx.caller()?.id, Permission::Subscribe(event)).ok()?;
        Some(feed)
    }
}

impl Exporter for ExporterService {
    async fn read(&self, cx: &Context, from: Option<LogOffset>, event: String) -> Option<LogChunk> {
        Some(self.granted_feed(cx, &event)?.log.lock().chunk(from, MAX_PAGE_BYTES, Instant::now()))
    }

    async fn checkpoints(
        &self,
        cx: &Context,
        event: String,
        after: String,
    ) -> Vec<(String, Checkpoint, Duration)> {
        let feed = self.granted_feed(cx, &event);
        feed.map(|feed| feed.checkpoints(&after, CHECKPOINTS_PER_CALL)).unwrap_or_default()
    }
}

/// Fills a feed that is not served yet from the first responsive bridge that has the event.
pub(super) async fn fill(bridge: &BridgeState, event: &str, feed: &Feed) {
    let inner = &bridge.inner;
    let mut siblings = bridge.siblings("nebula.imports.logs", "read");
    siblings.retain(|node| !inner.membership().is_suspect(node));
    let deadline = Instant::now() + COPY_TIMEOUT;
    for sibling in siblings {
        let copied = tokio::time::timeout_at(deadline, copy(inner, sibling, event, feed)).await;
        let error = match copied {
            Ok(Ok(true)) => return,
            Ok(Ok(false)) => continue,
            Ok(Err(error)) => error.to_string(),
            Err(elapsed) => elapsed.to_string(),
        };
        tracing::warn!(
            target: "nebula_federation::events",
            event,
            error,
            "cannot copy the event log of another bridge"
        );
    }
}

/// Copies the log and then the checkpoints of one event from the bridge `from` into `feed`.
///
/// Returns `false` if the other bridge does not export the event. A partial log is dropped, because
/// readers would take its gap for a loss.
async fn copy(inner: &Node, from: NodeId, event: &str, feed: &Feed) -> Result<bool, CallError> {
    let client = ExporterClient::new(inner);

    // Read chunks until the copy reaches the first live events in `feed`. The other bridge may not
    // have received those yet, so the end of its log is polled for a short time.
    let mut log = Log::new(super::random_id());
    let mut offset = None;
    let mut overlap_deadline = None;
    let evicted_keys = loop {
        let read = client.read(offset, event.to_owned()).to(from).no_wait();
        let Some(chunk) = read.await? else { return Ok(false) };
        let LogChunk { next, is_last, evicted_keys, .. } = chunk;
        offset = Some(next);
        log.extend(chunk, Instant::now());
        if is_last {
            let overlaps = feed.log.lock().start_cursor().ahead_of(&log.end_cursor()).is_empty();
            let deadline = *overlap_deadline.get_or_insert(Instant::now() + OVERLAP_TIMEOUT);
            if overlaps || deadline <= Instant::now() {
                break evicted_keys;
            }
            sleep(OVERLAP_POLL_INTERVAL).await;
        }
    };
    log.raise_evicted_keys(evicted_keys);
    feed.log.lock().prepend(log);

    // The checkpoints come in pages, sorted by cluster.
    let mut after = String::new();
    loop {
        let page = client.checkpoints(event.to_owned(), after).to(from).no_wait().await?;
        let Some((last, ..)) = page.last() else { return Ok(true) };
        after = last.clone();
        page.iter().for_each(|(cluster, checkpoint, age)| feed.adopt(cluster, checkpoint, *age));
    }
}
