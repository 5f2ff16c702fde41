//! The [`Wire`] trait, and the encoding of arguments and replies.
//!
//! Decoding must consume the whole input. Trailing bytes mean that the peers have different types,
//! so they are rejected rather than ignored.
//!
//! An argument, value or error that *is* a byte string (`Vec<u8>`, `Bytes`, `Box<[u8]>`) is copied
//! in bulk. A `Vec<u8>` that is nested in another value is copied in bulk in postcard, but is a
//! list of numbers in CBOR. `Bytes` is always copied in bulk, and can be zero-copy if it is itself
//! the argument, value or error: see [`vectored`] for encoding, and [`shared_body`] for decoding.

#![deny(clippy::unwrap_used, clippy::expect_used, clippy::indexing_slicing)]

use std::any::Any;

use bytes::Bytes;
use serde::Serialize;
use serde::de::DeserializeOwned;

pub use crate::buffers::encode_to_bytes;
use crate::cbor::{self, put_head};
use crate::read::{self, ReadError};
use crate::write::{Omitted, WriteError, write, write_annotated};
use crate::{Format, dropped_fields, shared_body, size_limit, varint, vectored};

/// A value that can be an argument, a reply or an error of a service method: owned, sendable, and
/// serializable with serde. The trait is implemented for every such type.
#[diagnostic::on_unimplemented(
    message = "`{Self}` cannot be sent to another node",
    label = "not serializable",
    note = "consider deriving `Serialize` and `Deserialize` for the type",
    note = "if it is a channel, take an `Incoming<T>` or return an `impl Stream<Item = T>` instead",
    note = "if it is tonic's `Request<T>` or `Response<T>`, write `T` instead",
    note = "nebula's `&Context` and `Incoming<T>` are recognized only under these names, as the whole type of an argument"
)]
pub trait Wire: Serialize + DeserializeOwned + Send + 'static {}

#[diagnostic::do_not_recommend]
impl<T: Serialize + DeserializeOwned + Send + 'static> Wire for T {}

/// The bytes are not a value of the expected type.
#[derive(Clone, Debug, Eq, PartialEq, thiserror::Error)]
#[error("{reason}")]
pub struct Malformed {
    reason: String,
    is_other_type: bool,
}

impl Malformed {
    /// Whether this is a type mismatch, as opposed to an invalid value of the expected type.
    pub fn is_other_type(&self) -> bool {
        self.is_other_type
    }

    /// The field that a struct with `deny_unknown_fields` has rejected.
    pub fn unknown_field(&self) -> Option<&str> {
        self.reason.split_once("unknown field `")?.1.strip_suffix('`')
    }

    fn other_type(reason: impl ToString) -> Self {
        Self { reason: reason.to_string(), is_other_type: true }
    }

    /// Creates an error with this reason.
    pub fn of(reason: impl ToString) -> Self {
        Self { reason: reason.to_string(), is_other_type: false }
    }
}

/// The value cannot be encoded.
#[derive(Clone, Debug, Eq, PartialEq, thiserror::Error)]
#[error("{reason}")]
pub struct Unencodable {
    reason: String,
    needs_names: bool,
    is_too_deep: bool,
}

impl Unencodable {
    fn new(reason: impl ToString) -> Self {
        Self { reason: reason.to_string(), needs_names: false, is_too_deep: false }
    }

    /// The value has already been taken.
    pub fn taken() -> Self {
        Self::new("the value has already been taken")
    }

    /// The value is a stream. Its items are sent one by one, by the method that returns it.
    pub fn stream() -> Self {
        Self::new("the value is a stream, which a plugin cannot store or replace")
    }

    /// Whether the value can be encoded in the self-describing format instead.
    pub fn needs_names(&self) -> bool {
        self.needs_names
    }

    /// Whether the value is nested so deeply that it must be dropped with
    /// [`drop_deep`](crate::drop_deep).
    pub fn is_too_deep(&self) -> bool {
        self.is_too_deep
    }
}

impl From<WriteError> for Unencodable {
    fn from(error: WriteError) -> Self {
        let needs_names = matches!(error, WriteError::NeedsNames(_));
        let is_too_deep = error == WriteError::TooDeep;
        Self { reason: error.to_string(), needs_names, is_too_deep }
    }
}

impl From<ReadError> for Malformed {
    fn from(error: ReadError) -> Self {
        Self { is_other_type: error.is_type_mismatch(), ..Self::of(error) }
    }
}

