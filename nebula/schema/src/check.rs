//! Validates a type's serialized output against the schema inferred from its deserialization.
//!
//! The two differ with `serialize_with`, `skip_serializing_if` and `rename(serialize = ..)`, or if
//! `into` and `from` name different types. A mismatching subschema is loosened and marked incomplete,
//! so that no client relies on it.

use serde_json::Value;

use crate::definitions::{SchemaDefinitions, mark_incomplete, referenced_name, unknown_schema};
use crate::infer::strings::has_format;
use crate::probe::sample::TEXT;

/// The maximum number of comparisons per value, and the maximum nesting depth of schemas.
const MAX_STEPS: usize = 100_000;
pub(super) const MAX_DEPTH: usize = 384;
/// The maximum number of subschemas replaced per value. Beyond that, the whole schema is replaced.
const MAX_REPAIRS: usize = 64;

/// The subschema that a value does not match.
struct Mismatch {
    /// The definition that contains the subschema; `None` for the root schema.
    definition: Option<String>,
    /// The path to the subschema, innermost step first.
    path: Vec<String>,
    /// Whether the value itself has the wrong kind, as opposed to a mismatch in a nested value.
    is_kind_mismatch: bool,
    repair: Repair,
}

/// The least change to a subschema that may make a value match.
enum Repair {
    /// Accept every value.
    Replace,
    /// Remove these keywords.
    Remove(&'static [&'static str]),
    /// Do not require this field.
    MakeOptional(String),
}

impl Repair {
    fn apply(self, schema: &mut Value, reason: &str) {
        match (self, schema.as_object_mut()) {
            (Self::Remove(removed_keywords), Some(keywords)) => {
                keywords.retain(|keyword, _| !removed_keywords.contains(&&**keyword))
            }
            (Self::MakeOptional(name), Some(keywords)) => {
                if let Some(Value::Array(required)) = keywords.get_mut("required") {
                    required.retain(|field| *field != name);
                }
            }
            _ => *schema = unknown_schema(reason),
        }
        *schema = mark_incomplete(schema.take(), reason);
    }
}

impl Mismatch {
    fn new(repair: Repair) -> Self {
        let is_kind_mismatch = !matches!(repair, Repair::Remove(_));
        Self { definition: None, path: Vec::new(), is_kind_mismatch, repair }
    }

    fn nested_in(mut self, path: &[&str]) -> Self {
        if self.definition.is_none() {
            self.path.extend(path.iter().rev().map(|step| (*step).to_owned()));
        }
        Self { is_kind_mismatch: false, ..self }
    }
}

/// Loosens the subschemas that the value does not match.
pub(super) fn widen(schema: &mut Value, definitions: &mut SchemaDefinitions, value: &Value) {
    let reason = "the type serializes differently than it deserializes";
    for _ in 0..MAX_REPAIRS {
        let mut validator = Validator { definitions, steps: 0 };
        let Err(mismatch) = validator.validate(schema, value, 0) else { return };
        let root = match &mismatch.definition {
            Some(name) => definitions.0.get_mut(name),
            None => Some(&mut *schema),
        };
        let subschema = mismatch.path.iter().rev().fold(root, |subschema, step| match subschema? {
            Value::Array(members) => members.get_mut(step.parse::<usize>().ok()?),
            other => other.get_mut(step),
        });
        let Some(subschema) = subschema else { break };
        mismatch.repair.apply(subschema, reason);
    }
    *schema = unknown_schema(reason);
}

pub(super) struct Validator<'d> {
    definitions: &'d SchemaDefinitions,
    steps: usize,
}

impl Validator<'_> {
    pub(super) fn is_valid(definitions: &SchemaDefinitions, schema: &Value, value: &Value) -> bool {
        Validator { definitions, steps: 0 }.validate(schema, value, 0).is_ok()
    }

    fn validate(&mut self, schema: &Value, value: &Value, depth: usize) -> Result<(), Mismatch> {
        self.steps += 1;
        if self.steps > MAX_STEPS || depth > MAX_DEPTH {
            return Ok(());
        }
        if let Some((name, schema)) =
            referenced_name(schema).and_then(|name| Some((name, self.definitions.get(name)?)))
        {
            return self.validate(schema, value, depth + 1).map_err(|mut mismatch| {
                mismatch.definition.get_or_insert_with(|| name.to_owned());
                mismatch
            });
        }
        if !matches_kind(schema, value) {
            let repair = missing_field(schema, value).map_or(Repair::Replace, Repair::MakeOptional);
            let is_kind_mismatch = !has_matching_tag(schema, value);
            return Err(Mismatch { is_kind_mismatch, ..Mismatch::new(repair) });
        }
        if let Some(keywords) = violated_keywords(schema, value) {
            return Err(Mismatch::new(Repair::Remove(keywords)));
        }
        for keyword in ["anyOf", "oneOf"] {
            if let Some(Value::Array(members)) = schema.get(keyword) {
                self.validate_union(keyword, members, value, depth + 1)?;
            }
        }
        let definitions = self.definitions;
        // Checks the subschema at this path, if there is one.
        let mut validate = |path: &[&str], subschema: Option<&Value>, value| match subschema {
            Some(subschema) => self
                .validate(subschema, value, depth + 1)
                .map_err(|mismatch| mismatch.nested_in(path)),
            None => Ok(()),
        };
        match value {
            Value::Array(items) => items.iter().enumerate().try_for_each(|(index, item)| {
                match schema.get("prefixItems").and_then(|members| members.get(index)) {
                    None => validate(&["items"], schema.get("items"), item),
                    subschema => validate(&["prefixItems", &index.to_string()], subschema, item),
                }
            }),
            Value::Object(entries) => {
                // The keys of a map can have another form too.
                if let Some(names) = schema.get("propertyNames")
                    && !entries.keys().all(|key| {
                        matches_key_pattern(names, key)
                            && Self::is_valid(definitions, names, &key.as_str().into())
                    })
                {
                    return Err(Mismatch::new(Repair::Remove(&["propertyNames"])));
                }
                entries.iter().try_for_each(|(name, value)| match property(schema, name) {
                    None => validate(
                        &["additionalProperties"],
                        schema.get("additionalProperties"),
                        value,
                    ),
                    subschema => validate(&["properties", name], subschema, value),
                })
            }
            _ => Ok(()),
        }
    }

    fn validate_union(
        &mut self,
        keyword: &str,
        members: &[Value],
        value: &Value,
        depth: usize,
    ) -> Result<(), Mismatch> {
        let is_null = |schema: &Value| schema.get("type").is_some_and(|kind| kind == "null");
        let is_option = !value.is_null() && matches!(members, [_, last] if is_null(last));
        let mut nearest = None;
        for (index, schema) in members.iter().enumerate() {
            match self.validate(schema, value, depth) {
                Ok(()) => return Ok(()),
                Err(mismatch) if mismatch.is_kind_mismatch && !(is_option && index == 0) => {}
                Err(mismatch) => {
                    nearest = nearest.or(Some(mismatch.nested_in(&[keyword, &index.to_string()])))
                }
            }
        }
        Err(nearest.unwrap_or_else(|| Mismatch::new(Repair::Replace)))
    }
}

