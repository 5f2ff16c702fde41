//! The keys of events that cross a bridge. Gateways and taps filter by the key in CBOR, which a
//! bridge cannot derive from postcard without the key's type. So the publisher *annotates* the key:
//!
//! ```text
//! annotated key = "\0cborkey", length: u16, key in postcard, key in CBOR
//! ```
//!
//! A string key needs no annotation, because a bridge can [infer](infer_string) it. Inference also
//! serves a bridge that has not asked for annotations.
//!
//! Guarantee: only bridges that ask for annotated keys receive them.

use bytes::Bytes;
use nebula_codec::Format;

use crate::contract::codec;
use crate::events::wire::frames::{EncodedEvent, loss_marker_count};
use crate::events::wire::key_bytes::MAX_KEY_BYTES;

/// No string starts like this in postcard.
const PREFIX: &[u8] = b"\0cborkey";

/// Adds the key in CBOR, unless a bridge can infer it or it is too long.
pub(crate) fn annotate(event: &EncodedEvent, cbor: &[u8]) -> EncodedEvent {
    if cbor.len() > MAX_KEY_BYTES || infer_string(event).is_some_and(|key| key == cbor) {
        return event.clone();
    }

    let key = event.key();
    event.with_key(&[PREFIX, &(key.len() as u16).to_be_bytes(), &key, cbor].concat())
}

/// Splits an annotated key into its postcard and its CBOR.
pub(crate) fn split(key: &Bytes) -> Option<(Bytes, Bytes)> {
    let (length, rest) = key.strip_prefix(PREFIX)?.split_first_chunk()?;
    let (plain, cbor) = rest.split_at_checked(u16::from_be_bytes(*length).into())?;
    (cbor.len() <= MAX_KEY_BYTES).then(|| (key.slice_ref(plain), key.slice_ref(cbor)))
}

/// The key of an imported event in CBOR. An unknown key becomes a byte string, so that it stays
/// distinct from the others. Returns `None` if the key is unknown and the event is a loss marker,
/// because that loss concerns all keys.
pub(crate) fn to_cbor(event: &EncodedEvent) -> Option<Bytes> {
    let key = event.key();
    let known = split(&key).map(|(_, cbor)| cbor).or_else(|| infer_string(event));
    if known.is_some() || loss_marker_count(&event.frame()?).is_some() {
        return known;
    }

    codec::encode(&key, Format::Cbor).ok()
}

/// The key in CBOR, if it appears to be a string. This is a heuristic, because postcard does not
/// describe its types: the bytes `[1, 97]` are both the string `"a"` and the pair `(1, 97)`.
fn infer_string(event: &EncodedEvent) -> Option<Bytes> {
    let text: String = codec::decode(&event.key(), Format::Postcard).ok()?;
    // The empty string has the encoding of `0`, `false` and `None`.
    let key = codec::encode(&text, Format::Cbor).ok().filter(|_| !text.is_empty())?;

    // The key is a field of the event, whose body is in CBOR. So a string key occurs in the body.
    event.body().windows(key.len()).any(|part| *part == *key).then_some(key)
}
