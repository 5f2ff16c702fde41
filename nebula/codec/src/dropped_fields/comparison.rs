//! Compares a message with what the receiver's type has kept of it.

use std::collections::{BTreeMap, BTreeSet};

use nebula_util::collect::CollectMap as _;

use super::edits::{Decode, Edits};
use super::{Loss, field_name, merges, text};
use crate::annotations::{self, UNUSUAL, name_hash, omitted_fields};
use crate::cbor::{self, CborToken};
use crate::read::split::{Entry, entries, items, map_content, split_head};
use crate::write::OMITTED;

/// How many unknown fields of one struct are considered.
const MAX_UNKNOWN_FIELDS: usize = 1024;
/// The comparison scans each level of nesting once. It stops after this many times the size of the
/// input, but not before this many bytes.
const SCAN_BUDGET_FACTOR: usize = 32;
const MIN_SCAN_BUDGET: usize = 16 << 20;
/// The maximum number of missing fields that are reported.
const MAX_REPORTED_FIELDS: usize = 16;

pub(super) struct Comparison<'b> {
    edits: Edits<'b>,
    /// The decoded input, encoded again.
    output: &'b [u8],
    /// The keys that lead to the current part, in the input and the output. They differ for an alias.
    path: Vec<[&'b [u8]; 2]>,
    /// The parts of the input that contain the current one, and that one.
    ancestors: Vec<&'b [u8]>,
    /// The number of bytes that may still be scanned.
    scan_budget: usize,
}

impl<'b> Comparison<'b> {
    pub(super) fn new(input: &'b [u8], output: &'b [u8], decode: Decode) -> Self {
        let scan_budget = (input.len() + output.len()).saturating_mul(SCAN_BUDGET_FACTOR);
        Self {
            edits: Edits::new(input, decode),
            output,
            path: Vec::new(),
            ancestors: Vec::new(),
            scan_budget: scan_budget.max(MIN_SCAN_BUDGET),
        }
    }

    /// `sent` is a part of the input.
    pub(super) fn compare_values(&mut self, sent: &'b [u8], reencoded: &'b [u8]) -> Option<Loss> {
        self.scan_budget = self.scan_budget.checked_sub(sent.len() + reencoded.len())?;
        if sent == reencoded {
            return None;
        }

        self.ancestors.push(sent);
        let found =
            self.find_merge(sent, reencoded).or_else(|| self.compare_contents(sent, reencoded));
        self.ancestors.pop();
        found
    }

    fn find_merge(&mut self, sent: &'b [u8], reencoded: &'b [u8]) -> Option<Loss> {
        let (map, entry) = merges::find(sent, reencoded)?;

        // Inside a set, the two collections may belong to different elements.
        let is_merged = self.edits.is_ignored(map, entry, &[])? && self.edits.is_read(map)?;
        field_name(entry.0).filter(|_| is_merged).map(Loss::Merged)
    }

    fn compare_contents(&mut self, sent: &'b [u8], reencoded: &'b [u8]) -> Option<Loss> {
        match (split_head(sent)?, split_head(reencoded)?) {
            ((CborToken::Array(_), _), (CborToken::Array(_), _))
                if annotations::is_reordered(sent, reencoded) =>
            {
                Some(Loss::Reordered)
            }
            ((CborToken::Array(_), sent), (CborToken::Array(_), reencoded)) => items(sent)
                .zip(items(reencoded))
                .find_map(|(sent, reencoded)| self.compare_values(sent, reencoded)),
            ((CborToken::Map(_), _), (CborToken::Map(_), _)) => self
                .compare_defaults(sent, reencoded)
                .or_else(|| self.compare_maps(sent, reencoded)),
            _ => None,
        }
    }

    fn compare_entries(&mut self, sent: Entry<'b>, reencoded: Entry<'b>) -> Option<Loss> {
        self.path.push([sent.0, reencoded.0]);
        let found = self.compare_values(sent.0, reencoded.0);
        let found = found.or_else(|| self.compare_values(sent.1, reencoded.1));
        self.path.pop();
        found
    }

