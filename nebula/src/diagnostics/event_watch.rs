//! Taps the events that all nodes publish.

use std::collections::BTreeMap;
use std::fmt;
use std::time::{Duration, SystemTime};

use futures_util::{FutureExt as _, StreamExt as _};
use macula::identity::NodeId;
use nebula_codec::Format;
use serde::de::{Deserialize, Deserializer, MapAccess, SeqAccess, Visitor};
use serde::ser::{Serialize, Serializer};
use serde_json::Value;
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::sleep;

use super::contract::{NodeDiagnosticsClient, TimedEvent};
use super::service;
use crate::client::error::CallError;
use crate::client::reply::NodeRef;
use crate::codec;
use crate::node::Node;
use crate::pubsub::{PUBLISHER, WantedEvents, has_key};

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

impl WatchedEvent {
    /// Whether the key equals this string or number, or matches this
    /// [pattern](crate::pubsub::Pattern).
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
        let (sender, receiver) = mpsc::channel(BUFFERED_EVENTS);
        let filter = WantedEvents { name, key, begins_with_last };
        node.runtime().spawn(tap_publishers(node.clone(), filter, sender).boxed());
        Self(receiver)
    }

    /// Returns the next event, or `None` once the node has stopped. This method is cancel safe.
    pub async fn next(&mut self) -> Option<WatchedEvent> {
        self.0.recv().await
    }
}

impl fmt::Debug for EventWatch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("EventWatch").finish_non_exhaustive()
    }
}

/// Reads the events of every publisher until the receiver is dropped.
async fn tap_publishers(node: Node, filter: WantedEvents, events: mpsc::Sender<WatchedEvent>) {
    let mut publishers = crate::builtin::watch_providers(&node, PUBLISHER.into());
    let mut listed = BTreeMap::<NodeId, NodeRef>::new();
    let mut tapped = BTreeMap::new();
    let mut streams = JoinSet::new();
    loop {
        for (id, publisher) in &listed {
            tapped.entry(*id).or_insert_with(|| {
                let node = node.clone();
                let filter = filter.clone();
                let publisher = publisher.clone();
                let events = events.clone();
                let stream = async move {
                    if let Err(error) = tap_publisher(&node, &publisher, filter, events).await {
                        tracing::debug!(
                            target: "nebula::diagnostics::event_watch",
                            %error,
                            "cannot tap the events of a node"
                        );
                    }
                    sleep(RESUBSCRIBE_DELAY).await;
                    publisher.id
                };
                streams.spawn(stream.boxed());
            });
        }
        tokio::select! {
            current = publishers.changed() => match current {
                Some(current) => listed = current.into_iter().map(|node| (node.id, node)).collect(),
                None => return,
            },
            Some(joined) = streams.join_next() => {
                if let Ok(id) = joined {
                    tapped.remove(&id);
                }
            }
            () = events.closed() => return,
        }
    }
}

fn json(cbor: &[u8]) -> String {
    to_json(cbor).unwrap_or_else(|error| Value::String(format!("unreadable: {error}")).to_string())
}

async fn tap_publisher(
    node: &Node,
    publisher: &NodeRef,
    filter: WantedEvents,
    events: mpsc::Sender<WatchedEvent>,
) -> Result<(), CallError> {
    let mut copies = if publisher.id == node.id() {
        service::events(node.clone(), filter).map(Ok).boxed()
    } else {
        let WantedEvents { name, key, begins_with_last } = filter;
        let client = NodeDiagnosticsClient::new(node);
        let retained = if begins_with_last {
            Some(client.last_events(name.clone()).to(publisher.id).no_wait().await)
        } else {
            None
        };
        match retained {
            // Nodes of 0.1.0-beta send only what they publish from now on.
            None | Some(Err(CallError::NoProvider(_) | CallError::Incompatible { .. })) => {
                let events = client.events(name, key).to(publisher.id).await?;
                events.map(|event| event.map(|event| TimedEvent { event, time: None })).boxed()
            }
            Some(events) => events?.boxed(),
        }
    };
    while let Some(copy) = copies.next().await {
        let TimedEvent { event: copy, time } = copy?;
        let body_json = json(&copy.body);
        let event = WatchedEvent {
            publisher: publisher.name.to_string(),
            key: serde_json::from_str(&json(&copy.key)).unwrap_or_default(),
            value: serde_json::from_str(&body_json).unwrap_or_default(),
            json: body_json,
            published: time.map(|time| SystemTime::UNIX_EPOCH + Duration::from_nanos(time)),
            missed: copy.missed,
        };
        if events.send(event).await.is_err() {
            break;
        }
    }
    Ok(())
}

/// Converts CBOR to the JSON that the value's type would produce: numbers keep all digits, byte
/// strings become arrays of numbers, and numeric keys become strings. Maps with other keys become
/// arrays of pairs.
pub(super) fn to_json(cbor: &[u8]) -> Result<String, String> {
    let value: UntypedValue =
        codec::decode(cbor, Format::Cbor).map_err(|error| error.to_string())?;
    serde_json::to_string(&value).map_err(|error| error.to_string())
}

