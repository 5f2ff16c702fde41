//! Detects config values set in code that would be lost because their type does not serialize them.
//!
//! Layers are merged as TOML, so a value from code passes through its `Serialize` impl. Anything
//! that the impl skips or masks would not survive the round trip.
//!
//! | the type | how it is detected |
//! |---|---|
//! | never serializes a field (`skip_serializing`) | it deserializes a field that it did not serialize |
//! | skips a value (`skip_serializing_if`, `None`) | it serializes that field after a round trip |
//! | serializes a mask (`[REDACTED]`) | it serializes the same string after deserializing a different one |
//!
//! A `None` is restored. The other values cannot be recovered, so they are rejected.
//!
//! Limits: serde does not reveal fields with `skip`, nor which fields are read inside `flatten`,
//! `tag` and `untagged`. Mask detection reads at most [`MAX_READ`] values, which is enough for any
//! section of up to 700 values.

use std::any::type_name;
use std::collections::{BTreeMap, BTreeSet, VecDeque};

use nebula_util::probing;
use serde::Serialize;
use serde::de::DeserializeOwned;
use toml::Value;

use super::location::{KeyPath, KeyStep, Layer};
use super::reader::{DeserializeTrace, TracedStruct, read_traced};
use super::serialize::{WrittenValue, serialize};
use super::value::{ConfigValue, ValueKind};

/// The maximum number of values that mask detection may read.
const MAX_READ: usize = 1_000_000;

/// Placeholders for the redacted part of a longer string, such as the password in a URL.
const MASKS: [&str; 4] = ["*", "•", "redacted", "xxx"];

/// The path from a section to one of its values.
type OwnedKeyPath = Vec<KeyStep>;

/// The result of deserializing a section into its type and serializing it again.
#[derive(Default)]
pub(crate) struct RoundTrip {
    trace: DeserializeTrace,
    /// `None` after an error.
    written: Option<WrittenValue>,
    /// Whether a field was set under two of its names.
    has_duplicate: bool,
}

/// [`round_trip`] for the type of a section.
pub(crate) type RoundTripFn = fn(&ConfigValue) -> RoundTrip;

pub(crate) fn round_trip<C: DeserializeOwned + Serialize>(node: &ConfigValue) -> RoundTrip {
    let node = node.clone();
    let run = move || {
        let (value, trace) = read_traced::<C>(&node, &KeyPath::Top);
        let has_duplicate = value.as_ref().is_err_and(|error| error.is_duplicate());
        let written = value.ok().and_then(|value| serialize(&value).ok());
        RoundTrip { trace, written, has_duplicate }
    };
    probing::isolate(&format!("configuration {}", type_name::<C>()), run).unwrap_or_default()
}

/// Compares a value from code with the section into which it was merged.
pub(crate) struct LossCheck<'a> {
    merged: &'a ConfigValue,
    /// The parts of the value from code that no other layer has replaced: arrays, tables and
    /// custom-serialized strings.
    remaining: BTreeMap<OwnedKeyPath, (&'a WrittenValue, &'a ConfigValue)>,
    round_trip: RoundTripFn,
    /// The round trip of `merged`.
    again: RoundTrip,
}

impl<'a> LossCheck<'a> {
    /// `source` is the value from code, and `layer` is its layer.
    pub(crate) fn new(
        source: &'a WrittenValue,
        layer: Layer,
        merged: &'a ConfigValue,
        round_trip: RoundTripFn,
    ) -> Self {
        let mut check =
            Self { merged, remaining: BTreeMap::new(), round_trip, again: round_trip(merged) };
        check.add_remaining(source, merged, layer, OwnedKeyPath::new());
        check
    }

    /// Checks the defaults; `code` is the section without other layers. Returns the section after
    /// restoring any `None` that would otherwise be lost.
    ///
    /// # Errors
    ///
    /// The path of a value that would be lost.
    pub(crate) fn check_defaults(&self, code: &ConfigValue) -> Result<ConfigValue, OwnedKeyPath> {
        let lost = self.never_written(|_, _| true, true).or_else(|| self.short_tuple());
        if let Some(path) = lost.or_else(|| self.masked()) {
            return Err(path);
        }
        let alone = (self.round_trip)(code).written;
        let mut complete = self.merged.clone();
        for (path, is_none) in self.filled_in() {
            // Skip fields that exist only because another layer selected a different variant.
            if alone.as_ref().is_some_and(|alone| alone.at(&path).is_none()) {
                continue;
            }
            if !is_none && !self.is_left_out_as_none(&path) {
                return Err(path);
            }
            complete.put(&path, ValueKind::None);
        }
        Ok(complete)
    }

