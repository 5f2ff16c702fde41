//! Detects values that are lost because a field has another name in the sender's type.
//!
//! serde ignores an unknown field, and gives a missing field its default. Each is harmless alone,
//! but both in one struct are what a rename looks like.
//!
//! The reader cannot tell: it sees neither aliases nor the inside of `flatten`, `tag` and
//! `untagged`. It only marks a value as suspect. That value is encoded again and compared with the
//! input, and a loss is proved by decoding the input without the field. Positional values, and
//! structs that have only gained a field, are never suspect.
//!
//! Limits: a field that the sender omits with `skip_serializing_if` looks like one that it lacks.
//! A struct with `flatten` reveals neither such fields nor those of a flattened `None`, so their
//! rename looks like a new field of the sender. Only [`strict_if`] reports it. If such a field also
//! has `skip_deserializing`, it looks unknown even to the sender's own type.

#![deny(clippy::unwrap_used, clippy::expect_used, clippy::indexing_slicing)]

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::fmt;

use nebula_util::collect::CollectMap as _;
use nebula_util::probing;
use nebula_util::text::Safe;
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::cbor::{self, CborToken};
use crate::read::notes;
use crate::read::split::{Entry, entries, items, map_content, split_head};
use crate::write::{HIDDEN_FIELDS, Marks, write, write_all_fields, write_marked};
use crate::{Format, read};

/// How many times one input is decoded again, to tell ignored fields from aliases.
const MAX_DECODES: usize = 16;
/// How many unknown fields of one struct are considered.
const MAX_UNKNOWN_FIELDS: usize = 1024;
/// The comparison scans each level of nesting once. It stops after this many times the size of the
/// input, but not before this many bytes.
const SCAN_BUDGET_FACTOR: usize = 32;
const MIN_SCAN_BUDGET: usize = 1 << 20;
/// The maximum length of a reported name, in bytes.
const MAX_NAME_BYTES: usize = 64;
/// The maximum number of missing fields that are reported.
const MAX_REPORTED_FIELDS: usize = 16;

/// A field whose value was ignored, while another field of the same struct got its default.
#[derive(Debug)]
pub struct DroppedField {
    /// The sender's name of the field.
    pub dropped: String,
    /// The candidates for its name here. Empty if `flatten` hides them.
    defaulted: Vec<String>,
}

impl fmt::Display for DroppedField {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let dropped = Safe(&self.dropped);
        if self.defaulted.is_empty() {
            return write!(f, "the field `{dropped}` is ignored by a struct with `flatten`");
        }
        let defaulted = self.defaulted.join("`, `");
        let defaulted = Safe(&defaulted);
        write!(f, "the field `{dropped}` is unknown, and the same struct lacks `{defaulted}`")
    }
}

thread_local! {
    /// Whether this thread is inside [`watch`], and has found nothing yet.
    static IS_WATCHING: Cell<bool> = const { Cell::new(false) };
    static IS_STRICT: Cell<bool> = const { Cell::new(false) };
    static FIRST_DROPPED: RefCell<Option<DroppedField>> = const { RefCell::new(None) };
}

/// Runs `decode`, which must not panic, and returns the first field that it has dropped.
pub fn watch<T>(decode: impl FnOnce() -> T) -> (T, Option<DroppedField>) {
    let was_watching = IS_WATCHING.replace(true);
    let decoded = decode();
    let has_found = !IS_WATCHING.replace(was_watching);
    (decoded, if has_found { FIRST_DROPPED.take() } else { None })
}

/// Runs `decode`, which must not panic. If `is_strict`, [`watch`] meanwhile assumes that each struct
/// with `flatten` lacks a field, and so reports any value that such a struct ignores.
pub fn strict_if<T>(is_strict: bool, decode: impl FnOnce() -> T) -> T {
    let was_strict = IS_STRICT.replace(is_strict);
    let decoded = decode();
    IS_STRICT.set(was_strict);
    decoded
}

