//! The schemas of MCP tools.
//!
//! Hosts pass an input schema on to model APIs, which reject all tools if one has a form that they
//! do not know. Clients validate a result against the output schema, and throw after the method has
//! run, so that schema claims less than the node does.

use std::collections::BTreeSet;

use serde_json::{Value, json};

use super::{
    ALIASES_KEYWORD, ALWAYS_SERIALIZED_KEYWORD, Keywords, add_items, append_description,
    for_each_subschema, has_type, ref_name,
};

/// The largest integer that JavaScript passes on unchanged.
const MAX_SAFE_INTEGER: f64 = 9_007_199_254_740_991.0;
/// The formats that the validators of the official clients know.
const FORMATS: [&str; 10] =
    ["date", "date-time", "duration", "email", "hostname", "ipv4", "ipv6", "time", "uri", "uuid"];
/// The number of bytes of definitions that are inlined into one schema, and the depth up to which
/// they are. The rest stays in `$defs`, because shared definitions can grow exponentially.
const MAX_INLINED_BYTES: usize = 256 << 10;
const MAX_INLINED_DEPTH: usize = 32;

/// Converts the schema of a tool's arguments, which has its definitions in `$defs`.
pub(crate) fn input(schema: Value) -> Value {
    convert(schema, &adapt_input)
}

/// Converts the schema of a tool's result, which has its definitions in `$defs`.
pub(crate) fn output(schema: Value) -> Value {
    convert(schema, &adapt_output)
}

fn convert(schema: Value, adapt: &dyn Fn(&mut Keywords)) -> Value {
    fn visit(schema: &mut Value, adapt: &dyn Fn(&mut Keywords)) {
        for_each_subschema(schema, &mut |_, subschema| visit(subschema, adapt));
        if let Value::Object(keywords) = schema {
            adapt_common(keywords);
            adapt(keywords);
        }
    }
    let mut schema = inline(schema);
    visit(&mut schema, adapt);
    schema
}

fn adapt_common(keywords: &mut Keywords) {
    keywords.retain(|keyword, value| match keyword.as_str() {
        "minimum" | "maximum" | "exclusiveMinimum" | "exclusiveMaximum" => {
            value.as_f64().is_some_and(|bound| bound.abs() <= MAX_SAFE_INTEGER)
        }
        keyword => ![ALIASES_KEYWORD, ALWAYS_SERIALIZED_KEYWORD].contains(&keyword),
    });

    let is_unknown = |format: &Value| !FORMATS.iter().any(|known| format == known);
    if keywords.get("format").is_some_and(is_unknown)
        && let Some(Value::String(format)) = keywords.remove("format")
        && has_type(keywords, "string")
    {
        append_description(keywords, &format!("Format: {format}"));
    }
    add_items(keywords);
}

fn adapt_input(keywords: &mut Keywords) {
    if let Some(Value::Object(fields)) = keywords.get_mut("properties") {
        fields.retain(|_, field| field.get("readOnly") != Some(&Value::Bool(true)));
    }

    // Some hosts drop `format` before the model sees the schema.
    let example = match keywords.get("format").and_then(Value::as_str) {
        Some("date") => Some("2020-01-31"),
        Some("date-time") => Some("2020-01-31T13:45:30Z"),
        _ => None,
    };
    if let Some(example) = example {
        keywords.entry("examples").or_insert_with(|| json!([example]));
    }

    // Some hosts send an argument without a `type` as a string.
    let variants = keywords.get("oneOf").or(keywords.get("anyOf")).and_then(Value::as_array);
    let mut json_types = variants.into_iter().flatten().map(|variant| variant.get("type"));
    if let Some(Some(json_type)) = json_types.next()
        && json_types.all(|other| other == Some(json_type))
        && json_type != "array"
    {
        let json_type = json_type.clone();
        keywords.entry("type").or_insert(json_type);
    }
}

/// Opens each enum. A type can serialize variants that it does not deserialize, and during a rolling
/// upgrade a result can come from a newer node than the schema.
fn adapt_output(keywords: &mut Keywords) {
    // The crate `url` writes characters that validators reject.
    keywords.retain(|keyword, value| keyword != "format" || value != "uri");
    // A schema for keys would have to be open too.
    keywords.remove("propertyNames");
    if keywords.contains_key("anyOf") {
        return;
    }

    let mut variants = match keywords.remove("oneOf") {
        Some(Value::Array(alternatives)) => alternatives,
        _ if has_type(keywords, "string") && keywords.contains_key("enum") => {
            vec![json!({ "type": keywords.remove("type"), "enum": keywords.remove("enum") })]
        }
        _ => return,
    };

    let other = json!({ "type": ["string", "object"], "description": "Another variant" });
    // The unit variants of a union have been opened already.
    for variant in &mut variants {
        if let Some(Value::Array(alternatives)) = variant.get("anyOf")
            && let [unit_variants, last] = alternatives.as_slice()
            && *last == other
        {
            *variant = unit_variants.clone();
        }
    }
    variants.push(other);
    keywords.insert("anyOf".to_owned(), variants.into());
}

