//! Converts the output of a schema derive, such as that of `schemars`, to the forms that inference
//! produces, so that consumers need to know only those.

use serde_json::{Map, Value, json};

use crate::definitions::SchemaDefinitions;
use crate::serialized::annotate_always_serialized;

/// The keywords that describe a value without constraining it.
const ANNOTATIONS: [&str; 7] =
    ["description", "title", "default", "examples", "deprecated", "readOnly", "writeOnly"];

/// Returns the derived schema for deserializing (`false`) or serializing (`true`) a type, with its
/// definitions in `$defs`.
pub type DeriveFn = fn(bool) -> Value;

/// Runs a derive. Returns `None` if it panics, has a dangling reference, or names no type: a derive
/// adds nothing to what inference knows of numbers, strings and their collections.
pub(super) fn derive(derive: DeriveFn, is_serializing: bool) -> Option<(Value, SchemaDefinitions)> {
    let run = |is_serializing| {
        let mut schema = std::panic::catch_unwind(|| derive(is_serializing)).ok()?;
        normalize(&mut schema);
        let definitions = SchemaDefinitions::split_off(&mut schema);
        (!definitions.0.is_empty() && definitions.resolves(&schema))
            .then_some((schema, definitions))
    };
    let (schema, mut definitions) = run(is_serializing)?;
    if is_serializing && let Some((_, inputs)) = run(false) {
        for (name, output_schema) in &mut definitions.0 {
            let Some(input_schema) = inputs.get(name) else { continue };
            let output_required = output_schema.get("required").and_then(Value::as_array).cloned();
            intersect_required(output_schema, input_schema);
            annotate_always_serialized(output_schema, &|field| {
                output_required.iter().flatten().any(|required| required == field)
            });
        }
    }
    Some((schema, definitions))
}

/// Makes the fields optional that `input_schema` does not require, so that one definition serves
/// both directions.
fn intersect_required(output_schema: &mut Value, input_schema: &Value) {
    match output_schema {
        Value::Array(members) => {
            let pairs = members.iter_mut().zip(input_schema.as_array().into_iter().flatten());
            pairs.for_each(|(output_schema, input_schema)| {
                intersect_required(output_schema, input_schema)
            });
        }
        Value::Object(keywords) => {
            if let Some(Value::Array(required)) = keywords.get_mut("required") {
                let input_required = input_schema.get("required").and_then(Value::as_array);
                required.retain(|name| {
                    input_required.is_some_and(|input_required| input_required.contains(name))
                });
                if required.is_empty() {
                    keywords.remove("required");
                }
            }
            for (keyword, output_schema) in keywords {
                input_schema
                    .get(keyword)
                    .inspect(|input_schema| intersect_required(output_schema, input_schema));
            }
        }
        _ => {}
    }
}

fn normalize(schema: &mut Value) {
    if let Value::Bool(accepts) = *schema {
        *schema = if accepts { json!({}) } else { json!({ "not": {} }) };
    }
    let Value::Object(keywords) = schema else { return };
    for (keyword, value) in keywords.iter_mut() {
        match (keyword.as_str(), value) {
            ("additionalProperties" | "unevaluatedProperties", Value::Bool(_)) => {}
            ("items" | "additionalProperties" | "unevaluatedProperties", subschema) => {
                normalize(subschema)
            }
            ("anyOf" | "oneOf" | "allOf" | "prefixItems", Value::Array(members)) => {
                members.iter_mut().for_each(normalize);
            }
            ("properties" | "patternProperties" | "$defs", Value::Object(members)) => {
                members.values_mut().for_each(normalize);
            }
            _ => {}
        }
    }
    merge_unit_variants(keywords);
    split_nullable(keywords);
}

/// Replaces `"type": [T, "null"]` by a union.
fn split_nullable(keywords: &mut Map<String, Value>) {
    let Some([kind, null]) = keywords.get("type").and_then(Value::as_array).map(Vec::as_slice)
    else {
        return;
    };
    if null != "null" {
        return;
    }
    keywords.insert("type".to_owned(), kind.clone());
    if let Some(Value::Array(values)) = keywords.get_mut("enum") {
        values.retain(|value| !value.is_null());
    }
    let is_outer = |(keyword, _): &(String, Value)| {
        keyword == "$defs" || ANNOTATIONS.contains(&keyword.as_str())
    };
    let (outer, inner): (Map<_, _>, Map<_, _>) =
        std::mem::take(keywords).into_iter().partition(is_outer);
    *keywords = outer;
    keywords.insert("anyOf".to_owned(), json!([inner, { "type": "null" }]));
}

/// Merges the unit variants of an enum into one `enum`, and lists their docs in the description.
/// Client generators make a class of each documented variant otherwise.
fn merge_unit_variants(keywords: &mut Map<String, Value>) {
    let Some(Value::Array(variants)) = keywords.get_mut("oneOf") else { return };
    let mut names = Vec::new();
    let mut docs = String::new();
    variants.retain(|variant| {
        match (variant.get("const"), variant.get("enum")) {
            _ if variant.get("type") != Some(&json!("string")) => return true,
            (Some(Value::String(name)), _) => {
                names.push(json!(name));
                if let Some(Value::String(text)) = variant.get("description") {
                    docs += &format!("\n- `{name}`: {text}");
                }
            }
            (_, Some(Value::Array(members))) => names.extend(members.iter().cloned()),
            _ => return true,
        }
        false
    });
    if names.is_empty() {
        return;
    }
    if variants.is_empty() {
        keywords.remove("oneOf");
        keywords.extend([("type".into(), "string".into()), ("enum".into(), names.into())]);
    } else {
        variants.insert(0, json!({ "type": "string", "enum": names }));
    }
    if !docs.is_empty() {
        let description = keywords.get("description").and_then(Value::as_str).unwrap_or_default();
        keywords
            .insert("description".to_owned(), format!("{description}\n{docs}").trim_start().into());
    }
}
