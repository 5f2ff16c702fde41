//! Learns from a type's serialized samples which fields it adds, and which optional fields it always
//! writes.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::{Map, Value, json};

use crate::check::{MAX_DEPTH, Validator, matches_kind};
use crate::definitions::{
    ALWAYS_SERIALIZED_KEYWORD, SchemaDefinitions, is_incomplete, referenced_name, unknown_schema,
};
use crate::probe::expected_type::pascal_case;

/// What the samples show of one struct.
struct ObservedFields {
    /// The fields that every sample has.
    always_present: BTreeSet<String>,
    /// The schemas of the fields that the struct does not deserialize.
    serialize_only: Map<String, Value>,
}

/// Adds the fields that are only serialized, as `readOnly`. With `annotates_always_serialized`, also sets
/// [`ALWAYS_SERIALIZED_KEYWORD`].
pub(super) fn add_serialized_fields(
    schema: &Value,
    definitions: &mut SchemaDefinitions,
    values: &[Value],
    annotates_always_serialized: bool,
) {
    let mut collector = FieldCollector { definitions, seen: BTreeMap::new() };
    values.iter().for_each(|value| collector.visit(schema, value, 0));
    for (name, ObservedFields { always_present, serialize_only }) in collector.seen {
        let Some(definition) = definitions.0.get_mut(&name) else { continue };
        if annotates_always_serialized {
            annotate_always_serialized(definition, &|field| always_present.contains(field));
        }
        if let Some(Value::Object(properties)) = definition.get_mut("properties") {
            properties.extend(serialize_only);
        }
    }
}

/// Sets [`ALWAYS_SERIALIZED_KEYWORD`] to the optional fields that are always written and cannot be `null`.
pub(super) fn annotate_always_serialized(
    definition: &mut Value,
    is_always_serialized: &dyn Fn(&str) -> bool,
) {
    let has = |list: Option<&Value>, item: Value| {
        list.and_then(Value::as_array).is_some_and(|items| items.contains(&item))
    };
    let fields = definition.get("properties").and_then(Value::as_object).into_iter().flatten();
    let fields = fields.filter(|(name, schema)| {
        is_always_serialized(name)
            && !has(definition.get("required"), json!(name))
            && !has(schema.get("anyOf"), json!({ "type": "null" }))
    });
    let names: Vec<_> = fields.map(|(name, _)| json!(name)).collect();
    if let Some(keywords) = definition.as_object_mut().filter(|_| !names.is_empty()) {
        keywords.insert(ALWAYS_SERIALIZED_KEYWORD.to_owned(), names.into());
    }
}

struct FieldCollector<'d> {
    definitions: &'d SchemaDefinitions,
    seen: BTreeMap<String, ObservedFields>,
}

impl FieldCollector<'_> {
    fn visit(&mut self, schema: &Value, value: &Value, depth: usize) {
        if depth > MAX_DEPTH || !(value.is_object() || value.is_array()) {
            return;
        }
        if let Some(name) = referenced_name(schema)
            && let Some(definition) = self.definitions.get(name)
        {
            self.record(name, definition, value);
            return self.visit(definition, value, depth + 1);
        }
        if let Some(Value::Array(variants)) = schema.get("oneOf").or(schema.get("anyOf")) {
            let is_valid = |variant: &&Value| Validator::is_valid(self.definitions, variant, value);
            let matching: Vec<_> = variants.iter().filter(is_valid).collect();
            for variant in &matching {
                match (matching.len(), referenced_name(variant)) {
                    (1, _) => self.visit(variant, value, depth + 1),
                    // Following every variant of a recursive enum would take exponential time.
                    (_, Some(name)) => self.clear_always_present(name),
                    (_, None) => {}
                }
            }
        }
        for (index, item) in value.as_array().into_iter().flatten().enumerate() {
            let subschema = schema.get("prefixItems").and_then(|items| items.get(index));
            if let Some(schema) = subschema.or(schema.get("items")) {
                self.visit(schema, item, depth + 1);
            }
        }
        for (name, field) in value.as_object().into_iter().flatten() {
            let subschema = schema.get("properties").and_then(|items| items.get(name));
            if let Some(schema) = subschema.or(schema.get("additionalProperties")) {
                self.visit(schema, field, depth + 1);
            }
        }
    }

    fn clear_always_present(&mut self, name: &str) {
        self.entry(name, &Map::new()).always_present.clear();
    }

    fn entry(&mut self, name: &str, fields: &Map<String, Value>) -> &mut ObservedFields {
        let first = || ObservedFields {
            always_present: fields.keys().cloned().collect(),
            serialize_only: Map::new(),
        };
        self.seen.entry(name.to_owned()).or_insert_with(first)
    }

    fn record(&mut self, name: &str, definition: &Value, value: &Value) {
        let (Some(properties), Some(fields)) = (definition.get("properties"), value.as_object())
        else {
            return;
        };
        let seen = self.entry(name, fields);
        seen.always_present.retain(|field| fields.contains_key(field));
        let is_open =
            definition.get("additionalProperties").is_none() && !is_incomplete(definition);
        if !is_open || !matches_kind(definition, value) {
            return;
        }
        for (field, value) in fields.iter().filter(|(field, _)| properties.get(field).is_none()) {
            let is_tag = value.as_str().map(pascal_case).as_deref() == name.split('#').next();
            let mut schema = if is_tag {
                json!({ "type": "string", "const": value })
            } else {
                unknown_schema(&format!("the type of `{field}`, which is not deserialized"))
            };
            schema
                .as_object_mut()
                .map(|keywords| keywords.insert("readOnly".to_owned(), true.into()));
            seen.serialize_only.insert(field.clone(), schema);
        }
    }
}