/// Replaces references by their definitions. Only recursive definitions remain in `$defs`.
fn inline(mut schema: Value) -> Value {
    let Some(Value::Object(definitions)) =
        schema.as_object_mut().and_then(|root| root.remove("$defs"))
    else {
        return schema;
    };

    let mut inliner = Inliner {
        definitions: &definitions,
        stack: Vec::new(),
        not_inlined: BTreeSet::new(),
        pending: Vec::new(),
        budget: MAX_INLINED_BYTES,
    };
    inliner.expand(&mut schema, 0);

    let mut remaining_definitions = Keywords::new();
    while let Some((name, definition)) = inliner.pending.pop() {
        let mut definition = definition.clone();
        inliner.expand(&mut definition, 0);
        remaining_definitions.insert(name.clone(), definition);
    }
    if let Some(keywords) = schema.as_object_mut().filter(|_| !remaining_definitions.is_empty()) {
        keywords.insert("$defs".to_owned(), remaining_definitions.into());
    }
    schema
}

struct Inliner<'d> {
    definitions: &'d Keywords,
    /// The definitions that are being inlined.
    stack: Vec<&'d String>,
    /// The definitions that stay in `$defs`, and those of them that are not expanded yet.
    not_inlined: BTreeSet<&'d String>,
    pending: Vec<(&'d String, &'d Value)>,
    /// In bytes.
    budget: usize,
}

impl Inliner<'_> {
    fn expand(&mut self, schema: &mut Value, depth: usize) {
        for_each_subschema(schema, &mut |_, subschema| self.expand(subschema, depth + 1));
        let definitions = self.definitions;
        let found = ref_name(schema).and_then(|name| definitions.get_key_value(name));
        let (Some((name, definition)), Value::Object(keywords)) = (found, schema) else { return };

        if self.budget > 0
            && depth < MAX_INLINED_DEPTH
            && !self.not_inlined.contains(name)
            && !self.stack.contains(&name)
            // Both would have `properties` or a union, which cannot be merged.
            && !["properties", "oneOf", "anyOf"].iter().any(|keyword| keywords.contains_key(*keyword))
        {
            self.budget = self.budget.saturating_sub(definition.to_string().len());
            let mut inlined = definition.clone();
            self.stack.push(name);
            self.expand(&mut inlined, depth + 1);
            self.stack.pop();
            if let (false, Value::Object(inlined)) = (self.not_inlined.contains(name), inlined) {
                return merge(keywords, inlined);
            }
        }

        if self.not_inlined.insert(name) {
            self.pending.push((name, definition));
        }
        if let Some(json_type) = definition.get("type").filter(|json_type| *json_type == "object") {
            keywords.entry("type").or_insert_with(|| json_type.clone());
        }
    }
}

/// Replaces the reference in `keywords` by its definition. The keywords beside the reference win,
/// and their description comes first.
fn merge(keywords: &mut Keywords, definition: Keywords) {
    keywords.remove("$ref");
    for (keyword, value) in definition {
        match value {
            Value::String(text) if keyword == "description" => append_description(keywords, &text),
            value => drop(keywords.entry(keyword).or_insert(value)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn reference(name: impl std::fmt::Display) -> Value {
        json!({ "$ref": format!("#/$defs/{name}") })
    }

    #[test]
    fn only_recursive_definitions_stay_references() {
        let object = |fields: Value| json!({ "type": "object", "properties": fields });
        let schema = input(json!({
            "properties": { "tree": reference("Tree"), "leaf": reference("Leaf") },
            "$defs": {
                "Tree": object(json!({ "next": reference("Tree"), "leaf": reference("Leaf") })),
                "Leaf": { "type": "boolean" },
            },
        }));
        let tree = json!({ "$ref": "#/$defs/Tree", "type": "object" });
        let fields = json!({ "next": tree, "leaf": { "type": "boolean" } });
        assert_eq!(schema["properties"], json!({ "tree": tree, "leaf": { "type": "boolean" } }));
        assert_eq!(schema["$defs"], json!({ "Tree": object(fields) }));
    }

    #[test]
    fn inlining_is_bounded_when_definitions_double_at_each_level() {
        let level = |at: usize| {
            let fields = json!({ "a": reference(at + 1), "b": reference(at + 1) });
            (at.to_string(), json!({ "type": "object", "properties": fields }))
        };
        for levels in [14, 5000] {
            let all = Keywords::from_iter((0..levels).map(level));
            let schema = input(json!({ "items": reference(0), "$defs": all }));
            assert!(schema.to_string().len() < 4 * MAX_INLINED_BYTES + 200 * levels);
        }
    }

    #[test]
    fn fields_that_are_named_like_keywords_are_kept() {
        let fields = json!({ "format": {}, "maximum": {}, "$ref": {}, "enum": {}, "oneOf": {} });
        let schema =
            json!({ "type": "object", "properties": fields, "examples": [{ "format": 1 }] });
        assert_eq!((input(schema.clone()), output(schema.clone())), (schema.clone(), schema));
    }
}