    /// Returns the path of a patch value that would be lost. A patch whose type differs from the
    /// configuration type omits the fields that it does not change.
    pub(crate) fn lost_in_patch(&self) -> Option<OwnedKeyPath> {
        let skipped = self.structs().filter(|(_, read, written, _)| is_same_type(read, written));
        let mut skipped = skipped.flat_map(|(path, read, written, _)| {
            let is_skipped =
                |name: &&&str| matches!(written.get(name), Some(WrittenValue::Skipped));
            read.fields.iter().filter(is_skipped).map(|name| below(path, name))
        });
        let has_other_value = |path: &OwnedKeyPath| {
            let back = self.again.written.as_ref().and_then(|back| back.at(path));
            // A `None` changes nothing, even if it is skipped.
            back.is_some() && !self.again.trace.options.contains(path)
        };
        let lost = self.never_written(is_same_type, false);
        lost.or_else(|| skipped.find(has_other_value)).or_else(|| self.masked())
    }

    fn add_remaining(
        &mut self,
        written: &'a WrittenValue,
        node: &'a ConfigValue,
        layer: Layer,
        path: OwnedKeyPath,
    ) {
        let is_of_layer = |node: &ConfigValue| node.origin.layer() == layer;
        match (written, &node.kind) {
            (WrittenValue::Table { entries, .. }, ValueKind::Table(nodes)) => {
                for (name, entry) in entries {
                    if let Some(node) = nodes.get(name) {
                        self.add_remaining(entry, node, layer, below(&path, name));
                    }
                }
            }
            // A custom merge may keep some of the elements.
            (WrittenValue::Array(items), ValueKind::Array(nodes)) => {
                for (index, (item, node)) in items.iter().zip(nodes).enumerate() {
                    if is_of_layer(node) {
                        let path = [&path[..], &[KeyStep::Index(index)]].concat();
                        self.add_remaining(item, node, layer, path);
                    }
                }
                if !is_of_layer(node) {
                    return;
                }
            }
            (WrittenValue::CustomString(_), _) if is_of_layer(node) => {}
            _ => return,
        }
        self.remaining.insert(path, (written, node));
    }

    /// The remaining values that were serialized and deserialized as structs.
    fn structs(
        &self,
    ) -> impl Iterator<Item = (&OwnedKeyPath, &TracedStruct, &WrittenValue, &ConfigValue)> {
        self.again.trace.structs.iter().filter_map(|(path, read)| {
            let &(written, node) = self.remaining.get(path)?;
            let is_struct = matches!(written, WrittenValue::Table { struct_type: Some(_), .. });
            is_struct.then_some((path, read, written, node))
        })
    }

    /// Finds a field that is deserialized but was not serialized, in the structs that `counts`
    /// accepts. With `may_be_given`, a field that another layer sets does not count as lost.
    fn never_written(
        &self,
        counts: impl Fn(&TracedStruct, &WrittenValue) -> bool,
        may_be_given: bool,
    ) -> Option<OwnedKeyPath> {
        let mut checked = BTreeSet::new();
        let mut structs = self.structs().filter(|(_, read, written, _)| counts(read, written));
        structs.find_map(|(path, read, written, node)| {
            let (known, unknown): (Vec<&str>, Vec<&str>) = read.fields.iter().partition(|name| {
                written.get(name).is_some() || may_be_given && node.get(name).is_some()
            });
            // Deduplicate, so that a list of similar structs is checked only once.
            if unknown.is_empty() || !checked.insert((read.type_name, unknown.clone())) {
                return None;
            }
            // `read.fields` includes aliases, so compare field ids instead of names.
            let known: Vec<_> = known.iter().map(|name| self.field_id(path, name)).collect();
            let lost = unknown.iter().find(|name| !known.contains(&self.field_id(path, name)))?;
            Some(below(path, lost))
        })
    }

    /// Resolves a name or alias to a field of the struct at `path`.
    fn field_id(&self, path: &OwnedKeyPath, name: &str) -> Option<String> {
        let mut probe = self.merged.clone();
        let field = below(path, name);
        probe.put(path, ValueKind::Table(BTreeMap::new()));
        probe.put(&field, ValueKind::None);
        (self.round_trip)(&probe).trace.field_ids.remove(&field)
    }

    /// Finds a tuple struct or variant that deserializes more fields than it serialized.
    fn short_tuple(&self) -> Option<OwnedKeyPath> {
        self.again.trace.tuples.iter().find_map(|(path, length)| {
            match self.remaining.get(path)? {
                (WrittenValue::Array(items), _) if items.len() < *length => Some(path.clone()),
                _ => None,
            }
        })
    }