enum UntypedValue {
    Null,
    Bool(bool),
    Signed(i128),
    Unsigned(u128),
    Single(f32),
    Double(f64),
    Text(String),
    Bytes(Vec<u8>),
    List(Vec<UntypedValue>),
    Map(Vec<(UntypedValue, UntypedValue)>),
}

impl UntypedValue {
    fn is_key(&self) -> bool {
        matches!(self, Self::Bool(_) | Self::Signed(_) | Self::Unsigned(_) | Self::Text(_))
    }
}

impl Serialize for UntypedValue {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        match self {
            Self::Null => to.serialize_unit(),
            Self::Bool(value) => to.serialize_bool(*value),
            Self::Signed(value) => to.serialize_i128(*value),
            Self::Unsigned(value) => to.serialize_u128(*value),
            Self::Single(value) => to.serialize_f32(*value),
            Self::Double(value) => to.serialize_f64(*value),
            Self::Text(value) => to.serialize_str(value),
            Self::Bytes(value) => to.serialize_bytes(value),
            Self::List(items) => to.collect_seq(items),
            Self::Map(entries) if entries.iter().all(|(key, _)| key.is_key()) => {
                to.collect_map(entries.iter().map(|(key, value)| (key, value)))
            }
            Self::Map(entries) => to.collect_seq(entries),
        }
    }
}

impl<'de> Deserialize<'de> for UntypedValue {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        from.deserialize_any(UntypedVisitor)
    }
}

struct UntypedVisitor;

/// Generates visitor methods that wrap their argument in a variant.
macro_rules! visit {
    ($($method:ident($type:ty) => $variant:ident,)*) => {$(
        fn $method<E>(self, value: $type) -> Result<UntypedValue, E> {
            Ok(UntypedValue::$variant(value.into()))
        }
    )*};
}

impl<'de> Visitor<'de> for UntypedVisitor {
    type Value = UntypedValue;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("any value")
    }

    visit! {
        visit_bool(bool) => Bool,
        visit_i64(i64) => Signed,
        visit_i128(i128) => Signed,
        visit_u64(u64) => Unsigned,
        visit_u128(u128) => Unsigned,
        visit_f32(f32) => Single,
        visit_f64(f64) => Double,
        visit_str(&str) => Text,
        visit_string(String) => Text,
        visit_bytes(&[u8]) => Bytes,
    }

    fn visit_none<E>(self) -> Result<UntypedValue, E> {
        Ok(UntypedValue::Null)
    }

    fn visit_unit<E>(self) -> Result<UntypedValue, E> {
        Ok(UntypedValue::Null)
    }

    fn visit_some<D: Deserializer<'de>>(self, from: D) -> Result<UntypedValue, D::Error> {
        UntypedValue::deserialize(from)
    }

    fn visit_newtype_struct<D: Deserializer<'de>>(self, from: D) -> Result<UntypedValue, D::Error> {
        UntypedValue::deserialize(from)
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut items: A) -> Result<UntypedValue, A::Error> {
        let mut list = Vec::new();
        while let Some(item) = items.next_element()? {
            list.push(item);
        }
        Ok(UntypedValue::List(list))
    }

    fn visit_map<A: MapAccess<'de>>(self, mut entries: A) -> Result<UntypedValue, A::Error> {
        let mut map = Vec::new();
        while let Some(entry) = entries.next_entry()? {
            map.push(entry);
        }
        Ok(UntypedValue::Map(map))
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use bytes::Bytes;

    use super::*;

    fn json_of<T: nebula_codec::wire::Wire>(value: T) -> String {
        to_json(&codec::encode(&value, Format::Cbor).unwrap()).unwrap()
    }

    #[test]
    fn json_of_an_unknown_type_is_that_of_the_type() {
        let keys = BTreeMap::from([(7_u64, true), (u64::MAX, false)]);
        assert_eq!(json_of(keys), r#"{"7":true,"18446744073709551615":false}"#);
        assert_eq!(json_of(BTreeMap::from([(-1_i8, ())])), r#"{"-1":null}"#);
        assert_eq!(json_of((u64::MAX, i64::MIN)), "[18446744073709551615,-9223372036854775808]");
        assert_eq!(json_of(u128::MAX), u128::MAX.to_string());
        assert_eq!(json_of(i128::MIN), i128::MIN.to_string());
        assert_eq!(json_of((31.245270191439438_f64, 0.1_f32)), "[31.245270191439438,0.1]");
        assert_eq!(json_of((Bytes::from_static(b"ab"), "ä\\n".to_owned())), r#"[[97,98],"ä\\n"]"#);
        assert_eq!(json_of((Some(Ok::<u8, String>(1)), None::<u8>)), r#"[{"Ok":1},null]"#);
        assert_eq!(json_of(BTreeMap::from([((1, 2), 3)])), "[[[1,2],3]]");
        assert!(to_json(&[0xff]).is_err());
    }
}
