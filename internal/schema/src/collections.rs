//! Lists, tuples, maps, and enums without a tag.

use serde_json::{Map, Value, json};

use crate::definitions::{gap, with_gap};
use crate::explorer::{Explorer, Inferred, MAX_SAMPLES};
use crate::notes::{Note, kinds};
use crate::place::{Place, Step};
use crate::sample::{Sample, UNKNOWN};
use crate::wanted::{ExpectedType, Kind, pascal_case};

/// The maximum number of tuple elements that are described.
const MAX_ELEMENTS: usize = 128;
/// Longer homogeneous tuples are described like lists.
const MAX_LISTED: usize = 4;
/// The maximum total number of fields or elements across the samples of one struct or tuple.
const MAX_PARTS: usize = 2048;

/// Returns combinations of one sample per field or element. Together they cover every sample,
/// within the limits. A field or element without samples yields `None`.
pub(super) fn combinations<'f>(
    parts: &'f [&'f Inferred],
) -> impl Iterator<Item = impl Iterator<Item = Option<Sample>>> + 'f {
    let rows = parts.iter().map(|part| part.samples.len()).max().unwrap_or(0);
    (0..rows.min(MAX_PARTS / parts.len().max(1)).clamp(1, MAX_SAMPLES)).map(move |row| {
        parts
            .iter()
            .map(move |part| part.samples.get(row.checked_rem(part.samples.len())?).cloned())
    })
}

impl Explorer<'_, '_> {
    pub(super) fn list(&mut self, place: &Place) -> Inferred {
        let item = self.part(place, Step::Item, "");
        let lengths = [0, 1, 2, 3].into_iter();
        let mut lists =
            lengths.map(|length| Sample::list(item.least.iter().cycle().take(length).cloned()));
        let least = self.first_accepted(place, &mut lists);
        let lists = item.samples.iter().map(|item| Sample::list([item.clone()]));
        let samples = lists.chain(least.clone()).collect();
        Inferred {
            schema: object([("type", "array".into()), ("items", item.schema)]),
            least,
            samples,
        }
    }

    pub(super) fn tuple(&mut self, place: &Place, length: Option<usize>) -> Inferred {
        let mut parts = Vec::new();
        let mut before = Vec::new();
        let is_complete = loop {
            let is_complete = match length {
                Some(length) => parts.len() == length,
                None => !parts.is_empty() && self.accepts(place, &Sample::list(before.clone())),
            };
            if is_complete || before.len() < parts.len() || parts.len() == MAX_ELEMENTS {
                break is_complete;
            }
            let part = self.part(place, Step::Element(before.clone()), "");
            before.extend(part.least.clone());
            parts.push(part);
        };
        let items: Vec<_> = parts.iter().map(|part| part.schema.clone()).collect();
        let count = Value::from(items.len());
        let items = match items.first() {
            None => ("items", json!({})),
            Some(first) if items.len() > MAX_LISTED && items.iter().all(|item| item == first) => {
                ("items", first.clone())
            }
            Some(_) => ("prefixItems", items.into()),
        };
        if !is_complete {
            let schema = json!({ "type": "array" });
            return Inferred::new(
                with_gap(schema, "a tuple element rejects all sample values"),
                None,
            );
        }
        let bounds = [("minItems", count.clone()), ("maxItems", count)];
        let schema = object([("type", "array".into()), items].into_iter().chain(bounds));
        let least = self.first_accepted(place, &mut [Sample::list(before)].into_iter());
        let parts: Vec<_> = parts.iter().collect();
        let samples = combinations(&parts).map(|row| Sample::list(row.flatten())).collect();
        Inferred { schema, least, samples }
    }

    pub(super) fn map(&mut self, place: &Place) -> Inferred {
        let (keys, probed) = self.probe(place.child(Step::Key, "key"));
        if matches!(probed.notes.first(), Some(Note::Asked(it)) if it.kind == Kind::Identifier) {
            return self.object(place, None, 1);
        }
        let key = self.explore(keys, &probed);
        let value = match key.least.clone() {
            Some(key) => self.part(place, Step::Value(Vec::new(), key), ""),
            None => Inferred::gap("the map's key type rejects all sample values"),
        };
        let entry = |value: &Sample| Some(Sample::map([(key.least.clone()?, value.clone())]));
        let maps = [Some(Sample::map([])), value.least.as_ref().and_then(entry)];
        let least = self.first_accepted(place, &mut maps.into_iter().flatten());
        let samples = value.samples.iter().filter_map(entry).chain(least.clone()).collect();
        let keywords = [("type", "object".into()), ("additionalProperties", value.schema)];
        let key_type = key.schema.get("type").and_then(Value::as_str);
        let has_parsed_keys = matches!(key_type, Some("integer" | "boolean"));
        let names = match (key_type, &key.least) {
            (Some("integer"), _) if key.schema.get("minimum") == Some(&json!(0)) => {
                Some(json!({ "pattern": "^(0|[1-9][0-9]*)$" }))
            }
            (Some("integer"), _) => Some(json!({ "pattern": "^(0|-?[1-9][0-9]*)$" })),
            (Some("boolean"), _) => Some(json!({ "enum": ["true", "false"] })),
            (_, Some(Sample::List(_) | Sample::Map(_))) => {
                return Inferred::new(gap("JSON cannot represent the keys of this map"), least);
            }
            (_, Some(Sample::Text(_))) if key.schema != json!({ "type": "string" }) => {
                Some(key.schema)
            }
            _ => None,
        };
        let names = names.map(|names| ("propertyNames", names));
        let mut schema = object(keywords.into_iter().chain(names));
        if has_parsed_keys && !matches!(probed.notes.first(), Some(Note::Asked(_))) {
            let why = "serde cannot deserialize numeric or boolean keys inside `flatten`, `tag` or \
                       `untagged`, so an argument's map must be empty";
            schema = with_gap(schema, why);
        } else if least.is_none() && key.least.is_some() {
            schema = with_gap(schema, "which objects the type accepts");
        }
        Inferred { schema, least, samples }
    }

