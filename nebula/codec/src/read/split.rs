//! Splits encoded CBOR into its values, without knowing their types.

use serde::de::IgnoredAny;

use crate::cbor::{self, CborToken};
use crate::{Format, read};

/// The encoded key and value of a map entry.
pub type Entry<'b> = (&'b [u8], &'b [u8]);

/// Returns the head of a value, and the bytes after it.
pub fn split_head(mut value: &[u8]) -> Option<(CborToken<'_>, &[u8])> {
    Some((cbor::take(&mut value).ok()?, value))
}

/// Returns the entries of a map, without its head and its end marker.
pub fn map_content(map: &[u8]) -> Option<&[u8]> {
    match split_head(map)? {
        (CborToken::Map(None), content) => content.strip_suffix(&[cbor::BREAK]),
        (_, content) => Some(content),
    }
}

/// Splits the content of a list or a map into its values.
pub fn items(mut content: &[u8]) -> impl Iterator<Item = &[u8]> {
    std::iter::from_fn(move || {
        content.first().filter(|head| **head != cbor::BREAK)?;
        let (IgnoredAny, rest) = read::take(content, Format::Cbor).ok()?;
        content.split_off(..content.len() - rest.len())
    })
}

/// Splits the content of a map into its entries.
pub fn entries(content: &[u8]) -> impl Iterator<Item = Entry<'_>> {
    let mut items = items(content);
    std::iter::from_fn(move || Some((items.next()?, items.next()?)))
}
