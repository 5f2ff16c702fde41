//! Encodes an event in the formats that its receivers need.

use nebula_codec::Format;

use crate::contract::codec;
use crate::contract::context::trace::TraceContext;
use crate::events::error::PublishError;
use crate::events::event::{Event, SharedEvent};
use crate::events::topic::Topic;
use crate::events::topic::logic::outbox::{NeededEncodings, OutgoingEvent};
use crate::events::wire::batch::MAX_EVENT_BYTES;
use crate::events::wire::frames::EncodedEvent;
use crate::events::wire::key_bytes::{MAX_KEY_BYTES, encode_key, key_bytes};

/// Encodes an event for its receivers. Local subscriptions also need the encoding, because their
/// buffers are limited by encoded size. Builds with debug assertions always encode, so that tests
/// catch events that cannot be sent.
pub(super) fn encode<E: Event>(
    event: &E,
    topic: &Topic,
    needed_encodings: NeededEncodings,
    trace: Option<TraceContext>,
) -> Result<OutgoingEvent, PublishError> {
    let key = |out: &mut Vec<u8>| encode_key(event.key(), out);
    let time =
        if topic.info.keep_last { topic.next_timestamp(&key_bytes(event.key())?) } else { 0 };

    // The encoder discards what exceeds the size limit, but counts it for the error below.
    let mut discarded = 0;
    let mut encode = |format| {
        let body = |out: &mut Vec<u8>| {
            codec::encode_message(event, format, MAX_EVENT_BYTES, out)
                .map(|bytes| discarded = bytes.max(discarded))
        };
        EncodedEvent::encode(format, trace, time, key, body)
    };

    let needs_compact =
        needed_encodings.compact || topic.has_subscribers() || cfg!(debug_assertions);
    let compact = match needs_compact.then(|| encode(topic.compact_format())) {
        Some(Err(error)) if error.needs_field_names() => Some(encode(Format::Cbor)?),
        compact => compact.transpose()?,
    };
    let cbor = if needed_encodings.cbor { Some(encode(Format::Cbor)?) } else { None };

    let key = match compact.as_ref().or(cbor.as_ref()) {
        Some(encoded) => encoded.key(),
        None => key_bytes(event.key())?.into(),
    };
    if key.len() > MAX_KEY_BYTES {
        return Err(PublishError::KeyTooLarge { bytes: key.len(), limit: MAX_KEY_BYTES });
    }

    if topic.is_via_hub {
        let checked = topic.info.check_owner(&topic.this_node.name, &key);
        checked.map_err(|reason| PublishError::Denied(reason.into()))?;
    }

    let outgoing = OutgoingEvent { key, compact, cbor };
    match outgoing.len() + discarded {
        bytes if bytes > MAX_EVENT_BYTES => {
            Err(PublishError::TooLarge { bytes, limit: MAX_EVENT_BYTES })
        }
        _ => Ok(outgoing),
    }
}

pub(super) fn encode_shared<E: Event>(
    event: &SharedEvent,
    topic: &Topic,
    needed_encodings: NeededEncodings,
    trace: Option<TraceContext>,
) -> Result<OutgoingEvent, PublishError> {
    match event.downcast_ref::<E>() {
        Some(event) => encode(event, topic, needed_encodings, trace),
        // Unreachable: the event was created with this type.
        None => Err(PublishError::NodeStopped),
    }
}

/// Drops an event that failed to encode, and returns the error. An event that is nested too deeply
/// goes to `drop_deep`, because its recursive drop could overflow the stack.
pub(super) fn drop_invalid(event: impl Send + 'static, error: PublishError) -> PublishError {
    if matches!(&error, PublishError::Unencodable(error) if error.is_too_deep()) {
        nebula_codec::drop_deep(Box::new(event));
    }
    error
}

/// Encodes a shared event.
pub(super) type EncodeEventFn = fn(
    &SharedEvent,
    &Topic,
    NeededEncodings,
    Option<TraceContext>,
) -> Result<OutgoingEvent, PublishError>;
