//! The storage and wire encoding of keys and values. It includes field names, so that other
//! versions of a program can decode them.

use std::borrow::Borrow;
use std::fmt;
use std::ops::Deref;
use std::sync::Arc;

use nebula_codec::Format;
use nebula_codec::keys::clear_negative_zeros;
use nebula_codec::wire::{Wire, replace_message};
use nebula_util::panics::catch_panic;
use serde::de::{Error, SeqAccess, Visitor};
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::SharedError;
use crate::contract::codec;

/// The maximum length of an encoded key, in bytes.
pub(super) const MAX_KEY_BYTES: usize = 1 << 10;
/// The maximum length of an encoded value, in bytes.
pub(super) const MAX_VALUE_BYTES: usize = 16 << 10;

/// An encoded key or value. Cheap to clone.
#[derive(Clone, Eq, Ord, PartialEq, PartialOrd)]
pub(super) struct Encoded(Arc<[u8]>);

impl Encoded {
    /// Encodes a key. Equal numbers have the same encoding.
    pub(super) fn key<K: Wire>(key: &K) -> Result<Self, SharedError> {
        let mut bytes = Vec::new();
        let discarded = codec::encode_at_most(key, Format::Cbor, MAX_KEY_BYTES, &mut bytes)?;
        let mut encoded = checked(key, &bytes, discarded, "key", MAX_KEY_BYTES)?;
        if let Some(bytes) = Arc::get_mut(&mut encoded.0) {
            clear_negative_zeros(bytes);
        }
        Ok(encoded)
    }

    /// Encodes a value.
    pub(super) fn value<V: Wire>(value: &V) -> Result<Self, SharedError> {
        let mut bytes = Vec::new();
        let discarded = codec::encode_message(value, Format::Cbor, MAX_VALUE_BYTES, &mut bytes)?;
        let encoded = checked(value, &bytes, discarded, "value", MAX_VALUE_BYTES)?;

        // The type may omit a value that is not its default, and no node could read that.
        codec::decode_message::<V>(&encoded, Format::Cbor).map_err(codec::CodecError::new)?;
        Ok(encoded)
    }

    /// Encodes a value of the object `name`, with the fields of the `stored` one that `V` does not know.
    pub(super) fn replacement<V: Wire>(
        stored: Option<Self>,
        value: &V,
        name: &str,
    ) -> Result<Self, SharedError> {
        let encoded = Self::value(value)?;
        let Some(stored) = stored.filter(|stored| *stored != encoded) else { return Ok(encoded) };

        match catch_panic(|| replace_message(&stored, value)) {
            Ok(Some(bytes)) => checked(value, &bytes, 0, "value", MAX_VALUE_BYTES),
            Ok(None) => Ok(encoded),
            Err(reason) => Err(other_type(name, &reason)),
        }
    }

    /// Decodes a key or a value of the object `name`.
    pub(super) fn decode<T: Wire>(&self, name: &str) -> Result<T, SharedError> {
        codec::decode_message(&self.0, Format::Cbor).map_err(|reason| other_type(name, &reason))
    }
}

fn other_type(name: &str, reason: &str) -> SharedError {
    SharedError::OtherType { name: name.into(), reason: reason.into() }
}

/// `bytes` are the encoding of `value`, of which the size limit has discarded some more.
fn checked<T: Wire>(
    value: &T,
    bytes: &[u8],
    discarded: usize,
    part: &'static str,
    limit: usize,
) -> Result<Encoded, SharedError> {
    if bytes.len() > limit {
        return Err(SharedError::TooLarge { part, length: bytes.len() + discarded, limit });
    }
    codec::check_round_trip(value, bytes, Format::Cbor)?;
    Ok(Encoded(Arc::from(bytes)))
}

impl Deref for Encoded {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        &self.0
    }
}

impl Borrow<[u8]> for Encoded {
    fn borrow(&self) -> &[u8] {
        &self.0
    }
}

impl From<&[u8]> for Encoded {
    fn from(bytes: &[u8]) -> Self {
        Self(bytes.into())
    }
}

impl fmt::Debug for Encoded {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.0.escape_ascii())
    }
}

impl Serialize for Encoded {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_bytes(&self.0)
    }
}

impl<'de> Deserialize<'de> for Encoded {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct Bytes;

        impl<'de> Visitor<'de> for Bytes {
            type Value = Encoded;

            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("bytes")
            }

            fn visit_bytes<E: Error>(self, bytes: &[u8]) -> Result<Encoded, E> {
                Ok(bytes.into())
            }

            fn visit_seq<A: SeqAccess<'de>>(self, mut seq: A) -> Result<Encoded, A::Error> {
                let mut bytes = Vec::new();
                while let Some(byte) = seq.next_element::<u8>()? {
                    bytes.push(byte);
                }
                Ok(bytes[..].into())
            }
        }

        deserializer.deserialize_bytes(Bytes)
    }
}
