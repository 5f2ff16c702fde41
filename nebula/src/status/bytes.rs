#![deny(clippy::disallowed_methods, clippy::disallowed_types)]
#![deny(clippy::unwrap_used, clippy::expect_used, clippy::indexing_slicing)]
//! Encodes a status in a format of limited size, which is sent beside a reply.
//!
//! Promise: the result of [`Status::to_bytes`] is within the limit and can be decoded. The code,
//! the HTTP status code, the reference and the `internal` mark are never lost, and truncated texts
//! end with `…`. [`Status::from_bytes`] accepts untrusted input.

use super::value::{MAX_CODE, Status, StatusFields};

/// The maximum size of an encoded status, in bytes.
pub const MAX_BYTES: usize = 4096;

/// The maximum sizes of the message, of each value and of each key in a truncated status, in bytes.
const MESSAGE: usize = 1024;
const VALUE: usize = 256;
const KEY: usize = 64;
/// The size of everything but the data: code, message, lengths and HTTP status code of up to 3
/// bytes each, reference and mark.
const HEAD: usize = MAX_CODE + MESSAGE + 4 * 3 + 17 + 1;
/// The encoded lengths of a key and its value.
const LENGTHS: usize = 2 * 2;

/// The bytes are not a valid status.
#[derive(Clone, Debug, Eq, PartialEq, thiserror::Error)]
#[non_exhaustive]
pub enum MalformedStatus {
    /// There are more than [`MAX_BYTES`].
    #[error(
        "a status has at most {MAX_BYTES} bytes, this one has {0}: it was not written by this \
             library"
    )]
    TooLong(usize),
    /// They are truncated, have trailing bytes, or contain invalid UTF-8.
    #[error("the bytes are no status: run the same release on both sides")]
    Unreadable,
    /// The code is invalid.
    #[error("a status has a code of up to 64 letters `a` to `z`, digits, `_`, `-` and `.`")]
    Code,
    /// The HTTP status code is invalid.
    #[error("a status has a number from 100 to 599, not {0}")]
    Http(u16),
}

impl Status {
    /// Encodes the status in at most 4 KiB ([`MAX_BYTES`]).
    ///
    /// A longer status is truncated: the message to 1 KiB and each value of its data to 256 bytes,
    /// both with `…` at the end. Then the pairs that do not fit, or whose key has more than 64
    /// bytes, are left out.
    pub fn to_bytes(&self) -> Vec<u8> {
        let bytes = encoded(self);
        if bytes.len() <= MAX_BYTES { bytes } else { encoded(&self.cut()) }
    }

    /// Decodes the result of [`to_bytes`](Self::to_bytes). The memory it takes is proportional to
    /// the size of `bytes`, which is at most 4 KiB.
    ///
    /// # Errors
    ///
    /// Returns an error for all other input.
    pub fn from_bytes(bytes: &[u8]) -> Result<Self, MalformedStatus> {
        if bytes.len() > MAX_BYTES {
            return Err(MalformedStatus::TooLong(bytes.len()));
        }
        match postcard::take_from_bytes(bytes) {
            Ok((status, [])) => Ok(status),
            _ => Err(MalformedStatus::Unreadable),
        }
    }

    fn cut(&self) -> Self {
        let StatusFields { code, http, message, data, reference, internal } = &*self.0;
        let mut room = MAX_BYTES.saturating_sub(HEAD);
        let pairs = data.iter().filter(|(key, _)| key.len() <= KEY);
        let pairs = pairs.map(|(key, value)| (key, cut(value, VALUE))).filter(|(key, value)| {
            let left = room.checked_sub(key.len() + value.len() + LENGTHS);
            room = left.unwrap_or(room);
            left.is_some()
        });
        let data = pairs.map(|(key, value)| (key.clone(), value)).collect();
        let message = cut(message, MESSAGE).into();
        let (code, http, reference, internal) = (code.clone(), *http, *reference, *internal);
        Self(Box::new(StatusFields { code, http, message, data, reference, internal }))
    }
}

/// This cannot fail: postcard refuses only lists of unknown length, and there are none.
fn encoded(status: &Status) -> Vec<u8> {
    postcard::to_allocvec(status).unwrap_or_default()
}

/// Truncates the text to at most `most` bytes.
fn cut(text: &str, most: usize) -> String {
    const MARK: char = '…';
    if text.len() <= most {
        return text.to_owned();
    }
    let room = most.saturating_sub(MARK.len_utf8());
    format!("{}{MARK}", text.get(..text.floor_char_boundary(room)).unwrap_or_default())
}
