//! Untyped events with a string topic and a JSON value, for tools and gateways.

use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::event::{Event, EventInfo, KeyedEvent};
use super::publishing::publish::Publish;
use super::subscribing::subscribe::{SomeKeys, Subscribe};
use crate::node::Node;

/// An event with a string topic and a JSON value: see
/// [`Node::publish_raw`](nebula::Node::publish_raw).
#[derive(Clone, Debug, Deserialize, PartialEq, Serialize)]
#[non_exhaustive]
pub struct RawEvent {
    /// The topic: dot-separated segments, such as `sensors.kitchen`.
    pub topic: String,
    /// The value.
    pub value: Value,
}

impl Event for RawEvent {
    const INFO: EventInfo = EventInfo::new("nebula.json", 1);
    type Key = String;

    fn key(&self) -> &String {
        &self.topic
    }
}

impl KeyedEvent for RawEvent {}

#[deprecated(note = "use `node.publish_raw(..)`")]
#[doc(hidden)]
pub fn publish_raw(node: &Node, topic: impl Into<String>, value: Value) -> Publish<'_, RawEvent> {
    node.publish_raw(topic, value)
}

#[deprecated(note = "use `node.subscribe_raw(..)`")]
#[doc(hidden)]
pub fn subscribe_raw<'n>(node: &'n Node, pattern: &str) -> Subscribe<'n, RawEvent, SomeKeys> {
    node.subscribe_raw(pattern)
}
