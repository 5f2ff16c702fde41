//! Implements serde's `Serializer` for the writer.

use serde::ser::{Serialize, SerializeSeq as _, Serializer};

use super::entries::EntryWriter;
use super::{Result, ValueWriter, WriteError, packed};
use crate::varint::{self, zigzag};
use crate::{Format, cbor};

/// Scalars. `$fast` is inlined, and writes postcard. If it fails, `$slow` writes the value.
macro_rules! scalars {
    ($($method:ident($($value:ident: $type:ty)?)
        $fast:ident($postcard:expr) else $slow:ident($($argument:expr),*);)*) => {$(
        #[inline]
        fn $method(self, $($value: $type)?) -> Result {
            if !self.out.$fast($postcard) {
                self.$slow($($argument),*);
            }
            Ok(())
        }
    )*};
}

impl<'w, 'o> Serializer for &'w mut ValueWriter<'o> {
    type Ok = ();
    type Error = Box<WriteError>;
    type SerializeSeq = EntryWriter<'w, 'o>;
    type SerializeTuple = EntryWriter<'w, 'o>;
    type SerializeTupleStruct = EntryWriter<'w, 'o>;
    type SerializeTupleVariant = EntryWriter<'w, 'o>;
    type SerializeMap = EntryWriter<'w, 'o>;
    type SerializeStruct = EntryWriter<'w, 'o>;
    type SerializeStructVariant = EntryWriter<'w, 'o>;

    scalars! {
        serialize_u8(n: u8) try_put([n]) else write_int8(n.into());
        serialize_u16(n: u16) try_varint(n.into()) else write_head(cbor::UNSIGNED, n.into());
        serialize_u32(n: u32) try_varint(n.into()) else write_head(cbor::UNSIGNED, n.into());
        serialize_u64(n: u64) try_varint(n) else write_head(cbor::UNSIGNED, n);
        serialize_i8(n: i8) try_put([n as u8]) else write_int8(n.into());
        serialize_i16(n: i16) try_varint(zigzag(n.into())) else write_signed(n.into());
        serialize_i32(n: i32) try_varint(zigzag(n.into())) else write_signed(n.into());
        serialize_i64(n: i64) try_varint(zigzag(n)) else write_signed(n);
        serialize_f32(n: f32) try_put(n.to_le_bytes()) else write_f32(n);
        serialize_f64(n: f64) try_put(n.to_le_bytes()) else write_f64(n);
        serialize_bool(flag: bool) try_put([flag.into()])
            else write_single_byte(flag.into(), if flag { cbor::TRUE } else { cbor::FALSE });
        serialize_none() try_put([0]) else write_single_byte(0, cbor::NULL);
    }

    fn serialize_u128(self, number: u128) -> Result {
        match self.format {
            Format::Postcard => varint::put(number, self.out.flush()),
            Format::Cbor => self.write_bignum(cbor::UNSIGNED, cbor::BIGNUM, number),
        }
        Ok(())
    }

    fn serialize_i128(self, number: i128) -> Result {
        match self.format {
            Format::Postcard => {
                varint::put(((number << 1) ^ (number >> 127)) as u128, self.out.flush())
            }
            Format::Cbor if number < 0 => {
                self.write_bignum(cbor::NEGATIVE, cbor::NEGATIVE_BIGNUM, !number as u128);
            }
            Format::Cbor => self.write_bignum(cbor::UNSIGNED, cbor::BIGNUM, number as u128),
        }
        Ok(())
    }

    fn serialize_char(self, value: char) -> Result {
        self.write_str(value.encode_utf8(&mut [0; 4]));
        Ok(())
    }

    #[inline]
    fn serialize_str(self, text: &str) -> Result {
        self.write_str(text);
        Ok(())
    }

    fn serialize_bytes(self, bytes: &[u8]) -> Result {
        if !self.out.try_string(bytes) {
            self.write_string_slow(cbor::BYTES, bytes);
        }
        Ok(())
    }

