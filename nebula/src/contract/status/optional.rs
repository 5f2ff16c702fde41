//! A serde adapter for an optional status inside another wire type.
//!
//! A status validates its fields together, so its shape cannot be inferred. In binary formats it is
//! therefore written as bytes, so that the enclosing type can still be encoded by position.

use serde::{Deserialize as _, Deserializer, Serialize as _, Serializer};

use super::value::Status;

pub(crate) fn serialize<S: Serializer>(
    status: &Option<Status>,
    serializer: S,
) -> Result<S::Ok, S::Error> {
    if serializer.is_human_readable() {
        return status.serialize(serializer);
    }
    status.as_ref().map(Status::to_bytes).serialize(serializer)
}

/// Bytes that are not a valid status decode as `None`, so the enclosing error is treated as
/// internal.
pub(crate) fn deserialize<'de, D: Deserializer<'de>>(
    deserializer: D,
) -> Result<Option<Status>, D::Error> {
    if deserializer.is_human_readable() {
        return Option::deserialize(deserializer);
    }
    let bytes = Option::<Vec<u8>>::deserialize(deserializer)?;
    Ok(bytes.and_then(|bytes| Status::from_bytes(&bytes).ok()))
}
