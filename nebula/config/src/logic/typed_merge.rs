//! Merges layers that change the variant of an enum, or that name a field by an alias.
//!
//! A *plain* deep merge keeps the keys of both variants, or both names: `store.memory.size = 1`
//! overridden by `store.disk.path = "/a"` has two variants. The configuration type then *rejects*
//! the table, or *ignores* the keys of the later layer. Serde describes neither tags nor aliases,
//! so this module finds them by [probing](super::probe): it deserializes trial merges, one layer
//! and one table at a time. The *lower* layers are those that were merged before the current one.
//!
//! | if a layer's key | then |
//! |---|---|
//! | reads like a key of the lower layers, and conflicts with it | it is an alias, and takes that key's name |
//! | is rejected or ignored until some lower keys are dropped | those keys belong to another variant, and are dropped |
//!
//! Guarantees: if the type accepts the plain merge and uses all keys of the layers, that merge is
//! the result. Only values that the type has accepted are dropped, and none in order to pass a
//! validation that [`Rejection`] can recognize. A layer that is incomplete on its own is merged
//! together with the next.

use std::cell::Cell;
use std::collections::BTreeMap;

use super::deserialize_error::Rejection;
use super::location::KeySegment;
use super::losses::{RoundTripFn, child_path};
use super::probe::{Prober, canonical, has_changed_shape, is_other_struct};
use super::serialize::SerializedValue;
use super::value::{ConfigValue, ValueKind, merge_entries};

type Entries = BTreeMap<String, ConfigValue>;

/// Merges `layers` into `base`. Returns `None` if the caller should use a plain merge. The result
/// may be invalid, but its error is then about the selected variant, and not about a mix of two.
pub(crate) fn merge_by_type(
    base: &ConfigValue,
    layers: &[&ConfigValue],
    round_trip: RoundTripFn,
) -> Option<ConfigValue> {
    // Try the plain merge first. It is the result if the type accepts it and ignores no key.
    let mut overrides = ConfigValue::clone(layers.first()?);
    layers.iter().skip(1).for_each(|&layer| overrides.merge(layer.clone()));
    let mut plain = base.clone();
    plain.merge(overrides.clone());

    let prober = Prober::new(round_trip);
    let ignored = prober.ignored_keys(&plain, &[], overrides.entries()?);
    if ignored.as_ref().is_some_and(Vec::is_empty) {
        return None;
    }

    // Otherwise merge layer by layer. A rejected layer may only be incomplete, such as a tag whose
    // fields are in the next layer, so it is tried again together with that layer.
    let is_plain_valid = ignored.is_some();
    let mut merge = TypedMerge { prober, merged: base.clone(), is_plain_valid, is_edited: false };
    let mut incomplete: Option<ConfigValue> = None;
    for &layer in layers {
        let mut pending =
            incomplete.take().unwrap_or_else(|| ConfigValue::empty(layer.origin.clone()));
        pending.merge(layer.clone());
        if !merge.merge_table(&[], pending.entries_at(&[])?) {
            incomplete = Some(pending);
        }
    }

    if let Some(layer) = incomplete {
        // The repair has failed, so a plain merge that the type accepts is the better result.
        if is_plain_valid {
            return None;
        }
        merge.merged.merge(layer);
    }
    merge.is_edited.then_some(merge.merged)
}

/// The state of a merge that proceeds layer by layer.
struct TypedMerge {
    prober: Prober,
    /// The layers so far. Each step leaves it valid, so that a probe tests only one change.
    merged: ConfigValue,
    /// Whether the type accepts the plain merge of all layers. If so, later layers resolve any
    /// error on the way, and only ignored keys need a repair.
    is_plain_valid: bool,
    /// Whether a key was renamed or dropped.
    is_edited: bool,
}

impl TypedMerge {
    /// Merges the table of a layer at `path`. Returns `false` if the type rejects some of it.
    fn merge_table(&mut self, path: &[KeySegment], layer: &mut Entries) -> bool {
        let mut pending = self.merge_by_bisection(path, layer.clone());
        if pending.is_empty() {
            return true;
        }

        // Merge the others one by one, and keep the names of those that fail. One entry may depend
        // on another, as a field does on its tag, so repeat until a pass merges nothing.
        loop {
            let count = pending.len();
            pending.retain_mut(|name| !self.merge_entry(path, name, layer));
            if pending.len() == count {
                break;
            }
        }

        // The remaining entries may be valid only together, or belong to another variant.
        let mut rest = layer.clone();
        rest.retain(|name, _| pending.contains(name));
        let plain = edited(&self.merged, path, |table| merge_entries(table, rest));
        let ignored = self.count_ignored(&plain, path, layer);

        let needs_repair = match ignored {
            Some(count) => count > 0,
            None => !self.is_plain_valid,
        };
        let switched =
            if needs_repair { self.switch_variant(&plain, path, layer, ignored) } else { None };
        match switched {
            Some(switched) => {
                self.merged = switched;
                self.is_edited = true;
            }
            // The type accepts the plain merge, even if it ignores some keys.
            None if ignored.is_some() => self.merged = plain,
            None => return false,
        }
        true
    }

