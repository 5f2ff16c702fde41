//! Finds the aliases and the default of each field of a type, by decoding edited samples.

use std::collections::BTreeSet;

use nebula_codec::cbor::{self, put_head, put_text};
use nebula_codec::shape::Names;

use super::file::Field;
use super::tree::CborTree;
use crate::contract::payload::sampled::SampledType;

/// The largest number that is recognized as a default.
const MAX_DEFAULT: u64 = 1000;

/// Common values, as text and in CBOR.
const COMMON_VALUES: [(&str, u8); 8] = [
    ("none", 0xf6),
    ("0", 0),
    ("false", 0xf4),
    ("true", 0xf5),
    ("[]", 0x80),
    ("{}", 0xa0),
    ("-1", 0x20),
    ("''", 0x60),
];

/// How a type treats an entry of a map.
pub(super) enum EntryHandling {
    Ignored,
    /// The entry is read into the field of this name.
    Field(String),
    /// The entry is not part of a struct: it is a variant, for example.
    Other,
}

/// One map within a sample of a type.
pub(super) struct SampleMap<'a> {
    pub(super) ty: &'a SampledType,
    pub(super) sample: &'a CborTree<'a>,
    pub(super) map: &'a CborTree<'a>,
}

impl SampleMap<'_> {
    /// Decodes the sample with these values, in CBOR, in place of the entry `name`.
    fn round_trip(&self, name: &str, values: &[&[u8]]) -> Result<Vec<u8>, String> {
        let mut key = Vec::new();
        put_text(name, &mut key);
        let mut entries = self.map.entries().to_vec();
        entries.retain(|(key, _)| key.as_text() != Some(name));
        entries.extend(values.iter().map(|value| (CborTree::Leaf(&key), CborTree::Leaf(value))));
        let mut bytes = Vec::new();
        self.sample.write_replacing(self.map, &CborTree::Map(entries), &mut bytes);
        (self.ty.round_trip)(&bytes).map_err(|error| error.to_string())
    }

    /// Sends the entry `name` twice, because serde then names the duplicate field. That needs a
    /// valid value: the one in the sample, or else a guess.
    pub(super) fn entry_handling(&self, name: &str) -> EntryHandling {
        let matching = self.map.entries().iter().filter(|(key, _)| key.as_text() == Some(name));
        let matching = matching.filter(|(_, value)| !value.is_omitted());
        let guesses = COMMON_VALUES.iter().map(|(_, byte)| vec![*byte]);
        for value in matching.map(|(_, value)| value.to_bytes()).chain(guesses) {
            let Err(error) = self.round_trip(name, &[&value, &value]) else {
                return EntryHandling::Ignored;
            };
            if let Some((_, field)) = error.split_once("duplicate field `") {
                return EntryHandling::Field(field.trim_end_matches('`').to_owned());
            }
        }
        EntryHandling::Other
    }

    /// Describes the field `name`, which is at `path`, except for its aliases. `names` includes the
    /// variants that can be its default.
    pub(super) fn field(&self, path: &str, name: &str, names: &Names) -> Field {
        let required = Field { path: path.to_owned(), ..Field::default() };
        let Ok(defaulted) = self.round_trip(name, &[]) else { return required };
        let tree = CborTree::parse(&mut &defaulted[..]);
        let omitted = tree.is_some_and(|tree| tree.at(path).is_some_and(CborTree::is_omitted));
        // An omitted value cannot be read, so search for a value that has the same effect.
        let default = simple_values(names).find(|(_, value)| {
            let explicit = self.round_trip(name, &[value]);
            explicit.is_ok_and(|explicit| explicit == defaulted)
        });
        let default = Some(default.map_or_else(|| "another value".to_owned(), |(text, _)| text));
        Field { default, omitted, ..required }
    }
}

/// Describes the fields in these samples. `names` includes their aliases.
pub(super) fn describe(
    ty: &SampledType,
    samples: &BTreeSet<Vec<u8>>,
    names: &Names,
) -> BTreeSet<Field> {
    let mut fields = BTreeSet::new();
    let mut seen = BTreeSet::new();
    for sample in samples.iter().filter_map(|sample| CborTree::parse(&mut &sample[..])) {
        for (path, map) in sample.descendants() {
            let keys =
                BTreeSet::from_iter(map.entries().iter().filter_map(|(key, _)| key.as_text()));
            // Samples repeat most structs.
            if keys.is_empty() || !seen.insert(map.struct_id(&path)) {
                continue;
            }
            let sample_map = SampleMap { ty, sample: &sample, map };
            let alias = |name: &&str| match sample_map.entry_handling(name) {
                EntryHandling::Field(field) if field != *name => Some((field, (*name).to_owned())),
                _ => None,
            };
            let struct_names =
                names.iter().filter(|fields| keys.iter().all(|key| fields.contains(key)));
            let unused = BTreeSet::from_iter(
                struct_names.copied().flatten().filter(|name| !keys.contains(*name)),
            );
            let aliases = Vec::from_iter(unused.into_iter().filter_map(alias));
            for (key, value) in map.entries() {
                let Some(name) = key.as_text() else { continue };
                if value.is_omitted()
                    || matches!(sample_map.entry_handling(name), EntryHandling::Field(_))
                {
                    let matching = aliases.iter().filter(|(field, _)| field == name);
                    let aliases = matching.map(|(_, alias)| alias.clone()).collect();
                    let field = sample_map.field(&key.entry_path(&path), name, names);
                    fields.insert(Field { aliases, ..field });
                }
            }
        }
    }
    fields
}

/// The values that most defaults have, as text and in CBOR.
fn simple_values(names: &Names) -> impl Iterator<Item = (String, Vec<u8>)> {
    let texts = names.iter().copied().flatten().map(|text| {
        let mut bytes = Vec::new();
        put_text(text, &mut bytes);
        (format!("'{text}'"), bytes)
    });
    let numbers = (1..=MAX_DEFAULT).map(|number| {
        let mut bytes = Vec::new();
        put_head(cbor::UNSIGNED, number, &mut bytes);
        (number.to_string(), bytes)
    });
    let constants = COMMON_VALUES.into_iter().map(|(text, byte)| (text.to_owned(), vec![byte]));
    constants.chain(texts).chain(numbers)
}