fn property<'s>(schema: &'s Value, name: &str) -> Option<&'s Value> {
    schema.get("properties")?.get(name)
}

/// Whether the schema is the variant that the tag of the value selects.
fn has_matching_tag(schema: &Value, value: &Value) -> bool {
    let fields = schema.get("properties").and_then(Value::as_object).into_iter().flatten();
    let mut tags = fields.filter_map(|(name, field)| Some((name, field.get("const")?))).peekable();
    tags.peek().is_some() && tags.all(|(name, tag)| value.get(name) == Some(tag))
}

/// The first required field that an object lacks.
fn missing_field(schema: &Value, value: &Value) -> Option<String> {
    let required = schema.get("required")?.as_array()?;
    let fields = value.as_object()?;
    required
        .iter()
        .filter_map(Value::as_str)
        .find(|field| !fields.contains_key(*field))
        .map(Into::into)
}

/// Whether a key matches the pattern that inference gives to numeric keys, if `names` has one.
fn matches_key_pattern(names: &Value, key: &str) -> bool {
    let pattern = names.get("pattern").and_then(Value::as_str);
    !pattern.is_some_and(|pattern| pattern.starts_with("^(0|")) || key.parse::<i128>().is_ok()
}

/// The keywords for formats, bounds and lengths that a value violates.
///
/// A value that merely echoes an unconstrained sample violates none, because serde does not enforce
/// the constraints that a derived schema declares.
fn violated_keywords(schema: &Value, value: &Value) -> Option<&'static [&'static str]> {
    let number = |keyword| schema.get(keyword).and_then(Value::as_f64);
    match value {
        Value::String(text) if !["", TEXT].contains(&text.as_str()) => {
            let format = schema.get("format").and_then(Value::as_str);
            let is_long = number("maxLength").is_some_and(|max| text.chars().count() as f64 > max);
            (is_long || format.is_some_and(|format| !has_format(format, text))).then_some(&[
                "format",
                "maxLength",
                "examples",
            ])
        }
        Value::Number(actual) => {
            let actual = actual.as_f64().filter(|actual| actual.abs() > 1.5)?;
            let is_outside = number("minimum").is_some_and(|min| actual < min)
                || number("maximum").is_some_and(|max| actual > max);
            is_outside.then_some(&["format", "minimum", "maximum", "examples"])
        }
        Value::Array(items) => {
            let length = number("maxItems").filter(|_| schema.get("prefixItems").is_some())?;
            (items.len() as f64 != length).then_some(&["minItems", "maxItems"])
        }
        _ => None,
    }
}

/// Whether the value has the type, the tag and the fields of the schema.
pub(super) fn matches_kind(schema: &Value, value: &Value) -> bool {
    let has_type = match schema.get("type").and_then(Value::as_str) {
        Some("null") => value.is_null(),
        Some("boolean") => value.is_boolean(),
        Some("integer") => value.as_f64().is_some_and(|number| number.fract() == 0.0),
        Some("number") => value.is_number(),
        Some("string") => value.is_string(),
        Some("array") => value.is_array(),
        Some("object") => value.is_object(),
        _ => true,
    };
    let list = |keyword| schema.get(keyword).and_then(Value::as_array);
    let is_closed = schema.get("additionalProperties") == Some(&Value::Bool(false));
    let is_valid = |(name, value): (&String, &Value)| match property(schema, name) {
        Some(subschema) => subschema.get("const").is_none_or(|tag| tag == value),
        None => !is_closed,
    };
    let has_fields = value.as_object().is_none_or(|entries| {
        let mut required = list("required").into_iter().flatten().filter_map(Value::as_str);
        required.all(|name| entries.contains_key(name)) && entries.iter().all(is_valid)
    });
    let has_length =
        (list("prefixItems").zip(value.as_array())).is_none_or(|(a, b)| a.len() <= b.len());
    has_type
        && has_fields
        && has_length
        && list("enum").is_none_or(|members| members.contains(value))
}
