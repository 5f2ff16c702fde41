//! Writes the contents of values: elements, fields, and map entries.

use std::any::type_name;
use std::hint::cold_path;

use serde::{Serialize, ser};

use super::annotator::Names;
use super::output::Output;
use super::{OMITTED, Result, ValueWriter, WriteError};
use crate::{Format, MAX_DEPTH, cbor};

/// Writes the elements or fields of a value one after the other.
pub(crate) struct EntryWriter<'w, 'o> {
    writer: &'w mut ValueWriter<'o>,
    /// The number of entries that may still be written.
    remaining: usize,
    /// Whether the length is indefinite, so that an end marker follows the entries.
    is_indefinite: bool,
    /// Whether this is a struct or a tuple that the annotator follows.
    is_annotated: bool,
    /// The depth to restore, which has less latency than decrementing it.
    outer_depth: usize,
}

impl<'w, 'o> ValueWriter<'o> {
    /// Starts a list or a map. `length` is `None` if it is unknown.
    #[inline]
    pub(super) fn begin_collection(
        &'w mut self,
        major_type: u8,
        length: Option<usize>,
    ) -> Result<EntryWriter<'w, 'o>> {
        let Some(length) = length else {
            self.indefinite_head(major_type)?;
            return self.enter(if self.depth < MAX_DEPTH { usize::MAX } else { 0 }, true);
        };
        self.write_length(major_type, length);
        self.enter(length, false)
    }

    /// Starts a tuple or a struct. Postcard does not write the number of fields.
    #[inline]
    pub(super) fn begin_fields(
        &'w mut self,
        major_type: u8,
        names: Names,
        fields: usize,
    ) -> Result<EntryWriter<'w, 'o>> {
        let (mut is_indefinite, mut is_annotated) = (false, false);
        if self.format == Format::Cbor {
            cold_path();
            is_indefinite = self.write_fields_head(major_type, names, fields);
            is_annotated = self.annotator.is_some();
        }
        Ok(EntryWriter { is_annotated, ..self.enter(fields, is_indefinite)? })
    }

    /// Starts a tuple or a struct in CBOR, and returns whether its length is indefinite.
    #[inline(never)]
    fn write_fields_head(&mut self, major_type: u8, names: Names, fields: usize) -> bool {
        if let Some(annotator) = &mut self.annotator {
            annotator.begin(names, self.out.flush().len());
        }

        // serde does not count omitted fields.
        let is_indefinite = major_type == cbor::MAP && self.marks_omitted;
        if is_indefinite {
            self.write_marker(cbor::MAP_INDEFINITE);
        } else {
            self.write_head(major_type, fields as u64);
        }
        is_indefinite
    }

    #[inline(never)]
    fn begin_named_field(&mut self, name: &str, field_type: &'static str) {
        self.write_name(name);
        if let Some(annotator) = &mut self.annotator {
            annotator.begin_field(field_type);
        }
    }

    #[cold]
    fn begin_tuple_field(&mut self, field_type: &'static str) {
        if let Some(annotator) = &mut self.annotator {
            annotator.begin_tuple_field(field_type, self.out.flush().len());
        }
    }

    #[cold]
    fn end_annotated(&mut self) {
        if let Some(annotator) = &mut self.annotator {
            annotator.end(self.out.flush());
        }
    }

    /// Descends once for all entries. A value without entries may be at the maximum depth.
    #[inline]
    fn enter(&'w mut self, remaining: usize, is_indefinite: bool) -> Result<EntryWriter<'w, 'o>> {
        if self.depth >= MAX_DEPTH && remaining > 0 {
            return Err(WriteError::too_deep());
        }
        let outer_depth = self.depth;
        self.depth += 1;
        Ok(EntryWriter { writer: self, remaining, is_indefinite, is_annotated: false, outer_depth })
    }

    fn indefinite_head(&mut self, major_type: u8) -> Result {
        if self.format == Format::Postcard {
            let reason = "the length of a list or map is unknown";
            return Err(WriteError::NeedsNames(reason.to_owned()).into());
        }
        self.write_marker(if major_type == cbor::MAP {
            cbor::MAP_INDEFINITE
        } else {
            cbor::ARRAY_INDEFINITE
        });
        Ok(())
    }

    #[inline(never)]
    fn write_marker(&mut self, byte: u8) {
        self.out.flush().push(byte);
    }

    /// Writes a field of a struct. In CBOR, a field starts with its name.
    fn write_field<T: Serialize + ?Sized>(&mut self, name: &str, value: &T) -> Result {
        if self.format == Format::Cbor {
            cold_path();
            self.begin_named_field(name, type_name::<T>());
        }
        value.serialize(self)
    }

    fn skip_field(&mut self, name: &'static str) -> Result {
        if self.format == Format::Postcard {
            let reason =
                format!("field `{name}` is skipped by an attribute such as `skip_serializing_if`");
            return Err(WriteError::NeedsNames(reason).into());
        }
        if let Some(annotator) = &mut self.annotator {
            annotator.omit_field(name, self.out.flush());
        }
        if self.marks_omitted {
            self.write_name(name);
            self.out.flush().extend_from_slice(OMITTED);
        }
        Ok(())
    }
}

