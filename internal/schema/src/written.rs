//! Learns from a type's serialized samples which fields it adds, and which optional fields it always
//! writes.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::{Map, Value, json};

use crate::check::{Check, MAX_DEPTH, is_of_kind};
use crate::definitions::{SERIALIZED, SchemaDefinitions, gap, is_gap, referred};
use crate::wanted::pascal_case;

/// What the samples show of one struct.
struct Seen {
    /// The fields that all of them have.
    always: BTreeSet<String>,
    /// The schemas of the fields that the struct does not deserialize.
    added: Map<String, Value>,
}

/// Adds the fields that are only serialized, as `readOnly`. With `lists_serialized`, also sets
/// [`SERIALIZED`].
pub(super) fn add_written_fields(
    schema: &Value,
    definitions: &mut SchemaDefinitions,
    values: &[Value],
    lists_serialized: bool,
) {
    let mut walk = Walk { definitions, seen: BTreeMap::new() };
    values.iter().for_each(|value| walk.visit(schema, value, 0));
    for (name, Seen { always, added }) in walk.seen {
        let Some(definition) = definitions.0.get_mut(&name) else { continue };
        if lists_serialized {
            list_serialized(definition, &|field| always.contains(field));
        }
        if let Some(Value::Object(properties)) = definition.get_mut("properties") {
            properties.extend(added);
        }
    }
}

/// Sets [`SERIALIZED`] to the optional fields that are always written and cannot be `null`.
pub(super) fn list_serialized(definition: &mut Value, is_written: &dyn Fn(&str) -> bool) {
    let has = |list: Option<&Value>, item: Value| {
        list.and_then(Value::as_array).is_some_and(|all| all.contains(&item))
    };
    let fields = definition.get("properties").and_then(Value::as_object).into_iter().flatten();
    let fields = fields.filter(|(name, schema)| {
        is_written(name)
            && !has(definition.get("required"), json!(name))
            && !has(schema.get("anyOf"), json!({ "type": "null" }))
    });
    let names: Vec<_> = fields.map(|(name, _)| json!(name)).collect();
    if let Some(keywords) = definition.as_object_mut().filter(|_| !names.is_empty()) {
        keywords.insert(SERIALIZED.to_owned(), names.into());
    }
}

struct Walk<'d> {
    definitions: &'d SchemaDefinitions,
    seen: BTreeMap<String, Seen>,
}

impl Walk<'_> {
    fn visit(&mut self, schema: &Value, value: &Value, depth: usize) {
        if depth > MAX_DEPTH || !(value.is_object() || value.is_array()) {
            return;
        }
        if let Some(name) = referred(schema)
            && let Some(definition) = self.definitions.get(name)
        {
            self.record(name, definition, value);
            return self.visit(definition, value, depth + 1);
        }
        if let Some(Value::Array(variants)) = schema.get("oneOf").or(schema.get("anyOf")) {
            let fits = |variant: &&Value| Check::fits(self.definitions, variant, value);
            let fitting: Vec<_> = variants.iter().filter(fits).collect();
            for variant in &fitting {
                match (fitting.len(), referred(variant)) {
                    (1, _) => self.visit(variant, value, depth + 1),
                    // Following every variant of a recursive enum would take exponential time.
                    (_, Some(name)) => self.forget(name),
                    (_, None) => {}
                }
            }
        }
        for (at, item) in value.as_array().into_iter().flatten().enumerate() {
            let own = schema.get("prefixItems").and_then(|all| all.get(at));
            if let Some(schema) = own.or(schema.get("items")) {
                self.visit(schema, item, depth + 1);
            }
        }
        for (name, field) in value.as_object().into_iter().flatten() {
            let own = schema.get("properties").and_then(|all| all.get(name));
            if let Some(schema) = own.or(schema.get("additionalProperties")) {
                self.visit(schema, field, depth + 1);
            }
        }
    }

    fn forget(&mut self, name: &str) {
        self.entry(name, &Map::new()).always.clear();
    }

    fn entry(&mut self, name: &str, fields: &Map<String, Value>) -> &mut Seen {
        let first = || Seen { always: fields.keys().cloned().collect(), added: Map::new() };
        self.seen.entry(name.to_owned()).or_insert_with(first)
    }

    fn record(&mut self, name: &str, definition: &Value, value: &Value) {
        let (Some(known), Some(fields)) = (definition.get("properties"), value.as_object()) else {
            return;
        };
        let seen = self.entry(name, fields);
        seen.always.retain(|field| fields.contains_key(field));
        let is_open = definition.get("additionalProperties").is_none() && !is_gap(definition);
        if !is_open || !is_of_kind(definition, value) {
            return;
        }
        for (field, value) in fields.iter().filter(|(field, _)| known.get(field).is_none()) {
            let is_tag = value.as_str().map(pascal_case).as_deref() == name.split('#').next();
            let mut schema = if is_tag {
                json!({ "type": "string", "const": value })
            } else {
                gap(&format!("the type of `{field}`, which is not deserialized"))
            };
            schema.as_object_mut().map(|it| it.insert("readOnly".to_owned(), true.into()));
            seen.added.insert(field.clone(), schema);
        }
    }
}
