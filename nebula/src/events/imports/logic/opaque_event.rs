//! An event whose type this program does not have.

use std::sync::Arc;

use bytes::Bytes;
use nebula_codec::Format;
use serde::{Deserialize, Serialize};

use super::imported_keys;
use crate::call::reply::NodeRef;
use crate::events::error::PublishError;
use crate::events::event::{Event, EventInfo, NoKey};
use crate::events::wire::batch::MAX_EVENT_BYTES;
use crate::events::wire::frames::{EncodedEvent, EventFrame};
use crate::events::wire::key_bytes::MAX_KEY_BYTES;

/// An event as its publisher encoded it, with field names: see [`OpaqueEvents`](crate::extend::events::OpaqueEvents).
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub struct OpaqueEvent {
    /// A random id of the publisher, regenerated at each start.
    pub run: u64,
    /// The sequence number, consecutive within one event type and run.
    pub number: u64,
    /// The publish time in nanoseconds since the Unix epoch if the event type has `keep_last`,
    /// otherwise zero. It is not serialized, and only [`OpaqueEvents::republish`](crate::extend::events::OpaqueEvents::republish) uses it.
    #[serde(skip)]
    pub time: u64,
    /// Between bridges, it may be [annotated](imported_keys).
    pub(crate) key: Bytes,
    /// The event in CBOR.
    pub(crate) body: Bytes,
    pub(crate) trace: Option<String>,
}

impl OpaqueEvent {
    /// The combined size of the key and the value, in bytes.
    pub fn size(&self) -> usize {
        self.key.len() + self.body.len()
    }

    /// The encoded key. Equal keys of one event type have equal bytes.
    pub fn key_bytes(&self) -> &Bytes {
        &self.key
    }

    /// Removes the key's CBOR form, so that the key has the bytes that subscribers compare.
    #[must_use]
    pub fn without_annotation(&self) -> Self {
        let key = imported_keys::split(&self.key).map_or_else(|| self.key.clone(), |(key, _)| key);
        Self { key, ..self.clone() }
    }

    /// Copies the event out of a received frame. Returns `None` unless it is in CBOR, because
    /// postcard cannot be read without the event's type.
    pub(crate) fn from_frame(frame: &EventFrame<'_>, run: u64) -> Option<Self> {
        let key = Bytes::copy_from_slice(frame.key);
        let body = Bytes::copy_from_slice(frame.body);
        let trace = frame.trace.map(|trace| trace.to_string());
        let event = Self { run, number: frame.seq, time: frame.time, key, body, trace };
        (frame.format == Format::Cbor).then_some(event)
    }

    /// Encodes the event as a frame with this publish time, which is 0 if it is not retained.
    pub(crate) fn encode(&self, time: u64) -> Result<EncodedEvent, PublishError> {
        if self.key.len() > MAX_KEY_BYTES {
            return Err(PublishError::KeyTooLarge { bytes: self.key.len(), limit: MAX_KEY_BYTES });
        }
        if self.size() > MAX_EVENT_BYTES {
            return Err(PublishError::TooLarge { bytes: self.size(), limit: MAX_EVENT_BYTES });
        }
        let trace = self.trace.as_ref().and_then(|text| text.parse().ok());
        Ok(EventFrame { trace, time, ..EventFrame::new(Format::Cbor, &self.key, &self.body) }
            .encode())
    }
}

impl Event for OpaqueEvent {
    const INFO: EventInfo = EventInfo::new("nebula.opaque", 1);
    type Key = NoKey;

    fn key(&self) -> &NoKey {
        &NoKey
    }
}

/// Events of one publisher, in order: see [`OpaqueEvents::observe`](crate::extend::events::OpaqueEvents::observe).
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct OpaqueBatch {
    /// The node that published the events.
    pub publisher: NodeRef,
    /// The publisher's [run](OpaqueEvent::run).
    pub run: u64,
    /// Set in the first batch of a connection to the publisher: the sequence number of the first
    /// live event. Events with lower numbers are retained events.
    pub opened: Option<u64>,
    /// The events. A gap in their sequence numbers is a loss.
    pub events: Vec<OpaqueEvent>,
    /// The sequence number that follows the batch.
    pub end: u64,
}

/// The callback of `OpaqueEvents::observe`.
pub(crate) type Observer = Arc<dyn Fn(&OpaqueBatch) + Send + Sync>;
