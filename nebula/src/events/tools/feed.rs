//! The receiving side of a [feed](super::logic::feeds): a gateway's subscription to all events with
//! one name, without their Rust type.
//!
//! The gateway runs one service per feed, whose metadata has the event name and a random feed id.
//! Publishers find it in the directory, and send it batches as to any subscriber, with the feed id
//! as their type key. The service orders the batches, counts the gaps, converts the events to JSON,
//! and passes them to the reader through a channel.

use std::collections::BTreeMap;
use std::time::{Duration, SystemTime};

use bytes::Bytes;
use futures_util::future::join_all;
use macula::identity::NodeId;
use macula::trust::FEED_EVENT_METADATA;
use nebula_util::sync::Mutex;
use tokio::sync::mpsc;

use super::json::to_json;
use super::logic::feeds::FEED_PREFIX;
use crate::contract::context::Context;
use crate::contract::wire_keys::FEED_ID_METADATA;
use crate::events::contract::{BatchReply, EventReceiver, EventSourceClient};
use crate::events::imports::logic::positions::{ImportPosition, SenderLosses};
use crate::events::subscribing::announce::{PUBLISHER, broadcast_record};
use crate::events::subscribing::logic::sequence::{BatchSequencer, OrderedBatch};
use crate::events::subscribing::subscribe::ANNOUNCE_TIMEOUT;
use crate::events::wire::batch::{BatchHeader, EventBatch};
use crate::events::wire::frames;
use crate::events::wire::frames::{EventFrame, loss_marker_count};
use crate::node::Node;
use crate::serve::instance::{Service, ServiceError, ServiceHandle};

/// The number of sessions at which those of departed publishers are forgotten.
const MAX_SESSIONS: usize = 8192;

/// An item of an [`EventFeed`](crate::extend::events::EventFeed). Keys and events are JSON.
#[derive(Clone, Debug, Eq, PartialEq)]
pub enum FeedItem {
    /// The publishers know of the feed, and the preceding items include their retained events.
    Subscribed,
    /// An event.
    Event {
        /// The key, if the type has one.
        key: Option<String>,
        /// The value.
        json: String,
        /// Set if the type has `keep_last`.
        published: Option<SystemTime>,
        /// Whether this may be a retained event, which the reader has seen or seen replaced.
        is_replay: bool,
    },
    /// Events were lost.
    Missed {
        /// Their key, if known.
        key: Option<String>,
        /// Their number, if known.
        count: Option<u64>,
    },
}

/// Starts a feed of the events with this name, and waits briefly until the publishers know of it.
pub(crate) async fn subscribe(
    node: &Node,
    event: &str,
    items: &mpsc::Sender<Vec<FeedItem>>,
) -> Result<ServiceHandle, ServiceError> {
    let id = rand::random();

    // Takes the lowest free index instead of a unique name, because each service name stays
    // allocated on all publishers.
    let mut index = 0_u32;
    let service = loop {
        let sessions = Mutex::default();
        let feed = FeedService { id, node: node.clone(), items: items.downgrade(), sessions };
        let feed = Service::new(feed).name(format!("{FEED_PREFIX}{index}"));
        let feed =
            feed.metadata(FEED_EVENT_METADATA, event).metadata(FEED_ID_METADATA, format!("{id:x}"));
        match node.serve(feed).await {
            Err(ServiceError::NameTaken(_)) => index += 1,
            served => break served?,
        }
    };

    broadcast_record(node).await;
    let client = EventSourceClient::new(node);
    let open = async |publisher: NodeId| {
        let call = client.open_feed(id).to(publisher).no_wait().timeout(ANNOUNCE_TIMEOUT);
        if let Err(error) = call.await {
            // The publisher finds the feed in the directory later, which reports the gap.
            tracing::debug!(target: "nebula::pubsub::announce", %error, "cannot announce feed");
        }
    };
    let publishers = node.cluster().instances(PUBLISHER);
    join_all(publishers.into_iter().map(|publisher| open(publisher.node))).await;
    Ok(service)
}

struct FeedService {
    id: u64,
    node: Node,
    /// Weak, so that the service does not keep the reader's channel open.
    items: mpsc::WeakSender<Vec<FeedItem>>,
    sessions: Mutex<Sessions>,
}

#[derive(Default)]
struct Sessions {
    /// By publisher and run. Each version of the event type has its own run.
    sequencers: BTreeMap<(NodeId, u64), (BatchSequencer, SenderLosses)>,
    import_position: ImportPosition,
}

impl EventReceiver for FeedService {
    async fn subscribed_for(&self, _cx: &Context, _run: u64) -> Option<u64> {
        None
    }

