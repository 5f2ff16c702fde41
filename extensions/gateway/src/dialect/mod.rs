//! Rewrites JSON schemas to the subset that a consumer handles.
//!
//! Nodes describe their types precisely, in JSON Schema 2020-12. OpenAPI generators and MCP hosts
//! each reject or misread some valid forms. The schemas come from other nodes, so they may have any
//! shape.

#![deny(clippy::disallowed_methods, clippy::disallowed_types)]
#![deny(clippy::unwrap_used, clippy::expect_used, clippy::indexing_slicing)]

pub(crate) mod mcp;
pub(crate) mod openapi;

use serde_json::{Map, Value, json};

/// `$ref` prefixes: in service descriptions, and in the OpenAPI document.
pub(crate) const DEFS_PREFIX: &str = "#/$defs/";
pub(crate) const COMPONENTS_PREFIX: &str = "#/components/schemas/";
/// The keyword that lists the other names under which a struct accepts its fields.
pub(crate) const ALIASES_KEYWORD: &str = "x-aliases";
/// The keyword that lists the optional fields that a struct always serializes.
const ALWAYS_SERIALIZED_KEYWORD: &str = "x-serialized";

type Keywords = Map<String, Value>;

/// The name of the definition to which a schema refers.
pub(crate) fn ref_name(schema: &Value) -> Option<&str> {
    schema.get("$ref")?.as_str()?.strip_prefix(DEFS_PREFIX)
}

/// Calls `visit` with each direct subschema and the keyword that holds it. A property that is named
/// like a keyword is not mistaken for one, nor is an example for a schema.
fn for_each_subschema(schema: &mut Value, visit: &mut dyn FnMut(&str, &mut Value)) {
    for (keyword, value) in schema.as_object_mut().into_iter().flatten() {
        match (keyword.as_str(), value) {
            ("anyOf" | "oneOf" | "allOf" | "prefixItems", Value::Array(children)) => {
                children.iter_mut().for_each(|subschema| visit(keyword, subschema));
            }
            ("properties" | "patternProperties" | "$defs", Value::Object(children)) => {
                children.values_mut().for_each(|subschema| visit(keyword, subschema));
            }
            (
                "items"
                | "additionalProperties"
                | "unevaluatedProperties"
                | "propertyNames"
                | "contains"
                | "not"
                | "if"
                | "then"
                | "else",
                subschema,
            ) => visit(keyword, subschema),
            _ => {}
        }
    }
}

fn has_type(keywords: &Keywords, json_type: &str) -> bool {
    keywords.get("type").is_some_and(|existing| existing == json_type)
}

fn append_description(keywords: &mut Keywords, text: &str) {
    let existing = keywords.get("description").and_then(Value::as_str).unwrap_or_default();
    keywords.insert("description".to_owned(), format!("{existing}\n\n{text}").trim_start().into());
}

/// Gives each array `items`, which many consumers require. For a tuple, that is the union of its
/// elements.
fn add_items(keywords: &mut Keywords) {
    if !has_type(keywords, "array") || keywords.contains_key("items") {
        return;
    }

    let elements = keywords.get("prefixItems").and_then(Value::as_array);
    let is_fixed_length =
        |children: &&Vec<Value>| keywords.get("maxItems") == Some(&children.len().into());
    // Copies of nested tuples would double the size at each level.
    let is_flat = |children: &&Vec<Value>| !children.iter().any(has_tuple);
    let mut distinct = Vec::new();
    for element in elements.filter(is_fixed_length).filter(is_flat).into_iter().flatten().take(128)
    {
        if !distinct.contains(&element) {
            distinct.push(element);
        }
    }

    let items = match distinct.as_slice() {
        [] => json!({}),
        [only] => (*only).clone(),
        _ => json!({ "anyOf": distinct }),
    };
    keywords.insert("items".to_owned(), items);
}

fn has_tuple(schema: &Value) -> bool {
    match schema {
        Value::Array(children) => children.iter().any(has_tuple),
        Value::Object(children) => {
            children.contains_key("prefixItems") || children.values().any(has_tuple)
        }
        _ => false,
    }
}
