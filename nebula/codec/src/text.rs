//! Renders a CBOR value in human-readable form, without knowing its type.

#![deny(clippy::disallowed_methods, clippy::disallowed_types)]
#![deny(clippy::unwrap_used, clippy::expect_used, clippy::indexing_slicing)]

use std::fmt::Write as _;

use crate::MAX_DEPTH;
use crate::cbor::{self, CborToken};

/// The maximum output length, in bytes.
pub const MAX_TEXT: usize = 1024;

/// Renders the value in a JSON-like syntax. Overlong or malformed values are truncated with `…`.
pub fn text_of(mut bytes: &[u8]) -> String {
    let mut text = String::new();
    let is_complete = write_value(&mut bytes, 0, &mut text).is_some();
    if !is_complete || text.len() > MAX_TEXT {
        text.truncate(text.floor_char_boundary(MAX_TEXT - '…'.len_utf8()));
        text.push('…');
    }
    text
}

fn write_value(bytes: &mut &[u8], depth: usize, out: &mut String) -> Option<()> {
    if depth > MAX_DEPTH || out.len() > MAX_TEXT {
        return None;
    }
    let written = match cbor::take(bytes).ok()? {
        CborToken::Unsigned(number) => write!(out, "{number}"),
        CborToken::Negative(number) => write!(out, "-{}", u128::from(number) + 1),
        CborToken::Big(number) => write!(out, "{number}"),
        CborToken::BigNegative(number) => write!(out, "-{}", number.checked_add(1)?),
        CborToken::Float32(number) => write!(out, "{number:?}"),
        CborToken::Float64(number) => write!(out, "{number:?}"),
        CborToken::Bool(value) => write!(out, "{value}"),
        CborToken::Null => write!(out, "null"),
        CborToken::Text(text) => {
            write!(out, "{:?}", text.get(..text.ceil_char_boundary(MAX_TEXT))?)
        }
        CborToken::Bytes(bytes) => write!(out, "<{} bytes>", bytes.len()),
        CborToken::Some => return write_value(bytes, depth + 1, out),
        CborToken::Array(length) => return write_entries(bytes, length, false, depth, out),
        CborToken::Map(length) => return write_entries(bytes, length, true, depth, out),
    };
    written.ok()
}

fn write_entries(
    bytes: &mut &[u8],
    length: Option<usize>,
    is_map: bool,
    depth: usize,
    out: &mut String,
) -> Option<()> {
    out.push(if is_map { '{' } else { '[' });
    for index in 0..length.unwrap_or(usize::MAX) {
        if let (None, [cbor::BREAK, rest @ ..]) = (length, *bytes) {
            *bytes = rest;
            break;
        }
        if index > 0 {
            out.push_str(", ");
        }
        if is_map {
            write_value(bytes, depth + 1, out)?;
            out.push_str(": ");
        }
        write_value(bytes, depth + 1, out)?;
    }
    out.push(if is_map { '}' } else { ']' });
    Some(())
}
