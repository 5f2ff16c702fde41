//! Encodes values in both formats.

mod annotator;
mod entries;
mod output;
mod packed;
mod serializer;

use std::any::TypeId;
use std::fmt;

use serde::de::DeserializeOwned;
use serde::{Serialize, ser};

use self::annotator::Annotator;
use self::output::Output;
pub use crate::annotations::OMITTED;
use crate::cbor::{self, put_head};
use crate::read::{self, ReadError};
use crate::size_limit::with_size_limit;
use crate::{Format, MAX_DEPTH, omitted_values, too_deep, varint};

/// The error is boxed internally, so that a result fits in a register.
type Result<T = (), E = Box<WriteError>> = std::result::Result<T, E>;

/// Encodes a value, and appends it to `out`. On error `out` may contain a part of the value. The
/// function is not inlined, so that it is compiled once for each type.
#[inline(never)]
pub fn write<T: Serialize + ?Sized>(
    value: &T,
    format: Format,
    out: &mut Vec<u8>,
) -> Result<(), WriteError> {
    let mut writer = ValueWriter::new(out, format);
    value.serialize(&mut writer).map_err(|error| *error)?;
    writer.out.flush();
    Ok(())
}

/// Encodes a value in CBOR, including the fields that `skip_serializing_if` omits, as [`OMITTED`].
/// The result is for comparing structures, and is never sent.
pub fn write_all_fields<T: Serialize>(value: &T) -> Result<Vec<u8>, WriteError> {
    let mut out = Vec::new();
    with_size_limit(usize::MAX, || write_cbor(value, Omitted::Marked, None, &mut out))?;
    Ok(out)
}

/// Whether an omitted field gets the placeholder [`OMITTED`].
#[derive(Clone, Copy, Eq, PartialEq)]
pub(crate) enum Omitted {
    Absent,
    Marked,
}

/// Like [`write`](fn@write) in CBOR, with [annotations](crate::annotations).
pub(crate) fn write_annotated<T: Serialize + DeserializeOwned + 'static>(
    value: &T,
    omitted: Omitted,
    out: &mut Vec<u8>,
) -> Result<(), WriteError> {
    let start = out.len();
    let mut annotator = Annotator::new(TypeId::of::<T>());
    write_cbor(value, omitted, Some(&mut annotator), out)?;
    if annotator.unexamined.is_empty() || out.len() >= crate::size_limit::max_length() {
        return Ok(());
    }

    omitted_values::examine(
        annotator.unexamined,
        &write_all_fields(value)?,
        annotator.omitted_count,
        |bytes| {
            let (value, _) = read::take::<T>(bytes, Format::Cbor)?;
            write_all_fields(&value).map_err(|error| ReadError::new(error.to_string()))
        },
    );
    out.truncate(start);
    write_cbor(value, omitted, Some(&mut Annotator::new(TypeId::of::<T>())), out)
}

/// Like [`write_annotated`], but examines no omitted field.
pub(crate) fn write_tuple_annotations<T: Serialize + 'static>(
    value: &T,
    out: &mut Vec<u8>,
) -> Result<(), WriteError> {
    write_cbor(value, Omitted::Absent, Some(&mut Annotator::new(TypeId::of::<T>())), out)
}

#[inline(never)]
fn write_cbor<'o, T: Serialize>(
    value: &T,
    omitted: Omitted,
    annotator: Option<&'o mut Annotator>,
    out: &'o mut Vec<u8>,
) -> Result<(), WriteError> {
    let mut writer = ValueWriter::new(out, Format::Cbor);
    writer.marks_omitted = omitted == Omitted::Marked;
    writer.annotator = annotator;
    value.serialize(&mut writer).map_err(|error| *error)?;
    writer.out.flush();
    Ok(())
}

/// Appends one value to a buffer.
// The buffer comes last: see `Output`.
#[repr(C)]
pub(crate) struct ValueWriter<'o> {
    format: Format,
    depth: usize,
    marks_omitted: bool,
    annotator: Option<&'o mut Annotator>,
    out: Output<'o>,
}

impl<'o> ValueWriter<'o> {
    #[inline]
    fn new(out: &'o mut Vec<u8>, format: Format) -> Self {
        Self {
            format,
            depth: 0,
            marks_omitted: false,
            annotator: None,
            out: Output::new(out, format),
        }
    }

    /// Enters a nested value. Must be paired with [`ascend`](Self::ascend).
    #[inline]
    fn descend(&mut self) -> Result<&mut Self> {
        if self.depth >= MAX_DEPTH {
            return Err(WriteError::too_deep());
        }
        self.depth += 1;
        Ok(self)
    }

    #[inline]
    fn ascend(&mut self) {
        self.depth -= 1;
    }

    /// Writes a number or a length, which has this major type in CBOR.
    #[inline(never)]
    fn write_head(&mut self, major_type: u8, number: u64) {
        match self.format {
            Format::Postcard => self.out.varint(number),
            Format::Cbor => put_head(major_type, number, self.out.flush()),
        }
    }

