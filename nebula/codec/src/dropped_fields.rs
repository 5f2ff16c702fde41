//! Detects the values that a message loses because its sender has another type.
//!
//! serde ignores an unknown field, and gives a missing field its default. Each is harmless alone, but
//! not in the cases of [`Loss`].
//!
//! The reader cannot tell: it sees neither aliases nor the inside of `flatten`, `tag` and `untagged`.
//! It only marks a message as suspect. That message is encoded again and compared with the input and
//! its [annotations](crate::annotations), and a difference is proved with [`edits`]. Positional
//! values, and structs that have only gained a field, are never suspect.
//!
//! Limit: a struct with `flatten` reveals neither the fields that it omits nor those of a flattened
//! `None`, so their rename looks like a new field of the sender.

#![deny(clippy::unwrap_used, clippy::expect_used, clippy::indexing_slicing)]

pub(crate) mod carried;
mod comparison;
mod edits;
mod merges;

use nebula_util::probing;
use nebula_util::text::Safe;
use serde::Serialize;
use serde::de::DeserializeOwned;

use self::comparison::Comparison;
use self::edits::{ByteCounts, Decode, byte_counts};
use crate::annotations::{self, annotated};
use crate::cbor::CborToken;
use crate::read::split::split_head;
use crate::size_limit::with_size_limit;
use crate::write::{Omitted, write_all_fields, write_annotated};
use crate::{Format, read, suspect};

/// The maximum length of a reported name, in bytes.
const MAX_NAME_BYTES: usize = 64;

/// Why a message would not arrive as it was sent.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Loss {
    #[error(
        "the field `{}` is unknown, and the same struct lacks `{}`, so a value would be lost; if the \
         field was renamed, add `#[serde(alias)]`",
        Safe(.dropped),
        Safe(&.defaulted.join("`, `"))
    )]
    Renamed { dropped: String, defaulted: Vec<String> },
    #[error(
        "the field `{}` is omitted by `skip_serializing_if`, and its default here is another value",
        Safe(.0)
    )]
    ChangedDefault(String),
    #[error(
        "the field `{}` is unknown, so entries of a map or a set that differ only in it would merge",
        Safe(.0)
    )]
    Merged(String),
    #[error(
        "the field `{}` is unknown in an `untagged` enum, so the value may be another variant",
        Safe(.0)
    )]
    OtherVariant(String),
    #[error("the fields of a tuple have another order")]
    Reordered,
}

/// Checks `value`, which was just decoded from the CBOR `sent`.
pub(crate) fn check<T: Serialize + DeserializeOwned + 'static>(
    value: &T,
    sent: &[u8],
) -> Result<(), Loss> {
    if !suspect::take() {
        return Ok(());
    }

    let encode = |omitted| {
        let mut out = Vec::with_capacity(sent.len());
        write_annotated(value, omitted, &mut out).ok().map(|()| out)
    };
    compare(sent, &encode, describe::<T>)
}

/// A [`Decode`].
fn describe<T: Serialize + DeserializeOwned + 'static>(
    bytes: &[u8],
) -> Result<ByteCounts, read::ReadError> {
    let (value, _) = read::take::<T>(bytes, Format::Cbor)?;
    Ok(byte_counts(&write_all_fields(&value).unwrap_or_default()))
}

/// Not generic, so that it is compiled once.
fn compare(
    sent: &[u8],
    encode: &dyn Fn(Omitted) -> Option<Vec<u8>>,
    decode: Decode,
) -> Result<(), Loss> {
    let find = || {
        encode(Omitted::Absent).filter(|reencoded| !is_permutation(reencoded, sent))?;
        let reencoded = encode(Omitted::Marked)?;
        Comparison::new(sent, &reencoded, decode).compare_values(sent, &reencoded)
    };
    with_size_limit(usize::MAX, || probing::catch(find)).flatten().map_or(Ok(()), Err)
}

/// Whether two messages differ at most as the order of a set or a map does.
fn is_permutation(one: &[u8], other: &[u8]) -> bool {
    let annotations = |message| {
        let mut all = Vec::from_iter(annotated(message).map(|(_, part)| annotations::of(part)));
        all.sort_unstable();
        all
    };
    one == other
        || (one.len() == other.len()
            && byte_counts(one) == byte_counts(other)
            && annotations(one) == annotations(other))
}

fn text(value: &[u8]) -> Option<&str> {
    if let (CborToken::Text(text), _) = split_head(value)? { Some(text) } else { None }
}

fn field_name(key: &[u8]) -> Option<String> {
    let name = text(key)?;
    name.get(..name.floor_char_boundary(MAX_NAME_BYTES)).map(str::to_owned)
}

#[cfg(test)]
mod tests;

#[cfg(test)]
mod shortcut_tests {
    use std::collections::BTreeMap;

    use serde::Deserialize;
    use serde_json::{Value, json};

    use super::*;
    use crate::write::write;

    #[derive(Deserialize)]
    struct Page {
        _limit: Option<u32>,
    }

    #[derive(Deserialize)]
    struct Flattened {
        #[serde(flatten)]
        _page: Page,
    }

    fn is_suspect<T: DeserializeOwned>(sent: Value) -> bool {
        let mut bytes = Vec::new();
        write(&sent, Format::Cbor, &mut bytes).unwrap();
        read::take::<T>(&bytes, Format::Cbor).unwrap();
        suspect::take()
    }

    #[test]
    fn json_values_maps_and_added_fields_are_not_encoded_again() {
        assert!(!is_suspect::<BTreeMap<String, Value>>(json!({"a": {"b": 1}})));
        assert!(!is_suspect::<Page>(json!({})));
        assert!(!is_suspect::<Page>(json!({"_limit": 1, "new": {"b": 1}})));
        assert!(is_suspect::<Flattened>(json!({"_limit": 1})));
    }
}
