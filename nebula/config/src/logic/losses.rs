//! Detects config values set in code that would be lost because their type does not serialize them.
//!
//! Layers are merged as TOML, so a value from code passes through its `Serialize` impl. Anything
//! that the impl skips or masks would not survive the *round trip*: if a field has `default`
//! and `skip_serializing`, a file that sets any other key would silently reset that field.
//!
//! `section` runs a [`LossCheck`] on the two kinds of values from code: the defaults of a section,
//! and a patch from `Patch::of`. The check *probes* the type: it deserializes altered copies of the
//! merged section, and looks at what the type asks for and what it serializes again.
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
//! `tag` and `untagged`. Mask detection reads at most [`MAX_PROBED_VALUES`] values, which is enough
//! for any section of up to 700 values.

use std::any::type_name;
use std::collections::{BTreeMap, BTreeSet, VecDeque};

use nebula_util::probing;
use serde::Serialize;
use serde::de::DeserializeOwned;
use toml::Value;

use super::deserialize_error::Rejection;
use super::location::{KeyPath, KeySegment, Layer};
use super::reader::{DeserializeTrace, TracedStruct, read_traced};
use super::serialize::{SerializedValue, serialize};
use super::value::{ConfigValue, ValueKind};

/// The maximum number of values that one search by probing may read.
pub(crate) const MAX_PROBED_VALUES: usize = 1_000_000;

/// Placeholders for the redacted part of a longer string, such as the password in a URL.
const MASKS: [&str; 4] = ["*", "•", "redacted", "xxx"];

/// The path from a section to one of its values.
pub(crate) type OwnedKeyPath = Vec<KeySegment>;

/// The result of deserializing a section into its type and serializing it again.
#[derive(Default)]
pub(crate) struct RoundTrip {
    /// What the type asked the deserializer for, up to the first error.
    pub(crate) trace: DeserializeTrace,
    /// `None` after an error or a panic.
    pub(crate) serialized: Option<SerializedValue>,
    /// Whether a field was set under two of its names.
    has_duplicate: bool,
    pub(crate) rejection: Option<Rejection>,
    /// The required field whose absence made the deserialization fail.
    pub(crate) missing_field: Option<&'static str>,
}

/// [`round_trip`] for the type of a section.
pub(crate) type RoundTripFn = fn(&ConfigValue) -> RoundTrip;

/// Deserializes a section as `C` and serializes the result. A panic of `C` is contained.
pub(crate) fn round_trip<C: DeserializeOwned + Serialize>(config_value: &ConfigValue) -> RoundTrip {
    let config_value = config_value.clone();
    let run = move || {
        let (value, trace) = read_traced::<C>(&config_value, &KeyPath::Root);
        let has_duplicate = value.as_ref().is_err_and(|error| error.is_duplicate());
        let rejection = value.as_ref().err().map(|error| error.rejection());
        let missing_field = value.as_ref().err().and_then(|error| error.missing_field_name());
        let serialized = value.ok().and_then(|value| serialize(&value).ok());
        RoundTrip { trace, serialized, has_duplicate, rejection, missing_field }
    };
    probing::isolate(&format!("configuration {}", type_name::<C>()), run).unwrap_or_default()
}

/// A struct in the value from code, which the section's type also reads as a struct.
struct CheckedStruct<'a> {
    path: &'a OwnedKeyPath,
    /// What the type asks for when it deserializes the struct.
    traced: &'a TracedStruct,
    /// What the value from code has serialized.
    serialized: &'a SerializedValue,
    /// The struct after all layers were merged.
    merged: &'a ConfigValue,
}

/// A field that no layer sets, but to which deserialization gives a value.
struct DefaultedField {
    path: OwnedKeyPath,
    /// Whether the value from code serialized the field as `None`.
    was_none: bool,
}

/// The kind of the value from code that is checked.
#[derive(Clone, Copy, PartialEq)]
enum Source {
    /// All structs are checked, and a field that another layer sets is not lost.
    Defaults,
    /// Only structs of the configuration's own types are checked, because any other type omits the
    /// fields that it does not change.
    Patch,
}

/// Compares a value from code with the section into which it was merged.
pub(crate) struct LossCheck<'a> {
    /// The section after all layers were merged.
    merged: &'a ConfigValue,
    /// The parts of the value from code that no other layer has replaced: arrays, tables and
    /// custom-serialized strings. Each has its serialized form, and its counterpart in `merged`.
    not_overridden: BTreeMap<OwnedKeyPath, (&'a SerializedValue, &'a ConfigValue)>,
    round_trip: RoundTripFn,
    /// The round trip of `merged`.
    merged_round_trip: RoundTrip,
}

