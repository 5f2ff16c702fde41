//! Typed control data, which travels next to the text headers of a request or a reply.
//!
//! Guarantee: fields and text headers have separate limits and separate names, so a text header can
//! neither displace nor forge a field. A field with an unknown tag is kept as it is, and is
//! forwarded with the other headers.
//!
//! Protocol: the *field section* is a sequence of entries in ascending order of their tags. An entry
//! consists of the tag (one byte), the length of the value (a varint), and the value in postcard. A
//! reader ignores the bytes after the value that it knows.

use std::sync::Arc;

use serde::Serialize;
use serde::de::DeserializeOwned;

use super::Headers;

/// Maximum size of a message's field section in bytes.
pub const MAX_FIELDS_BYTES: usize = 6 << 10;

/// A type of control data, of which [`Headers`] hold at most one value.
pub trait Field: DeserializeOwned + Serialize {
    /// Identifies the type on the wire, and is never reused. Tags below 16 belong to this crate.
    const TAG: u8;
}

/// A field is present, but its value cannot be decoded.
#[derive(Clone, Copy, Debug, Eq, PartialEq, thiserror::Error)]
#[error("invalid field {tag}: it is malformed, or has a value of a later release")]
pub struct MalformedField {
    tag: u8,
}

impl Headers {
    /// Whether the field is present, even if it is malformed.
    #[inline]
    pub fn has_field<F: Field>(&self) -> bool {
        self.encoded_field(F::TAG).is_some()
    }

    /// Returns the field, or `None` if it is absent or malformed.
    #[inline]
    pub fn field<F: Field>(&self) -> Option<F> {
        self.checked_field().unwrap_or_default()
    }

    /// Like [`field`](Self::field), for a field that must not be ignored.
    ///
    /// # Errors
    ///
    /// The field is present, but malformed.
    #[inline]
    pub fn checked_field<F: Field>(&self) -> Result<Option<F>, MalformedField> {
        self.encoded_field(F::TAG).map(decode).transpose()
    }

    /// Removes the field, and returns it unless it was absent or malformed.
    #[inline]
    pub fn take_field<F: Field>(&mut self) -> Option<F> {
        let field = decode(self.encoded_field(F::TAG)?).ok();
        self.replace_field(F::TAG, None);
        field
    }

    /// Sets a field, replacing any previous value.
    ///
    /// Returns `false` and changes nothing if the fields would exceed [`MAX_FIELDS_BYTES`]. The
    /// fields that one node sets must fit together, so only headers from a peer can lack the space.
    pub fn set_field<F: Field>(&mut self, field: &F) -> bool {
        postcard::to_vec(field).is_ok_and(|value| self.replace_field(F::TAG, Some(&value)))
    }

    #[inline]
    fn encoded_field(&self, tag: u8) -> Option<&[u8]> {
        find(&self.0.as_ref()?.fields, tag)
    }

    /// Sets or removes the entry with this tag. Returns `false` if the result would be too long.
    fn replace_field(&mut self, tag: u8, value: Option<&[u8]>) -> bool {
        let old = self.field_section();
        let offset_after = |is_before: &dyn Fn(u8) -> bool| {
            let mut entries = Entries(old);
            let mut rest = old;
            while entries.next().is_some_and(|(other, _)| is_before(other)) {
                rest = entries.0;
            }
            old.len() - rest.len()
        };
        let replaced = offset_after(&|other| other < tag)..offset_after(&|other| other <= tag);

        let entry =
            value.and_then(|value| postcard::to_vec(&(tag, value)).ok()).unwrap_or_default();
        let length = old.len() - replaced.len() + entry.len();
        if length > MAX_FIELDS_BYTES {
            return false;
        }

        if length == 0 && self.is_empty() {
            self.0 = None;
        } else {
            Arc::make_mut(self.0.get_or_insert_default()).fields.splice(replaced, entry);
        }
        true
    }
}

fn find(section: &[u8], tag: u8) -> Option<&[u8]> {
    Entries(section).find(|(other, _)| *other == tag).map(|(_, value)| value)
}

fn decode<F: Field>(value: &[u8]) -> Result<F, MalformedField> {
    postcard::from_bytes(value).map_err(|_| MalformedField { tag: F::TAG })
}

/// Whether a received section is within the limit, and consists of entries with ascending tags.
pub(super) fn is_valid(section: &[u8]) -> bool {
    let mut entries = Entries(section);
    (1..=MAX_FIELDS_BYTES).contains(&section.len())
        && entries.by_ref().map(|(tag, _)| tag).is_sorted_by(|a, b| a < b)
        && entries.0.is_empty()
}

