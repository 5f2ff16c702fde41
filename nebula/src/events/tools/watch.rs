//! Taps the events that all nodes publish.
//!
//! A *tap* is a stream of copies of one publisher's events: see `tap.rs`. `tap_publishers` follows
//! the directory, and runs one `tap_publisher` task per publisher, which it restarts when the
//! stream ends. All tasks write to one channel, which `EventWatch` reads.

use std::collections::BTreeSet;
use std::time::{Duration, SystemTime};

use futures_util::{FutureExt as _, StreamExt as _};
use macula::trust::access::Permission;
use nebula_util::discard::Discard as _;
use serde_json::Value;
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use super::json::json;
use super::tap::events_of;
use crate::call::error::CallError;
use crate::call::reply::NodeRef;
use crate::diagnostics::contract::NodeDiagnosticsClient;
use crate::events::subscribing::announce::PUBLISHER;
use crate::node::Node;
use crate::node::cluster::Diagnostics;
use crate::node::report::{TimedEvent, WantedEvents};
use crate::node::support::node_of;

/// Events buffered for a slow reader. When the buffer is full, publishers drop the reader's copies.
const BUFFERED_EVENTS: usize = 256;
/// Delay before resubscribing to a node that has closed its stream.
const RESUBSCRIBE_DELAY: Duration = Duration::from_secs(1);

/// An event that some node has published.
#[derive(Clone, Debug, PartialEq)]
#[non_exhaustive]
pub struct WatchedEvent {
    /// The name of the node.
    pub publisher: String,
    /// The key as JSON; `null` if events of this type have none.
    pub key: Value,
    /// The event as JSON. Integers of more than 64 bits are rounded.
    pub value: Value,
    /// The event as a JSON string, without rounding.
    pub json: String,
    /// The publication time, if the type [retains](crate::pubsub::EventInfo::keep_last) the last
    /// event of each key.
    pub published: Option<SystemTime>,
    /// Number of this publisher's preceding events that were dropped because the reader lagged.
    pub missed: u64,
}

/// Copies of the events of one type: see [`Diagnostics::watch_events`](crate::extend::diagnostics::Diagnostics::watch_events).
#[derive(Debug)]
pub struct EventWatch(pub(crate) mpsc::Receiver<TapItem>);

#[derive(Debug)]
pub(crate) enum TapItem {
    Event(WatchedEvent),
    /// A publisher was not tapped for some time.
    Gap,
    /// A publisher has started to deny the tap.
    Denied(CallError),
}

impl Diagnostics<'_> {
    /// Taps the events of this name that other nodes publish from now on, as JSON.
    ///
    /// A tap is not a subscription: publishers neither wait for it nor count it, and a slow reader
    /// misses events. `key` filters by event key, and may be a [pattern](crate::pubsub::Pattern)
    /// for string keys. Requires the `json` feature.
    ///
    /// ```no_run
    /// # use nebula::extend::NodeExt as _;
    /// # async fn example(node: &nebula::Node) {
    /// let mut messages = node.diagnostics().watch_events("Message", Some("lobby"));
    /// while let Some(message) = messages.next().await {
    ///     println!("{}: {}", message.publisher, message.value);
    /// }
    /// # }
    /// ```
    pub fn watch_events(self, name: impl Into<String>, key: Option<&str>) -> EventWatch {
        let (name, key) = (name.into(), key.map(str::to_owned));
        EventWatch::new(self.0, WantedEvents { name, key, replays_retained: false })
    }

    /// Like [`watch_events`](Self::watch_events) for all keys, but starts with the last event of
    /// each key if the type [retains](crate::pubsub::EventInfo::keep_last) them.
    ///
    /// If several nodes have published under a key, each sends its last event, in any order.
    #[cfg(feature = "testing")]
    pub fn watch_last_events(self, name: impl Into<String>) -> EventWatch {
        let wanted = WantedEvents { name: name.into(), key: None, replays_retained: true };
        EventWatch::new(self.0, wanted)
    }
}

impl EventWatch {
    pub(crate) fn new(node: &Node, filter: WantedEvents) -> Self {
        let (sender, receiver) = mpsc::channel(BUFFERED_EVENTS);
        node.runtime().spawn(tap_publishers(node.clone(), filter, sender).boxed());
        Self(receiver)
    }

    /// Returns the next event, or `None` once the node has stopped. This method is cancel safe.
    ///
    /// A denial is only logged; [`try_next`](Self::try_next) returns it.
    pub async fn next(&mut self) -> Option<WatchedEvent> {
        loop {
            match self.try_next().await {
                Ok(event) => return event,
                Err(error) => log_denial(&error),
            }
        }
    }