    #[inline]
    fn write_length(&mut self, major_type: u8, length: usize) {
        if !self.out.try_one_byte_varint(length) {
            self.write_head(major_type, length as u64);
        }
    }

    #[inline(never)]
    fn write_signed(&mut self, number: i64) {
        match self.format {
            Format::Postcard => self.out.varint(varint::zigzag(number)),
            Format::Cbor if number < 0 => {
                put_head(cbor::NEGATIVE, !number as u64, self.out.flush())
            }
            Format::Cbor => put_head(cbor::UNSIGNED, number as u64, self.out.flush()),
        }
    }

    /// Writes a `u8` or an `i8`.
    #[inline(never)]
    fn write_int8(&mut self, number: i64) {
        match self.format {
            Format::Postcard => self.out.flush().push(number as u8),
            Format::Cbor => self.write_signed(number),
        }
    }

    /// Writes a value that takes one byte in both formats.
    #[inline(never)]
    fn write_single_byte(&mut self, postcard: u8, cbor: u8) {
        self.out.flush().push(if self.format == Format::Postcard { postcard } else { cbor });
    }

    #[inline(never)]
    fn write_f32(&mut self, number: f32) {
        match self.format {
            Format::Postcard => self.out.flush().extend_from_slice(&number.to_le_bytes()),
            Format::Cbor => cbor::put_fixed(cbor::FLOAT_32, number.to_be_bytes(), self.out.flush()),
        }
    }

    #[inline(never)]
    fn write_f64(&mut self, number: f64) {
        match self.format {
            Format::Postcard => self.out.flush().extend_from_slice(&number.to_le_bytes()),
            Format::Cbor => cbor::put_fixed(cbor::FLOAT_64, number.to_be_bytes(), self.out.flush()),
        }
    }

    /// Writes a number in CBOR: with this major type if it fits into 64 bits, else with the tag.
    fn write_bignum(&mut self, major_type: u8, tag: u8, number: u128) {
        match u64::try_from(number) {
            Ok(short) => put_head(major_type, short, self.out.flush()),
            Err(_) => {
                self.out.flush().push(tag);
                put_head(cbor::BYTES, 16, self.out.flush());
                self.out.flush().extend(number.to_be_bytes());
            }
        }
    }

    fn write_str(&mut self, text: &str) {
        if !self.out.try_string(text.as_bytes()) {
            self.write_string_slow(cbor::TEXT, text.as_bytes());
        }
    }

    #[inline(never)]
    fn write_string_slow(&mut self, major_type: u8, bytes: &[u8]) {
        self.out.append(bytes, |out| match self.format {
            Format::Postcard => varint::put(bytes.len() as u64, out),
            Format::Cbor => put_head(major_type, bytes.len() as u64, out),
        });
    }

    /// Writes the name of a field or a variant in CBOR.
    #[inline(never)]
    fn write_name(&mut self, name: &str) {
        cbor::put_text(name, self.out.flush());
    }

    /// Writes a variant, up to its content.
    #[inline]
    fn write_variant(&mut self, variant_index: u32, name: &str, has_content: bool) {
        if !self.out.try_one_byte_varint(variant_index as usize) {
            self.write_variant_slow(variant_index, name, has_content);
        }
    }

    fn write_variant_slow(&mut self, variant_index: u32, name: &str, has_content: bool) {
        if self.format == Format::Postcard {
            return varint::put(variant_index, self.out.flush());
        }
        if has_content {
            put_head(cbor::MAP, 1, self.out.flush());
        }
        self.write_name(name);
    }

    /// Starts a `Some`. In CBOR, returns the offset of its content.
    fn begin_some(&mut self) -> Option<usize> {
        let out = self.out.flush();
        if self.format == Format::Cbor {
            return Some(out.len());
        }
        out.push(1);
        None
    }

    /// Tags the CBOR value at this offset as the content of a `Some`, if that is ambiguous.
    fn tag_some(&mut self, offset: usize) {
        if let Some(&(cbor::NULL | cbor::SOME)) = self.out.flush().get(offset) {
            // The insertion is cheap, because it shifts only a few bytes.
            self.out.flush().insert(offset, cbor::SOME);
        }
    }
}

/// The reason why a value cannot be encoded.
#[derive(Clone, Debug, Eq, PartialEq, thiserror::Error)]
pub enum WriteError {
    /// The value omits data, so without field names it would decode as a different value.
    #[error("{0}")]
    NeedsNames(String),
    /// The value exceeds the maximum nesting depth.
    #[error("{}", too_deep())]
    TooDeep,
    /// The value cannot be encoded in any format.
    #[error("{0}")]
    Custom(String),
}

impl WriteError {
    #[cold]
    fn too_deep() -> Box<Self> {
        Box::new(Self::TooDeep)
    }
}

impl ser::Error for Box<WriteError> {
    #[cold]
    fn custom<T: fmt::Display>(reason: T) -> Self {
        Self::new(WriteError::Custom(reason.to_string()))
    }
}
