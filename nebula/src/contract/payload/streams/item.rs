//! The encoding of a single item.
//!
//! Protocol: an item is a format byte followed by the value. Format 0 uses the same encoding as the
//! call's arguments. Format 1 is self-describing (CBOR), for values that cannot be encoded
//! positionally. The highest bit of that byte marks an `Err`, so that a bridge can count errors
//! against their node.

#![deny(clippy::unwrap_used, clippy::expect_used, clippy::indexing_slicing)]

use std::any::Any;

use bytes::Bytes;
use macula::rpc::ItemBuffer;
use nebula_codec::shared_body;
use nebula_codec::size_limit::with_size_limit;
use nebula_codec::wire::{Malformed, Unencodable, put_byte_string_head};
use nebula_util::panics::catch_panic;

use crate::contract::payload::codec::CallCodec;
use crate::contract::payload::shape::ShapeOf;

pub(super) const CALL_ENCODING: u8 = 0;
const CBOR_ENCODING: u8 = 1;
pub(crate) const ERROR_FLAG: u8 = 0x80;

/// Minimum length of a byte string that is sent zero-copy. Shorter strings are copied and batched
/// with other items.
const MIN_ZERO_COPY_BYTES: usize = 16 << 10;

/// Encodes an item of type `R` and appends it to the send buffer. An item that the receiver will
/// reject as too long is truncated just above that limit.
///
/// # Errors
///
/// Returns a message if the item cannot be encoded.
#[inline]
pub(super) fn write_item<S: ShapeOf<R>, R>(
    mut item: R,
    mut codec: CallCodec,
    items: &mut ItemBuffer,
) -> Result<(), String> {
    let long_bytes = take_long_bytes::<S, R>(&mut item, codec);
    let max_item_bytes = items.max_item_bytes();
    let flag = if S::value(&mut item).is_some() { 0 } else { ERROR_FLAG };
    let mut format_byte = CALL_ENCODING;
    loop {
        let mut needs_names = false;
        let written = items.push(|out| {
            let limit = max_item_bytes.saturating_add(out.len());
            out.push(format_byte | flag);
            catch_panic(|| {
                with_size_limit(limit, || encode::<S, R>(&item, codec, out))
                    .inspect_err(|error| needs_names = error.needs_names())
            })?;
            if let Some(long_bytes) = &long_bytes {
                // The length prefix of the empty placeholder takes one byte.
                out.pop();
                put_byte_string_head(long_bytes.len(), codec.format(), out);
            }
            Ok(long_bytes.clone())
        });
        if !needs_names || format_byte == CBOR_ENCODING {
            return written;
        }
        (format_byte, codec) = (CBOR_ENCODING, CallCodec::Cbor);
    }
}

/// If the item is a single long `Bytes`, moves the bytes out and leaves an empty placeholder.
fn take_long_bytes<S: ShapeOf<R>, R>(item: &mut R, codec: CallCodec) -> Option<Bytes> {
    let value: &mut dyn Any = S::value(item)?;
    let bytes = value.downcast_mut::<Bytes>()?;
    (bytes.len() >= MIN_ZERO_COPY_BYTES && !codec.is_json()).then(|| std::mem::take(bytes))
}

fn encode<S: ShapeOf<R>, R>(
    item: &R,
    codec: CallCodec,
    out: &mut Vec<u8>,
) -> Result<(), Unencodable> {
    match codec {
        #[cfg(feature = "json")]
        CallCodec::Json | CallCodec::PublicJson => S::encode_json(item, out),
        _ => S::encode(item, codec.format(), out),
    }
}

/// Splits a received item into its encoding and its value.
#[inline]
pub(crate) fn split(item: &[u8], codec: CallCodec) -> Result<(CallCodec, &[u8]), Malformed> {
    match item.split_first().map(|(format_byte, value)| (format_byte & !ERROR_FLAG, value)) {
        Some((CALL_ENCODING, value)) => Ok((codec, value)),
        Some((CBOR_ENCODING, value)) => Ok((CallCodec::Cbor, value)),
        _ => Err(Malformed::of("unknown item encoding")),
    }
}

/// Decodes an item of the type `R`.
///
/// # Errors
///
/// Returns a message if the item cannot be decoded.
#[inline]
pub(crate) fn read_item<S: ShapeOf<R>, R>(item: &Bytes, codec: CallCodec) -> Result<R, String> {
    let (codec, value) = split(item, codec).map_err(|error| error.to_string())?;
    catch_panic(|| shared_body::read(item, |_| S::decode(value, codec.format())))
}

/// Decodes the items of a method's input stream.
#[derive(Debug)]
pub struct ItemDecoder {
    pub(crate) codec: CallCodec,
}

impl ItemDecoder {
    pub(super) fn read<S: ShapeOf<R>, R>(&self, item: &Bytes) -> Result<R, String> {
        read_item::<S, R>(item, self.codec)
    }
}

#[cfg(test)]
mod tests {
    use macula::rpc::ItemBuffer;

    use super::*;
    use crate::contract::payload::shape::Shape;

    #[test]
    fn long_bytes_are_encoded_like_short_ones() {
        for codec in [CallCodec::Postcard, CallCodec::Cbor] {
            for length in [0, 1, MIN_ZERO_COPY_BYTES - 1, MIN_ZERO_COPY_BYTES, 100_000] {
                let (bytes, mut items) = (Bytes::from(vec![7; length]), ItemBuffer::default());
                write_item::<Shape<false>, _>(bytes.clone(), codec, &mut items).unwrap();
                let result: Result<Bytes, u8> = Ok(bytes.clone());
                write_item::<Shape<true>, _>(result.clone(), codec, &mut items).unwrap();
                let [first, second] = &items.take_items()[..] else { panic!("expected two items") };
                let read = read_item::<Shape<false>, Bytes>(first, codec);
                assert_eq!(read, Ok(bytes), "{length}");
                assert_eq!(read_item::<Shape<true>, _>(second, codec), Ok(result), "{length}");
            }
        }
    }
}