    /// Like [`next`](Self::next), but reports denials. This method is cancel safe.
    ///
    /// ```no_run
    /// # use nebula::extend::NodeExt as _;
    /// # async fn example(node: &nebula::Node) -> nebula::Result<()> {
    /// let mut sales = node.diagnostics().watch_events("Sold", None);
    /// while let Some(sale) = sales.try_next().await? {
    ///     println!("{}", sale.value);
    /// }
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    ///
    /// Returns [`CallError::Denied`] once for each publisher whose [policy](crate::guide::policy)
    /// starts to deny the tap. The watch stays usable, and retries that publisher every second.
    pub async fn try_next(&mut self) -> Result<Option<WatchedEvent>, CallError> {
        loop {
            match self.0.recv().await {
                Some(TapItem::Event(event)) => return Ok(Some(event)),
                Some(TapItem::Denied(error)) => return Err(error),
                Some(TapItem::Gap) => {}
                None => return Ok(None),
            }
        }
    }
}

pub(crate) fn log_denial(error: &CallError) {
    tracing::warn!(target: "nebula::diagnostics::event_watch", %error, "tap of events denied");
}

/// Reads the events of every publisher until the receiver is dropped.
async fn tap_publishers(node: Node, filter: WantedEvents, events: mpsc::Sender<TapItem>) {
    let started = Instant::now();
    let mut publishers = node
        .cluster()
        .watch(|cluster| Vec::from_iter(cluster.instances(PUBLISHER).into_iter().map(node_of)));
    // The publishers in the directory.
    let mut listed = Vec::<NodeRef>::new();
    // The publishers that have a task in `streams`.
    let mut tapped = BTreeSet::new();
    // The publishers that denied the last attempt, so that a repeated denial is not reported again.
    let mut denying = BTreeSet::new();
    let mut streams = JoinSet::new();

    loop {
        for publisher in &listed {
            if !tapped.insert(publisher.id) {
                continue;
            }

            let publisher = publisher.clone();
            let (node, filter, events) = (node.clone(), filter.clone(), events.clone());
            // A tap that starts later than the watch, as every retry does, may have missed events.
            let starts_with_gap = started.elapsed() >= RESUBSCRIBE_DELAY;
            let was_denied = denying.remove(&publisher.id);
            let stream = async move {
                let result =
                    tap_publisher(&node, &publisher, filter, starts_with_gap, &events).await;
                let is_denied = matches!(result, Err(CallError::Denied(_)));
                match result {
                    Err(error) if is_denied && !was_denied => {
                        events.send(TapItem::Denied(error)).await.discard("the reader may be gone");
                    }
                    Err(error) => {
                        tracing::debug!(target: "nebula::diagnostics::event_watch", %error, "cannot tap the events of a node");
                    }
                    Ok(()) => {}
                }
                sleep(RESUBSCRIBE_DELAY).await;
                (publisher.id, is_denied)
            };
            streams.spawn(stream.boxed());
        }

        tokio::select! {
            current = publishers.changed() => match current {
                Some(current) => listed = current,
                None => return,
            },
            Some(joined) = streams.join_next() => {
                if let Ok((id, is_denied)) = joined {
                    tapped.remove(&id);
                    if is_denied && listed.iter().any(|publisher| publisher.id == id) {
                        denying.insert(id);
                    }
                }
            }
            () = events.closed() => return,
        }
    }
}

/// Forwards the events of one publisher until its stream ends, and then sends a `Gap`.
async fn tap_publisher(
    node: &Node,
    publisher: &NodeRef,
    filter: WantedEvents,
    starts_with_gap: bool,
    events: &mpsc::Sender<TapItem>,
) -> Result<(), CallError> {
    let event_name = filter.name.clone();
    let mut copies = if publisher.id == node.id() {
        events_of(node.clone(), filter).map(Ok).boxed()
    } else {
        let WantedEvents { name, key, replays_retained } = filter;
        let client = NodeDiagnosticsClient::new(node);
        let call = client.events(name, key, replays_retained).to(publisher.id);
        if replays_retained { call.no_wait() } else { call }.await?.boxed()
    };

    // Sending fails only if the reader is gone, which aborts this task.
    if starts_with_gap {
        events.send(TapItem::Gap).await.discard("the receiver may be gone");
    }

    let result = loop {
        let TimedEvent { event: copy, time } = match copies.next().await {
            Some(Ok(copy)) => copy,
            Some(Err(error)) => break Err(error),
            None => break Ok(()),
        };
        if node.mesh().authorize(publisher.id, Permission::Publish(&event_name)).is_err() {
            continue;
        }

        let body_json = json(&copy.body);
        let event = WatchedEvent {
            publisher: publisher.name.to_string(),
            key: serde_json::from_str(&json(&copy.key)).unwrap_or_default(),
            value: serde_json::from_str(&body_json).unwrap_or_default(),
            json: body_json,
            published: time.map(|time| SystemTime::UNIX_EPOCH + Duration::from_nanos(time)),
            missed: copy.missed,
        };
        events.send(TapItem::Event(event)).await.discard("the receiver may be gone");
    };

    events.send(TapItem::Gap).await.discard("the receiver may be gone");
    result
}
