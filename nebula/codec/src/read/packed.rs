//! Reads byte arrays, and a `Vec` of `u8`, `f32` or `f64`, in bulk.
//!
//! The tests of types are constants after optimization. A type that is not recognised takes the
//! general path, with the same result.

use std::any::type_name;

use castaway::cast;
use serde::de::Visitor;
use serde::de::value::SeqDeserializer;

use super::visitors::is_from_serde;
use super::{Result, ValueReader};
use crate::cbor::take_slice;

impl<'de> ValueReader<'de> {
    /// Decodes `length` elements in postcard if `V` is serde's visitor for such a `Vec`. Another
    /// visitor may validate or convert the elements, so it must run.
    #[inline]
    pub(super) fn try_read_packed<V: Visitor<'de>>(
        &mut self,
        length: usize,
    ) -> Result<Option<V::Value>> {
        let mut value: Option<V::Value> = None;
        if is_from_serde::<V>() && self.is_fast_path {
            if let Ok(value) = cast!(&mut value, &mut Option<Vec<u8>>) {
                *value = Some(self.take_chunks::<1>(length)?.as_flattened().to_vec());
            } else if let Ok(value) = cast!(&mut value, &mut Option<Vec<f32>>) {
                *value = Some(self.read_f32_vec(length)?);
            } else if let Ok(value) = cast!(&mut value, &mut Option<Vec<f64>>) {
                *value = Some(self.read_f64_vec(length)?);
            }
        }
        Ok(value)
    }

    fn read_f32_vec(&mut self, length: usize) -> Result<Vec<f32>> {
        Ok(self.take_chunks(length)?.iter().map(|bytes| f32::from_le_bytes(*bytes)).collect())
    }

    fn read_f64_vec(&mut self, length: usize) -> Result<Vec<f64>> {
        Ok(self.take_chunks(length)?.iter().map(|bytes| f64::from_le_bytes(*bytes)).collect())
    }

    #[inline]
    pub(super) fn take_chunks<const N: usize>(&mut self, length: usize) -> Result<&'de [[u8; N]]> {
        // The depth limit applies as to any other list.
        self.descend()?.ascend();
        Ok(take_slice(&mut self.bytes, length.saturating_mul(N) as u64)?.as_chunks().0)
    }
}

/// Whether `V` is serde's visitor for `[u8; N]`.
#[inline]
pub(super) fn is_byte_array<'de, V: Visitor<'de>>() -> bool {
    is_from_serde::<V>() && type_name::<V::Value>().starts_with("[u8;")
}

/// Passes `bytes` to the visitor as a list.
#[inline]
pub(super) fn visit_each_byte<'de, V: Visitor<'de>>(bytes: &[u8], visitor: V) -> Result<V::Value> {
    let mut elements = SeqDeserializer::new(bytes.iter().copied());
    let value = visitor.visit_seq(&mut elements)?;
    elements.end()?;
    Ok(value)
}

#[cfg(test)]
mod tests {
    use serde::{Deserialize, Deserializer};

    use super::*;
    use crate::Format;
    use crate::read::ReadError;

    /// Supports only the bulk paths.
    struct OnlyPacked;

    impl<'de> Deserializer<'de> for OnlyPacked {
        type Error = ReadError;

        fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
            if is_byte_array::<V>() {
                return visit_each_byte(&[0], visitor);
            }
            ValueReader::new(&[0; 8], Format::Postcard)
                .try_read_packed::<V>(1)?
                .ok_or_else(ReadError::unexpected_end)
        }

        serde::forward_to_deserialize_any! {
            bool i8 i16 i32 i64 u8 u16 u32 u64 f32 f64 char str string bytes byte_buf option unit
            unit_struct newtype_struct seq tuple tuple_struct map struct enum identifier ignored_any
        }
    }

    /// Fails if a release of serde or Rust changes the names of these types.
    #[test]
    fn visitors_of_serde_are_recognised() {
        assert_eq!(Vec::deserialize(OnlyPacked), Ok(vec![0_u8]));
        assert_eq!(Vec::deserialize(OnlyPacked), Ok(vec![0_f32]));
        assert_eq!(Vec::deserialize(OnlyPacked), Ok(vec![0_f64]));
        assert_eq!(<[u8; 1]>::deserialize(OnlyPacked), Ok([0]));
        assert!(Vec::<u32>::deserialize(OnlyPacked).is_err());
    }
}