/// Checks `value`, which was just decoded from the CBOR `sent`.
pub(crate) fn check<T: DeserializeOwned + Serialize>(value: &T, sent: &[u8]) {
    if notes::take_suspect() && IS_WATCHING.get() {
        let is_unchanged = || {
            let mut reencoded = Vec::with_capacity(sent.len());
            write(value, Format::Cbor, &mut reencoded).is_ok() && reencoded == sent
        };
        let marks = if IS_STRICT.get() { Marks::OmittedAndHidden } else { Marks::Omitted };
        let encode = || if is_unchanged() { None } else { write_marked(value, marks).ok() };
        compare(sent, &encode, |bytes| {
            let (value, _) = read::take::<T>(bytes, Format::Cbor).ok()?;
            Some(byte_counts(&write_all_fields(&value).unwrap_or_default()))
        });
    }
}

/// How often each byte occurs in an encoding, which does not depend on the order of a set or a map.
type ByteCounts = [usize; 256];

fn byte_counts(bytes: &[u8]) -> ByteCounts {
    let mut counts = [0; 256];
    for byte in bytes {
        if let Some(count) = counts.get_mut(usize::from(*byte)) {
            *count += 1;
        }
    }
    counts
}

/// Decodes an input, and describes what the type has kept of it; `None` if the type rejects it.
type Decode = fn(&[u8]) -> Option<ByteCounts>;

/// Not generic, so that it is compiled once.
fn compare(sent: &[u8], encode: &dyn Fn() -> Option<Vec<u8>>, decode: Decode) {
    let found = probing::catch(|| {
        let reencoded = encode()?;
        let scan_budget =
            (sent.len() + reencoded.len()).saturating_mul(SCAN_BUDGET_FACTOR).max(MIN_SCAN_BUDGET);
        Comparison {
            input: sent,
            output: &reencoded,
            path: Vec::new(),
            decode,
            scan_budget,
            ignored: BTreeMap::new(),
        }
        .compare_values(sent, &reencoded)
    });
    if let Some(found) = found.flatten() {
        FIRST_DROPPED.set(Some(found));
        IS_WATCHING.set(false);
    }
}