impl<'o> EntryWriter<'_, 'o> {
    /// Counts an entry.
    #[inline]
    fn count_entry(&mut self) -> Result {
        if self.remaining == 0 {
            return Err(if self.is_indefinite {
                WriteError::too_deep()
            } else {
                wrong_entry_count()
            });
        }
        self.remaining -= 1;
        Ok(())
    }

    /// Returns the buffer, to which the caller must append all entries.
    #[inline]
    pub(super) fn bulk_buffer(&mut self) -> &mut Output<'o> {
        self.remaining = 0;
        &mut self.writer.out
    }

    #[inline(always)]
    fn finish(self) -> Result {
        self.writer.depth = self.outer_depth;
        if self.is_indefinite {
            self.writer.write_marker(cbor::BREAK);
        } else if self.remaining > 0 {
            return Err(wrong_entry_count());
        }
        if self.is_annotated {
            self.writer.end_annotated();
        }
        Ok(())
    }
}

#[cold]
fn wrong_entry_count() -> Box<WriteError> {
    ser::Error::custom("the `Serialize` impl wrote a different number of entries than it declared")
}

macro_rules! lists {
    ($($trait_name:ident $method:ident $is_tuple:literal)*) => {$(
        impl ser::$trait_name for EntryWriter<'_, '_> {
            type Ok = ();
            type Error = Box<WriteError>;

            #[inline]
            fn $method<T: Serialize + ?Sized>(&mut self, value: &T) -> Result {
                self.count_entry()?;
                if $is_tuple && self.is_annotated {
                    self.writer.begin_tuple_field(type_name::<T>());
                }
                value.serialize(&mut *self.writer)
            }

            #[inline(always)]
            fn end(self) -> Result {
                self.finish()
            }
        }
    )*};
}

lists! {
    SerializeSeq serialize_element false
    SerializeTuple serialize_element true
    SerializeTupleStruct serialize_field true
    SerializeTupleVariant serialize_field true
}

macro_rules! structs {
    ($($trait_name:ident)*) => {$(
        impl ser::$trait_name for EntryWriter<'_, '_> {
            type Ok = ();
            type Error = Box<WriteError>;

            #[inline(always)]
            fn serialize_field<T: Serialize + ?Sized>(&mut self, name: &str, value: &T) -> Result {
                self.count_entry()?;
                self.writer.write_field(name, value)
            }

            #[inline]
            fn skip_field(&mut self, name: &'static str) -> Result {
                self.writer.skip_field(name)
            }

            #[inline(always)]
            fn end(self) -> Result {
                self.finish()
            }
        }
    )*};
}

structs! { SerializeStruct SerializeStructVariant }

impl ser::SerializeMap for EntryWriter<'_, '_> {
    type Ok = ();
    type Error = Box<WriteError>;

    #[inline]
    fn serialize_key<T: Serialize + ?Sized>(&mut self, key: &T) -> Result {
        self.count_entry()?;
        key.serialize(&mut *self.writer)
    }

    #[inline]
    fn serialize_value<T: Serialize + ?Sized>(&mut self, value: &T) -> Result {
        value.serialize(&mut *self.writer)
    }

    #[inline(always)]
    fn end(self) -> Result {
        self.finish()
    }
}