/// Returns the bytes of a value that is a byte string. The type is known at compile time, so that
/// the function is optimized out for all other types.
fn as_byte_string<T: 'static>(value: &T) -> Option<&[u8]> {
    let value: &dyn Any = value;
    if let Some(bytes) = value.downcast_ref::<Vec<u8>>() {
        return Some(bytes);
    }
    if let Some(bytes) = value.downcast_ref::<Bytes>() {
        return Some(bytes);
    }
    value.downcast_ref::<Box<[u8]>>().map(|bytes| &**bytes)
}

/// Creates a value from bytes if its type is a byte string. The bytes are copied, unless they are
/// long and can share the memory of the body.
fn from_byte_string<T: 'static>(bytes: &[u8]) -> Option<T> {
    let mut value: Option<T> = None;
    let slot: &mut dyn Any = &mut value;
    if let Some(slot) = slot.downcast_mut::<Option<Vec<u8>>>() {
        *slot = Some(bytes.to_vec());
    } else if let Some(slot) = slot.downcast_mut::<Option<Bytes>>() {
        *slot = Some(shared_body::share_or_copy(bytes));
    } else if let Some(slot) = slot.downcast_mut::<Option<Box<[u8]>>>() {
        *slot = Some(bytes.into());
    }
    value
}

/// Whether the type is a byte string.
fn is_byte_string<T: 'static>() -> bool {
    let none: Option<T> = None;
    let none: &dyn Any = &none;
    none.is::<Option<Vec<u8>>>() || none.is::<Option<Bytes>>() || none.is::<Option<Box<[u8]>>>()
}

/// Encodes `value`, and appends it to `out`. On error `out` is unchanged.
pub fn encode<T: Serialize + 'static>(
    value: &T,
    format: Format,
    out: &mut Vec<u8>,
) -> Result<(), Unencodable> {
    if let Some(bytes) = as_byte_string(value) {
        put_byte_string_head(bytes.len(), format, out);
        let shared = (value as &dyn Any).downcast_ref();
        if !shared.is_some_and(|shared| vectored::try_share(shared, out)) {
            size_limit::append(bytes, size_limit::max_length(), out);
        }
        return Ok(());
    }
    let start = out.len();
    Ok(write(value, format, out).inspect_err(|_| out.truncate(start))?)
}

/// Like [`encode`], for a program whose type may differ: CBOR has [annotations](crate::annotations).
/// Equal values may then have different bytes, so a message is not a valid key.
#[inline]
pub fn encode_message<T: Wire>(
    value: &T,
    format: Format,
    out: &mut Vec<u8>,
) -> Result<(), Unencodable> {
    if format == Format::Postcard || is_byte_string::<T>() {
        return encode(value, format, out);
    }
    let start = out.len();
    Ok(write_annotated(value, Omitted::Absent, out).inspect_err(|_| out.truncate(start))?)
}

/// Like [`decode`], but rejects a message of which the type would lose a value.
#[inline]
pub fn decode_message<T: Wire>(bytes: &[u8], format: Format) -> Result<T, Malformed> {
    let value = decode(bytes, format)?;
    if format == Format::Cbor {
        dropped_fields::check(&value, bytes).map_err(Malformed::other_type)?;
    }
    Ok(value)
}

/// Returns the message that replaces `stored` by `new` and keeps its unknown fields, unless it has none.
///
/// # Errors
///
/// `T` cannot read `stored`, or a field would be erased.
pub fn replace_message<T: Wire>(stored: &[u8], new: &T) -> Result<Option<Vec<u8>>, Malformed> {
    let old = decode_message(stored, Format::Cbor)?;
    dropped_fields::carried::replace(stored, &old, new).map_err(Malformed::of)
}

/// Appends the length prefix of a byte string.
#[inline]
pub fn put_byte_string_head(length: usize, format: Format, out: &mut Vec<u8>) {
    match format {
        Format::Postcard => varint::put(length as u64, out),
        Format::Cbor => put_head(cbor::BYTES, length as u64, out),
    }
}

/// Decodes a value that takes up all of `bytes`.
pub fn decode<T: DeserializeOwned + Serialize + 'static>(
    bytes: &[u8],
    format: Format,
) -> Result<T, Malformed> {
    let (value, rest) = take(bytes, format)?;
    expect_end(rest)?;
    Ok(value)
}

/// Decodes a value from the start of `bytes`, and returns it with the remaining bytes.
pub fn take<T: DeserializeOwned + 'static>(
    bytes: &[u8],
    format: Format,
) -> Result<(T, &[u8]), Malformed> {
    if is_byte_string::<T>()
        && let Some((bytes, rest)) = read::take_bytes(bytes, format)?
        && let Some(value) = from_byte_string(bytes)
    {
        return Ok((value, rest));
    }
    Ok(read::take(bytes, format)?)
}

