//! Finds the changes of a type after which a field does not arrive as it was sent.
//!
//! The current type decodes a sample of the last release and encodes it again. Both values then
//! have the same variants, so their structs can be compared one by one.

use std::collections::BTreeSet;

use nebula_codec::cbor::has_indefinite_map;
use nebula_codec::shape::Names;

use super::fields::{EntryHandling, SampleMap};
use super::file::{Field, TypeFile, from_hex};
use super::tree::{CborTree, FieldPaths};
use crate::contract::payload::sampled::{SampledType, TypeSamples};

#[derive(Default)]
pub(super) struct Incompatibilities {
    pub(super) reasons: BTreeSet<String>,
    /// The old and the new paths of the fields that both releases read under either name.
    pub(super) safely_renamed: BTreeSet<String>,
}

impl Incompatibilities {
    /// Compares one type.
    pub(super) fn compare(&mut self, released: &TypeFile, ty: &SampledType, intended: &[String]) {
        let TypeSamples { values, names, .. } = &(ty.samples)();
        let flattened = values.iter().filter(|value| has_indefinite_map(value));
        let flattened =
            &Vec::from_iter(flattened.filter_map(|sample| CborTree::parse(&mut &sample[..])));
        let mut released_paths = FieldPaths::default();
        released
            .samples
            .iter()
            .filter_map(|sample| from_hex(sample))
            .for_each(|sample| released_paths.add(&sample));
        let compared_structs = &mut BTreeSet::new();
        for text in &released.samples {
            let sample = from_hex(text).unwrap_or_default();
            let Some(old) = &CborTree::parse(&mut &sample[..]) else {
                self.reasons.insert(format!("invalid sample `{text}` in the file"));
                continue;
            };
            match (ty.round_trip)(&old.to_bytes()) {
                Ok(round_tripped) => {
                    let Some(new) = &CborTree::parse(&mut &round_tripped[..]) else { continue };
                    Comparison {
                        released,
                        released_paths: &released_paths,
                        ty,
                        names,
                        flattened,
                        compared_structs,
                        intended,
                        old,
                        new,
                        incompatibilities: self,
                    }
                    .compare_values(("", old), ("", new));
                }
                Err(why) => {
                    self.reasons
                        .insert(format!("the current types cannot decode old values: {why}"));
                }
            }
        }
    }
}

/// A part of a sample, with its path.
type Subtree<'p, 'a> = (&'p str, &'a CborTree<'a>);

struct Comparison<'a> {
    released: &'a TypeFile,
    released_paths: &'a FieldPaths,
    ty: &'a SampledType,
    names: &'a Names,
    /// The samples of the current type that use `flatten`.
    flattened: &'a [CborTree<'a>],
    /// The structs whose defaults were compared. Samples repeat most of them.
    compared_structs: &'a mut BTreeSet<Vec<String>>,
    /// The renames that the user has declared safe, as `old -> new`.
    intended: &'a [String],
    old: &'a CborTree<'a>,
    new: &'a CborTree<'a>,
    incompatibilities: &'a mut Incompatibilities,
}

impl<'a> Comparison<'a> {
    fn compare_values(&mut self, old: Subtree<'_, 'a>, new: Subtree<'_, 'a>) {
        if let (CborTree::Map(_), CborTree::Map(_)) = (old.1, new.1) {
            return self.compare_maps(old, new);
        }
        for (old, new) in old.1.children(old.0).into_iter().zip(new.1.children(new.0)) {
            self.compare_values((&old.0, old.1), (&new.0, new.1));
        }
    }

    fn compare_maps(&mut self, (old_path, old): Subtree<'_, 'a>, (new_path, new): Subtree<'_, 'a>) {
        let sent = SampleMap { ty: self.ty, sample: self.old, map: old };
        let round_tripped = SampleMap { ty: self.ty, sample: self.new, map: new };
        let position = |name| new.entries().iter().position(|(key, _)| key.as_text() == name);
        let mut added =
            BTreeSet::from_iter(new.entries().iter().filter_map(|(key, _)| key.as_text()));
        let is_unseen_struct = self.compared_structs.insert(old.struct_id(old_path));
        let mut removed = Vec::new();
        for (key, value) in old.entries() {
            let path = key.entry_path(old_path);
            let name = key.as_text().unwrap_or_default();
            let successor = position(key.as_text()).or_else(|| match sent.entry_handling(name) {
                EntryHandling::Field(field) => {
                    let mut keys = new.entries().iter().map(|(key, _)| key.as_text());
                    let successor = keys.position(|key| key == Some(&field))?;
                    self.check_renamed(
                        &path,
                        name,
                        &field,
                        &new.entries()[successor].0.entry_path(new_path),
                    );
                    Some(successor)
                }
                // A variant under an alias. Old nodes reject its new name, so nothing is lost.
                EntryHandling::Other if old.entries().len() == 1 && new.entries().len() == 1 => {
                    Some(0)
                }
                EntryHandling::Ignored | EntryHandling::Other => None,
            });
            let Some((new_key, new_value)) = successor.map(|index| &new.entries()[index]) else {
                removed.push(path);
                continue;
            };
            let new_path = new_key.entry_path(new_path);
            let new_name = new_key.as_text().unwrap_or_default();
            added.remove(new_name);
            if is_unseen_struct && self.old_fields(&path).next().is_some() {
                self.compare_defaults(&path, &round_tripped.field(&new_path, new_name, self.names));
            }
            self.compare_values((&path, value), (&new_path, new_value));
        }
        if !removed.is_empty() {
            self.check_flattened_options((old_path, old), (new_path, new));
        }
        for path in removed {
            self.check_removed(&path, &added);
        }
    }

