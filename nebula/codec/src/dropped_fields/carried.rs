//! Carries the fields that a type does not know from a stored value over to its replacement.
//!
//! A struct keeps its unknown fields if it stays where it is: in a field, under a key of a map, or as
//! an unchanged element of a list. They end with the struct, and with its variant.

use std::collections::{BTreeMap, VecDeque};

use nebula_util::collect::CollectMap as _;
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::edits::{Decode, Edits};
use super::{describe, field_name, is_permutation, text};
use crate::annotations::{self, name_hash};
use crate::cbor::{self, CborToken, put_head};
use crate::omitted_values::without_placeholders;
use crate::read::split::{Entry, entries, items, split_head};
use crate::write::{OMITTED, Omitted, write_annotated};

/// Returns the message that replaces `stored`, from which `old` was decoded, by `new`. `None` if it has
/// no unknown fields.
pub(crate) fn replace<T: Serialize + DeserializeOwned + 'static>(
    stored: &[u8],
    old: &T,
    new: &T,
) -> Result<Option<Vec<u8>>, String> {
    let encode = |value: &T, omitted| {
        let mut out = Vec::new();
        write_annotated(value, omitted, &mut out).map(|()| out).map_err(|error| error.to_string())
    };
    if is_permutation(&encode(old, Omitted::Absent)?, stored) {
        return Ok(None);
    }
    carry(stored, &encode(old, Omitted::Marked)?, &encode(new, Omitted::Marked)?, describe::<T>)
}

fn carry(
    stored: &[u8],
    kept: &[u8],
    new: &[u8],
    decode: Decode,
) -> Result<Option<Vec<u8>>, String> {
    let mut merge = Merge { edits: Edits::new(stored, decode), carried: Vec::new() };
    let merged = merge.value(stored, kept, new).map_err(|field| {
        format!(
            "the write would erase the field `{}`, which this program does not know; in a list, only \
             an unchanged element keeps such a field",
            nebula_util::text::Safe(&field_name(field).unwrap_or_default())
        )
    })?;
    Ok((!merge.carried.is_empty()).then(|| without_placeholders(&merged)))
}

/// Each method takes a part of the stored value, what the type has kept of it, and its replacement.
/// An error is the key of a field that cannot be carried over.
struct Merge<'b> {
    edits: Edits<'b>,
    carried: Vec<Entry<'b>>,
}

impl<'b> Merge<'b> {
    fn value(
        &mut self,
        stored: &'b [u8],
        kept: &'b [u8],
        new: &'b [u8],
    ) -> Result<Vec<u8>, &'b [u8]> {
        use CborToken::{Array, Map};

        match [stored, kept, new].map(split_head) {
            [Some((Map(_), _)), Some((Map(length), _)), Some((Map(_), _))] => {
                self.map([stored, kept], new, length.is_none())
            }
            [Some((Array(_), stored)), Some((Array(_), kept)), Some((Array(_), elements))] => {
                let head = new.strip_suffix(elements).unwrap_or_default();
                let end = elements.get(items(elements).map(<[u8]>::len).sum::<usize>()..);
                Ok([head, &self.list(stored, kept, elements)?, end.unwrap_or_default()].concat())
            }
            _ => Ok(new.to_vec()),
        }
    }

    /// Structs have an indefinite length here, and maps do not.
    fn map(
        &mut self,
        [stored, kept]: [&'b [u8]; 2],
        new: &'b [u8],
        is_struct: bool,
    ) -> Result<Vec<u8>, &'b [u8]> {
        let [old_fields, kept_fields] = [stored, kept].map(fields);

        let mut unknown = Vec::new();
        let mut aliased = Vec::new();
        for entry @ (key, _) in entries(content(stored)) {
            if !is_struct || kept_fields.contains_key(key) {
                continue;
            }
            match self.edits.is_ignored(stored, entry, &[]).ok_or(key)? {
                true if is_same_variant(kept, new) => unknown.push(entry),
                true => {}
                false => aliased.push(entry),
            }
        }

        let mut merged = Vec::new();
        for (key, value) in entries(content(new)) {
            merged.extend_from_slice(key);
            let kept = kept_fields.get(key).copied().filter(|kept| *kept != OMITTED);
            let alias =
                |kept| aliased.iter().map(|(_, old)| *old).find(|old| is_projection(kept, old));
            match kept.and_then(|kept| {
                Some((old_fields.get(key).copied().or_else(|| alias(kept))?, kept))
            }) {
                Some((old, kept)) => merged.extend(self.value(old, kept, value)?),
                None => merged.extend_from_slice(value),
            }
        }

        self.carried.extend(&unknown);
        Ok(with_entries(new, &merged, &unknown))
    }

    fn list(&mut self, stored: &'b [u8], kept: &'b [u8], new: &[u8]) -> Result<Vec<u8>, &'b [u8]> {
        let mut old = VecDeque::new();
        let mut unpaired = VecDeque::from_iter(items(kept));
        for stored in items(stored) {
            // A set may have changed the order.
            let at = unpaired.iter().position(|kept| is_projection(kept, stored)).unwrap_or(0);
            let Some(kept) = unpaired.remove(at) else { break };

            let before = self.carried.len();
            let whole = self.value(stored, kept, kept)?;
            let mut carried = self.carried.iter().skip(before);
            let unknown = carried.find(|(_, value)| *value != [cbor::NULL]).map(|(key, _)| *key);
            old.push_back(Element { kept, whole, unknown });
        }

        let (mut merged, mut unchanged, mut has_new_element) = (Vec::new(), Vec::new(), false);
        for element in items(new) {
            match old
                .iter()
                .position(|old| is_equal(old.kept, element))
                .and_then(|at| old.remove(at))
            {
                Some(found) => {
                    merged.extend_from_slice(&found.whole);
                    unchanged.push(found);
                }
                None => {
                    merged.extend_from_slice(element);
                    has_new_element = true;
                }
            }
        }

        // A new element may be a changed one, and of two that look alike either may have been removed.
        let erased = old.iter().find_map(|removed| {
            let is_twin = |other: &&Element<'_>| {
                is_equal(other.kept, removed.kept) && other.whole != removed.whole
            };
            match unchanged.iter().find(is_twin) {
                Some(twin) => removed.unknown.or(twin.unknown),
                None => removed.unknown.filter(|_| has_new_element),
            }
        });
        erased.map_or(Ok(merged), Err)
    }
}