/// Compares an input with what the type has kept of it.
struct Comparison<'b> {
    input: &'b [u8],
    /// The decoded input, encoded again.
    output: &'b [u8],
    /// The keys that lead to the current part, in the input and the output. They differ for an alias.
    path: Vec<[&'b [u8]; 2]>,
    decode: Decode,
    /// The number of bytes that may still be scanned.
    scan_budget: usize,
    /// Whether a key is ignored, by that key and a missing key, which identifies the struct.
    ignored: BTreeMap<[&'b [u8]; 2], bool>,
}

impl<'b> Comparison<'b> {
    /// `sent` is a part of the input.
    fn compare_values(&mut self, sent: &'b [u8], reencoded: &'b [u8]) -> Option<DroppedField> {
        self.scan_budget = self.scan_budget.checked_sub(sent.len() + reencoded.len())?;
        if sent == reencoded {
            return None;
        }
        match (split_head(sent)?, split_head(reencoded)?) {
            ((CborToken::Array(_), sent), (CborToken::Array(_), reencoded)) => items(sent)
                .zip(items(reencoded))
                .find_map(|(sent, reencoded)| self.compare_values(sent, reencoded)),
            ((CborToken::Map(_), _), (CborToken::Map(_), _)) => self.compare_maps(sent, reencoded),
            _ => None,
        }
    }

    fn compare_entries(&mut self, sent: Entry<'b>, reencoded: Entry<'b>) -> Option<DroppedField> {
        self.path.push([sent.0, reencoded.0]);
        let found = self.compare_values(sent.1, reencoded.1);
        self.path.pop();
        found
    }

    fn compare_maps(&mut self, sent: &'b [u8], reencoded: &'b [u8]) -> Option<DroppedField> {
        // The usual change: one type has more fields at its end.
        let sent_content = map_content(sent)?;
        let reencoded_content = map_content(reencoded)?;
        if reencoded_content.starts_with(sent_content)
            || sent_content.starts_with(reencoded_content)
        {
            return None;
        }
        let mut sent_entries = entries(sent_content).peekable();
        let mut reencoded_entries = entries(reencoded_content).peekable();
        // Fields are usually in the same order. Once one side has none left, none was renamed.
        while sent_entries.peek()?.0 == reencoded_entries.peek()?.0 {
            if let Some(found) =
                self.compare_entries(sent_entries.next()?, reencoded_entries.next()?)
            {
                return Some(found);
            }
        }
        let mut missing = reencoded_entries.collect_map();
        let mut unmatched = Vec::new();
        for (key, value) in sent_entries {
            if let Some(reencoded) = missing.remove(key) {
                if let Some(found) = self.compare_entries((key, value), (key, reencoded)) {
                    return Some(found);
                }
            } else if unmatched.len() < MAX_UNKNOWN_FIELDS {
                unmatched.push((key, value));
            }
        }
        let first_missing = *missing.first_key_value()?.0;
        let has_hidden_fields = missing.remove(HIDDEN_FIELDS).is_some();
        // A null has no value to lose, so the other entries get the limited decodes first.
        unmatched.sort_by_key(|(_, value)| *value == [cbor::NULL]);
        unmatched.first().filter(|(_, value)| *value != [cbor::NULL])?;
        let mut ignored = Vec::new();
        let mut aliased = Vec::new();
        for entry in unmatched {
            match self.is_ignored(sent, entry, first_missing) {
                Some(true) => ignored.push(entry),
                Some(false) => aliased.push(entry),
                None => {}
            }
        }
        for (alias, value) in aliased {
            // The alias belongs to the field with the most similar value.
            let major_type = |value: &[u8]| value.first().map(|head| head >> 5);
            let similarity =
                |reencoded: &[u8]| (reencoded == value, major_type(reencoded) == major_type(value));
            let field = missing.iter().max_by_key(|(_, reencoded)| similarity(reencoded));
            let Some((&key, &reencoded)) = field else { break };
            missing.remove(key);
            if let Some(found) = self.compare_entries((alias, value), (key, reencoded)) {
                return Some(found);
            }
        }
        let mut values = ignored.into_iter().filter(|(_, value)| *value != [cbor::NULL]);
        let found = values.find_map(|(key, value)| {
            // Nothing is lost if the value equals the default.
            let defaulted = missing.iter().filter(|(_, default)| **default != value);
            let defaulted = Vec::from_iter(
                defaulted.filter_map(|(key, _)| field_name(key)).take(MAX_REPORTED_FIELDS),
            );
            let dropped = field_name(key).filter(|_| has_hidden_fields || !defaulted.is_empty())?;
            Some(DroppedField { dropped, defaulted })
        })?;
        let is_proven =
            !self.has_counterpart(sent, reencoded, first_missing)? && self.is_read(sent)?;
        is_proven.then_some(found)
    }

    /// Whether a map at the current path has the tag of `sent`, and all of its keys or no others.
    /// A set reorders its elements, so `paired` may belong to another element.
    fn has_counterpart(
        &mut self,
        sent: &'b [u8],
        paired: &'b [u8],
        missing: &'b [u8],
    ) -> Option<bool> {
        let to_map = |map| Some(entries(map_content(map)?).collect_map());
        let fields = to_map(sent)?;
        let paired = to_map(paired)?;
        let mut tags = fields.clone();
        tags.retain(|key, value| {
            paired.get(key) == Some(value)
                && field_name(value).is_some()
                && self.is_ignored(sent, (key, value), missing) != Some(true)
        });
        let mut pending = vec![(self.output, self.path.as_slice())];
        while let Some((value, path)) = pending.pop() {
            self.scan_budget = self.scan_budget.checked_sub(value.len())?;
            match (split_head(value)?, path.split_first()) {
                ((CborToken::Array(_), list), _) => {
                    pending.extend(items(list).map(|item| (item, path)))
                }
                ((CborToken::Map(_), map), Some((keys, rest))) => {
                    let on_path = entries(map).filter(|(key, _)| keys.contains(key));
                    pending.extend(on_path.map(|(_, value)| (value, rest)));
                }
                ((CborToken::Map(_), _), None) => {
                    let other = to_map(value)?;
                    let shared = other.keys().filter(|key| fields.contains_key(*key)).count();
                    if shared == fields.len().min(other.len())
                        && tags.iter().all(|(key, tag)| other.get(key) == Some(tag))
                    {
                        return Some(true);
                    }
                }
                _ => {}
            }
        }
        Some(false)
    }

    /// Whether the type reads this map at all. Within a field with `skip_deserializing`, it was
    /// compared with an unrelated default.
    fn is_read(&mut self, map: &[u8]) -> Option<bool> {
        self.scan_budget = self.scan_budget.checked_sub(2 * self.input.len())?;
        let (before, rest) = self.input.split_at(self.input.element_offset(map.first()?)?);
        let replaced = [before, &[cbor::TRUE], rest.get(map.len()..)?].concat();
        Some((self.decode)(&replaced).is_none_or(|kept| self.has_effect(kept)))
    }

    /// Whether an edited input, of which the type has kept `edited`, has another value.
    fn has_effect(&self, edited: ByteCounts) -> bool {
        let kept = (self.decode)(self.input);
        // A default such as the current time differs each time.
        kept != Some(edited) && kept == (self.decode)(self.input)
    }

    /// Whether the type ignores this entry of `map`: it accepts a duplicate, as a struct does of no
    /// field that it reads, and its value is the same without the entry. Returns `None` once the
    /// decodes are used up.
    fn is_ignored(&mut self, map: &'b [u8], entry: Entry<'b>, missing: &'b [u8]) -> Option<bool> {
        let key = [entry.0, missing];
        if self.ignored.len() < MAX_DECODES && !self.ignored.contains_key(&key) {
            let with_copies = |copies| (self.decode)(&self.input_with(map, entry, copies)?);
            let is_ignored = with_copies(2).is_some()
                && with_copies(0).is_some_and(|kept| !self.has_effect(kept));
            self.ignored.insert(key, is_ignored);
        }
        self.ignored.get(&key).copied()
    }

    /// The input, in which an entry of `map` occurs this many times.
    fn input_with(&self, map: &[u8], (key, value): Entry<'_>, copies: usize) -> Option<Vec<u8>> {
        let offset = |part: &[u8]| self.input.element_offset(part.first()?);
        let (before, rest) = self.input.split_at(offset(map)?);
        let (head, content) = split_head(rest)?;
        let (earlier, rest) = content.split_at_checked(offset(key)? - offset(content)?)?;
        let (entry, after) = rest.split_at_checked(key.len() + value.len())?;
        let mut input = before.to_vec();
        match head {
            CborToken::Map(Some(length)) => {
                cbor::put_head(cbor::MAP, (length + copies - 1) as u64, &mut input)
            }
            _ => input.push(cbor::MAP_INDEFINITE),
        }
        [earlier, &entry.repeat(copies), after]
            .iter()
            .for_each(|part| input.extend_from_slice(part));
        Some(input)
    }
}

fn field_name(key: &[u8]) -> Option<String> {
    let (CborToken::Text(name), _) = split_head(key)? else { return None };
    name.get(..name.floor_char_boundary(MAX_NAME_BYTES)).map(str::to_owned)
}

#[cfg(test)]
mod tests;

#[cfg(test)]
mod shortcut_tests {
    use serde::Deserialize;
    use serde_json::{Value, json};

    use super::*;

    #[derive(Deserialize)]
    struct Page {
        _limit: Option<u32>,
    }

    #[derive(Deserialize)]
    struct Flattened {
        #[serde(flatten)]
        _page: Page,
    }

    fn is_suspect<T: DeserializeOwned>(sent: Value) -> bool {
        let mut bytes = Vec::new();
        write(&sent, Format::Cbor, &mut bytes).unwrap();
        read::take::<T>(&bytes, Format::Cbor).unwrap();
        notes::take_suspect()
    }

    #[test]
    fn json_values_maps_and_added_fields_are_not_encoded_again() {
        assert!(!is_suspect::<BTreeMap<String, Value>>(json!({"a": {"b": 1}})));
        assert!(!is_suspect::<Page>(json!({})));
        assert!(!is_suspect::<Page>(json!({"_limit": 1, "new": {"b": 1}})));
        assert!(is_suspect::<Flattened>(json!({"_limit": 1})));
    }
}
