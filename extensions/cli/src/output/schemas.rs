//! Renders the JSON schemas of a service in a TypeScript-like notation.
//!
//! The schemas come from another node, so they may have any shape and their strings are escaped.

use std::collections::BTreeSet;

use nebula::extend::util::text::Safe;
use nebula::nodes::{SchemaDefinitions, ServiceDescription};
use serde_json::Value;

/// A longer definition is printed with one line per field or variant.
const MAX_LINE_WIDTH: usize = 100;
/// Deeper levels are omitted.
const MAX_DEPTH: usize = 16;

/// The lines printed after the methods: the type definitions, and notes on what is unknown about
/// them.
pub(crate) fn lines(service: &ServiceDescription) -> Vec<String> {
    let definitions = &service.definitions;
    let mut lines = Vec::new();
    for (name, schema) in
        definitions.iter().filter(|(name, _)| !is_variant_wrapper(definitions, name))
    {
        let line = format!("  {} = {}", Safe(name), render(definitions, schema, 0));
        if line.chars().count() <= MAX_LINE_WIDTH {
            lines.push(line);
        } else if let Some(variants) = variants(definitions, schema, 0) {
            lines.push(format!("  {} =", Safe(name)));
            lines.extend(variants.iter().map(|variant| format!("    | {variant}")));
        } else if schema["properties"].is_object() {
            lines.push(format!("  {} = {{", Safe(name)));
            lines
                .extend(fields(definitions, schema, 0).iter().map(|field| format!("    {field},")));
            lines.push("  }".to_owned());
        } else {
            lines.push(line);
        }
    }

    if !lines.is_empty() {
        lines.insert(0, "\nTypes in JSON".to_owned());
    }
    let schemas =
        service.methods.iter().filter_map(|method| Some((&method.name, method.schemas.as_ref()?)));
    let gaps = schemas.flat_map(|(name, schemas)| schemas.gaps.iter().map(move |gap| (name, gap)));
    let gaps: BTreeSet<_> =
        gaps.map(|(name, gap)| format!("  {}: {}", Safe(name), Safe(gap))).collect();
    lines.extend((!gaps.is_empty()).then(|| "\nNot described".to_owned()));
    lines.extend(gaps);
    lines
}

/// Whether a definition is only the externally tagged wrapper of an enum variant. Such a wrapper is
/// inlined into its enum.
fn is_variant_wrapper(definitions: &SchemaDefinitions, name: &str) -> bool {
    let schema = definitions.get(name).unwrap_or(&Value::Null);
    name.trim_end_matches(|c: char| c.is_ascii_digit()).ends_with("Variant")
        && schema["additionalProperties"] == false
        && schema["properties"].as_object().is_some_and(|fields| fields.len() == 1)
}

fn render(definitions: &SchemaDefinitions, schema: &Value, depth: usize) -> String {
    if depth > MAX_DEPTH {
        return "…".to_owned();
    }

    let render_nested = |schema| render(definitions, schema, depth + 1);
    if let Some(name) = schema["$ref"].as_str().and_then(|target| target.rsplit('/').next()) {
        // Inline only within the enum, so that mutually recursive wrappers are not expanded
        // repeatedly.
        return match definitions
            .get(name)
            .filter(|_| depth <= 1 && is_variant_wrapper(definitions, name))
        {
            Some(wrapper) => render_nested(wrapper),
            None => Safe(name).to_string(),
        };
    }
    if let Some(variants) = variants(definitions, schema, depth) {
        return variants.join(" | ");
    }
    if let Some(tag) = schema.get("const") {
        return literal(tag);
    }

    match (schema["type"].as_str(), schema["format"].as_str()) {
        (Some("object"), _) => format!("{{ {} }}", fields(definitions, schema, depth).join(", ")),
        (Some("array"), _) => match (schema["prefixItems"].as_array(), schema["maxItems"].as_u64())
        {
            (Some(items), _) => {
                format!("[{}]", Vec::from_iter(items.iter().map(render_nested)).join(", "))
            }
            (None, Some(length)) => format!("[{}; {length}]", render_nested(&schema["items"])),
            (None, None) => format!("list<{}>", render_nested(&schema["items"])),
        },
        (_, Some(name)) | (Some(name), _) => Safe(name).to_string(),
        (None, None) if schema.get("not").is_some() => "never".to_owned(),
        (None, None) => "any".to_owned(),
    }
}

