//! Validates a type's serialized output against the schema inferred from its deserialization.
//!
//! The two differ with `rename(serialize = ..)`, or if `into` and `from` name different types. A
//! mismatching subschema is replaced by an unconstrained one (a gap), so that no client relies on
//! it. Only structural keywords are checked, not those for lengths and formats.

use serde_json::Value;

use crate::definitions::{SchemaDefinitions, gap, referred};

/// The maximum number of comparisons per value, and the maximum nesting depth of schemas.
const MAX_STEPS: usize = 100_000;
const MAX_DEPTH: usize = 384;
/// The maximum number of subschemas replaced per value. Beyond that, the whole schema is replaced.
const MAX_REPAIRS: usize = 64;

/// The subschema that a value does not match.
struct Mismatch {
    /// The definition that contains the subschema; `None` for the root schema.
    definition: Option<String>,
    /// The path to the subschema, innermost step first.
    steps: Vec<String>,
    /// Whether the value itself has the wrong kind, as opposed to a mismatch in a nested value.
    is_other_kind: bool,
}

impl Mismatch {
    fn here() -> Self {
        Self { definition: None, steps: Vec::new(), is_other_kind: true }
    }

    fn below(mut self, steps: &[&str]) -> Self {
        if self.definition.is_none() {
            self.steps.extend(steps.iter().rev().map(|step| (*step).to_owned()));
        }
        Self { is_other_kind: false, ..self }
    }
}

/// Replaces the subschemas that the value does not match.
pub(super) fn widen(schema: &mut Value, definitions: &mut SchemaDefinitions, value: &Value) {
    let why = "the type serializes differently than it deserializes";
    for _ in 0..MAX_REPAIRS {
        let mut check = Check { definitions, steps: 0 };
        let Err(misfit) = check.fit(schema, value, 0) else { return };
        let whole = match &misfit.definition {
            Some(name) => definitions.0.get_mut(name),
            None => Some(&mut *schema),
        };
        let part = misfit.steps.iter().rev().fold(whole, |part, step| match part? {
            Value::Array(all) => all.get_mut(step.parse::<usize>().ok()?),
            other => other.get_mut(step),
        });
        let Some(part) = part else { break };
        *part = gap(why);
    }
    *schema = gap(why);
}

struct Check<'d> {
    definitions: &'d SchemaDefinitions,
    steps: usize,
}

impl Check<'_> {
    fn fit(&mut self, schema: &Value, value: &Value, depth: usize) -> Result<(), Mismatch> {
        self.steps += 1;
        if self.steps > MAX_STEPS || depth > MAX_DEPTH {
            return Ok(());
        }
        if let Some((name, schema)) =
            referred(schema).and_then(|it| Some((it, self.definitions.get(it)?)))
        {
            return self.fit(schema, value, depth + 1).map_err(|mut misfit| {
                misfit.definition.get_or_insert_with(|| name.to_owned());
                misfit
            });
        }
        if !is_of_kind(schema, value) {
            return Err(Mismatch::here());
        }
        for keyword in ["anyOf", "oneOf"] {
            if let Some(Value::Array(all)) = schema.get(keyword) {
                self.fit_one(keyword, all, value, depth + 1)?;
            }
        }
        // Checks the subschema at this path, if there is one.
        let mut fit = |steps: &[&str], part: Option<&Value>, value| match part {
            Some(part) => self.fit(part, value, depth + 1).map_err(|misfit| misfit.below(steps)),
            None => Ok(()),
        };
        match value {
            Value::Array(items) => items.iter().enumerate().try_for_each(|(at, item)| match schema
                .get("prefixItems")
                .and_then(|all| all.get(at))
            {
                None => fit(&["items"], schema.get("items"), item),
                own => fit(&["prefixItems", &at.to_string()], own, item),
            }),
            Value::Object(entries) => {
                entries.iter().try_for_each(|(name, value)| match property(schema, name) {
                    None => {
                        fit(&["additionalProperties"], schema.get("additionalProperties"), value)
                    }
                    own => fit(&["properties", name], own, value),
                })
            }
            _ => Ok(()),
        }
    }

    fn fit_one(
        &mut self,
        keyword: &str,
        all: &[Value],
        value: &Value,
        depth: usize,
    ) -> Result<(), Mismatch> {
        let mut nearest = None;
        for (at, schema) in all.iter().enumerate() {
            match self.fit(schema, value, depth) {
                Ok(()) => return Ok(()),
                Err(misfit) if misfit.is_other_kind => {}
                Err(misfit) => {
                    nearest = nearest.or(Some(misfit.below(&[keyword, &at.to_string()])))
                }
            }
        }
        Err(nearest.unwrap_or_else(Mismatch::here))
    }
}

fn property<'s>(schema: &'s Value, name: &str) -> Option<&'s Value> {
    schema.get("properties")?.get(name)
}

/// Whether the value has the type, the tag and the fields of the schema.
fn is_of_kind(schema: &Value, value: &Value) -> bool {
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
    let fits = |(name, value): (&String, &Value)| match property(schema, name) {
        Some(own) => own.get("const").is_none_or(|tag| tag == value),
        None => !is_closed,
    };
    let has_fields = value.as_object().is_none_or(|entries| {
        let mut required = list("required").into_iter().flatten().filter_map(Value::as_str);
        required.all(|name| entries.contains_key(name)) && entries.iter().all(fits)
    });
    let has_length =
        (list("prefixItems").zip(value.as_array())).is_none_or(|(a, b)| a.len() <= b.len());
    has_type && has_fields && has_length && list("enum").is_none_or(|all| all.contains(value))
}
