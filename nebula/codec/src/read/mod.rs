//! Decodes values in both formats, and determines the shapes of types.
//!
//! A `TypeProbe` records what a `Deserialize` impl requests, and feeds it postcard samples. So each
//! application type is monomorphized once for all three uses: both formats and shape probing.
//!
//! In postcard, a list element takes at least one byte, unless its type has only one value, such as
//! `()`. A few bytes could declare an arbitrary number of such elements, so the total length of all
//! lists and maps in a message may exceed the message size by at most `MAX_EMPTY_ELEMENTS`.

mod deserializer;
mod entries;
pub(crate) mod notes;
mod packed;
pub(crate) mod probe;
mod raw_json;
mod scalars;
pub mod split;
mod visitors;

use std::any::type_name;
use std::mem::ManuallyDrop;

use serde::de::{DeserializeOwned, Error as _, Expected, Visitor};

use self::entries::EntryReader;
use self::probe::TypeProbe;
use self::probe::samples::TypeKind;
use crate::cbor::{self, CborToken, unexpected};
pub use crate::error::ReadError;
use crate::{Format, MAX_DEPTH, SAFE_DEPTH, suspect};

/// The maximum number of zero-byte elements in a message.
const MAX_EMPTY_ELEMENTS: usize = 4096;

/// The stack that a value may use if it is deeper than [`SAFE_DEPTH`].
const MAX_STACK_BYTES: usize = 1 << 20;

type Result<T> = std::result::Result<T, ReadError>;

/// Decodes a value from the start of `bytes`, and returns it with the remaining bytes.
#[inline]
pub fn take<T: DeserializeOwned>(bytes: &[u8], format: Format) -> Result<(T, &[u8])> {
    let mut reader = ValueReader::new(bytes, format);
    let value = read_next(&mut reader)?;
    Ok((value, reader.bytes))
}

/// Decodes the next value. Never inlined, so that it is compiled once per type.
#[inline(never)]
pub(super) fn read_next<T: DeserializeOwned>(reader: &mut ValueReader<'_>) -> Result<T> {
    T::deserialize(reader)
}

/// Decodes a byte string from the start of `bytes`, and returns it with the remaining bytes.
/// Returns `None` if the bytes are encoded as a list of numbers.
#[inline]
pub(crate) fn take_bytes(mut bytes: &[u8], format: Format) -> Result<Option<(&[u8], &[u8])>> {
    if format == Format::Postcard {
        if let Some((length @ 0..=0x7f, rest)) = bytes.split_first()
            && let Some(split) = rest.split_at_checked(usize::from(*length))
        {
            return Ok(Some(split));
        }
        let mut reader = ValueReader::new(bytes, format);
        return Ok(Some((reader.byte_string()?, reader.bytes)));
    }
    match cbor::take(&mut bytes)? {
        CborToken::Bytes(taken) => Ok(Some((taken, bytes))),
        _ => Ok(None),
    }
}

/// Decodes the head of a map in CBOR. Returns the number of entries and the remaining bytes.
pub fn take_map_head(mut bytes: &[u8]) -> Result<(usize, &[u8])> {
    match cbor::take(&mut bytes)? {
        CborToken::Map(Some(entries)) => Ok((entries, bytes)),
        _ => Err(ReadError::new("invalid arguments: expected a map")),
    }
}

/// Decodes one value from the start of a byte slice.
pub(crate) struct ValueReader<'de> {
    bytes: &'de [u8],
    format: Format,
    /// Whether the format is postcard and there is no probe: the only test on the fast paths.
    is_fast_path: bool,
    depth: usize,
    /// The remaining budget of elements that the lists of this message may declare.
    element_budget: usize,
    /// The number of entries that the innermost struct has ignored.
    ignored_entries: usize,
    /// The number of entries that all structs have ignored.
    all_ignored_entries: usize,
    /// Whether the reader is inside an ignored value.
    is_skipping: bool,
    probe: Option<Box<TypeProbe>>,
}