    /// Merges the entries that need no repair, and returns the names of the others. Each probe
    /// reads the whole section, so one per entry would make a large map quadratic.
    fn merge_by_bisection(&mut self, path: &[KeySegment], mut entries: Entries) -> Vec<String> {
        if self.merge_if_used(path, &entries) {
            return Vec::new();
        }

        let middle = entries.keys().nth(entries.len() / 2).filter(|_| entries.len() > 1).cloned();
        let Some(middle) = middle else { return entries.into_keys().collect() };
        let second_half = entries.split_off(&middle);
        [self.merge_by_bisection(path, entries), self.merge_by_bisection(path, second_half)]
            .concat()
    }

    /// Merges one entry of a layer's table on its own, and returns whether that succeeded. If the
    /// entry is an alias, it gets the name that the lower layers use, in `name` and in `layer`.
    fn merge_entry(&mut self, path: &[KeySegment], name: &mut String, layer: &mut Entries) -> bool {
        let Some(value) = layer.get_mut(name) else { return false };
        let child = child_path(path, name);

        // A table on top of a lower table is merged recursively.
        if !value.replaces_lower_layers
            && let Some(lower) = self.merged.entries_at(&child)
            && let ValueKind::Table(entries) = &mut value.kind
        {
            let lower_names = Vec::from_iter(lower.keys().cloned());
            if self.merge_table(&child, entries) {
                return true;
            }

            // The type rejects the table. If it selects another variant of an externally tagged
            // enum, it must replace the lower table, so that the error is about the new variant.
            let is_other_variant = !lower_names.iter().any(|name| entries.contains_key(name));
            let is_enum = || self.prober.round_trip(&self.merged).trace.enums.contains(&child);
            if is_other_variant && !self.is_plain_valid && is_enum() {
                value.replaces_lower_layers = true;
                self.is_edited = true;
            }
            return false;
        }

        let entry = Entries::from([(name.clone(), value.clone())]);
        if self.merge_if_used(path, &entry) {
            return true;
        }

        let plain = edited(&self.merged, path, |table| merge_entries(table, entry.clone()));
        if self.uses_each_entry(&plain, path, &entry) {
            return false;
        }

        // The type rejects or ignores the entry. If it is an alias, rename it and try again.
        let Some(known) = self.resolve_alias(path, name, layer) else { return false };
        if let Some(value) = layer.remove(name) {
            layer.insert(known.clone(), value);
        }
        *name = known;
        self.is_edited = true;
        self.merge_entry(path, name, layer)
    }

    /// Merges `entries` plainly if the type then accepts and uses all of them, and returns whether
    /// it did.
    fn merge_if_used(&mut self, path: &[KeySegment], entries: &Entries) -> bool {
        let plain = edited(&self.merged, path, |table| merge_entries(table, entries.clone()));
        let is_used = self.count_ignored(&plain, path, entries) == Some(0);
        if is_used {
            self.merged = plain;
        }
        is_used
    }

    /// Returns the name under which the lower layers have set the field or variant `name`.
    fn resolve_alias(
        &mut self,
        path: &[KeySegment],
        name: &str,
        layer: &Entries,
    ) -> Option<String> {
        let lower = self.merged.entries_at(path).filter(|lower| !lower.contains_key(name))?.clone();
        let expected = canonical(&self.prober.read(&self.merged)?);
        let reads_alike = |section: &ConfigValue| {
            self.prober.read(section).is_some_and(|read| canonical(&read) == expected)
        };

        // `name` is an alias of `known` if moving the value from `known` to `name` changes nothing,
        // whereas setting both does, usually by causing a duplicate field.
        let mut candidates = lower.into_iter().filter(|(known, _)| !layer.contains_key(known));
        candidates.find_map(|(known, value)| {
            let both = edited(&self.merged, path, |table| drop(table.insert(name.into(), value)));
            let renamed = edited(&both, path, |table| drop(table.remove(&known)));
            (reads_alike(&renamed) && !reads_alike(&both)).then_some(known)
        })
    }