/// An iterator over the tags and values of a section. It stops before a truncated entry.
struct Entries<'a>(&'a [u8]);

impl<'a> Iterator for Entries<'a> {
    type Item = (u8, &'a [u8]);

    fn next(&mut self) -> Option<Self::Item> {
        let (entry, rest) = postcard::take_from_bytes(self.0).ok()?;
        self.0 = rest;
        Some(entry)
    }
}

#[cfg(test)]
mod tests {
    use serde::Deserialize;

    use super::*;
    use crate::wire::headers::{MAX_HEADERS, MAX_HEADERS_BYTES};

    #[derive(Debug, Deserialize, PartialEq, Serialize)]
    struct Flag;

    #[derive(Debug, Deserialize, PartialEq, Serialize)]
    struct Name(String);

    impl Field for Flag {
        const TAG: u8 = 200;
    }

    impl Field for Name {
        const TAG: u8 = 100;
    }

    fn read(section: &[u8]) -> Option<Headers> {
        let length = u16::try_from(section.len()).unwrap().to_le_bytes();
        Headers::read(&[&[0][..], &length, section].concat())
    }

    #[test]
    fn fields_are_sorted_replaced_and_removed() {
        let mut headers = Headers::new();
        assert!(headers.set_field(&Flag) && headers.set_field(&Name("old".into())));
        let shared = headers.clone();
        assert!(headers.set_field(&Name("a".into())));
        assert_eq!(headers.to_block(), [0, 6, 0, 100, 2, 1, b'a', 200, 0]);
        assert_eq!(shared.field(), Some(Name("old".into())));

        assert_eq!(headers.take_field(), Some(Name("a".into())));
        assert_eq!((headers.take_field::<Name>(), headers.take_field()), (None, Some(Flag)));
        assert_eq!(headers, Headers::new());
    }

    #[test]
    fn fields_are_invisible_to_text_headers_and_survive_their_changes() {
        let mut headers = Headers::new();
        headers.set_field(&Flag);
        assert!(headers.is_empty() && !headers.is_blank());
        assert_eq!((headers.len(), format!("{headers:?}")), (0, "{}".into()));

        headers.insert("k", "v").unwrap();
        assert_eq!(headers.to_block(), [0, 2, 0, 200, 0, 1, 1, 0, b'k', b'v']);
        assert!(headers.remove("k") && headers.has_field::<Flag>());
    }

    #[test]
    fn fields_have_their_own_limit_next_to_full_headers() {
        let mut headers = Headers::new();
        let value = "v".repeat(MAX_HEADERS_BYTES / MAX_HEADERS - 5);
        (10..10 + MAX_HEADERS).for_each(|key| headers.insert(&key.to_string(), &value).unwrap());

        // The tag and the two lengths take five bytes.
        assert!(headers.set_field(&Name("n".repeat(MAX_FIELDS_BYTES - 5))));
        let full = headers.clone();
        assert!(!headers.set_field(&Flag));
        assert_eq!((&headers, headers.block_len()), (&full, full.to_block().len()));
        assert_eq!(Headers::read(&full.to_block()), Some(full));
    }

    #[test]
    fn unknown_tags_and_bytes_after_a_value_are_skipped_and_kept() {
        let mut headers = read(&[50, 1, 9, 100, 3, 1, b'a', 7, 250, 0]).unwrap();
        assert_eq!(headers.field(), Some(Name("a".into())));

        headers.set_field(&Flag);
        assert_eq!(Some(headers), read(&[50, 1, 9, 100, 3, 1, b'a', 7, 200, 0, 250, 0]));
    }

    #[test]
    fn malformed_value_is_told_from_an_absent_one() {
        let mut headers = read(&[100, 2, 9, b'a']).unwrap();
        assert!(headers.has_field::<Name>() && headers.field::<Name>().is_none());
        assert_eq!(headers.checked_field::<Name>(), Err(MalformedField { tag: 100 }));
        assert_eq!(headers.checked_field::<Flag>(), Ok(None));
        assert!(headers.take_field::<Name>().is_none() && headers.is_blank());
    }

    #[test]
    fn empty_truncated_unsorted_or_overlong_section_is_rejected() {
        let overlong = postcard::to_vec(&(1_u8, vec![0_u8; MAX_FIELDS_BYTES - 2])).unwrap();
        for section in [&[][..], &[1], &[1, 2, 0], &[2, 0, 1, 0], &[1, 0, 1, 0], &overlong] {
            assert_eq!(read(section), None, "{} bytes", section.len());
        }
        assert_eq!(Headers::read(&[0, 3, 0, 1, 0]), None);
    }
}
