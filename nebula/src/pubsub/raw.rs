//! Events with a text topic and a JSON value, for tools and gateways.

use nebula::Node;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::error::PublishError;
use super::event::{Event, EventInfo, KeyedEvent};
use super::logic::keys::Pattern;
use super::publish::Publish;
use super::subscribe::{SomeKeys, Subscribe};

/// An event with a text topic and a JSON value: see [`Node::publish_raw`](nebula::Node::publish_raw).
#[derive(Clone, Debug, Deserialize, PartialEq, Serialize)]
#[non_exhaustive]
pub struct RawEvent {
    /// The topic: segments between dots, such as `sensors.kitchen`.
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

#[deprecated(note = "write `node.publish_raw(..)`")]
#[doc(hidden)]
pub fn publish_raw(node: &Node, topic: impl Into<String>, value: Value) -> Publish<'_, RawEvent> {
    let event = RawEvent { topic: topic.into(), value };
    // A topic is a pattern without wildcards.
    let valid = match event.topic.parse::<Pattern>() {
        Ok(pattern) if pattern.has_wildcards() => {
            Err(PublishError::TopicWithWildcards(event.topic))
        }
        Ok(_) => Ok(event),
        Err(error) => Err(PublishError::Topic(error)),
    };
    Publish::checked(node, valid)
}

#[deprecated(note = "write `node.subscribe_raw(..)`")]
#[doc(hidden)]
pub fn subscribe_raw<'n>(node: &'n Node, pattern: &str) -> Subscribe<'n, RawEvent, SomeKeys> {
    Subscribe::new(node).matching(pattern)
}