impl<'a> LossCheck<'a> {
    /// `source` is the value from code, and `layer` is its layer.
    pub(crate) fn new(
        source: &'a SerializedValue,
        layer: Layer,
        merged: &'a ConfigValue,
        round_trip: RoundTripFn,
    ) -> Self {
        let mut check = Self {
            merged,
            not_overridden: BTreeMap::new(),
            round_trip,
            merged_round_trip: round_trip(merged),
        };
        check.collect_not_overridden(source, merged, layer, OwnedKeyPath::new());
        check
    }

    /// Checks the defaults; `code_defaults` is the section without other layers. Returns the merged
    /// section after restoring any `None` that would otherwise be lost.
    ///
    /// # Errors
    ///
    /// The path of a value that would be lost.
    pub(crate) fn check_defaults(
        &self,
        code_defaults: &ConfigValue,
    ) -> Result<ConfigValue, OwnedKeyPath> {
        let lost = self
            .find_unserialized(Source::Defaults)
            .or_else(|| self.find_short_tuple())
            .or_else(|| self.find_masked());
        if let Some(path) = lost {
            return Err(path);
        }

        let defaults_only = (self.round_trip)(code_defaults).serialized;
        let mut restored = self.merged.clone();
        for DefaultedField { path, was_none } in self.defaulted_fields() {
            // Skip fields that exist only because another layer selected a different variant.
            if defaults_only.as_ref().is_some_and(|defaults_only| defaults_only.at(&path).is_none())
            {
                continue;
            }

            // The type would replace the value by its default. Only a `None` can be restored.
            if !was_none && !self.is_skipped_when_none(&path) {
                return Err(path);
            }
            restored.set_at(&path, ValueKind::None);
        }
        Ok(restored)
    }

    /// Returns the path of a patch value that would be lost. A patch whose type differs from the
    /// configuration type omits the fields that it does not change.
    pub(crate) fn lost_in_patch(&self) -> Option<OwnedKeyPath> {
        // The fields that `skip_serializing_if` has omitted from the patch.
        let same_typed =
            self.structs().filter(|found| is_same_type(found.traced, found.serialized));
        let mut skipped =
            same_typed.flat_map(|CheckedStruct { path, traced, serialized, .. }| {
                let is_skipped =
                    |name: &&&str| matches!(serialized.get(name), Some(SerializedValue::Skipped));
                traced.fields.iter().filter(is_skipped).map(|name| child_path(path, name))
            });

        // A skipped field is lost if the merged section has a value there, which the patch then
        // fails to replace. An `Option` is exempt, because `None` in a patch means "no change".
        let has_other_value = |path: &OwnedKeyPath| {
            self.reserialized_at(path).is_some()
                && !self.merged_round_trip.trace.options.contains(path)
        };

        let lost = self.find_unserialized(Source::Patch);
        lost.or_else(|| skipped.find(has_other_value)).or_else(|| self.find_masked())
    }

    /// The value at `path` after the round trip of the merged section.
    fn reserialized_at(&self, path: &OwnedKeyPath) -> Option<&SerializedValue> {
        self.merged_round_trip.serialized.as_ref()?.at(path)
    }

    /// Walks the value from code and the merged section in parallel, and fills `not_overridden`.
    fn collect_not_overridden(
        &mut self,
        serialized: &'a SerializedValue,
        config_value: &'a ConfigValue,
        layer: Layer,
        path: OwnedKeyPath,
    ) {
        let is_from_layer = |config_value: &ConfigValue| config_value.origin.layer() == layer;
        match (serialized, &config_value.kind) {
            (SerializedValue::Table { entries, .. }, ValueKind::Table(children)) => {
                for (name, entry) in entries {
                    if let Some(config_value) = children.get(name) {
                        self.collect_not_overridden(
                            entry,
                            config_value,
                            layer,
                            child_path(&path, name),
                        );
                    }
                }
            }
            // A custom merge may keep some of the elements.
            (SerializedValue::Array(items), ValueKind::Array(children)) => {
                for (index, (item, config_value)) in items.iter().zip(children).enumerate() {
                    if is_from_layer(config_value) {
                        let path = [&path[..], &[KeySegment::Index(index)]].concat();
                        self.collect_not_overridden(item, config_value, layer, path);
                    }
                }
                if !is_from_layer(config_value) {
                    return;
                }
            }
            (SerializedValue::CustomString(_), _) if is_from_layer(config_value) => {}
            _ => return,
        }

        self.not_overridden.insert(path, (serialized, config_value));
    }

