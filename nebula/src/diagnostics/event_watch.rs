//! Follows the events that all nodes publish.

use std::fmt;
use std::time::{Duration, SystemTime};

use futures_util::FutureExt as _;
use futures_util::StreamExt as _;
use macula::sorted::SortedMap;
use nebula::call::{CallError, NodeRef};
use nebula::codec::{self, Format};
use nebula::{Node, NodeId};
use serde_json::Value;
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::sleep;

use super::contract::{NodeDiagnosticsClient, TimedEvent};
use super::json::to_json;
use super::service;
use crate::pubsub::{PUBLISHER, WantedEvents, has_key};

/// The number of events that wait for a slow reader. Then the publishers drop its copies.
const BUFFER: usize = 256;
/// The pause before a node is asked again that has ended its stream.
const PAUSE: Duration = Duration::from_secs(1);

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
    /// The same as text, with all digits.
    pub json: String,
    /// When it was published, if the type [keeps](crate::pubsub::EventInfo::keep_last) the last event of each key.
    pub published: Option<SystemTime>,
    /// The number of events of this node that were dropped before this one, because they were read too slowly.
    pub missed: u64,
}

impl WatchedEvent {
    /// Whether the key is this text or number, or matches this [pattern](crate::pubsub::Pattern).
    pub fn has_key(&self, wanted: &str) -> bool {
        codec::encode(&self.key, Format::Cbor).is_ok_and(|key| has_key(&key, wanted))
    }
}

/// Copies of the events of one type: see [`ClusterHandle::watch_events`](crate::ClusterHandle::watch_events).
pub struct EventWatch(mpsc::Receiver<WatchedEvent>);

impl EventWatch {
    pub(crate) fn new(
        node: &Node,
        name: String,
        key: Option<String>,
        begins_with_last: bool,
    ) -> Self {
        let (sender, receiver) = mpsc::channel(BUFFER);
        let wanted = WantedEvents { name, key, begins_with_last };
        node.runtime().spawn(follow_publishers(node.clone(), wanted, sender).boxed());
        Self(receiver)
    }

    /// The next event. `None` when the node has stopped. It is cancel safe.
    pub async fn next(&mut self) -> Option<WatchedEvent> {
        self.0.recv().await
    }
}

impl fmt::Debug for EventWatch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("EventWatch").finish_non_exhaustive()
    }
}

/// Reads the events of each node that publishes, until nobody wants them any more.
async fn follow_publishers(node: Node, wanted: WantedEvents, events: mpsc::Sender<WatchedEvent>) {
    let mut publishers = crate::builtin::watch_providers(&node, PUBLISHER.into());
    let mut listed = SortedMap::<NodeId, NodeRef>::new();
    let (mut followed, mut streams) = (SortedMap::new(), JoinSet::new());
    loop {
        for (id, publisher) in &listed {
            followed.entry(*id).or_insert_with(|| {
                let (node, wanted) = (node.clone(), wanted.clone());
                let (publisher, events) = (publisher.clone(), events.clone());
                let stream = async move {
                    if let Err(error) = follow(&node, &publisher, wanted, events).await {
                        tracing::debug!(%error, "a node does not show its events");
                    }
                    sleep(PAUSE).await;
                    publisher.id
                };
                streams.spawn(stream.boxed());
            });
        }
        tokio::select! {
            now = publishers.changed() => match now {
                Some(now) => listed = now.into_iter().map(|node| (node.id, node)).collect(),
                None => return,
            },
            Some(ended) = streams.join_next() => {
                if let Ok(id) = ended {
                    followed.remove(&id);
                }
            }
            () = events.closed() => return,
        }
    }
}

fn json(cbor: &[u8]) -> String {
    to_json(cbor).unwrap_or_else(|error| Value::String(format!("unreadable: {error}")).to_string())
}

async fn follow(
    node: &Node,
    publisher: &NodeRef,
    wanted: WantedEvents,
    events: mpsc::Sender<WatchedEvent>,
) -> Result<(), CallError> {
    let mut copies = if publisher.id == node.id() {
        service::events(node.clone(), wanted).map(Ok).boxed()
    } else {
        let WantedEvents { name, key, begins_with_last } = wanted;
        let client = NodeDiagnosticsClient::new(node);
        let last = match begins_with_last {
            true => Some(client.last_events(name.clone()).to(publisher.id).no_wait().await),
            false => None,
        };
        match last {
            // Nodes of the release `88b674cd` send only what they publish from now on.
            None | Some(Err(CallError::NoProvider(_) | CallError::Incompatible { .. })) => {
                let events = client.events(name, key).to(publisher.id).await?;
                events.map(|event| event.map(|event| TimedEvent { event, time: None })).boxed()
            }
            Some(events) => events?.boxed(),
        }
    };
    while let Some(copy) = copies.next().await {
        let TimedEvent { event: copy, time } = copy?;
        let json_of_body = json(&copy.body);
        let event = WatchedEvent {
            publisher: publisher.name.to_string(),
            key: serde_json::from_str(&json(&copy.key)).unwrap_or_default(),
            value: serde_json::from_str(&json_of_body).unwrap_or_default(),
            json: json_of_body,
            published: time.map(|time| SystemTime::UNIX_EPOCH + Duration::from_nanos(time)),
            missed: copy.missed,
        };
        if events.send(event).await.is_err() {
            break;
        }
    }
    Ok(())
}
