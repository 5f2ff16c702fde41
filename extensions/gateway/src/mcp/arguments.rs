//! Undoes what some hosts do to the arguments of a tool: they send objects, arrays and numbers as strings
//! of JSON. Such a string is parsed, but only where the schema does not accept it as a string.
//!
//! Everything else is left to the service, and numbers keep their digits. The work per call is
//! bounded: what lies beyond [`MAX_STEPS`] or [`MAX_DEPTH`] is forwarded unchanged.

#![deny(clippy::disallowed_methods, clippy::disallowed_types)]
#![deny(clippy::unwrap_used, clippy::expect_used, clippy::indexing_slicing)]

use std::collections::BTreeSet;
use std::fmt;

use nebula::nodes::SchemaDefinitions;
use serde::de::{Deserializer as _, MapAccess, Visitor};
use serde_json::Value;
use serde_json::value::RawValue;

use crate::dialect::ref_name;

/// The maximum number of comparisons of a value with a subschema.
const MAX_STEPS: usize = 100_000;
/// The maximum nesting depth that is checked. Each level parses its content again.
const MAX_DEPTH: usize = 16;

/// Returns an object of arguments without the strings of JSON.
pub(super) fn unquote(
    provided: Box<RawValue>,
    schema: &Value,
    definitions: &SchemaDefinitions,
) -> Box<RawValue> {
    let changed = Checker { definitions, steps: 0 }.check_value(&provided, vec![schema], 0);
    changed.and_then(|json| RawValue::from_string(json).ok()).unwrap_or(provided)
}

struct Checker<'s> {
    definitions: &'s SchemaDefinitions,
    steps: usize,
}

impl<'s> Checker<'s> {
    /// Checks a value that should match one of `schemas`. Returns its JSON if that has changed.
    fn check_value(
        &mut self,
        value: &RawValue,
        schemas: Vec<&'s Value>,
        depth: usize,
    ) -> Option<String> {
        if depth > MAX_DEPTH || !value.get().starts_with(['"', '[', '{']) {
            return None;
        }
        let variants = self.variants(schemas)?;
        if !value.get().starts_with('"') {
            return self.check_container(value, &variants, depth);
        }
        if variants.iter().any(|variant| accepts(variant, value)) {
            return None;
        }

        // The host may have encoded the value as a string of JSON.
        let text: String = serde_json::from_str(value.get()).ok()?;
        let inner: &RawValue = serde_json::from_str(&text).ok()?;
        if !variants.iter().any(|variant| accepts(variant, inner)) {
            return None;
        }
        self.check_container(inner, &variants, depth).or_else(|| Some(inner.get().to_owned()))
    }