    #[inline]
    fn serialize_some<T: Serialize + ?Sized>(self, value: &T) -> Result {
        let offset = if self.out.try_put([1]) { None } else { self.begin_some() };
        value.serialize(self.descend()?)?;
        self.ascend();
        if let Some(offset) = offset {
            self.tag_some(offset);
        }
        Ok(())
    }

    #[inline]
    fn serialize_unit(self) -> Result {
        if self.format == Format::Cbor {
            self.out.flush().push(cbor::NULL);
        }
        Ok(())
    }

    #[inline]
    fn serialize_unit_struct(self, _: &str) -> Result {
        self.serialize_unit()
    }

    #[inline]
    fn serialize_unit_variant(self, _: &str, variant_index: u32, name: &str) -> Result {
        self.write_variant(variant_index, name, false);
        Ok(())
    }

    #[inline]
    fn serialize_newtype_struct<T: Serialize + ?Sized>(self, _: &str, value: &T) -> Result {
        value.serialize(self.descend()?)?;
        self.ascend();
        Ok(())
    }

    #[inline]
    fn serialize_newtype_variant<T: Serialize + ?Sized>(
        self,
        _: &str,
        variant_index: u32,
        name: &str,
        value: &T,
    ) -> Result {
        self.write_variant(variant_index, name, true);
        value.serialize(self.descend()?)?;
        self.ascend();
        Ok(())
    }

    #[inline]
    fn serialize_seq(self, length: Option<usize>) -> Result<EntryWriter<'w, 'o>> {
        self.begin_collection(cbor::ARRAY, length)
    }

    fn collect_seq<I: IntoIterator<Item: Serialize>>(self, elements: I) -> Result {
        let elements = elements.into_iter();
        let (length, upper) = elements.size_hint();
        let is_packed =
            packed::element_size::<I::IntoIter>().is_some() && self.format == Format::Postcard;
        let mut list =
            self.begin_collection(cbor::ARRAY, (upper == Some(length)).then_some(length))?;
        if is_packed {
            packed::put(elements, length, list.bulk_buffer());
        } else {
            for element in elements {
                list.serialize_element(&element)?;
            }
        }
        list.end()
    }

    #[inline]
    fn serialize_tuple(self, length: usize) -> Result<EntryWriter<'w, 'o>> {
        self.begin_fields(cbor::ARRAY, [""; 2], length)
    }

    #[inline]
    fn serialize_tuple_struct(self, _: &str, length: usize) -> Result<EntryWriter<'w, 'o>> {
        self.begin_fields(cbor::ARRAY, [""; 2], length)
    }

    #[inline]
    fn serialize_tuple_variant(
        self,
        _: &str,
        variant_index: u32,
        name: &str,
        length: usize,
    ) -> Result<EntryWriter<'w, 'o>> {
        self.write_variant(variant_index, name, true);
        self.begin_fields(cbor::ARRAY, [""; 2], length)
    }

    #[inline]
    fn serialize_map(self, length: Option<usize>) -> Result<EntryWriter<'w, 'o>> {
        self.begin_collection(cbor::MAP, length)
    }

    #[inline]
    fn serialize_struct(self, name: &'static str, length: usize) -> Result<EntryWriter<'w, 'o>> {
        self.begin_fields(cbor::MAP, [name, ""], length)
    }

    #[inline]
    fn serialize_struct_variant(
        self,
        enum_name: &'static str,
        variant_index: u32,
        name: &'static str,
        length: usize,
    ) -> Result<EntryWriter<'w, 'o>> {
        self.write_variant(variant_index, name, true);
        self.begin_fields(cbor::MAP, [enum_name, name], length)
    }

    /// Type shapes are inferred from the compact form, which postcard uses. In CBOR, which has
    /// field names, some types can be decoded only from their human-readable form.
    #[inline]
    fn is_human_readable(&self) -> bool {
        self.format == Format::Cbor
    }
}
