//! Lists, tuples, maps, and enums without a tag.

use serde_json::{Map, Value, json};

use crate::definitions::{mark_incomplete, unknown_schema};
use crate::infer::explorer::{Explorer, Inferred, MAX_SAMPLES};
use crate::probe::expected_type::{ExpectedType, Kind, pascal_case};
use crate::probe::notes::{TraceEvent, expected_kinds};
use crate::probe::position::{PathSegment, Position};
use crate::probe::sample::{Sample, UNKNOWN_NAME};

/// The maximum number of tuple elements that are described.
const MAX_TUPLE_ELEMENTS: usize = 128;
/// Longer homogeneous tuples are described like lists.
const MAX_PREFIX_ITEMS: usize = 4;
/// The maximum total number of fields or elements across the samples of one struct or tuple.
const MAX_TOTAL_ELEMENTS: usize = 2048;

/// Returns combinations of one sample per field or element. Together they cover every sample,
/// within the limits. A field or element without samples yields `None`.
pub(crate) fn combinations<'f>(
    parts: &'f [&'f Inferred],
) -> impl Iterator<Item = impl Iterator<Item = Option<Sample>>> + 'f {
    let rows = parts.iter().map(|part| part.samples.len()).max().unwrap_or(0);
    (0..rows.min(MAX_TOTAL_ELEMENTS / parts.len().max(1)).clamp(1, MAX_SAMPLES)).map(move |row| {
        parts
            .iter()
            .map(move |part| part.samples.get(row.checked_rem(part.samples.len())?).cloned())
    })
}

impl Explorer<'_, '_> {
    pub(crate) fn infer_list(&mut self, position: &Position) -> Inferred {
        let item = self.explore_child(position, PathSegment::Item, "");
        let lengths = [0, 1, 2, 3].into_iter();
        let mut lists = lengths
            .map(|length| Sample::list(item.minimal_sample.iter().cycle().take(length).cloned()));
        let minimal_sample = self.first_accepted(position, &mut lists);
        let lists = item.samples.iter().map(|item| Sample::list([item.clone()]));
        let samples = lists.chain(minimal_sample.clone()).collect();
        Inferred {
            schema: object([("type", "array".into()), ("items", item.schema)]),
            minimal_sample,
            samples,
        }
    }

    pub(crate) fn infer_tuple(&mut self, position: &Position, length: Option<usize>) -> Inferred {
        let mut parts = Vec::new();
        let mut preceding = Vec::new();
        let is_complete = loop {
            let is_complete = match length {
                Some(length) => parts.len() == length,
                None => {
                    !parts.is_empty() && self.accepts(position, &Sample::list(preceding.clone()))
                }
            };
            if is_complete || preceding.len() < parts.len() || parts.len() == MAX_TUPLE_ELEMENTS {
                break is_complete;
            }
            let part = self.explore_child(position, PathSegment::Element(preceding.clone()), "");
            preceding.extend(part.minimal_sample.clone());
            parts.push(part);
        };
        let items: Vec<_> = parts.iter().map(|part| part.schema.clone()).collect();
        let count = Value::from(items.len());
        let items = match items.first() {
            None => ("items", json!({})),
            Some(first)
                if items.len() > MAX_PREFIX_ITEMS && items.iter().all(|item| item == first) =>
            {
                ("items", first.clone())
            }
            Some(_) => ("prefixItems", items.into()),
        };
        if !is_complete {
            let schema = json!({ "type": "array" });
            return Inferred::new(
                mark_incomplete(schema, "a tuple element rejects all sample values"),
                None,
            );
        }
        let bounds = [("minItems", count.clone()), ("maxItems", count)];
        let schema = object([("type", "array".into()), items].into_iter().chain(bounds));
        let minimal_sample =
            self.first_accepted(position, &mut [Sample::list(preceding)].into_iter());
        let parts: Vec<_> = parts.iter().collect();
        let samples = combinations(&parts).map(|row| Sample::list(row.flatten())).collect();
        Inferred { schema, minimal_sample, samples }
    }

    pub(crate) fn infer_map(&mut self, position: &Position) -> Inferred {
        let (key_position, probed) = self.probe(position.child(PathSegment::Key, "key"));
        if matches!(probed.events.first(), Some(TraceEvent::Requested(it)) if it.kind == Kind::Identifier)
        {
            return self.infer_object(position, None, 1);
        }
        let key = self.explore(key_position, &probed);
        let value = match key.minimal_sample.clone() {
            Some(key) => self.explore_child(position, PathSegment::Value(Vec::new(), key), ""),
            None => Inferred::unknown_schema("the map's key type rejects all sample values"),
        };
        let entry =
            |value: &Sample| Some(Sample::map([(key.minimal_sample.clone()?, value.clone())]));
        let maps = [Some(Sample::map([])), value.minimal_sample.as_ref().and_then(entry)];
        let minimal_sample = self.first_accepted(position, &mut maps.into_iter().flatten());
        let samples =
            value.samples.iter().filter_map(entry).chain(minimal_sample.clone()).collect();
        let keywords = [("type", "object".into()), ("additionalProperties", value.schema)];
        let key_type = key.schema.get("type").and_then(Value::as_str);
        let has_parsed_keys = matches!(key_type, Some("integer" | "boolean"));
        let property_names = match (key_type, &key.minimal_sample) {
            (Some("integer"), _) if key.schema.get("minimum") == Some(&json!(0)) => {
                Some(json!({ "pattern": "^(0|[1-9][0-9]*)$" }))
            }
            (Some("integer"), _) => Some(json!({ "pattern": "^(0|-?[1-9][0-9]*)$" })),
            (Some("boolean"), _) => Some(json!({ "enum": ["true", "false"] })),
            (_, Some(Sample::List(_) | Sample::Map(_))) => {
                return Inferred::new(
                    unknown_schema("JSON cannot represent the keys of this map"),
                    minimal_sample,
                );
            }
            (_, Some(Sample::Text(_))) if key.schema != json!({ "type": "string" }) => {
                Some(key.schema)
            }
            _ => None,
        };
        let property_names = property_names.map(|property_names| ("propertyNames", property_names));
        let mut schema = object(keywords.into_iter().chain(property_names));
        if has_parsed_keys && !matches!(probed.events.first(), Some(TraceEvent::Requested(_))) {
            let reason = "serde cannot deserialize numeric or boolean keys inside `flatten`, `tag` or \
                       `untagged`, so an argument's map must be empty";
            schema = mark_incomplete(schema, reason);
        } else if minimal_sample.is_none() && key.minimal_sample.is_some() {
            schema = mark_incomplete(schema, "which objects the type accepts");
        }
        Inferred { schema, minimal_sample, samples }
    }

