//! Finds the values that `skip_serializing_if` omits, which serde does not reveal.
//!
//! A message is decoded with each *usual* value in the field: null, a boolean, an empty value, an
//! integer from -1 to 1000, or a unit variant. If the type omits exactly one of them again, that is the
//! value. Each field is examined once per process.

#![deny(clippy::unwrap_used, clippy::expect_used, clippy::indexing_slicing)]

use std::any::TypeId;
use std::collections::BTreeMap;

use nebula_util::probing;
use nebula_util::sync::RwLock;

use crate::annotations::{OMITTED, UNUSUAL};
use crate::cbor::{self, put_head, put_text};
use crate::read::ReadError;
use crate::size_limit::with_size_limit;

/// Null, `false`, `true`, 0, -1, and the empty string, list and map.
const COMMON_VALUES: [u8; 8] = [0xf6, 0xf4, 0xf5, 0x00, 0x20, 0x60, 0x80, 0xa0];
/// Bounds the fields that a process examines. The values of further ones are unknown.
const MAX_FIELDS: usize = 4096;
const MAX_INTEGER: u64 = 1000;
/// Bounds the bytes that are decoded for one field.
const MAX_DECODED_BYTES: usize = 4 << 20;

/// Identifies a field: the type of the message, and a hash of the field's place in it.
pub(crate) type FieldId = (TypeId, u64);

/// Decodes a message, and encodes it again with [`OMITTED`] placeholders.
pub(crate) type RoundTrip = fn(&[u8]) -> Result<Vec<u8>, ReadError>;

/// The value of each examined field in CBOR; empty if it is unknown.
static VALUES: RwLock<BTreeMap<FieldId, Box<[u8]>>> = RwLock::new(BTreeMap::new());

/// Appends the length and the value of a field. Returns `false`, and appends a length of zero, if the
/// field has not been examined.
pub(crate) fn append(field: FieldId, out: &mut Vec<u8>) -> bool {
    let values = VALUES.read();
    let value = values.get(&field);
    let bytes = value.map_or(&[][..], |value| value);
    out.push(bytes.len() as u8);
    out.extend_from_slice(bytes);
    value.is_some() || values.len() >= MAX_FIELDS
}

/// Examines fields, each of which is at this index among the `omitted` placeholders of `message`.
#[cold]
pub(crate) fn examine(
    fields: BTreeMap<FieldId, usize>,
    message: &[u8],
    omitted: usize,
    round_trip: RoundTrip,
) {
    // A string of the application may look like a placeholder.
    if placeholders(message).count() != omitted {
        return;
    }

    for (field, index) in fields {
        let message = message.to_vec();
        let probe = move || with_size_limit(usize::MAX, || find(&message, index, round_trip));
        let value = probing::isolate("omitted fields", probe).flatten();
        let value = value.filter(|value| value.len() <= usize::from(u8::MAX));
        VALUES.write().entry(field).or_insert_with(|| value.unwrap_or_default().into());
    }
}

fn find(message: &[u8], index: usize, round_trip: RoundTrip) -> Option<Vec<u8>> {
    let decode = |value: Option<&[u8]>| {
        probing::catch(|| round_trip(&filled(message, index, value)))
            .unwrap_or_else(|| Err(ReadError::new("the type panics")))
    };
    let omitted_with = |value| decode(value).ok().map(|again| placeholders(&again).count());

    // The default may itself be a value that the type does not omit.
    let baseline = omitted_with(None)?;
    let is_default_omitted = baseline == placeholders(message).count();
    let expected = baseline + usize::from(!is_default_omitted);
    let omitted_among = |mut values: Vec<Vec<u8>>| {
        values.retain(|value| {
            decode(Some(value)).is_ok_and(|again| placeholders(&again).count() == expected)
        });
        values
    };

    let mut found = omitted_among(Vec::from(COMMON_VALUES.map(|byte| vec![byte])));
    if found.is_empty() {
        let others = other_values(|value| decode(Some(value)).err());
        if others.len() * message.len() > MAX_DECODED_BYTES {
            return None;
        }
        found = omitted_among(others);
    }

    match &found[..] {
        [value] => Some(value.clone()),
        [] if is_default_omitted => Some(UNUSUAL.to_vec()),
        _ => None,
    }
}

/// The variants or the integers, if the field has such a type.
fn other_values(error_for: impl Fn(&[u8]) -> Option<ReadError>) -> Vec<Vec<u8>> {
    let encoded = |put: &dyn Fn(&mut Vec<u8>)| {
        let mut value = Vec::new();
        put(&mut value);
        value
    };
    let text = |text: &str| encoded(&|out| put_text(text, out));

    let mut values = match error_for(&text("?")) {
        Some(error) => Vec::from_iter(error.expected_variants().map(text)),
        None => Vec::new(),
    };
    if error_for(&[1]).is_none() {
        values.extend((1..=MAX_INTEGER).map(|n| encoded(&|out| put_head(cbor::UNSIGNED, n, out))));
    }
    values
}

/// The offsets of the key and of the value of each omitted field.
fn placeholders(message: &[u8]) -> impl Iterator<Item = (usize, usize)> {
    let offsets = || cbor::tokens(message).map(|(offset, _)| offset);
    let pairs = offsets().zip(offsets().skip(1));
    pairs.filter(|(_, value)| message.get(*value..).is_some_and(|rest| rest.starts_with(OMITTED)))
}

pub(crate) fn without_placeholders(message: &[u8]) -> Vec<u8> {
    filled(message, 0, None)
}

/// The message without its omitted fields, except that the one at `index` has this value.
fn filled(message: &[u8], index: usize, value: Option<&[u8]>) -> Vec<u8> {
    let mut out = Vec::with_capacity(message.len());
    let mut copied = 0;
    for (at, (key, placeholder)) in placeholders(message).enumerate() {
        let value = value.filter(|_| at == index);
        let end = if value.is_some() { placeholder } else { key };
        out.extend_from_slice(message.get(copied..end).unwrap_or_default());
        out.extend_from_slice(value.unwrap_or_default());
        copied = placeholder + OMITTED.len();
    }
    out.extend_from_slice(message.get(copied..).unwrap_or_default());
    out
}