/// A stored element of a list.
struct Element<'b> {
    kept: &'b [u8],
    /// The known part with the fields that were carried over.
    whole: Vec<u8>,
    /// One of those fields that has a value.
    unknown: Option<&'b [u8]>,
}

/// Whether two values of one type are equal, in any order of their maps.
fn is_equal(one: &[u8], other: &[u8]) -> bool {
    one == other || (is_permutation(one, other) && is_projection(one, other))
}

fn content(value: &[u8]) -> &[u8] {
    split_head(value).map_or(&[], |(_, content)| content)
}

fn fields(map: &[u8]) -> BTreeMap<&[u8], &[u8]> {
    entries(content(map)).collect_map()
}

/// Whether two structs in one place are the same variant, if they belong to an enum with `tag`. Their
/// fields alone do not tell, because those of a struct with `flatten` come and go.
fn is_same_variant(kept: &[u8], new: &[u8]) -> bool {
    let [kept_first, new_first] = [kept, new].map(|map| entries(content(map)).next());
    let has_tag = kept_first.is_some_and(|(_, value)| text(value).is_some());
    !has_tag || kept_first == new_first || fields(kept).keys().eq(fields(new).keys())
}

/// Whether `kept` may be what a type has kept of `stored`: their common fields are equal.
fn is_projection(kept: &[u8], stored: &[u8]) -> bool {
    match (split_head(kept), split_head(stored)) {
        (Some((CborToken::Map(length), content)), Some((CborToken::Map(_), _))) => {
            // A struct may have a field that was not stored, but a variant or a map has no other keys.
            let stored = fields(stored);
            entries(content).all(|(key, kept)| match stored.get(key) {
                Some(stored) => kept == OMITTED || is_projection(kept, stored),
                None => length.is_none(),
            })
        }
        (Some((CborToken::Array(_), kept)), Some((CborToken::Array(_), stored))) => {
            items(kept).count() == items(stored).count()
                && items(kept).zip(items(stored)).all(|(kept, stored)| is_projection(kept, stored))
        }
        (Some((CborToken::Float32(kept), _)), Some((CborToken::Float64(stored), _))) => {
            kept.to_bits() == (stored as f32).to_bits()
        }
        _ => kept == stored,
    }
}

/// The map `like` with this content, and with these further fields, which its annotation lists.
fn with_entries(like: &[u8], content: &[u8], carried: &[Entry<'_>]) -> Vec<u8> {
    // A variant needs its definite length.
    if let (Some((CborToken::Map(Some(_)), old)), []) = (split_head(like), carried) {
        return [like.strip_suffix(old).unwrap_or_default(), content].concat();
    }

    let mut annotation = annotations::of(like).to_vec();
    for hash in carried.iter().filter_map(|(key, _)| text(key)).map(name_hash) {
        annotation.extend(hash);
        annotation.push(0);
    }

    let mut map = Vec::new();
    if !annotation.is_empty() {
        map.push(cbor::ANNOTATION);
        put_head(cbor::BYTES, annotation.len() as u64, &mut map);
        map.extend(annotation);
    }
    map.push(cbor::MAP_INDEFINITE);
    map.extend_from_slice(content);
    carried.iter().for_each(|(key, value)| map.extend([*key, *value].concat()));
    map.push(cbor::BREAK);
    map
}
