//! Writes lists of `u8`, `f32` and `f64` in bulk.
//!
//! serde passes such a list as an iterator over an opaque type. The type is recognised by its name,
//! which is a constant after optimization. [`ToBits`] extracts each number without touching the
//! writer, so the compiler vectorizes the loop.

use std::any::type_name;
use std::fmt;

use serde::ser::{Impossible, Serialize, Serializer};

use super::output::Output;

/// Spare capacity for the fields after a list, so that they do not reallocate a large buffer.
const SPARE_CAPACITY: usize = 256;

/// Returns the size of an element in postcard, if `I` iterates over a slice of fixed-size numbers.
#[inline]
pub(super) fn element_size<I>() -> Option<usize> {
    use std::slice::Iter;
    match type_name::<I>() {
        name if name == type_name::<Iter<'_, u8>>() => Some(1),
        name if name == type_name::<Iter<'_, f32>>() => Some(4),
        name if name == type_name::<Iter<'_, f64>>() => Some(8),
        _ => None,
    }
}

/// Appends `length` numbers in postcard, as far as they fit. `I` must have an [`element_size`].
#[inline]
pub(super) fn put<I: Iterator<Item: Serialize>>(numbers: I, length: usize, out: &mut Output<'_>) {
    if let Some(element_size) = element_size::<I>() {
        fill(numbers, element_size, append_zeros(out.fit(length * element_size), out.flush()));
    }
}

#[inline]
fn fill(numbers: impl Iterator<Item: Serialize>, element_size: usize, out: &mut [u8]) {
    for (number, bytes) in numbers.zip(out.chunks_exact_mut(element_size)) {
        if let Ok(bits) = number.serialize(ToBits) {
            bytes.copy_from_slice(&bits.to_le_bytes()[..element_size]);
        }
    }
}

fn append_zeros(length: usize, out: &mut Vec<u8>) -> &mut [u8] {
    let start = out.len();
    if out.capacity() - start < length {
        out.reserve(length + SPARE_CAPACITY.min(length));
    }
    out.resize(start + length, 0);
    &mut out[start..]
}

/// Serializes a `u8`, an `f32` or an `f64` to its bits, and rejects everything else.
struct ToBits;

type Never = Impossible<u64, fmt::Error>;

macro_rules! reject {
    ($($method:ident $(<$value:ident>)? ($($argument:ty),*) -> $ok:ty;)*) => {$(
        #[inline]
        fn $method $(<$value: ?Sized>)? (self, $(_: $argument),*) -> Result<$ok, fmt::Error> {
            Err(fmt::Error)
        }
    )*};
}

impl Serializer for ToBits {
    type Ok = u64;
    type Error = fmt::Error;
    type SerializeSeq = Never;
    type SerializeTuple = Never;
    type SerializeTupleStruct = Never;
    type SerializeTupleVariant = Never;
    type SerializeMap = Never;
    type SerializeStruct = Never;
    type SerializeStructVariant = Never;

    #[inline]
    fn serialize_u8(self, number: u8) -> Result<u64, fmt::Error> {
        Ok(number.into())
    }

    #[inline]
    fn serialize_f32(self, number: f32) -> Result<u64, fmt::Error> {
        Ok(number.to_bits().into())
    }

    #[inline]
    fn serialize_f64(self, number: f64) -> Result<u64, fmt::Error> {
        Ok(number.to_bits())
    }

    reject! {
        serialize_bool(bool) -> u64;
        serialize_u16(u16) -> u64;
        serialize_u32(u32) -> u64;
        serialize_u64(u64) -> u64;
        serialize_i8(i8) -> u64;
        serialize_i16(i16) -> u64;
        serialize_i32(i32) -> u64;
        serialize_i64(i64) -> u64;
        serialize_char(char) -> u64;
        serialize_str(&str) -> u64;
        serialize_bytes(&[u8]) -> u64;
        serialize_none() -> u64;
        serialize_some<T>(&T) -> u64;
        serialize_unit() -> u64;
        serialize_unit_struct(&str) -> u64;
        serialize_unit_variant(&str, u32, &str) -> u64;
        serialize_newtype_struct<T>(&str, &T) -> u64;
        serialize_newtype_variant<T>(&str, u32, &str, &T) -> u64;
        serialize_seq(Option<usize>) -> Never;
        serialize_tuple(usize) -> Never;
        serialize_tuple_struct(&str, usize) -> Never;
        serialize_tuple_variant(&str, u32, &str, usize) -> Never;
        serialize_map(Option<usize>) -> Never;
        serialize_struct(&str, usize) -> Never;
        serialize_struct_variant(&str, u32, &str, usize) -> Never;
    }
}
