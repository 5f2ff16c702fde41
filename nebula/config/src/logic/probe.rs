//! Learns how a configuration type reads its section, by treating the type as a black box.
//!
//! A *probe* changes a copy of the section, deserializes it into the type, and serializes the
//! result. For example, if an absurd value under a key changes nothing, the type ignores that key.
//! This also works with `flatten`, `tag` and `untagged`, which hide their fields from a
//! deserializer. `typed_merge` probes for aliases and enum variants, and `section` for unused keys.
//!
//! Limits: a prober has a budget of [`MAX_PROBED_VALUES`] values. Once that is spent, it reports
//! every section as rejected by the type.

use std::cell::Cell;
use std::collections::BTreeMap;

use toml::Value;

use super::location::KeySegment;
use super::losses::{MAX_PROBED_VALUES, OwnedKeyPath, RoundTrip, RoundTripFn, child_path};
use super::serialize::SerializedValue;
use super::value::{ConfigValue, ValueKind};

/// Probes the type of one section.
pub(crate) struct Prober {
    round_trip: RoundTripFn,
    remaining_values: Cell<usize>,
}

impl Prober {
    pub(crate) fn new(round_trip: RoundTripFn) -> Self {
        Self { round_trip, remaining_values: Cell::new(MAX_PROBED_VALUES) }
    }

    pub(crate) fn has_budget(&self) -> bool {
        self.remaining_values.get() > 0
    }

    /// Charges `section` to the budget, deserializes it and serializes the result.
    pub(crate) fn round_trip(&self, section: &ConfigValue) -> RoundTrip {
        self.remaining_values.update(|remaining| remaining.saturating_sub(section.count()));
        if self.has_budget() { (self.round_trip)(section) } else { RoundTrip::default() }
    }

    /// Returns what the type has read from `section`, or `None` if it rejects the section.
    pub(crate) fn read(&self, section: &ConfigValue) -> Option<SerializedValue> {
        self.round_trip(section).serialized
    }

    /// Returns the keys that the type ignores in `section`, among those that `layer` has set in the
    /// table at `path`. Returns `None` if the type rejects the section.
    pub(crate) fn ignored_keys(
        &self,
        section: &ConfigValue,
        path: &[KeySegment],
        layer: &BTreeMap<String, ConfigValue>,
    ) -> Option<Vec<OwnedKeyPath>> {
        let read = self.read(section)?;

        let is_missing = |table: &[KeySegment], name: &str| {
            read.at(table).is_none_or(|table| table.get(name).is_none())
        };

        // Usually the type ignores all keys that it does not serialize, which takes only one probe.
        let missing = find_keys(path, layer, &is_missing);
        if missing.is_empty() || self.accepts_anything_at(section, &missing, &read) {
            return Some(missing);
        }

        Some(find_keys(path, layer, &|table, name| {
            is_missing(table, name)
                && self.accepts_anything_at(section, &[child_path(table, name)], &read)
        }))
    }

    /// Whether the type still produces `read` if `keys` have a value that fits no ordinary field.
    /// Aliases and `skip_serializing` fields are missing from `read` too, but reject such a value.
    fn accepts_anything_at(
        &self,
        section: &ConfigValue,
        keys: &[OwnedKeyPath],
        read: &SerializedValue,
    ) -> bool {
        if !self.has_budget() {
            return false;
        }

        // An array of a boolean and an array fits no ordinary field.
        let kinds = [ValueKind::Scalar(Value::Boolean(true)), ValueKind::Array(Vec::new())];
        let misfit = kinds.map(|kind| ConfigValue::new(kind, section.origin.clone()));
        let mut probe = section.clone();
        for key in keys {
            probe.set_at(key, ValueKind::Array(misfit.to_vec()));
        }
        self.read(&probe).is_some_and(|probed| canonical(&probed) == canonical(read))
    }
}

/// Returns the outermost keys of `layer`, the table at `path`, that match by their table and name.
fn find_keys(
    path: &[KeySegment],
    layer: &BTreeMap<String, ConfigValue>,
    is_match: &dyn Fn(&[KeySegment], &str) -> bool,
) -> Vec<OwnedKeyPath> {
    let mut found = Vec::new();
    let mut tables = vec![(path.to_vec(), layer)];
    while let Some((path, entries)) = tables.pop() {
        for (name, value) in entries {
            if is_match(&path, name) {
                found.push(child_path(&path, name));
            } else if let Some(entries) = value.entries() {
                tables.push((child_path(&path, name), entries));
            }
        }
    }
    found
}

/// Formats a value for comparison. Arrays are sorted, because a hash set has no stable order.
pub(crate) fn canonical(value: &SerializedValue) -> String {
    match value {
        SerializedValue::Array(items) => {
            let mut items = Vec::from_iter(items.iter().map(canonical));
            items.sort_unstable();
            format!("[{}]", items.join(","))
        }
        SerializedValue::Table { entries, .. } => {
            let entries =
                entries.iter().map(|(name, value)| format!("{name:?}={},", canonical(value)));
            format!("{{{}}}", String::from_iter(entries))
        }
        scalar => format!("{:?}", scalar.to_value()),
    }
}

/// Whether the keys or their types differ, as they do if an enum's variant changes.
pub(crate) fn has_changed_shape(before: &SerializedValue, after: &SerializedValue) -> bool {
    match (before, after) {
        (SerializedValue::Table { entries, .. }, SerializedValue::Table { entries: new, .. }) => {
            let has_changed = |(name, before): (&String, _)| {
                after.get(name).is_none_or(|after| has_changed_shape(before, after))
            };
            entries.len() != new.len() || entries.iter().any(has_changed)
        }
        _ => before.to_value().zip(after.to_value()).is_some_and(|(old, new)| !old.same_type(&new)),
    }
}

/// Whether both are structs, with different fields. The keys of a map differ within one variant too.
pub(crate) fn is_other_struct(
    before: Option<&SerializedValue>,
    after: Option<&SerializedValue>,
) -> bool {
    let fields = [before, after].map(|value| match value {
        Some(SerializedValue::Table { entries, struct_type: Some(_) }) => Some(entries),
        _ => None,
    });
    matches!(fields, [Some(old), Some(new)] if !old.keys().eq(new.keys()))
}
