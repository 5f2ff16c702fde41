//! The schemas of the OpenAPI document, in forms that client generators turn into working code.

use serde_json::{Map, Value, json};

use super::{
    ALIASES_KEYWORD, ALWAYS_SERIALIZED_KEYWORD, COMPONENTS_PREFIX, Keywords, add_items,
    append_description, for_each_subschema, has_type, ref_name,
};

/// The number of constant fields that are tried as the tag of an enum.
const MAX_DISCRIMINATOR_CANDIDATES: usize = 4;

/// Converts the schemas of the operations in `paths`, and the named `schemas`.
pub(crate) fn adapt(paths: &mut Map<String, Value>, schemas: &mut Map<String, Value>) {
    for operation in paths.values_mut().flat_map(values_of) {
        let Value::Object(operation) = operation else { continue };
        for (field, value) in operation {
            let bodies = match field.as_str() {
                "requestBody" => vec![value],
                "responses" => values_of(value).collect(),
                _ => continue,
            };
            let contents = bodies.into_iter().filter_map(|body| body.get_mut("content"));
            let schemas = contents.flat_map(values_of).filter_map(|media| media.get_mut("schema"));
            schemas.for_each(|schema| convert(schema, "schema"));
        }
    }

    let unions = schemas
        .iter()
        .filter_map(|(name, union)| Some((name.clone(), discriminator(union, schemas)?)));
    for (name, discriminator) in Vec::from_iter(unions) {
        if let Some(Value::Object(union)) = schemas.get_mut(&name) {
            union.insert("discriminator".to_owned(), discriminator);
        }
    }
    schemas.values_mut().for_each(|schema| convert(schema, "schema"));
}

/// Names the tag of a tagged enum. Some generators ignore `const`, and could not tell two variants
/// with the same fields apart.
fn discriminator(union: &Value, schemas: &Map<String, Value>) -> Option<Value> {
    let names: Vec<_> =
        union.get("oneOf")?.as_array()?.iter().map(ref_name).collect::<Option<_>>()?;
    let fields = |name: &str| schemas.get(name)?.get("properties")?.as_object();
    let tags = fields(names.first()?)?.iter().filter(|(_, field)| field.get("const").is_some());
    tags.take(MAX_DISCRIMINATOR_CANDIDATES).find_map(|(tag, _)| {
        let entry = |name: &&str| {
            let value = fields(name)?.get(tag)?.get("const")?.as_str()?;
            Some((value.to_owned(), format!("{COMPONENTS_PREFIX}{name}").into()))
        };
        let mapping: Map<_, _> = names.iter().map(entry).collect::<Option<_>>()?;
        (mapping.len() == names.len()).then(|| json!({ "propertyName": tag, "mapping": mapping }))
    })
}

fn values_of(object: &mut Value) -> impl Iterator<Item = &mut Value> {
    object.as_object_mut().into_iter().flat_map(Map::values_mut)
}

/// `parent` is the keyword that holds the schema.
fn convert(schema: &mut Value, parent: &str) {
    for_each_subschema(schema, &mut |keyword, subschema| convert(subschema, keyword));
    let Value::Object(keywords) = schema else { return };

    keywords.remove(ALIASES_KEYWORD);
    require_serialized(keywords);
    if has_type(keywords, "integer") {
        set_integer_format(keywords);
    } else if has_type(keywords, "null") && !matches!(parent, "anyOf" | "oneOf") {
        // Generators know `null` only as an alternative to another type.
        keywords.insert("type".to_owned(), json!(["string", "null"]));
        keywords.insert("enum".to_owned(), json!([null]));
        append_description(keywords, "Always `null`");
    }
    add_items(keywords);
}

/// Requires the fields with a default of a struct that only responses contain.
fn require_serialized(keywords: &mut Keywords) {
    if let Some(Value::Array(serialized)) = keywords.remove(ALWAYS_SERIALIZED_KEYWORD)
        && let Value::Array(required) = keywords.entry("required").or_insert_with(|| json!([]))
    {
        required.extend(serialized);
    }
}

/// OpenAPI defines only `int32` and `int64`. Generators take any other format, or none, for 32 bits.
fn set_integer_format(keywords: &mut Keywords) {
    let declared = keywords.get("format").and_then(Value::as_str).unwrap_or_default();
    let fits_int32 = ["int8", "uint8", "int16", "uint16", "int32"].contains(&declared);
    if declared.ends_with("128") {
        append_description(keywords, "Has 128 bits, so it can exceed `int64`");
    }
    keywords.insert("format".to_owned(), if fits_int32 { "int32" } else { "int64" }.into());
}