    /// Checks a struct that has lost fields. A flattened `Option` becomes `None` if a required field
    /// is missing, so the round trip does not show that field. It is found by completing the old
    /// value from a current sample.
    fn check_flattened_options(
        &mut self,
        (old_path, old): Subtree<'_, 'a>,
        (new_path, new): Subtree<'_, 'a>,
    ) {
        let sample = SampleMap { ty: self.ty, sample: self.old, map: old };
        let sent = old.field_names();
        let kept = new.field_names();
        let is_new = |name: &str| !sent.contains(name) && !kept.contains(name);
        for current in self.flattened.iter().filter_map(|sample| sample.at(new_path)) {
            let added =
                current.entries().iter().filter(|(key, _)| key.as_text().is_some_and(is_new));
            let completed = CborTree::Map(old.entries().iter().chain(added).cloned().collect());
            let mut bytes = Vec::new();
            self.old.write_replacing(old, &completed, &mut bytes);
            let Ok(bytes) = (self.ty.round_trip)(&bytes) else { continue };
            let tree = CborTree::parse(&mut &bytes[..]);
            let arrived =
                tree.as_ref().and_then(|tree| tree.at(new_path)).map(CborTree::field_names);
            let Some(arrived) = arrived.filter(|names| names.is_superset(&kept)) else { continue };
            let mut revealed =
                BTreeSet::from_iter(arrived.iter().copied().filter(|name| is_new(name)));
            revealed.retain(|name| self.released_paths.lacks(&format!("{old_path}/{name}")));
            for name in sent.difference(&kept).filter(|_| !revealed.is_empty()) {
                let path = format!("{old_path}/{name}");
                if arrived.contains(name) {
                    self.incompatibilities.reasons.insert(format!(
                        "`{}` is lost, because its flattened `Option` requires a field that old \
                         nodes do not send",
                        self.display_path(&path)
                    ));
                } else if !matches!(sample.entry_handling(name), EntryHandling::Field(_)) {
                    self.check_removed(&path, &revealed);
                }
            }
        }
    }

    /// The variants of an enum with `tag` can have several fields at one path.
    fn old_fields(&self, path: &str) -> impl Iterator<Item = &Field> {
        self.released.fields.iter().filter(move |field| field.path == path)
    }

    fn display_path(&self, path: &str) -> String {
        format!("{}{path}", self.released.path).trim_start_matches('/').to_owned()
    }

    fn is_intended(&self, old: &str, new: &str) -> bool {
        let mut pairs = self.intended.iter().filter_map(|pair| pair.split_once("->"));
        pairs.any(|pair| (pair.0.trim(), pair.1.trim()) == (old, new))
    }

    /// Checks a field that the current type reads through an alias.
    fn check_renamed(&mut self, path: &str, old: &str, new: &str, new_path: &str) {
        let has_alias =
            self.old_fields(path).flat_map(|field| &field.aliases).any(|alias| alias == new);
        if has_alias || self.is_intended(old, new) {
            let paths = [path, new_path].map(|path| format!("{}{path}", self.released.path));
            self.incompatibilities.safely_renamed.extend(paths);
        } else {
            let path = self.display_path(path);
            self.incompatibilities.reasons.insert(format!(
                "`{path}` is now sent as `{new}`, which old nodes do not read; first release \
                 `#[serde(alias = \"{new}\")]` on `{old}`, or if all nodes have that alias, add \
                 \"{old} -> {new}\" to `intended` in the file"
            ));
        }
    }

    fn check_removed(&mut self, path: &str, added: &BTreeSet<&str>) {
        let display_path = self.display_path(path);
        if self.old_fields(path).map(|field| field.default.is_none()).min() == Some(true) {
            let reason = format!("the old types require `{display_path}`, which is no longer sent");
            self.incompatibilities.reasons.insert(reason);
        }
        for new in added {
            self.incompatibilities.reasons.insert(format!(
                "`{display_path}` was removed and `{new}` was added, which nodes reject as a rename; \
                 rename a field in two releases, and add and remove unrelated fields in separate ones"
            ));
        }
    }

    /// A release that omits its default relies on the other to have the same default.
    fn compare_defaults(&mut self, path: &str, new: &Field) {
        let differs = |old: &Field| (old.omitted || new.omitted) && old.default != new.default;
        let Some(old) = self.old_fields(path).next() else { return };
        if self.old_fields(path).all(differs) {
            let [old, new] =
                [old, new].map(|field| field.default.as_deref().unwrap_or("no default"));
            let reason = format!(
                "`{}` is not sent while it has its default (`skip_serializing_if`), and that has \
                 changed from {old} to {new}; change a default only while both releases send it",
                self.display_path(path)
            );
            self.incompatibilities.reasons.insert(reason);
        }
    }
}