    /// Returns the fields that no layer sets but that deserialization fills in. The flag says
    /// whether the field was originally serialized as `None`.
    fn filled_in(&self) -> Vec<(OwnedKeyPath, bool)> {
        let mut found = Vec::new();
        for (path, (written, node)) in &self.remaining {
            let back = self.again.written.as_ref().and_then(|back| back.at(path));
            let Some(back @ WrittenValue::Table { entries, .. }) = back else { continue };
            let ValueKind::Table(nodes) = &node.kind else { continue };
            if path.iter().any(|step| matches!(step, KeyStep::Index(_))) && !includes(back, written)
            {
                // A round trip reorders the elements of a set.
                continue;
            }
            let may_have_alias = nodes.keys().any(|name| !entries.contains_key(name));
            for (name, value) in entries.iter().filter(|(name, _)| !nodes.contains_key(*name)) {
                let field = below(path, name);
                if value.is_present() && !(may_have_alias && self.is_given_by_alias(&field, value))
                {
                    found.push((field, matches!(written.get(name), Some(WrittenValue::None))));
                }
            }
        }
        found
    }

    fn is_given_by_alias(&self, field: &OwnedKeyPath, value: &WrittenValue) -> bool {
        let node = value.to_value().map(|it| ConfigValue::from_value(it, &self.merged.origin));
        node.and_then(Result::ok).is_some_and(|node| self.try_with(field, node.kind).has_duplicate)
    }

    /// Whether the field can be `None`, and is skipped in that case.
    fn is_left_out_as_none(&self, field: &OwnedKeyPath) -> bool {
        self.try_with(field, ValueKind::None).written.is_some_and(|it| it.at(field).is_none())
    }

    fn try_with(&self, path: &OwnedKeyPath, value: ValueKind) -> RoundTrip {
        let mut probe = self.merged.clone();
        probe.put(path, value);
        (self.round_trip)(&probe)
    }

    /// Finds a mask: a string that its type still serializes after deserializing a different
    /// string.
    fn masked(&self) -> Option<OwnedKeyPath> {
        let texts = self.remaining.iter().filter_map(|(path, (it, _))| Some((path, it.text()?)));
        let texts: Vec<_> = texts.filter(|(_, text)| may_be_mask(text)).collect();
        // Alter all strings together, and bisect if that is rejected.
        let mut groups = VecDeque::from([&texts[..]]);
        for _ in 0..MAX_READ / self.merged.count() {
            let group = groups.pop_front().filter(|group| !group.is_empty())?;
            let mut probe = self.merged.clone();
            for (path, text) in group {
                probe.put(path, ValueKind::Scalar(Value::String(other_text(text))));
            }
            match (self.round_trip)(&probe).written {
                Some(back) => {
                    let is_unchanged = |path: &OwnedKeyPath, text| {
                        back.at(path).and_then(WrittenValue::text) == Some(text)
                    };
                    if let Some((path, _)) = group.iter().find(|it| is_unchanged(it.0, it.1)) {
                        return Some(OwnedKeyPath::clone(path));
                    }
                }
                None if group.len() > 1 => {
                    groups.extend(<[_; 2]>::from(group.split_at(group.len() / 2)));
                }
                None => {}
            }
        }
        None
    }
}

fn below(path: &[KeyStep], name: &str) -> OwnedKeyPath {
    [path, &[KeyStep::Field(name.to_owned())]].concat()
}

/// Whether a struct was serialized by the type that deserializes it, or by a reference to or a box
/// of that type.
fn is_same_type(read: &TracedStruct, written: &WrittenValue) -> bool {
    let WrittenValue::Table { struct_type: Some(name), .. } = written else { return false };
    name.trim_end_matches('>').ends_with(read.type_name.trim_end_matches('>'))
}

/// Whether every scalar entry of the table `part` has the same value in the table `all`.
fn includes(all: &WrittenValue, part: &WrittenValue) -> bool {
    let WrittenValue::Table { entries, .. } = part else { return false };
    entries.iter().all(|(name, value)| match value {
        WrittenValue::Scalar(_) | WrittenValue::CustomString(_) => {
            all.get(name).and_then(WrittenValue::to_value) == value.to_value()
        }
        _ => true,
    })
}

/// Whether a string looks like a mask. Other strings may also serialize unchanged: a constant, the
/// fallback of a lenient parser, or a neighbouring element of a set.
fn may_be_mask(text: &str) -> bool {
    let lower = text.to_ascii_lowercase();
    !text.starts_with(|first: char| first.is_alphanumeric() || ['/', '.'].contains(&first))
        || MASKS.iter().any(|mask| lower.contains(mask))
        || ["hidden", "masked", "secret"].contains(&lower.as_str())
}

/// Returns a copy of `text` with the mask altered, or the last character if there is no mask. The
/// character count is preserved.
fn other_text(text: &str) -> String {
    let lower = text.to_ascii_lowercase();
    let mask = MASKS.iter().find_map(|mask| Some((lower.find(mask)?, mask.len())));
    let last = text.char_indices().last().map(|(at, last)| (at, last.len_utf8()));
    let (at, length) = mask.or(last).unwrap_or_default();
    let old = text.get(at..at + length).unwrap_or_default();
    let new = if old == "a" { "b" } else { "a" };
    let mut other = text.to_owned();
    other.replace_range(at..at + length, &new.repeat(old.chars().count().max(1)));
    other
}