    async fn deliver(
        &self,
        cx: &Context,
        head: BatchHeader,
        events: Bytes,
        _confirmed: u64,
    ) -> (BatchReply, Vec<u64>) {
        let Some(caller) = cx.caller() else { return (BatchReply::Reopen, Vec::new()) };
        let next = self.accept(caller.id, EventBatch { head, events }).await;
        (next.map_or(BatchReply::Reopen, BatchReply::Next), Vec::new())
    }
}

impl FeedService {
    /// Returns the next expected sequence number, or `None` if the batch is rejected.
    async fn accept(&self, publisher: NodeId, batch: EventBatch) -> Option<u64> {
        // An earlier feed with this service name may have had other events.
        let items = self.items.upgrade().filter(|_| batch.head.type_key == Some(self.id))?;
        // Reserved first, so that a cancelled call cannot lose an accepted batch.
        let permit = items.reserve().await.ok()?;

        let mut sessions = self.sessions.lock();
        let session = (publisher, batch.head.run);
        let sequencers = &mut sessions.sequencers;
        // At the limit, forget the departed publishers and the other runs of this one.
        if sequencers.len() >= MAX_SESSIONS && !sequencers.contains_key(&session) {
            let view = self.node.mesh().view();
            sequencers.retain(|(id, _), _| *id != publisher && view.node(id).is_some());
        }

        let (next, accepted) = sessions.accept(session, &batch)?;
        permit.send(accepted);
        Some(next)
    }
}

impl Sessions {
    /// Returns the next expected sequence number, and the items of the batches that are now in
    /// order. `None` if the publisher must reopen the session.
    fn accept(&mut self, id: (NodeId, u64), batch: &EventBatch) -> Option<(u64, Vec<FeedItem>)> {
        let (sequencer, losses) = self.sequencers.entry(id).or_default();
        let initial_session_start = batch.head.opened.filter(|_| sequencer.next() == 0);
        let ordered = sequencer.accept(batch.clone()).ok()?;
        let next = sequencer.next();

        // A publisher that started during a partition has published without knowing of the feed.
        // So the events before its first session are missed, except for the retained ones in this
        // batch. Sequence numbers start at 1.
        let mut unseen = initial_session_start
            .map_or(0, |start| start.saturating_sub(1 + batch.count(0..start)));

        let mut items = Vec::new();
        let position = &mut self.import_position;
        for OrderedBatch { missed, batch, first_new_seq } in &ordered {
            let skipped = missed.saturating_add(std::mem::take(&mut unseen));
            let Some((mut frames, positions)) = frames::read_with_positions(&batch.events) else {
                // The batch is malformed, so its own events are a loss of unknown size.
                items.extend(missed_item(skipped.saturating_add(batch.head.lost)));
                items.push(FeedItem::Missed { key: None, count: None });
                continue;
            };
            frames.retain(|frame| frame.seq >= *first_new_seq);

            // The markers among the frames report their own losses.
            let markers = frames.iter().filter_map(loss_marker_count);
            let lost = markers.fold(batch.head.lost, u64::saturating_add);
            let missed = position.count_missed(&frames, positions, skipped, lost, losses);
            items.extend(missed_item(missed.saturating_add(batch.head.lost)));

            // `is_new` records each imported event, and rejects those that a bridge has replayed.
            let new = frames.iter().filter(|frame| position.is_new(frame));
            items.extend(new.map(|frame| to_feed_item(frame, batch.head.opened)));
        }
        Some((next, items))
    }
}

/// Reports lost events of unknown keys, if there are any.
pub(crate) fn missed_item(count: u64) -> Option<FeedItem> {
    (count > 0).then_some(FeedItem::Missed { key: None, count: Some(count) })
}

/// Converts a frame to an event, or to a loss if it is a loss marker or has an unreadable body.
/// `session_start` is set for the first batch of a session, which carries the retained events.
fn to_feed_item(frame: &EventFrame<'_>, session_start: Option<u64>) -> FeedItem {
    let key = to_json(frame.key).ok();
    if let count @ Some(_) = loss_marker_count(frame) {
        return FeedItem::Missed { key, count };
    }
    let Ok(json) = to_json(frame.body) else { return FeedItem::Missed { key, count: Some(1) } };
    let published = SystemTime::UNIX_EPOCH.checked_add(Duration::from_nanos(frame.time));
    let is_replay = session_start.is_some_and(|start| frame.seq < start)
        || frame.origin.is_some_and(|origin| origin.is_retained);
    FeedItem::Event { key, json, published: published.filter(|_| frame.time > 0), is_replay }
}