    /// The entries of `not_overridden` that were both serialized and deserialized as structs.
    fn structs(&self) -> impl Iterator<Item = CheckedStruct<'_>> {
        self.merged_round_trip.trace.structs.iter().filter_map(|(path, traced)| {
            let &(serialized, merged) = self.not_overridden.get(path)?;
            let is_struct =
                matches!(serialized, SerializedValue::Table { struct_type: Some(_), .. });
            is_struct.then_some(CheckedStruct { path, traced, serialized, merged })
        })
    }

    /// Finds a field that the type deserializes, but that the value from code did not serialize.
    fn find_unserialized(&self, source: Source) -> Option<OwnedKeyPath> {
        let is_defaults = source == Source::Defaults;
        let mut checked = BTreeSet::new();
        let mut structs = self
            .structs()
            .filter(|found| is_defaults || is_same_type(found.traced, found.serialized));
        structs.find_map(|CheckedStruct { path, traced, serialized, merged }| {
            let is_present = |name: &&str| {
                serialized.get(name).is_some() || (is_defaults && merged.get(name).is_some())
            };
            let (present, missing): (Vec<&str>, Vec<&str>) =
                traced.fields.iter().copied().partition(is_present);

            // Deduplicate, so that a list of similar structs is checked only once.
            if missing.is_empty() || !checked.insert((traced.type_name, missing.clone())) {
                return None;
            }

            // `traced.fields` includes aliases, so compare field ids instead of names.
            let present: Vec<_> = present.iter().map(|name| self.field_id(path, name)).collect();
            let lost = missing.iter().find(|name| !present.contains(&self.field_id(path, name)))?;
            Some(child_path(path, lost))
        })
    }

    /// Resolves a name or alias to a field of the struct at `path`, by deserializing a table with
    /// only that key. The trace records the key's id even if the deserialization then fails.
    fn field_id(&self, path: &OwnedKeyPath, name: &str) -> Option<String> {
        let mut probe = self.merged.clone();
        let field = child_path(path, name);
        probe.set_at(path, ValueKind::Table(BTreeMap::new()));
        probe.set_at(&field, ValueKind::None);
        (self.round_trip)(&probe).trace.field_ids.remove(&field)
    }

    /// Finds a tuple struct or variant that deserializes more fields than it serialized.
    fn find_short_tuple(&self) -> Option<OwnedKeyPath> {
        self.merged_round_trip.trace.tuples.iter().find_map(|(path, length)| {
            match self.not_overridden.get(path)? {
                (SerializedValue::Array(items), _) if items.len() < *length => Some(path.clone()),
                _ => None,
            }
        })
    }

    /// Returns the fields that no layer sets but that deserialization fills in.
    fn defaulted_fields(&self) -> Vec<DefaultedField> {
        let mut found = Vec::new();
        for (path, (serialized, config_value)) in &self.not_overridden {
            let reserialized = self.reserialized_at(path);
            let Some(reserialized @ SerializedValue::Table { entries, .. }) = reserialized else {
                continue;
            };
            let ValueKind::Table(children) = &config_value.kind else { continue };

            // A round trip may reorder a set, so the same index can hold another element.
            let is_in_array = path.iter().any(|segment| matches!(segment, KeySegment::Index(_)));
            if is_in_array && !contains_scalars_of(reserialized, serialized) {
                continue;
            }

            // A key that the type does not serialize may be an alias of a field that seems unset.
            let may_have_alias = children.keys().any(|name| !entries.contains_key(name));
            for (name, value) in entries.iter().filter(|(name, _)| !children.contains_key(*name)) {
                let field = child_path(path, name);
                if value.is_present() && !(may_have_alias && self.is_set_by_alias(&field, value)) {
                    let was_none = matches!(serialized.get(name), Some(SerializedValue::None));
                    found.push(DefaultedField { path: field, was_none });
                }
            }
        }
        found
    }

    /// Whether an alias sets `field`. If so, also setting it under its own name is a duplicate.
    fn is_set_by_alias(&self, field: &OwnedKeyPath, value: &SerializedValue) -> bool {
        let config_value =
            value.to_value().map(|value| ConfigValue::from_value(value, &self.merged.origin));
        config_value.and_then(Result::ok).is_some_and(|config_value| {
            self.round_trip_with(field, config_value.kind).has_duplicate
        })
    }

    /// Whether the field can be `None`, and is skipped in that case.
    fn is_skipped_when_none(&self, field: &OwnedKeyPath) -> bool {
        self.round_trip_with(field, ValueKind::None)
            .serialized
            .is_some_and(|section| section.at(field).is_none())
    }

    /// The round trip of the merged section with `value` at `path`.
    fn round_trip_with(&self, path: &OwnedKeyPath, value: ValueKind) -> RoundTrip {
        let mut probe = self.merged.clone();
        probe.set_at(path, value);
        (self.round_trip)(&probe)
    }

    /// Finds a mask: a string that its type still serializes after deserializing a different
    /// string.
    fn find_masked(&self) -> Option<OwnedKeyPath> {
        let strings = self.not_overridden.iter();
        let strings = strings.filter_map(|(path, (value, _))| Some((path, value.text()?)));
        let strings: Vec<_> = strings.filter(|(_, text)| may_be_mask(text)).collect();

        // Alter all strings together. If the type rejects that, for example because it parses one
        // of them, bisect the group. Each probe reads the whole section, which limits their number.
        let mut groups = VecDeque::from([&strings[..]]);
        for _ in 0..MAX_PROBED_VALUES / self.merged.count() {
            let group = groups.pop_front().filter(|group| !group.is_empty())?;
            let mut probe = self.merged.clone();
            for (path, text) in group {
                probe.set_at(path, ValueKind::Scalar(Value::String(altered_string(text))));
            }

            match (self.round_trip)(&probe).serialized {
                Some(reserialized) => {
                    let is_unchanged = |path: &OwnedKeyPath, text| {
                        reserialized.at(path).and_then(SerializedValue::text) == Some(text)
                    };
                    if let Some((path, _)) =
                        group.iter().find(|(path, text)| is_unchanged(path, *text))
                    {
                        return Some(OwnedKeyPath::clone(path));
                    }
                }
                None if group.len() > 1 => {
                    let (first_half, second_half) = group.split_at(group.len() / 2);
                    groups.extend([first_half, second_half]);
                }
                None => {}
            }
        }
        None
    }
}

