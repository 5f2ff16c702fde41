//! Compares the arguments of a tool call with their schema, to undo what hosts do to them and to
//! catch what serde would ignore.
//!
//! - Some hosts send objects, arrays and numbers as strings of JSON. Such a string is parsed, but
//!   only where the schema does not accept it as a string.
//! - A field that looks like a misspelling of an absent one fails the call. The model is told about
//!   other unknown fields.
//!
//! Everything else is left to the service, and numbers keep their digits. The work per call is
//! bounded: what lies beyond [`MAX_STEPS`] or [`MAX_DEPTH`] is passed on unchecked.

#![deny(clippy::disallowed_methods, clippy::disallowed_types)]
#![deny(clippy::unwrap_used, clippy::expect_used, clippy::indexing_slicing)]

use std::collections::BTreeSet;
use std::fmt;

use nebula::Status;
use nebula::extend::util::closest;
use nebula::nodes::SchemaDefinitions;
use serde::de::{Deserializer as _, MapAccess, Visitor};
use serde_json::Value;
use serde_json::value::RawValue;

use crate::dialect::{ALIASES_KEYWORD, UNDESCRIBED_MARKER, ref_name};

/// The maximum number of comparisons of a value with a subschema.
const MAX_STEPS: usize = 100_000;
/// The maximum nesting depth that is checked. Each level parses its content again.
const MAX_DEPTH: usize = 16;
/// The maximum number of unknown fields that are reported, and the length of each in bytes.
const MAX_REPORTED_FIELDS: usize = 8;
const MAX_PATH_BYTES: usize = 200;

/// Arguments that may be passed to the method.
pub(super) struct CheckedArguments {
    pub(super) arguments: Box<RawValue>,
    /// A warning for the model.
    pub(super) warning: Option<String>,
}

/// Checks an object of arguments. Fails if a field is misspelled.
pub(super) fn check(
    provided: Box<RawValue>,
    schema: &Value,
    definitions: &SchemaDefinitions,
) -> Result<CheckedArguments, Status> {
    let mut checker =
        Checker { definitions, steps: 0, misspelled: Vec::new(), unknown: Vec::new() };
    let changed = checker.check_value(&provided, vec![schema], "", 0);
    if !checker.misspelled.is_empty() {
        return Err(Status::bad_request(checker.misspelled.join("; ")));
    }

    let warning = (!checker.unknown.is_empty()).then(|| {
        let fields = checker.unknown.join("`, `");
        format!("Warning: not in the input schema, and probably ignored: `{fields}`")
    });
    let arguments = changed.and_then(|json| RawValue::from_string(json).ok()).unwrap_or(provided);
    Ok(CheckedArguments { arguments, warning })
}

struct Checker<'s> {
    definitions: &'s SchemaDefinitions,
    steps: usize,
    misspelled: Vec<String>,
    unknown: Vec<String>,
}

