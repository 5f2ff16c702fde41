//! Encodings of a status: the serde formats, and a size-limited one that is sent alongside a reply.
//!
//! Guarantee: the result of [`Status::to_bytes`] is within the limit and can be decoded. The code,
//! the HTTP status code, the reference and the `internal` flag are never lost, and truncated
//! strings end with `…`. [`Status::from_bytes`] accepts untrusted input.

#![deny(clippy::disallowed_methods, clippy::disallowed_types)]
#![deny(clippy::unwrap_used, clippy::expect_used, clippy::indexing_slicing)]

use std::borrow::Cow;
use std::collections::BTreeMap;

use nebula_util::collect::CollectMap as _;
use serde::de::{Deserialize, Deserializer, Error as _};
use serde::ser::{Serialize, Serializer};

use super::IntoStatus as _;
use super::value::{
    MAX_CODE_BYTES, Reference, Status, StatusFields, is_valid_code, is_valid_http_status,
};
use super::withheld::is_public_reply;

/// The maximum size of an encoded status, in bytes.
pub(crate) const MAX_BYTES: usize = 4096;

/// The maximum sizes of the message, of each value and of each key in a truncated status, in bytes.
const MAX_MESSAGE_BYTES: usize = 1024;
const MAX_VALUE_BYTES: usize = 256;
const MAX_KEY_BYTES: usize = 64;
/// The size of everything but the data: code, message, lengths and HTTP status code of up to 3
/// bytes each, reference and flag.
const MAX_FIXED_BYTES: usize = MAX_CODE_BYTES + MAX_MESSAGE_BYTES + 4 * 3 + 17 + 1;
/// The size of the length prefixes of a key and its value.
const LENGTH_PREFIX_BYTES: usize = 2 * 2;

/// The bytes are not a valid status.
#[derive(Clone, Debug, Eq, PartialEq, thiserror::Error)]
pub(crate) enum MalformedStatus {
    /// The input is longer than [`MAX_BYTES`].
    #[error(
        "invalid status: {0} bytes exceed the limit of {MAX_BYTES}, so it was not encoded \
         by this library"
    )]
    TooLong(usize),
    /// The input is truncated, has trailing bytes, or contains invalid UTF-8.
    #[error("cannot decode the status; run the same release on both sides")]
    Unreadable,
    /// The code is invalid.
    #[error("a status code must be up to 64 characters of `a` to `z`, digits, `_`, `-` and `.`")]
    Code,
    /// The HTTP status code is invalid.
    #[error("an HTTP status code must be between 100 and 599, got {0}")]
    Http(u16),
}

impl Status {
    /// Encodes the status in at most 4 KiB.
    ///
    /// A longer status is truncated: the message to 1 KiB and each value of its data to 256 bytes,
    /// both with `…` at the end. Then the pairs that do not fit, or whose key has more than 64
    /// bytes, are left out.
    pub fn to_bytes(&self) -> Vec<u8> {
        let bytes = encode(self);
        if bytes.len() <= MAX_BYTES { bytes } else { encode(&self.truncated()) }
    }

    /// Decodes the result of [`to_bytes`](Self::to_bytes). Memory use is proportional to the size
    /// of `bytes`, which is at most 4 KiB.
    ///
    /// # Errors
    ///
    /// Returns an error for all other input.
    pub(crate) fn from_bytes(bytes: &[u8]) -> Result<Self, MalformedStatus> {
        if bytes.len() > MAX_BYTES {
            return Err(MalformedStatus::TooLong(bytes.len()));
        }
        match postcard::take_from_bytes(bytes) {
            Ok((status, [])) => Ok(status),
            _ => Err(MalformedStatus::Unreadable),
        }
    }

    fn truncated(&self) -> Self {
        let StatusFields { code, http, message, data, reference, internal } = &*self.0;
        let mut capacity = MAX_BYTES.saturating_sub(MAX_FIXED_BYTES);
        let pairs = data.iter().filter(|(key, _)| key.len() <= MAX_KEY_BYTES);
        let pairs = pairs.map(|(key, value)| (key, truncated(value, MAX_VALUE_BYTES))).filter(
            |(key, value)| {
                let remaining = capacity.checked_sub(key.len() + value.len() + LENGTH_PREFIX_BYTES);
                capacity = remaining.unwrap_or(capacity);
                remaining.is_some()
            },
        );
        let data = pairs.map(|(key, value)| (key.clone(), value)).collect_map();
        let message = truncated(message, MAX_MESSAGE_BYTES).into();
        let code = code.clone();
        let http = *http;
        let reference = *reference;
        let internal = *internal;
        Self(Box::new(StatusFields { code, http, message, data, reference, internal }))
    }
}

/// This cannot fail: postcard rejects only sequences of unknown length, and there are none.
fn encode(status: &Status) -> Vec<u8> {
    postcard::to_vec(status).unwrap_or_default()
}

/// Truncates the text to at most `max_bytes`.
fn truncated(text: &str, max_bytes: usize) -> String {
    const ELLIPSIS: char = '…';
    if text.len() <= max_bytes {
        return text.to_owned();
    }
    let capacity = max_bytes.saturating_sub(ELLIPSIS.len_utf8());
    format!("{}{ELLIPSIS}", text.get(..text.floor_char_boundary(capacity)).unwrap_or_default())
}

/// The human-readable format, which leaves out empty fields:
/// `{"code":"not_found","http":404,"message":"Not found"}`.
#[derive(serde::Serialize)]
struct HumanReadableStatus<'a> {
    code: &'a str,
    http: u16,
    message: &'a str,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    data: &'a BTreeMap<String, String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    reference: Option<Reference>,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    internal: bool,
}

/// Deserializes both formats.
#[derive(serde::Deserialize)]
#[serde(rename = "Status", expecting = "struct Status")]
struct UncheckedStatus {
    code: String,
    http: u16,
    #[serde(default)]
    message: String,
    #[serde(default)]
    data: BTreeMap<String, String>,
    #[serde(default)]
    reference: Option<Reference>,
    #[serde(default)]
    internal: bool,
}

/// Serializes the whole status, even an internal one. Call [`public`](super::IntoStatus::public)
/// before sending it to clients outside the cluster. In a reply for a client of the gateway, only
/// the public part is written, also inside another type.
impl Serialize for Status {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let public = is_public_reply().then(|| self.public());
        let status = public.as_ref().unwrap_or(self);
        let StatusFields { ref code, http, ref message, ref data, reference, internal } = *status.0;
        if serializer.is_human_readable() {
            HumanReadableStatus { code, http, message, data, reference, internal }
                .serialize(serializer)
        } else {
            status.0.serialize(serializer)
        }
    }
}

/// # Errors
///
/// Returns an error for a code or an HTTP status code that [`Status::new`] would change.
impl<'de> Deserialize<'de> for Status {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let UncheckedStatus { code, http, message, data, reference, internal } =
            UncheckedStatus::deserialize(deserializer)?;
        if !is_valid_code(&code) {
            return Err(D::Error::custom(MalformedStatus::Code));
        }
        if !is_valid_http_status(http) {
            return Err(D::Error::custom(MalformedStatus::Http(http)));
        }
        let code = Cow::Owned(code);
        let message = Cow::Owned(message);
        let parts = StatusFields { code, http, message, data, reference, internal };
        Ok(Self(Box::new(parts)))
    }
}
