//! What a message in CBOR says about its sender's type, where its values alone do not show a change.
//!
//! An annotation is the tag 7 and a byte string, before the head of a struct or a tuple:
//!
//! - A struct lists the fields that `skip_serializing_if` has omitted. Each is four bytes of the hash
//!   of its name, a length byte, and its value in CBOR. The value is empty if it is unknown, and
//!   `undefined` if it is known to be none of the [usual ones](crate::omitted_values).
//!   A field that the struct both lists and has was [carried over](crate::dropped_fields::carried)
//!   by a writer that does not know it.
//! - A tuple whose fields could be mistaken for each other has two bytes of the hash of each type's name.
//!
//! Readers skip annotations. Only the check for [lost values](crate::dropped_fields) reads them.

#![deny(clippy::unwrap_used, clippy::expect_used, clippy::indexing_slicing)]

use nebula_util::fnv::{FNV_OFFSET, fnv1a};

use crate::cbor::{self, take_slice, try_take_head};

/// The CBOR value that [`write_all_fields`](crate::write::write_all_fields) gives an omitted field.
pub const OMITTED: &[u8] = b"\x68\0omitted";
/// Stands for an omitted value that is none of the usual ones.
pub(crate) const UNUSUAL: &[u8] = &[0xf7];

pub(crate) type NameHash = [u8; 4];

pub(crate) fn name_hash(name: &str) -> NameHash {
    (fnv1a(FNV_OFFSET, name.as_bytes()) as u32).to_le_bytes()
}

/// Hashes the name of a type without its paths, so that moving a type changes nothing.
pub(crate) fn type_hash(name: &str) -> [u8; 2] {
    let words = name.split(['<', '>', '(', ')', '[', ']', ',', ';', '&', ' ']);
    let names = words.filter_map(|path| path.rsplit("::").next());
    let names = names.filter(|name| !["Box", "Arc", "Rc"].contains(name));
    (names.fold(FNV_OFFSET, |hash, name| fnv1a(hash, name.as_bytes())) as u16).to_le_bytes()
}

/// The content of the annotation with which a value starts; empty if it has none.
pub(crate) fn of(value: &[u8]) -> &[u8] {
    let content = || {
        let mut rest = value.strip_prefix(&[cbor::ANNOTATION])?;
        let length = try_take_head(cbor::BYTES, &mut rest)?;
        take_slice(&mut rest, length).ok()
    };
    content().unwrap_or_default()
}

/// The omitted fields of a struct, with their values.
pub(crate) fn omitted_fields(map: &[u8]) -> impl Iterator<Item = (NameHash, &[u8])> {
    let mut content = of(map);
    std::iter::from_fn(move || {
        let (&[a, b, c, d, length], rest) = content.split_first_chunk()?;
        content = rest;
        Some(([a, b, c, d], content.split_off(..usize::from(length))?))
    })
}

/// Whether a type has moved to another position of the tuple.
pub(crate) fn is_reordered(sent: &[u8], local: &[u8]) -> bool {
    let ((sent, _), (local, _)) = (of(sent).as_chunks::<2>(), of(local).as_chunks::<2>());
    let changed = || sent.iter().zip(local).filter(|(sent, local)| sent != local);
    changed().any(|(sent, _)| changed().any(|(_, local)| sent == local))
}

/// The annotated structs and tuples in a value, each with its kind, up to the end of the input.
pub(crate) fn annotated(value: &[u8]) -> impl Iterator<Item = (cbor::CborToken<'_>, &[u8])> {
    let parts = cbor::tokens(value).filter_map(|(at, token)| Some((token, value.get(at..)?)));
    parts.filter(|(_, part)| !of(part).is_empty())
}

/// The hashes of the fields that any struct in the value omits.
pub(crate) fn all_omitted(value: &[u8]) -> impl Iterator<Item = NameHash> {
    let structs = annotated(value).filter(|(token, _)| matches!(token, cbor::CborToken::Map(_)));
    structs.flat_map(|(_, map)| omitted_fields(map)).map(|(hash, _)| hash)
}

/// Whether any struct in the message has omitted a field of this name.
pub fn omits(message: &[u8], field: &str) -> bool {
    all_omitted(message).any(|hash| hash == name_hash(field))
}
