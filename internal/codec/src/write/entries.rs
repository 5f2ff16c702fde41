//! Writes the contents of values: elements, fields, and map entries.

use serde::{Serialize, ser};

use super::{OMITTED, Result, ValueWriter, WriteError};
use crate::{Format, cbor};

/// Writes the elements or fields of a value one after the other.
pub(crate) struct EntryWriter<'w, 'o> {
    pub(super) writer: &'w mut ValueWriter<'o>,
    /// The number of entries that are still to be written, if the length is known.
    pub(super) left: Option<usize>,
}

impl EntryWriter<'_, '_> {
    /// Starts an entry. In CBOR, a field starts with its name.
    fn begin(&mut self, name: Option<&str>) -> Result {
        if let (Some(name), Format::Cbor) = (name, self.writer.format) {
            self.writer.text(name);
        }
        if let Some(left) = &mut self.left {
            *left = left.checked_sub(1).ok_or_else(wrong_entry_count)?;
        }
        self.writer.descend().map(|_| ())
    }

    fn skip(&mut self, name: &str) -> Result {
        match self.writer.format {
            Format::Postcard => Err(WriteError::NeedsNames(format!(
                "field `{name}` is skipped by an attribute such as `skip_serializing_if`"
            ))),
            Format::Cbor if self.writer.marks_omitted => {
                self.writer.text(name);
                self.writer.out.extend_from_slice(OMITTED);
                Ok(())
            }
            Format::Cbor => Ok(()),
        }
    }

    fn finish(self) -> Result {
        match self.left {
            Some(0) => Ok(()),
            Some(_) => Err(wrong_entry_count()),
            None => {
                self.writer.out.push(cbor::BREAK);
                Ok(())
            }
        }
    }
}

fn wrong_entry_count() -> WriteError {
    WriteError::Refused(
        "the `Serialize` impl wrote a different number of entries than it declared".into(),
    )
}

macro_rules! lists {
    ($($part:ident $method:ident)*) => {$(
        impl ser::$part for EntryWriter<'_, '_> {
            type Ok = ();
            type Error = WriteError;

            fn $method<T: Serialize + ?Sized>(&mut self, value: &T) -> Result {
                self.begin(None)?;
                value.serialize(&mut *self.writer)?;
                self.writer.ascend();
                Ok(())
            }

            fn end(self) -> Result {
                self.finish()
            }
        }
    )*};
}

lists! {
    SerializeSeq serialize_element
    SerializeTuple serialize_element
    SerializeTupleStruct serialize_field
    SerializeTupleVariant serialize_field
}

macro_rules! structs {
    ($($part:ident)*) => {$(
        impl ser::$part for EntryWriter<'_, '_> {
            type Ok = ();
            type Error = WriteError;

            fn serialize_field<T: Serialize + ?Sized>(&mut self, name: &str, value: &T) -> Result {
                self.begin(Some(name))?;
                value.serialize(&mut *self.writer)?;
                self.writer.ascend();
                Ok(())
            }

            fn skip_field(&mut self, name: &'static str) -> Result {
                self.skip(name)
            }

            fn end(self) -> Result {
                self.finish()
            }
        }
    )*};
}

structs! { SerializeStruct SerializeStructVariant }

impl ser::SerializeMap for EntryWriter<'_, '_> {
    type Ok = ();
    type Error = WriteError;

    fn serialize_key<T: Serialize + ?Sized>(&mut self, key: &T) -> Result {
        self.begin(None)?;
        key.serialize(&mut *self.writer)?;
        self.writer.ascend();
        Ok(())
    }

    fn serialize_value<T: Serialize + ?Sized>(&mut self, value: &T) -> Result {
        value.serialize(self.writer.descend()?)?;
        self.writer.ascend();
        Ok(())
    }

    fn end(self) -> Result {
        self.finish()
    }
}