    /// Discovers the variant names at `position` by offering an unknown variant and reading the
    /// errors.
    pub(crate) fn discover_variants(&mut self, position: &Position) -> Vec<&'static str> {
        let mut variant_names = Vec::new();
        for event in self.try_sample(position, Sample::text(UNKNOWN_NAME)).events {
            if let TraceEvent::Variants(variants) = event {
                let new: Vec<_> =
                    variants.iter().filter(|name| !variant_names.contains(*name)).collect();
                variant_names.extend(new);
            }
        }
        variant_names
    }

    pub(crate) fn infer_enum(
        &mut self,
        position: &Position,
        declared_variants: Option<&[&'static str]>,
    ) -> Inferred {
        if let Some(variants) = declared_variants {
            let accepts_unknown = self.accepts(position, &Sample::text(UNKNOWN_NAME));
            return self.enum_from_variants(position, variants, accepts_unknown);
        }
        let variants = self.discover_variants(position);
        if variants.is_empty() {
            let minimal_sample =
                self.first_accepted(position, &mut [Sample::text(UNKNOWN_NAME)].into_iter());
            let schema = json!({ "anyOf": [{ "type": "string" }, { "type": "object" }] });
            return Inferred::new(
                mark_incomplete(schema, "the variants of an enum with `other`"),
                minimal_sample,
            );
        }
        // serde's buffer does not forward the name of an enum.
        let has_content = !variants.iter().all(|name| self.is_unit(position, name));
        let mut expected = ExpectedType::plain(Kind::Enum(None));
        if has_content {
            expected.name = Some(position.name.clone())
                .filter(|name| !name.is_empty())
                .unwrap_or("Value".into());
            expected.identity = format!("enum {variants:?}");
        }
        self.explore_memoized(position, &expected, &mut |explorer, position| {
            explorer.enum_from_variants(position, &variants, false)
        })
    }

    /// Whether a variant is a unit variant.
    fn is_unit(&mut self, position: &Position, name: &str) -> bool {
        let is_accepted = self.accepts(position, &Sample::text(name));
        if !is_accepted || !self.accepts(position, &Sample::text(UNKNOWN_NAME)) {
            return is_accepted;
        }
        // The name may have matched a catch-all `untagged` string variant instead.
        let (_, content) =
            self.probe(position.child(PathSegment::Value(Vec::new(), Sample::text(name)), ""));
        expected_kinds(&content).contains(&Kind::Null)
    }

    fn enum_from_variants(
        &mut self,
        position: &Position,
        variants: &[&str],
        accepts_unknown: bool,
    ) -> Inferred {
        let (units, data_variants): (Vec<&str>, Vec<&str>) =
            variants.iter().partition(|name| self.is_unit(position, name));
        let mut members = Vec::new();
        if !units.is_empty() {
            let keyword = if accepts_unknown { "examples" } else { "enum" };
            let samples: Vec<_> = units.iter().map(|name| Sample::text(name)).collect();
            let schema = json!({ "type": "string", keyword: units });
            members.push(Inferred { schema, minimal_sample: samples.first().cloned(), samples });
        }
        for name in data_variants {
            let content = self.explore_child(
                position,
                PathSegment::Value(Vec::new(), Sample::text(name)),
                name,
            );
            let wrap_in_variant =
                |content: &Sample| Sample::map([(Sample::text(name), content.clone())]);
            let minimal_sample = self
                .first_accepted(position, &mut content.minimal_sample.iter().map(wrap_in_variant));
            let samples = content.samples.iter().map(wrap_in_variant).collect();
            let schema = object([
                ("type", "object".into()),
                ("properties", object([(name, content.schema)])),
                ("required", json!([name])),
                ("additionalProperties", false.into()),
            ]);
            let schema =
                self.define(&pascal_case(&format!("{} {name} Variant", position.name)), schema);
            members.push(Inferred { schema, minimal_sample, samples });
        }
        Inferred::union("oneOf", members)
    }
}

/// An object with these entries. Unlike `json!`, it does not copy them.
pub(crate) fn object<'k>(entries: impl IntoIterator<Item = (&'k str, Value)>) -> Value {
    let mut map = Map::new();
    for (key, value) in entries {
        map.insert(key.to_owned(), value);
    }
    map.into()
}
