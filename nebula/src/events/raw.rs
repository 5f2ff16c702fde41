//! Untyped events with a string topic and a JSON value, for tools and gateways.

use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::event::{Event, EventInfo, KeyedEvent};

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