    /// Resolves references and unions. Returns `None` if any value may match.
    fn variants(&mut self, mut pending: Vec<&'s Value>) -> Option<Vec<&'s Value>> {
        let mut variants = Vec::new();
        let mut seen = BTreeSet::new();
        while let Some(schema) = pending.pop() {
            self.consume_step()?;
            let union = ["anyOf", "oneOf", "allOf"].map(|keyword| schema.get(keyword)?.as_array());
            pending.extend(union.into_iter().flatten().flatten());
            let name = ref_name(schema);
            if let Some(name) = name.filter(|name| seen.insert(*name)) {
                pending.push(self.definitions.get(name)?);
            }
            if schema.get("type").is_some_and(Value::is_string) {
                variants.push(schema);
            } else if name.is_none() && union.iter().all(Option::is_none) {
                return None;
            }
        }
        Some(variants)
    }

    fn consume_step(&mut self) -> Option<()> {
        self.steps += 1;
        (self.steps <= MAX_STEPS).then_some(())
    }

    fn check_container(
        &mut self,
        value: &RawValue,
        variants: &[&'s Value],
        depth: usize,
    ) -> Option<String> {
        let variants = variants.iter().copied().filter(|variant| accepts(variant, value));
        match value.get().as_bytes().first()? {
            b'[' => self.check_array(value, &Vec::from_iter(variants), depth + 1),
            b'{' => self.check_object(value, variants.collect(), depth + 1),
            _ => None,
        }
    }

    fn check_array(
        &mut self,
        value: &RawValue,
        variants: &[&'s Value],
        depth: usize,
    ) -> Option<String> {
        let items: Vec<&RawValue> = serde_json::from_str(value.get()).ok()?;
        let changed = items.iter().enumerate().map(|(index, item)| {
            self.consume_step()?;
            let schemas = variants.iter().map(|array| {
                array.get("prefixItems").and_then(|list| list.get(index)).or(array.get("items"))
            });
            self.check_value(item, schemas.collect::<Option<_>>()?, depth)
        });
        let changed: Vec<_> = changed.collect();
        if changed.iter().all(Option::is_none) {
            return None;
        }

        let items =
            items.iter().zip(&changed).map(|(old, new)| new.as_deref().unwrap_or(old.get()));
        Some(format!("[{}]", Vec::from_iter(items).join(",")))
    }

    fn check_object(
        &mut self,
        value: &RawValue,
        mut variants: Vec<&'s Value>,
        depth: usize,
    ) -> Option<String> {
        let entries =
            serde_json::Deserializer::from_str(value.get()).deserialize_map(EntriesVisitor).ok()?;
        for (name, field) in &entries {
            self.steps += variants.len();
            self.consume_step()?;
            // Drop the variants with another tag.
            variants.retain(|variant| {
                property(variant, name).is_none_or(|schema| has_tag(schema, field))
            });
        }

        let mut changed = Vec::new();
        for (name, field) in &entries {
            let schemas = variants.iter().filter_map(|variant| {
                let additional_properties =
                    variant.get("additionalProperties").filter(|schema| schema.is_object());
                property(variant, name).or(additional_properties)
            });
            changed.push(self.check_value(field, schemas.collect(), depth));
        }
        if changed.iter().all(Option::is_none) {
            return None;
        }

        let entries = entries.iter().zip(&changed).map(|((name, old), new)| {
            format!("{}:{}", Value::from(name.as_str()), new.as_deref().unwrap_or(old.get()))
        });
        Some(format!("{{{}}}", Vec::from_iter(entries).join(",")))
    }
}

fn property<'s>(schema: &'s Value, name: &str) -> Option<&'s Value> {
    schema.get("properties")?.get(name)
}

/// Whether the value equals the constant string of the schema, if that has one.
fn has_tag(schema: &Value, value: &RawValue) -> bool {
    let Some(tag) = schema.get("const").and_then(Value::as_str) else { return true };
    serde_json::from_str::<String>(value.get()).is_ok_and(|text| text == tag)
}

/// Whether the value is of the schema's type and, for a string, one of its constants.
fn accepts(schema: &Value, value: &RawValue) -> bool {
    let json_type = schema.get("type").and_then(Value::as_str).unwrap_or_default();
    match value.get().as_bytes().first() {
        Some(b'"') => {
            let is_listed = |list: &Vec<Value>| {
                serde_json::from_str::<Value>(value.get()).is_ok_and(|text| list.contains(&text))
            };
            json_type == "string"
                && has_tag(schema, value)
                && schema.get("enum").and_then(Value::as_array).is_none_or(is_listed)
        }
        Some(b'{') => json_type == "object",
        Some(b'[') => json_type == "array",
        Some(b't' | b'f') => json_type == "boolean",
        Some(b'n') => json_type == "null",
        _ => json_type == "integer" || json_type == "number",
    }
}

type Entry<'j> = (String, &'j RawValue);

/// Reads the entries of an object in order and with duplicates, which a service may care about.
struct EntriesVisitor;

impl<'j> Visitor<'j> for EntriesVisitor {
    type Value = Vec<Entry<'j>>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an object")
    }

    fn visit_map<M: MapAccess<'j>>(self, mut map: M) -> Result<Self::Value, M::Error> {
        std::iter::from_fn(|| map.next_entry().transpose()).collect()
    }
}
