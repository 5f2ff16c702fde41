//! The storage and wire encoding of keys and values. It includes field names, so that other
//! versions of a program can decode them.

use std::borrow::Borrow;
use std::collections::BTreeSet;
use std::fmt;
use std::ops::Deref;
use std::sync::{Arc, LazyLock};

use nebula_codec::Format;
use nebula_codec::keys::clear_negative_zeros;
use nebula_codec::wire::Wire;
use nebula_util::sync::Mutex;
use serde::de::{Error, SeqAccess, Visitor};
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::SharedError;
use crate::contract::codec;
use crate::contract::payload::dropped_fields::DroppedFieldLog;

/// The maximum length of an encoded key, in bytes.
pub(super) const MAX_KEY_BYTES: usize = 1 << 10;
/// The maximum length of an encoded value, in bytes.
pub(super) const MAX_VALUE_BYTES: usize = 16 << 10;

/// The maximum number of objects for which undecodable entries are logged.
const MAX_WARNED_OBJECTS: usize = 1024;

/// An encoded key or value. Cheap to clone.
#[derive(Clone, Eq, Ord, PartialEq, PartialOrd)]
pub(super) struct Encoded(Arc<[u8]>);

impl Encoded {
    /// Encodes a key. Equal numbers have the same encoding.
    pub(super) fn key<K: Wire>(key: &K) -> Result<Self, SharedError> {
        let mut encoded = encode(key, "key", MAX_KEY_BYTES)?;
        if let Some(bytes) = Arc::get_mut(&mut encoded.0) {
            clear_negative_zeros(bytes);
        }
        Ok(encoded)
    }

    /// Encodes a value.
    pub(super) fn value<V: Wire>(value: &V) -> Result<Self, SharedError> {
        encode(value, "value", MAX_VALUE_BYTES)
    }

    /// Decodes a key or a value of the object `name`. `None` if it has another type.
    pub(super) fn decode<T: Wire>(&self, name: &str) -> Option<T> {
        // Only logged: the stored entry keeps the field.
        static DROPPED_FIELDS: LazyLock<DroppedFieldLog> = LazyLock::new(DroppedFieldLog::default);
        let decode = || codec::decode(&self.0, Format::Cbor).map_err(|error| error.to_string());
        let decoded = DROPPED_FIELDS.check(&[name], false, decode);
        decoded.inspect_err(|error| warn_once(name, error)).ok()
    }
}

/// Logs that an entry cannot be decoded. Only once per object, because the entry may be read often.
fn warn_once(name: &str, error: &str) {
    static WARNED: Mutex<BTreeSet<String>> = Mutex::new(BTreeSet::new());
    let mut warned = WARNED.lock();
    if warned.len() < MAX_WARNED_OBJECTS && warned.insert(name.to_owned()) {
        tracing::warn!(
            target: "nebula::shared::encoded",
            name,
            %error,
            "cannot decode shared object entries: this program has a different type"
        );
    }
}

fn encode<T: Wire>(value: &T, part: &'static str, limit: usize) -> Result<Encoded, SharedError> {
    let mut bytes = Vec::new();
    let discarded = codec::encode_at_most(value, Format::Cbor, limit, &mut bytes)?;
    if bytes.len() > limit {
        return Err(SharedError::TooLarge { part, length: bytes.len() + discarded, limit });
    }
    codec::check_round_trip(value, &bytes, Format::Cbor)?;
    Ok(Encoded(Arc::from(&*bytes)))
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