impl ValueReader<'static> {
    /// Creates a reader that decodes a probe's samples.
    pub(super) fn probing(probe: Box<TypeProbe>) -> Self {
        let reader = Self::new(&[], Format::Postcard);
        Self { is_fast_path: false, element_budget: usize::MAX, probe: Some(probe), ..reader }
    }

    /// Returns the probe with the types that it has recorded.
    pub(super) fn into_probe(self) -> Option<Box<TypeProbe>> {
        self.probe
    }
}

impl<'de> ValueReader<'de> {
    #[inline]
    fn new(bytes: &'de [u8], format: Format) -> Self {
        let is_fast_path = format == Format::Postcard;
        let element_budget = bytes.len().saturating_add(MAX_EMPTY_ELEMENTS);
        Self {
            bytes,
            format,
            is_fast_path,
            depth: 0,
            element_budget,
            ignored_entries: 0,
            all_ignored_entries: 0,
            is_skipping: false,
            probe: None,
        }
    }

    /// Starts a scalar.
    #[inline]
    fn begin_scalar<V: Visitor<'de>>(&mut self, kind: TypeKind) -> Result<()> {
        if let Some(probe) = &mut self.probe {
            self.bytes = probe.scalar_sample(kind, type_name::<V>())?;
        }
        Ok(())
    }

    /// Finishes the scalar from [`begin_scalar`](Self::begin_scalar), after the visitor has accepted
    /// it.
    #[inline]
    fn end_scalar(&mut self) {
        if let Some(probe) = &mut self.probe {
            probe.accept();
        }
    }

    /// Starts a value with these field or variant names, or with this number of elements.
    #[inline]
    fn begin_container<V: Visitor<'de>>(
        &mut self,
        kind: TypeKind,
        names: &'static [&'static str],
        length: usize,
    ) -> Result<()> {
        if let Some(probe) = &mut self.probe {
            let visitor = type_name::<V>();
            let value = type_name::<V::Value>();
            self.bytes = probe.enter(kind, visitor, value, names, length)?;
        }
        Ok(())
    }

    /// Finishes the value that [`begin_container`](Self::begin_container) started, and returns it.
    #[inline]
    fn end_container<T>(&mut self, value: T) -> T {
        // If the value had to be dropped on unwinding, it would be built on the stack and copied.
        let value = ManuallyDrop::new(value);
        if let Some(probe) = &mut self.probe {
            probe.leave();
        }
        ManuallyDrop::into_inner(value)
    }

    /// Enters a nested value. Must be paired with [`ascend`](Self::ascend).
    #[inline]
    fn descend(&mut self) -> Result<&mut Self> {
        if self.depth >= SAFE_DEPTH {
            self.check_depth()?;
        }
        self.depth += 1;
        Ok(self)
    }

    #[cold]
    #[inline(never)]
    fn check_depth(&self) -> Result<()> {
        // One level more than the writer allows, for an empty list in the innermost value.
        if self.depth > MAX_DEPTH {
            return Err(ReadError::too_deep());
        }

        // The reader itself is on the stack of the function that has begun to decode.
        let local = 0_u8;
        let used =
            std::hint::black_box(&raw const local).addr().abs_diff(std::ptr::from_ref(self).addr());
        if self.depth > SAFE_DEPTH && used > MAX_STACK_BYTES {
            let depth = self.depth;
            return Err(ReadError::new(format!(
                "value is nested too deeply for the size of its types: the stack holds {depth} levels"
            )));
        }
        Ok(())
    }

    /// Runs `read` for a set or a map, whose entries may become equal if they ignore a field.
    #[inline]
    fn read_unique<T>(&mut self, read: impl FnOnce(&mut Self) -> Result<T>) -> Result<T> {
        let ignored = self.all_ignored_entries;
        let value = read(self);
        if self.all_ignored_entries > ignored {
            suspect::mark();
        }
        value
    }

    #[inline]
    fn ascend(&mut self) {
        self.depth -= 1;
    }

    /// Decodes the length of a list or a map in postcard.
    #[inline]
    fn read_length(&mut self) -> Result<usize> {
        let length = self.varint(u64::BITS)? as usize;
        match self.element_budget.checked_sub(length) {
            Some(remaining) => {
                self.element_budget = remaining;
                Ok(length)
            }
            None => Err(ReadError::new("invalid list length: exceeds the input size")),
        }
    }

    #[inline]
    fn is_postcard(&self) -> bool {
        self.format == Format::Postcard
    }

    /// Decodes `length` entries by position.
    #[inline]
    fn read_entries<V: Visitor<'de>>(&mut self, length: usize, visitor: V) -> Result<V::Value> {
        // Restoring the depth has less latency than decrementing it.
        let depth = self.depth;
        let value = visitor.visit_seq(&mut EntryReader::new(self.descend()?, Some(length)))?;
        self.depth = depth;
        Ok(value)
    }

    /// Decodes the entries of a value after [`begin_container`](Self::begin_container), and finishes the value.
    #[inline]
    fn read_entries_and_end<V: Visitor<'de>>(
        &mut self,
        length: usize,
        visitor: V,
    ) -> Result<V::Value> {
        let value = self.read_entries(length, visitor)?;
        Ok(self.end_container(value))
    }

    /// Decodes all entries of a list in CBOR. `length` is `None` if the list has an end marker.
    fn read_list<V: Visitor<'de>>(
        &mut self,
        length: Option<usize>,
        visitor: V,
    ) -> Result<V::Value> {
        let mut entries = EntryReader::new(self.descend()?, length);
        let value = visitor.visit_seq(&mut entries)?;
        entries.finish()?;
        self.ascend();
        Ok(value)
    }

    /// Decodes a struct in CBOR. `name_count` is the number of its fields and aliases.
    #[inline(never)]
    fn read_named_fields<V: Visitor<'de>>(
        &mut self,
        name_count: usize,
        visitor: V,
    ) -> Result<V::Value> {
        let length = self.read_map_head(&visitor)?;
        let outer_ignored_entries = std::mem::take(&mut self.ignored_entries);
        let start = self.bytes.len();
        let value = self
            .read_map(length, visitor)
            .inspect_err(|error| self.note_failed_struct(type_name::<V>(), start, error))?;
        let ignored_entries = std::mem::replace(&mut self.ignored_entries, outer_ignored_entries);
        if ignored_entries > 0 {
            notes::note_struct(type_name::<V>(), start);
            if length.is_none_or(|length| length < name_count + ignored_entries) {
                suspect::mark();
            }
        }
        Ok(value)
    }

    #[cold]
    fn note_failed_struct(&self, visitor: &'static str, start: usize, error: &ReadError) {
        if error.is_unknown_field() {
            notes::note_unknown(self.bytes.len());
        }
        notes::note_struct(visitor, start);
    }

    /// Decodes the number of entries of a map in CBOR.
    fn read_map_head(&mut self, expected: &dyn Expected) -> Result<Option<usize>> {
        match cbor::take_inline(&mut self.bytes)? {
            CborToken::Map(length) => Ok(length),
            item => Err(ReadError::invalid_type(unexpected(item), expected)),
        }
    }

    /// Decodes a map in CBOR for a visitor that has declared no field names.
    #[inline]
    fn read_unnamed_map<V: Visitor<'de>>(
        &mut self,
        length: Option<usize>,
        visitor: V,
    ) -> Result<V::Value> {
        if visitors::may_buffer_fields::<V>() {
            suspect::mark();
        }
        self.read_map(length, visitor)
    }

    fn read_map<V: Visitor<'de>>(&mut self, length: Option<usize>, visitor: V) -> Result<V::Value> {
        let mut entries = EntryReader::new(self.descend()?, length);
        let value = visitor.visit_map(&mut entries)?;
        entries.finish()?;
        self.ascend();
        Ok(value)
    }
}