impl<'s> Checker<'s> {
    /// Checks a value that should match one of `schemas`. Returns its JSON if that has changed.
    fn check_value(
        &mut self,
        value: &RawValue,
        schemas: Vec<&'s Value>,
        path: &str,
        depth: usize,
    ) -> Option<String> {
        if depth > MAX_DEPTH || !value.get().starts_with(['"', '[', '{']) {
            return None;
        }
        let variants = self.variants(schemas)?;
        if !value.get().starts_with('"') {
            return self.check_container(value, &variants, path, depth);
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
        self.check_container(inner, &variants, path, depth).or_else(|| Some(inner.get().to_owned()))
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
        path: &str,
        depth: usize,
    ) -> Option<String> {
        let variants = variants.iter().copied().filter(|variant| accepts(variant, value));
        match value.get().as_bytes().first()? {
            b'[' => self.check_array(value, &Vec::from_iter(variants), path, depth + 1),
            b'{' => self.check_object(value, variants.collect(), path, depth + 1),
            _ => None,
        }
    }

    fn check_array(
        &mut self,
        value: &RawValue,
        variants: &[&'s Value],
        path: &str,
        depth: usize,
    ) -> Option<String> {
        let items: Vec<&RawValue> = serde_json::from_str(value.get()).ok()?;
        let changed = items.iter().enumerate().map(|(index, item)| {
            self.consume_step()?;
            let schemas = variants.iter().map(|array| {
                array.get("prefixItems").and_then(|list| list.get(index)).or(array.get("items"))
            });
            self.check_value(
                item,
                schemas.collect::<Option<_>>()?,
                &format!("{path}[{index}]"),
                depth,
            )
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
        path: &str,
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
            let path = if path.is_empty() { name.clone() } else { format!("{path}.{name}") };
            let path = path.get(..path.floor_char_boundary(MAX_PATH_BYTES)).unwrap_or_default();
            let schemas = variants.iter().filter_map(|variant| {
                let additional_properties =
                    variant.get("additionalProperties").filter(|schema| schema.is_object());
                property(variant, name).or(additional_properties)
            });
            let schemas: Vec<_> = schemas.collect();
            if schemas.is_empty() {
                self.record_unknown_field(name, path, &variants, &entries);
            }
            changed.push(self.check_value(field, schemas, path, depth));
        }
        if changed.iter().all(Option::is_none) {
            return None;
        }

        let entries = entries.iter().zip(&changed).map(|((name, old), new)| {
            format!("{}:{}", Value::from(name.as_str()), new.as_deref().unwrap_or(old.get()))
        });
        Some(format!("{{{}}}", Vec::from_iter(entries).join(",")))
    }

    /// Records a field that no variant lists, if the service would silently ignore it.
    fn record_unknown_field(
        &mut self,
        name: &str,
        path: &str,
        variants: &[&Value],
        provided: &[Entry<'_>],
    ) {
        let may_accept = |variant: &&Value| {
            let aliases = variant.get(ALIASES_KEYWORD).and_then(Value::as_array);
            let text = variant.get("description").and_then(Value::as_str);
            aliases.is_some_and(|list| list.iter().any(|alias| alias == name))
                || text.is_some_and(|text| text.contains(UNDESCRIBED_MARKER))
                || variant.get("properties").is_none()
                || variant.get("patternProperties").is_some()
                || variant.get("additionalProperties") == Some(&Value::Bool(true))
        };
        // The service rejects an unknown field of a closed object, and lists the known ones.
        let is_closed =
            |variant: &&Value| variant.get("additionalProperties") == Some(&Value::Bool(false));
        let is_full = self.misspelled.len() + self.unknown.len() >= MAX_REPORTED_FIELDS;
        if is_full || variants.iter().any(may_accept) || variants.iter().all(is_closed) {
            return;
        }

        let provided: BTreeSet<_> = provided.iter().map(|(name, _)| name).collect();
        let known =
            variants.iter().filter_map(|variant| variant.get("properties")?.as_object()).flatten();
        let absent = known.map(|(name, _)| name).filter(|name| !provided.contains(name));
        match closest_field(name, absent) {
            Some(suggestion) => {
                self.misspelled.push(format!("unknown field `{path}`; use `{suggestion}`"))
            }
            None => self.unknown.push(path.to_owned()),
        }
    }
}

/// The known name that differs from `name` only in case, in separators or by a typo.
fn closest_field<'k>(name: &str, known: impl Iterator<Item = &'k String>) -> Option<&'k String> {
    let normalize = |name: &str| name.replace(['_', '-', ' '], "").to_lowercase();
    let name = normalize(name);
    let known = Vec::from_iter(known.map(|field| (normalize(field), field)));
    // Short names must match exactly, because unrelated ones are often two edits apart.
    let candidates = known.iter().map(|(normal, _)| normal.as_str());
    let found = closest(
        &name,
        candidates.filter(|normal| *normal == name || normal.len().min(name.len()) > 3),
    )?;
    known.iter().find(|(normal, _)| *normal == found).map(|(_, original)| *original)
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