    /// Checks that each field which the sender has omitted has got the sender's value.
    fn compare_defaults(&mut self, sent: &'b [u8], reencoded: &'b [u8]) -> Option<Loss> {
        let sent_values = BTreeMap::from_iter(omitted_fields(sent));
        sent_values.first_key_value()?;
        let local_values = BTreeMap::from_iter(omitted_fields(reencoded));

        let is_changed = |&(key, value): &Entry<'b>| {
            let Some(hash) = text(key).map(name_hash) else { return false };
            let local = local_values.get(&hash).copied().unwrap_or(value);
            match sent_values.get(&hash).copied() {
                None | Some([]) => false,
                Some(sent_value) if sent_value == local => false,
                Some(UNUSUAL) => value == OMITTED && !local.is_empty(),
                Some(sent_value) => self.edits.is_changed_by(sent, (key, sent_value)),
            }
        };
        let (key, _) = entries(map_content(reencoded)?).find(is_changed)?;
        field_name(key).map(Loss::ChangedDefault)
    }

    fn compare_maps(&mut self, sent: &'b [u8], reencoded: &'b [u8]) -> Option<Loss> {
        // The usual change: the receiver has more fields at its end.
        let (sent_content, reencoded_content) = (map_content(sent)?, map_content(reencoded)?);
        if reencoded_content.starts_with(sent_content) {
            return None;
        }

        let mut missing = entries(reencoded_content).collect_map();
        let mut unmatched = Vec::new();
        for (key, value) in entries(sent_content) {
            if let Some(reencoded) = missing.remove(key) {
                if let Some(found) = self.compare_entries((key, value), (key, reencoded)) {
                    return Some(found);
                }
            } else if unmatched.len() < MAX_UNKNOWN_FIELDS {
                unmatched.push((key, value));
            }
        }
        unmatched.first()?;

        // The sender has the fields that it omits, so they are no new names of others. Nor is a field
        // that it has only carried over an old name.
        let omitted = BTreeSet::from_iter(omitted_fields(sent).map(|(hash, _)| hash));
        let is_unlisted = |key| text(key).is_none_or(|name| !omitted.contains(&name_hash(name)));
        missing.retain(|key, _| is_unlisted(key));
        unmatched.retain(|(key, _)| is_unlisted(key));
        self.compare_unmatched([sent, reencoded], unmatched.clone(), missing)
            .or_else(|| self.find_other_variant(sent, &unmatched))
    }

    /// Only its fields identify a variant of an `untagged` enum, so it may ignore none of them.
    fn find_other_variant(&mut self, sent: &'b [u8], unmatched: &[Entry<'b>]) -> Option<Loss> {
        let first = unmatched.first().map(|(key, _)| *key).filter(|key| text(key).is_some())?;
        let parent = self.ancestors.iter().rev().nth(1).copied();
        if !self.edits.is_untagged_variant(sent, parent, (first, self.ancestors.len())) {
            return None;
        }

        let is_ignored =
            |entry: &&Entry<'b>| self.edits.is_ignored(sent, **entry, &[]) == Some(true);
        let ignored = field_name(unmatched.iter().find(is_ignored)?.0)?;

        // In a set, the element may be elsewhere, with a field that has `skip_deserializing`.
        let keys = Vec::from_iter(entries(map_content(sent)?).map(|(key, _)| key));
        let is_kept =
            self.any_map_at_path(|other| keys.iter().all(|key| other.contains_key(key)))?;
        (!is_kept).then_some(Loss::OtherVariant(ignored))
    }

    /// Pairs the entries that only one side has: as aliases, as keys of a map, or as a rename.
    fn compare_unmatched(
        &mut self,
        [sent, reencoded]: [&'b [u8]; 2],
        mut unmatched: Vec<Entry<'b>>,
        mut missing: BTreeMap<&'b [u8], &'b [u8]>,
    ) -> Option<Loss> {
        let first_missing = *missing.first_key_value()?.0;

        // Keys that are structs are encoded again in another form.
        if unmatched.iter().all(|(key, _)| text(key).is_none()) {
            let mut pairs = unmatched.into_iter().zip(missing);
            return pairs.find_map(|(sent, reencoded)| self.compare_entries(sent, reencoded));
        }

        // A null has no value to lose, so the other entries get the limited decodes first.
        unmatched.sort_by_key(|(_, value)| *value == [cbor::NULL]);
        unmatched.first().filter(|(_, value)| *value != [cbor::NULL])?;
        let mut ignored = Vec::new();
        let mut aliased = Vec::new();
        for entry in unmatched {
            match self.edits.is_ignored(sent, entry, first_missing) {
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
            let dropped = field_name(key).filter(|_| !defaulted.is_empty())?;
            Some(Loss::Renamed { dropped, defaulted })
        })?;
        let is_proven =
            !self.has_counterpart(sent, reencoded, first_missing)? && self.edits.is_read(sent)?;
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
                && self.edits.is_ignored(sent, (key, value), missing) != Some(true)
        });
        self.any_map_at_path(|other| {
            let shared = other.keys().filter(|key| fields.contains_key(*key)).count();
            shared == fields.len().min(other.len())
                && tags.iter().all(|(key, tag)| other.get(key) == Some(tag))
        })
    }

    /// Whether the output has such a map at the current path, in any element of the lists on the way.
    fn any_map_at_path(
        &mut self,
        is_wanted: impl Fn(&BTreeMap<&[u8], &[u8]>) -> bool,
    ) -> Option<bool> {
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
                ((CborToken::Map(_), map), None) if is_wanted(&entries(map).collect_map()) => {
                    return Some(true);
                }
                _ => {}
            }
        }
        Some(false)
    }
}