/// Checks that there are no trailing bytes.
#[inline]
pub fn expect_end(rest: &[u8]) -> Result<(), Malformed> {
    #[cold]
    fn trailing(bytes: usize) -> Malformed {
        Malformed::of(format!("{bytes} trailing bytes"))
    }
    if rest.is_empty() { Ok(()) } else { Err(trailing(rest.len())) }
}

/// Returns the encoding of the variant of a `Result`, without its content.
fn result_tag(is_ok: bool, format: Format) -> &'static [u8] {
    match (format, is_ok) {
        (Format::Postcard, true) => &[0],
        (Format::Postcard, false) => &[1],
        (Format::Cbor, true) => b"\xa1\x62Ok",
        (Format::Cbor, false) => b"\xa1\x63Err",
    }
}

/// Encodes a `Result` like serde: its variant, and then its content.
pub fn encode_result<T: Wire, E: Wire>(
    result: &Result<T, E>,
    format: Format,
    out: &mut Vec<u8>,
) -> Result<(), Unencodable> {
    let value = match result {
        Ok(value) => value,
        Err(error) => return encode_error(error, format, out),
    };
    let start = out.len();
    out.extend_from_slice(result_tag(true, format));
    encode_message(value, format, out).inspect_err(|_| out.truncate(start))
}

/// Encodes the `Err` of a `Result`.
pub fn encode_error<E: Wire>(
    error: &E,
    format: Format,
    out: &mut Vec<u8>,
) -> Result<(), Unencodable> {
    let start = out.len();
    out.extend_from_slice(result_tag(false, format));
    encode_message(error, format, out).inspect_err(|_| out.truncate(start))
}

/// Returns samples of `Result`s with these contents.
pub fn result_samples(values: Vec<Vec<u8>>, errors: Vec<Vec<u8>>) -> Vec<Vec<u8>> {
    let wrap = |samples: Vec<Vec<u8>>, is_ok| {
        samples.into_iter().map(move |sample| [result_tag(is_ok, Format::Cbor), &sample].concat())
    };
    wrap(values, true).chain(wrap(errors, false)).collect()
}

/// Decodes a `Result` that takes up all of `bytes`.
pub fn decode_result<T: Wire, E: Wire>(
    bytes: &[u8],
    format: Format,
) -> Result<Result<T, E>, Malformed> {
    Ok(match split_result(bytes, format)? {
        Ok(value) => Ok(decode_message(value, format)?),
        Err(error) => Err(decode_message(error, format)?),
    })
}

/// Returns the encoded content of a `Result`.
pub fn split_result(bytes: &[u8], format: Format) -> Result<Result<&[u8], &[u8]>, Malformed> {
    if let Some(value) = bytes.strip_prefix(result_tag(true, format)) {
        return Ok(Ok(value));
    }
    match bytes.strip_prefix(result_tag(false, format)) {
        Some(error) => Ok(Err(error)),
        None => Err(Malformed::other_type("invalid `Result`: expected `Ok` or `Err`")),
    }
}

/// Encodes a value as JSON, and appends it to `out`. On error `out` is unchanged.
#[cfg(feature = "json")]
pub fn encode_json<T: Serialize>(value: &T, out: &mut Vec<u8>) -> Result<(), Unencodable> {
    // The JSON writer has no depth limit, and writes `null` for NaN and infinite numbers. Therefore
    // the value is checked in CBOR first.
    let check = || {
        let mut as_cbor = Vec::new();
        write(value, Format::Cbor, &mut as_cbor)?;
        let is_whole = as_cbor.len() < size_limit::max_length();
        if is_whole && cbor::has_non_finite(&as_cbor) {
            // Gateways match this message.
            return Err(Unencodable::new("JSON has no form for NaN and infinite numbers"));
        }
        Ok(is_whole)
    };
    let is_checked = check()?;
    let (start, max_length) = (out.len(), size_limit::max_length());
    let mut written = serde_json::to_writer(size_limit::LimitedWriter(out, max_length), value)
        .map_err(Unencodable::new);
    if written.is_ok() && !is_checked && out.len() < max_length {
        // Numbers can be longer in CBOR than in JSON.
        written = size_limit::with_size_limit(usize::MAX, check).map(drop);
    }
    written.inspect_err(|_| out.truncate(start))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn encode_leaves_the_output_unchanged_on_error() {
        struct Half;
        impl Serialize for Half {
            fn serialize<S: serde::Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
                use serde::ser::{Error, SerializeTuple};
                to.serialize_tuple(1)?.serialize_element(&7u8)?;
                Err(S::Error::custom("no"))
            }
        }
        let mut out = vec![1, 2];
        assert!(encode(&Half, Format::Postcard, &mut out).is_err());
        assert_eq!(out, [1, 2]);
    }
}
