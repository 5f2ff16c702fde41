//! Describes and compares one message: the arguments, stream items or reply of a method, or an
//! event.

use std::collections::BTreeSet;
use std::fmt;

use nebula_codec::cbor::has_indefinite_map;
use nebula_codec::wire::Malformed;
use nebula_util::probing;

use super::fields;
use super::file::{Samples, TypeFile, from_hex, to_hex};
use super::losses::Incompatibilities;
use super::tree::{CborTree, FieldPaths};
use crate::contract::payload::sampled::{SampledType, TypeSamples};

/// Decodes a whole message with the current types.
type ReadFn<'f> = dyn Fn(&[u8]) -> Result<(), Malformed> + 'f;

/// A message as the current types send it.
pub(super) struct Message<'f> {
    /// Names the message in reports.
    pub(super) title: String,
    pub(super) samples: Vec<Vec<u8>>,
    pub(super) types: Vec<SampledType>,
    /// Whether the types are arguments, which are matched by position if their names change.
    pub(super) is_positional: bool,
    pub(super) read: Box<ReadFn<'f>>,
}

impl Message<'_> {
    fn read(&self, bytes: &[u8]) -> Result<(), Malformed> {
        probing::catch(|| (self.read)(bytes))
            .unwrap_or_else(|| Err(Malformed::of("the type panics")))
    }

    /// Adds the title to `gaps` if some fields cannot be checked.
    pub(super) fn describe(&self, gaps: &mut Gaps) -> Samples {
        let samples = BTreeSet::from_iter(&self.samples);
        let mut needs = BTreeSet::new();
        let mut closed = BTreeSet::new();
        for tree in samples.iter().filter_map(|sample| CborTree::parse(&mut &sample[..])) {
            tree.for_each_removed_entry(|path, reduced| {
                let is_variant = matches!(&*path, "/Ok" | "/Err");
                if !is_variant && self.read(reduced).is_err_and(|error| error.is_other_type()) {
                    needs.insert(path);
                }
            });
            tree.for_each_added_entry(|path, extended| {
                // Matches serde's error message. Variants and arguments reject additional entries
                // for other reasons.
                if self
                    .read(extended)
                    .is_err_and(|error| error.to_string().contains("unknown field"))
                {
                    closed.insert(path);
                }
            });
        }
        let types = self.types.iter().map(|ty| {
            let TypeSamples { values, names, is_complete } = (ty.samples)();
            gaps.unsampled.extend((!is_complete).then(|| self.title.clone()));
            if values.iter().any(|value| has_indefinite_map(value)) {
                gaps.flattened.insert(self.title.clone());
            }
            let values = values.iter().filter_map(|value| (ty.round_trip)(value).ok()).collect();
            TypeFile {
                path: ty.path.clone(),
                fields: fields::describe(ty, &values, &names),
                samples: values.iter().map(|value| to_hex(value)).collect(),
            }
        });
        Samples {
            needs: needs.into_iter().collect(),
            closed: closed.into_iter().collect(),
            samples: samples.into_iter().map(|sample| to_hex(sample)).collect(),
            types: Some(types.collect()),
        }
    }

    /// Lists the reasons why the two releases cannot exchange this message.
    pub(super) fn compare(&self, released: &Samples, intended: &[String]) -> Vec<String> {
        let mut incompatibilities = Incompatibilities::default();
        let old_types = released.types.clone().unwrap_or_else(|| self.split_samples(released));
        for (position, ty) in self.types.iter().enumerate() {
            let by_name = old_types.iter().find(|old| old.path == ty.path);
            if let Some(old) = by_name.or(old_types.get(position).filter(|_| self.is_positional)) {
                incompatibilities.compare(old, ty, intended);
            }
        }
        let Incompatibilities { mut reasons, safely_renamed } = incompatibilities;
        let has_rename = reasons.iter().any(|reason| reason.contains("was removed and"));
        let mut old = FieldPaths::default();
        for sample in &released.samples {
            let Some(sample) = from_hex(sample) else {
                reasons.insert(format!("invalid sample `{sample}` in the file"));
                continue;
            };
            old.add(&sample);
            // A rename has a more precise report.
            if let Err(why) = self.read(&sample)
                && !(has_rename && why.to_string().contains("would be lost"))
            {
                reasons.insert(format!("the current types cannot decode old values: {why}"));
            }
        }
        for sample in &self.samples {
            let mut new = FieldPaths::default();
            new.add(sample);
            reasons.extend(new.changes_since(&old));
            let missing = released.needs.iter().filter(|entry| new.lacks(entry));
            for entry in missing.filter(|entry| !safely_renamed.contains(*entry)) {
                let entry = entry.trim_start_matches('/');
                reasons.insert(format!("the old types require `{entry}`, which is no longer sent"));
            }
            let added = released.closed.iter().flat_map(|map| new.added(map, &old));
            for entry in added.filter(|entry| !safely_renamed.contains(*entry)) {
                let entry = entry.trim_start_matches('/');
                reasons.insert(format!(
                    "`{entry}` is new, and the old type rejects it (`deny_unknown_fields`)"
                ));
            }
        }
        reasons.into_iter().map(|reason| format!("{}: {reason}", self.title)).collect()
    }

    /// Extracts the samples of each type from a file that has only samples of whole messages.
    fn split_samples(&self, released: &Samples) -> Vec<TypeFile> {
        let samples = Vec::from_iter(released.samples.iter().filter_map(|sample| from_hex(sample)));
        let trees =
            Vec::from_iter(samples.iter().filter_map(|sample| CborTree::parse(&mut &sample[..])));
        let paths: Vec<_> = match trees.first().filter(|_| self.is_positional) {
            Some(arguments) => arguments.children("").into_iter().map(|(path, _)| path).collect(),
            None => self.types.iter().map(|ty| ty.path.clone()).collect(),
        };
        let extract = |path: String| {
            let samples = trees.iter().filter_map(|tree| Some(to_hex(&tree.at(&path)?.to_bytes())));
            TypeFile { samples: samples.collect(), fields: BTreeSet::new(), path }
        };
        paths.into_iter().map(extract).collect()
    }
}

/// The titles of the messages that cannot be checked completely.
#[derive(Default)]
pub(super) struct Gaps {
    unsampled: BTreeSet<String>,
    flattened: BTreeSet<String>,
}

impl fmt::Display for Gaps {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let list = |titles: &BTreeSet<String>| Vec::from_iter(titles.iter().cloned()).join(", ");
        if !self.unsampled.is_empty() {
            write!(
                f,
                "\nParts of these messages have no samples, and will not be compared: {}. Enable \
                 nebula's feature `json`, and give a type that validates its input an example \
                 with `codec::with_schema`.",
                list(&self.unsampled)
            )?;
        }
        if !self.flattened.is_empty() {
            write!(
                f,
                "\nThis test cannot check fields with `skip_serializing_if` in or beside `flatten`, \
                 which these messages use: {}. Never rename such a field.",
                list(&self.flattened)
            )?;
        }
        Ok(())
    }
}