    /// Discovers the variant names at `place` by offering an unknown variant and reading the
    /// errors.
    pub(super) fn variants(&mut self, place: &Place) -> Vec<&'static str> {
        let mut all = Vec::new();
        for note in self.offer(place, Sample::text(UNKNOWN)).notes {
            if let Note::Variants(variants) = note {
                let new: Vec<_> = variants.iter().filter(|name| !all.contains(*name)).collect();
                all.extend(new);
            }
        }
        all
    }

    pub(super) fn enumeration(
        &mut self,
        place: &Place,
        listed: Option<&[&'static str]>,
    ) -> Inferred {
        if let Some(variants) = listed {
            let takes_others = self.accepts(place, &Sample::text(UNKNOWN));
            return self.enum_with(place, variants, takes_others);
        }
        let variants = self.variants(place);
        if variants.is_empty() {
            let least = self.first_accepted(place, &mut [Sample::text(UNKNOWN)].into_iter());
            let schema = json!({ "anyOf": [{ "type": "string" }, { "type": "object" }] });
            return Inferred::new(with_gap(schema, "the variants of an enum with `other`"), least);
        }
        // serde's buffer does not forward the name of an enum.
        let has_content = !variants.iter().all(|name| self.is_unit(place, name));
        let mut wanted = ExpectedType::plain(Kind::Enum(None));
        if has_content {
            wanted.name =
                Some(place.name.clone()).filter(|it| !it.is_empty()).unwrap_or("Value".into());
            wanted.identity = format!("enum {variants:?}");
        }
        self.once(place, &wanted, &mut |explorer, place| {
            explorer.enum_with(place, &variants, false)
        })
    }

    /// Whether a variant is a unit variant.
    fn is_unit(&mut self, place: &Place, name: &str) -> bool {
        let is_accepted = self.accepts(place, &Sample::text(name));
        if !is_accepted || !self.accepts(place, &Sample::text(UNKNOWN)) {
            return is_accepted;
        }
        // The name may have matched a catch-all `untagged` string variant instead.
        let (_, content) = self.probe(place.child(Step::Value(Vec::new(), Sample::text(name)), ""));
        kinds(&content).contains(&Kind::Null)
    }

    fn enum_with(&mut self, place: &Place, variants: &[&str], takes_others: bool) -> Inferred {
        let (units, others): (Vec<&str>, Vec<&str>) =
            variants.iter().partition(|name| self.is_unit(place, name));
        let mut all = Vec::new();
        if !units.is_empty() {
            let keyword = if takes_others { "examples" } else { "enum" };
            let samples: Vec<_> = units.iter().map(|name| Sample::text(name)).collect();
            let schema = json!({ "type": "string", keyword: units });
            all.push(Inferred { schema, least: samples.first().cloned(), samples });
        }
        for name in others {
            let content = self.part(place, Step::Value(Vec::new(), Sample::text(name)), name);
            let within = |content: &Sample| Sample::map([(Sample::text(name), content.clone())]);
            let least = self.first_accepted(place, &mut content.least.iter().map(within));
            let samples = content.samples.iter().map(within).collect();
            let schema = object([
                ("type", "object".into()),
                ("properties", object([(name, content.schema)])),
                ("required", json!([name])),
                ("additionalProperties", false.into()),
            ]);
            let schema =
                self.define(&pascal_case(&format!("{} {name} Variant", place.name)), schema);
            all.push(Inferred { schema, least, samples });
        }
        Inferred::union("oneOf", all)
    }
}

/// An object with these entries. Unlike `json!`, it does not copy them.
pub(super) fn object<'k>(entries: impl IntoIterator<Item = (&'k str, Value)>) -> Value {
    let mut all = Map::new();
    for (key, value) in entries {
        all.insert(key.to_owned(), value);
    }
    all.into()
}