pub(crate) fn child_path(path: &[KeySegment], name: &str) -> OwnedKeyPath {
    [path, &[KeySegment::Field(name.to_owned())]].concat()
}

/// Whether a struct was serialized by the type that deserializes it, or by a reference to or a box
/// of that type.
fn is_same_type(traced: &TracedStruct, serialized: &SerializedValue) -> bool {
    let SerializedValue::Table { struct_type: Some(name), .. } = serialized else { return false };
    // Matches `app::Store` against itself, `&app::Store` and `alloc::boxed::Box<app::Store>`.
    name.trim_end_matches('>').ends_with(traced.type_name.trim_end_matches('>'))
}

/// Whether every scalar entry of the table `subset` has the same value in the table `superset`.
fn contains_scalars_of(superset: &SerializedValue, subset: &SerializedValue) -> bool {
    let SerializedValue::Table { entries, .. } = subset else { return false };
    entries.iter().all(|(name, value)| match value {
        SerializedValue::Scalar(_) | SerializedValue::CustomString(_) => {
            superset.get(name).and_then(SerializedValue::to_value) == value.to_value()
        }
        _ => true,
    })
}

/// Whether a string looks like a mask. Only such strings are probed, because others can pass the
/// same test: a constant, the fallback of a lenient parser, or a neighbouring element of a set.
fn may_be_mask(text: &str) -> bool {
    let lower = text.to_ascii_lowercase();
    !text.starts_with(|first: char| first.is_alphanumeric() || ['/', '.'].contains(&first))
        || MASKS.iter().any(|mask| lower.contains(mask))
        || ["hidden", "masked", "secret"].contains(&lower.as_str())
}

/// Returns a copy of `text` with the mask altered, or the last character if there is no mask. The
/// character count is preserved.
fn altered_string(text: &str) -> String {
    let lower = text.to_ascii_lowercase();
    let mask = MASKS.iter().find_map(|mask| Some((lower.find(mask)?, mask.len())));
    let last = text.char_indices().last().map(|(offset, last)| (offset, last.len_utf8()));
    let (offset, length) = mask.or(last).unwrap_or_default();

    let old = text.get(offset..offset + length).unwrap_or_default();
    let new = if old == "a" { "b" } else { "a" };
    let mut other = text.to_owned();
    other.replace_range(offset..offset + length, &new.repeat(old.chars().count().max(1)));
    other
}
