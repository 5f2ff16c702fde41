//! The part of a method's signature by which calls are routed. The types are negotiated afterwards.

use std::fmt;

use nebula_util::fnv::{FNV_OFFSET, fnv1a};

/// Distinguishes a signature key from a types key, and from a [`spelling`] that 0.1 has stored.
const MARKER: [u8; 2] = *b"sg";

#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) struct Signature {
    /// The number of arguments, without a stream.
    pub(crate) arguments: u8,
    pub(crate) takes_stream: bool,
    pub(crate) returns_stream: bool,
    pub(crate) version: u32,
}

impl Signature {
    pub(crate) const fn key(self) -> [u8; 8] {
        let streams = self.takes_stream as u8 | (self.returns_stream as u8) << 1;
        let [a, b, c, d] = self.version.to_be_bytes();
        [MARKER[0], MARKER[1], streams, self.arguments, a, b, c, d]
    }

    pub(crate) fn from_key(key: [u8; 8]) -> Option<Self> {
        let [_, _, streams @ 0..=3, arguments @ 0..=8, version @ ..] = key else { return None };
        key.starts_with(&MARKER).then_some(Self {
            arguments,
            takes_stream: streams & 1 != 0,
            returns_stream: streams & 2 != 0,
            version: u32::from_be_bytes(version),
        })
    }

    /// The keys without the last of these many optional arguments, without the last two, and so on.
    pub(crate) fn shorter_keys(self, optional: usize) -> impl Iterator<Item = [u8; 8]> {
        let counts = (0..self.arguments).rev().take(optional);
        counts.map(move |arguments| Self { arguments, ..self }.key())
    }
}

/// Hashes a version and the text of a signature, such as `(u64)->Option<User>`.
pub(crate) const fn spelling(text: &str, version: u32) -> u64 {
    fnv1a(fnv1a(FNV_OFFSET, text.as_bytes()), &version.to_le_bytes()).swap_bytes()
}

/// Eight bytes with which two nodes compare a method. Two nodes that route a call to each other agree
/// on its version, its number of arguments and its streams. They then compare a hash of its types, and
/// send values with field names if that differs.
///
/// How a type is spelled does not matter. To change the meaning of a method, change its version:
/// `#[api(version = 2)]`.
///
/// `Display` and `Debug` write it as 16 lower-case hexadecimal digits.
#[derive(Clone, Copy, Eq, Hash, Ord, PartialEq, PartialOrd)]
pub struct SignatureKey([u8; 8]);

impl SignatureKey {
    /// Creates a key from its eight bytes.
    pub(crate) const fn from_bytes(bytes: [u8; 8]) -> Self {
        Self(bytes)
    }

    /// The eight bytes.
    pub(crate) const fn as_bytes(&self) -> &[u8; 8] {
        &self.0
    }
}

impl fmt::Display for SignatureKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.iter().try_for_each(|byte| write!(f, "{byte:02x}"))
    }
}

impl fmt::Debug for SignatureKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn signature_key_is_displayed_as_lower_case_hex() {
        let key = SignatureKey::from_bytes([0, 1, 0x2a, 0xff, 9, 8, 7, 6]);
        assert_eq!(key.to_string(), "00012aff09080706");
        assert_eq!(format!("{key:?}"), "00012aff09080706");
    }
}
