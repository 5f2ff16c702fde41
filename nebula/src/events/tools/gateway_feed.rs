//! The events of a gateway: a [feed](super::feed), with taps where that is impossible.
//!
//! A feed is a subscription by event name, for which publishers keep a queue. A tap only copies
//! events while it is connected and keeps up. Either writes to the channel that the gateway reads.

use tokio::sync::mpsc;

use super::feed::{FeedItem, missed_item, subscribe};
use super::watch::{EventWatch, TapItem, WatchedEvent, log_denial};
use crate::node::Node;
use crate::node::report::WantedEvents;
use crate::node::support::spawn;
use crate::serve::instance::ServiceError;

/// The batches that wait for the reader. Further events stay in the publishers' queues.
const BUFFERED_BATCHES: usize = 4;

/// A subscription to all events with one name, as JSON. Dropping it unsubscribes.
pub type EventFeed = mpsc::Receiver<Vec<FeedItem>>;

/// Starts a feed, which closes when the node stops.
///
/// The publishers are tapped instead if the node cannot serve.
pub fn event_feed(node: &Node, name: &str) -> EventFeed {
    let (items, feed) = mpsc::channel(BUFFERED_BATCHES);
    spawn(node, run(node.clone(), name.to_owned(), items));
    feed
}

/// Runs the feed's service until the reader or the node is gone.
async fn run(node: Node, name: String, items: mpsc::Sender<Vec<FeedItem>>) {
    let service = match subscribe(&node, &name, &items).await {
        Ok(service) => service,
        Err(ServiceError::NodeStopped | ServiceError::Denied(_)) => return,
        Err(error) => {
            tracing::warn!(
                target: "nebula::diagnostics::event_watch",
                event = name,
                %error,
                "cannot subscribe to events; tapping them instead, which may lose some"
            );
            return forward_taps(&node, name, &items).await;
        }
    };

    // The service writes to `items` itself. A watch of a constant ends when the node stops.
    if items.send(vec![FeedItem::Subscribed]).await.is_ok() {
        let mut running = node.cluster().watch(|_| ());
        tokio::select! {
            () = async { while running.changed().await.is_some() {} } => {}
            () = items.closed() => {}
        }
    }

    drop(items);
    if !node.has_stopped()
        && let Err(error) = service.stop().await
    {
        tracing::debug!(target: "nebula::diagnostics::event_watch", %error, "cannot stop feed");
    }
}

/// Taps all publishers until the reader or the node is gone.
async fn forward_taps(node: &Node, name: String, items: &mpsc::Sender<Vec<FeedItem>>) {
    let filter = WantedEvents { name, key: None, replays_retained: true };
    let EventWatch(mut taps) = EventWatch::new(node, filter);

    let mut next = Some(vec![FeedItem::Subscribed]);
    while let Some(batch) = next
        && items.send(batch).await.is_ok()
    {
        next = tokio::select! {
            tapped = taps.recv() => tapped.map(to_items),
            () = items.closed() => None,
        };
    }
}

/// Converts an item of a tap. A gap or a denial becomes a loss of unknown size.
fn to_items(tapped: TapItem) -> Vec<FeedItem> {
    if let TapItem::Denied(error) = &tapped {
        log_denial(error);
    }
    let TapItem::Event(WatchedEvent { key, json, published, missed, .. }) = tapped else {
        return vec![FeedItem::Missed { key: None, count: None }];
    };
    // A tap starts with the retained events and does not mark them, so any event may be one.
    let event = FeedItem::Event { key: Some(key.to_string()), json, published, is_replay: true };
    missed_item(missed).into_iter().chain([event]).collect()
}