    /// Drops lower values from the table at `path`, so that the type reads the variant that `layer`
    /// selects. Returns the repaired section, or `None` if no candidate is better than `plain`.
    ///
    /// `plain` is the plain merge, with both the lower values and `layer`. `ignored` is the number
    /// of the layer's keys that the type ignores in `plain`, or `None` if it rejects `plain`.
    fn switch_variant(
        &mut self,
        plain: &ConfigValue,
        path: &[KeySegment],
        layer: &Entries,
        ignored: Option<usize>,
    ) -> Option<ConfigValue> {
        let lower = self.merged.entries_at(path)?.clone();
        let before = self.prober.read(&self.merged)?;

        // Dropping a map's entry may pass a type's validation, but that would only hide the error.
        let rejection = self.prober.round_trip(plain).rejection;
        let is_new_variant = |after: &SerializedValue| match rejection {
            Some(Rejection::Validation) => false,
            Some(Rejection::NoVariant) => is_other_struct(before.at(path), after.at(path)),
            Some(Rejection::Structure) | None => has_changed_shape(&before, after),
        };

        // The first candidates each drop one lower value. That suits a flattened enum, which shares
        // its table with other fields, and whose variant is selected by one key.
        let selectors = (!self.uses_each_entry(plain, path, layer)).then(|| lower.keys());
        let selectors = selectors.into_iter().flatten().take_while(|_| self.prober.has_budget());
        let without_one = selectors.map(|name| {
            edited(plain, path, |table| {
                table.remove(name);
                table.extend(layer.get(name).map(|value| (name.clone(), value.clone())));
            })
        });

        // The last candidate drops all lower values, except those that the type reports missing.
        let mut only_required = edited(plain, path, |table| table.clone_from(layer));
        while let Some(field) = self.prober.round_trip(&only_required).missing_field {
            if !restore_field(&mut only_required, path, &lower, field) {
                break;
            }
        }

        // A candidate must be valid, and ignore fewer keys than `plain`. It then gets back each
        // lower value that does no harm.
        let switches = without_one.chain([only_required]).filter_map(|mut section| {
            let count = self.count_ignored(&section, path, layer);
            let count = count.filter(|&count| ignored.is_none_or(|ignored| count < ignored))?;
            let hides_error = Cell::new(false);
            let is_acceptable = |section: &ConfigValue| {
                let now = self.count_ignored(section, path, layer);
                let rejection = || self.prober.round_trip(section).rejection;
                if now.is_none() && rejection() == Some(Rejection::Validation) {
                    hides_error.set(true);
                }
                now.is_some_and(|now| now <= count)
            };
            inherit(&mut section, path, &lower, &is_acceptable);
            if hides_error.get() {
                return None;
            }

            let after = self.prober.read(&section).filter(is_new_variant)?;
            let kept = section.entries_at(path)?;
            let is_field = |name: &str| after.at(path).and_then(|table| table.get(name)).is_some();
            let reset_fields =
                lower.keys().filter(|name| !kept.contains_key(*name) && is_field(name)).count();
            let cost = (count, reset_fields);
            Some((cost, section))
        });

        // The fewest ignored keys win, and then the fewest fields that lose their lower value.
        switches.min_by_key(|(cost, _)| *cost).map(|(_, section)| section)
    }

    /// Whether the type accepts `section`, and ignores at most keys inside the entries of `layer`.
    /// None of these entries then conflicts with a lower one.
    fn uses_each_entry(&self, section: &ConfigValue, path: &[KeySegment], layer: &Entries) -> bool {
        let ignored = self.prober.ignored_keys(section, path, layer);
        ignored.is_some_and(|keys| keys.iter().all(|key| key.len() > path.len() + 1))
    }

    /// The number of keys of `layer` that the type ignores, or `None` if it rejects `section`.
    fn count_ignored(
        &self,
        section: &ConfigValue,
        path: &[KeySegment],
        layer: &Entries,
    ) -> Option<usize> {
        self.prober.ignored_keys(section, path, layer).map(|keys| keys.len())
    }
}

/// Restores each dropped value of `lower` that leaves `section` acceptable, such as a field that
/// both variants have.
fn inherit(
    section: &mut ConfigValue,
    path: &[KeySegment],
    lower: &Entries,
    is_acceptable: &dyn Fn(&ConfigValue) -> bool,
) {
    for (name, value) in lower {
        if section.entries_at(path).is_some_and(|table| !table.contains_key(name)) {
            let restored =
                edited(section, path, |table| drop(table.insert(name.clone(), value.clone())));
            if is_acceptable(&restored) {
                *section = restored;
            }
        } else if let Some(lower) = value.entries() {
            inherit(section, &child_path(path, name), lower, is_acceptable);
        }
    }
}

/// Restores a dropped value of `lower` with this name, at any depth. Returns whether there was one.
fn restore_field(
    section: &mut ConfigValue,
    path: &[KeySegment],
    lower: &Entries,
    field: &str,
) -> bool {
    let Some(table) = section.entries_at(path) else { return false };
    if let Some(value) = lower.get(field).filter(|_| !table.contains_key(field)) {
        table.insert(field.to_owned(), value.clone());
        return true;
    }

    lower.iter().any(|(name, value)| {
        let path = child_path(path, name);
        value.entries().is_some_and(|lower| restore_field(section, &path, lower, field))
    })
}

/// Returns a copy of `section` in which `edit` has changed the table at `path`.
fn edited(
    section: &ConfigValue,
    path: &[KeySegment],
    edit: impl FnOnce(&mut Entries),
) -> ConfigValue {
    let mut copy = section.clone();
    if let Some(table) = copy.entries_at(path) {
        edit(table);
    }
    copy
}