fn variants(definitions: &SchemaDefinitions, schema: &Value, depth: usize) -> Option<Vec<String>> {
    if let Some(values) = schema["enum"].as_array() {
        return Some(values.iter().map(literal).collect());
    }
    let variants = schema["oneOf"].as_array().or(schema["anyOf"].as_array())?;
    Some(variants.iter().map(|variant| render(definitions, variant, depth + 1)).collect())
}

/// The required fields in their listed order, then the optional fields.
fn fields(definitions: &SchemaDefinitions, schema: &Value, depth: usize) -> Vec<String> {
    let required = schema["required"].as_array().map_or(&[][..], Vec::as_slice);
    let mut fields = Vec::new();
    for (name, field) in schema["properties"].as_object().into_iter().flatten() {
        let position = required.iter().position(|required| required == name);
        let mark = if position.is_some() { "" } else { "?" };
        let text = format!("{}{mark}: {}", Safe(name), render(definitions, field, depth + 1));
        fields.push((position.unwrap_or(usize::MAX), text));
    }
    fields.sort_by_key(|(position, _)| *position);
    let rest = Some(&schema["additionalProperties"]).filter(|rest| rest.is_object());
    let rest = rest.map(|rest| format!("[key]: {}", render(definitions, rest, depth + 1)));
    fields.into_iter().map(|(_, text)| text).chain(rest).collect()
}

fn literal(value: &Value) -> String {
    crate::output::escaped(&value.to_string())
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use serde::{Deserialize, Serialize};
    use serde_json::json;

    use super::*;

    fn service(definitions: impl Serialize) -> ServiceDescription {
        let schemas = json!({
            "arguments": {}, "returns": {}, "error": null, "statuses": null, "gaps": ["Sku: \u{1b}[2J"],
        });
        let method = json!({
            "name": "place", "docs": "", "arguments": [], "returns": "()", "error": null,
            "idempotent": false, "timeout": { "secs": 5, "nanos": 0 }, "takes_stream": false,
            "returns_stream": false, "schemas": schemas,
        });
        let service = json!({
            "name": "Orders", "version": "", "docs": "", "methods": [method], "definitions": definitions,
        });
        serde_json::from_value(service).unwrap()
    }

    #[test]
    fn types_are_written_with_their_fields_variants_and_gaps() {
        #[derive(Deserialize, Serialize)]
        struct Order {
            payment: Payment,
            note: Option<String>,
            counts: BTreeMap<String, u16>,
            lines: Vec<(String, f64)>,
        }
        #[derive(Deserialize, Serialize)]
        enum Payment {
            Cash,
            Card { number: String },
        }
        let mut definitions = SchemaDefinitions::default();
        definitions.add(nebula::codec::json_schema::<Order>());
        let expected = r#"
Types in JSON
  Order = {
    payment: Payment,
    counts: { [key]: uint16 },
    lines: list<[string, double]>,
    note?: string | null,
  }
  Payment = "Cash" | { Card: PaymentCard }
  PaymentCard = { number: string }

Not described
  place: Sku: \u{1b}[2J"#;
        assert_eq!(lines(&service(definitions)).join("\n"), expected);
    }

    #[test]
    fn malformed_schemas_render_bounded_and_escaped() {
        let itself = json!({ "$ref": "#/$defs/AVariant" });
        let definitions = json!({
            "\u{1b}": { "anyOf": [itself, 7, { "const": "\u{1b}" }, { "type": "\u{1b}" }] },
            "AVariant": { "type": "object", "additionalProperties": false, "properties": { "\u{1b}": itself } },
            "B": [],
        });
        let text = lines(&service(definitions)).join("\n");
        assert!(text.len() < 300 && !text.contains('\u{1b}'), "{text}");
    }
}
