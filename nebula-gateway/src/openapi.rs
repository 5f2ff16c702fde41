//! The OpenAPI document of what is exposed.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use axum::extract::{OriginalUri, State};
use axum::response::Response;
use nebula::nodes::MethodDescription;
use serde_json::{Map, Value, json};

use crate::call::DescriptionCache;
use crate::response::json_response;

/// What is exposed, and what the cluster says about it.
pub(crate) struct OpenApiDocument {
    pub(crate) title: String,
    pub(crate) methods: BTreeMap<String, BTreeSet<String>>,
    pub(crate) events: BTreeSet<String>,
    pub(crate) descriptions: Arc<DescriptionCache>,
}

pub(crate) async fn handle(
    State(document): State<Arc<OpenApiDocument>>,
    OriginalUri(uri): OriginalUri,
) -> Response {
    // The router may be nested in another one.
    let base = uri.path().strip_suffix("/openapi.json").filter(|base| !base.is_empty());
    let (mut paths, mut tags) = (Map::new(), Vec::new());
    for (service, methods) in &document.methods {
        let description = document.descriptions.get(service).await;
        let docs = description.as_ref().map_or("", |description| &description.docs);
        tags.push(json!({ "name": service, "description": docs }));
        for name in methods {
            let known = description.iter().flat_map(|description| &description.methods);
            let method = known.into_iter().find(|method| method.name == *name);
            let mut operation = operation(service, name, method);
            if description.as_ref().is_some_and(|description| description.keyed) {
                operation["parameters"] = json!([{
                    "name": nebula::call::KEY_HEADER,
                    "in": "header",
                    "description": "The key of the object, unless the gateway chooses it",
                    "schema": { "type": "string" },
                }]);
            }
            paths.insert(path(service, name), json!({ "post": operation }));
        }
    }
    for name in &document.events {
        paths.insert(path("events", name), json!({ "get": events(name) }));
    }
    let value = json!({
        "openapi": "3.1.0",
        "info": { "title": document.title, "version": env!("CARGO_PKG_VERSION") },
        "servers": [{ "url": base.unwrap_or("/") }],
        "tags": tags,
        "paths": paths,
        "components": { "schemas": { "Status": status_schema() } },
    });
    json_response(200, value.to_string())
}

/// The operation of a method. Without a description, it takes and returns anything.
fn operation(service: &str, name: &str, method: Option<&MethodDescription>) -> Value {
    let arguments = method.map_or(&[][..], |method| &method.arguments);
    let properties = arguments.iter().map(|one| (one.name.clone(), schema_of(&one.ty)));
    let required = arguments.iter().filter(|one| !is_optional(&one.ty)).map(|one| &one.name);
    let body = match method {
        Some(_) => json!({
            "type": "object",
            "properties": properties.collect::<Map<_, _>>(),
            "required": required.collect::<Vec<_>>(),
        }),
        None => json!({}),
    };
    let returns = method.map_or_else(|| json!({}), |method| schema_of(value_type(&method.returns)));
    let kind = match method {
        Some(method) if method.returns_stream => "application/x-ndjson",
        _ => "application/json",
    };
    let docs = method.map_or("", |method| &method.docs);
    let summary = docs.lines().next().unwrap_or_default();
    let error = json!({ "schema": { "$ref": "#/components/schemas/Status" } });
    let failure =
        |text: &str| json!({ "description": text, "content": { "application/json": error } });
    json!({
        "operationId": format!("{service}.{name}"),
        "tags": [service],
        "summary": summary,
        "description": docs,
        "requestBody": {
            // Without a body, clients would not send its type, which is required.
            "required": true,
            "content": { "application/json": { "schema": body } },
        },
        "responses": {
            "200": { "description": "The result", "content": { kind: { "schema": returns } } },
            "422": failure("The method returned an error of its own"),
            "default": failure("The call failed"),
        },
    })
}

fn events(name: &str) -> Value {
    json!({
        "operationId": format!("events.{name}"),
        "tags": ["events"],
        "summary": format!("Follows the events `{name}`"),
        "parameters": [{
            "name": "key",
            "in": "query",
            "description": "Only events with this key",
            "schema": { "type": "string" },
        }],
        "responses": {
            "200": {
                "description": "Server-sent events, whose data is JSON",
                "content": { "text/event-stream": { "schema": { "type": "string" } } },
            },
        },
    })
}

fn status_schema() -> Value {
    json!({
        "type": "object",
        "properties": {
            "code": { "type": "string" },
            "http": { "type": "integer" },
            "message": { "type": "string" },
            "data": { "type": "object", "additionalProperties": { "type": "string" } },
            "reference": { "type": "string" },
            "error": { "description": "The error of the method" },
        },
        "required": ["code", "http", "message"],
    })
}

/// The path of a method or of events. Braces, which mean something in routes, are encoded.
pub(crate) fn path(group: &str, name: &str) -> String {
    format!("/{}/{}", encode(group), encode(name))
}

/// Encodes a name as a segment of a path.
fn encode(name: &str) -> String {
    let mut encoded = String::new();
    for byte in name.bytes() {
        match byte {
            // A segment of a route cannot begin with it.
            b':' if encoded.is_empty() => encoded.push_str("%3A"),
            b'a'..=b'z' | b'A'..=b'Z' | b'0'..=b'9' | b'-' | b'.' | b'_' | b'~' | b':' | b'@' => {
                encoded.push(byte.into());
            }
            _ => encoded.push_str(&format!("%{byte:02X}")),
        }
    }
    encoded
}

// Converts Rust types, as they are written, into JSON schemas.
//
// Only types of the standard library are known. Any other type is described by its name, and accepts every value: the
// service checks it.

/// How deep types are followed, so that a long name cannot overflow the stack.
const MAX_DEPTH: usize = 16;

/// The schema of a type such as `Option<Vec<u64>>`.
pub(crate) fn schema_of(ty: &str) -> Value {
    schema(ty.trim(), MAX_DEPTH)
}

/// Whether an argument of this type may be left out.
pub(crate) fn is_optional(ty: &str) -> bool {
    parse(ty).0 == "Option"
}

/// The type of what a method sends when it succeeds: `T` of `Result<T, E>` and of `impl Stream<Item = T>`.
pub(crate) fn value_type(returns: &str) -> &str {
    let item = |ty| match parse(ty) {
        ("Stream", arguments) => arguments.first()?.split_once('=').map(|(_, item)| item.trim()),
        _ => None,
    };
    let value = ok_type(returns);
    item(value).map_or(value, ok_type)
}

fn ok_type(ty: &str) -> &str {
    match parse(ty) {
        ("Result", arguments) => arguments.first().unwrap_or(&ty),
        _ => ty,
    }
}

fn schema(ty: &str, depth: usize) -> Value {
    let unknown = || json!({ "description": format!("`{ty}`") });
    let Some(depth) = depth.checked_sub(1) else { return unknown() };
    if let Some(inner) = ty.strip_prefix('(').and_then(|rest| rest.strip_suffix(')')) {
        return match &split(inner)[..] {
            [] => json!({ "type": "null" }),
            items => {
                let schemas: Vec<_> = items.iter().map(|item| schema(item, depth)).collect();
                let count = items.len();
                json!({ "type": "array", "prefixItems": schemas, "minItems": count, "maxItems": count })
            }
        };
    }
    let (name, arguments) = parse(ty);
    match (name, &arguments[..]) {
        ("bool", []) => json!({ "type": "boolean" }),
        // The format tells generators of clients that a `number` of JavaScript may be too small.
        ("u8" | "u16" | "u32" | "u64" | "u128" | "usize", []) => {
            json!({ "type": "integer", "format": format!("uint{}", bits(name)), "minimum": 0 })
        }
        ("i8" | "i16" | "i32" | "i64" | "i128" | "isize", []) => {
            json!({ "type": "integer", "format": format!("int{}", bits(name)) })
        }
        ("Bytes", []) => schema("Vec<u8>", depth),
        ("f32" | "f64", []) => json!({ "type": "number" }),
        ("String" | "str" | "char", []) => json!({ "type": "string" }),
        ("Box" | "Arc" | "Rc" | "Cow", [inner]) => schema(inner, depth),
        ("Option", [inner]) => json!({ "anyOf": [schema(inner, depth), { "type": "null" }] }),
        ("Vec" | "VecDeque" | "HashSet" | "BTreeSet", [item]) => {
            json!({ "type": "array", "items": schema(item, depth) })
        }
        ("HashMap" | "BTreeMap", [_, value]) => {
            json!({ "type": "object", "additionalProperties": schema(value, depth) })
        }
        _ => unknown(),
    }
}

/// The name of a type without its path, and its arguments.
fn parse(ty: &str) -> (&str, Vec<&str>) {
    let (path, arguments) = match ty.split_once('<') {
        Some((path, rest)) => (path, rest.rsplit_once('>').map_or("", |(within, _)| within)),
        None => (ty, ""),
    };
    let name = path.rsplit("::").next().unwrap_or(path).trim();
    (name.strip_prefix("impl ").unwrap_or(name), split(arguments))
}

/// The width of an integer type.
fn bits(name: &str) -> &str {
    if name.ends_with("size") { "64" } else { &name[1..] }
}

/// Splits a list of types at its commas, but not within other types.
fn split(list: &str) -> Vec<&str> {
    let (mut parts, mut level, mut start) = (Vec::new(), 0_usize, 0);
    for (at, c) in list.char_indices() {
        match c {
            '<' | '(' | '[' => level += 1,
            '>' | ')' | ']' => level = level.saturating_sub(1),
            ',' if level == 0 => {
                parts.push(list[start..at].trim());
                start = at + 1;
            }
            _ => {}
        }
    }
    parts.push(list[start..].trim());
    parts.retain(|part| !part.is_empty());
    parts
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn schema_follows_types_of_the_standard_library() {
        let integer = json!({ "type": "integer", "format": "uint64", "minimum": 0 });
        let text = json!({ "type": "string" });
        assert_eq!(schema_of("u64"), integer);
        assert_eq!(schema_of("()"), json!({ "type": "null" }));
        assert_eq!(
            schema_of("Option<std::collections::BTreeMap<String, Vec<u64>>>"),
            json!({ "anyOf": [
                { "type": "object", "additionalProperties": { "type": "array", "items": integer } },
                { "type": "null" },
            ] })
        );
        let pair = json!({ "type": "array", "prefixItems": [text, integer], "minItems": 2, "maxItems": 2 });
        assert_eq!(schema_of("(String, usize)"), pair);
        assert_eq!(schema_of("Vec<(String, u64)>"), json!({ "type": "array", "items": pair }));
    }

    #[test]
    fn argument_is_optional_however_its_option_is_written() {
        for ty in ["Option<u8>", "core::option::Option<Vec<u8>>", "::std::option::Option<a::B>"] {
            assert!(is_optional(ty), "{ty}");
        }
        for ty in ["Vec<Option<u8>>", "Options<u8>", "(Option<u8>, u8)", "my::NoOption<u8>"] {
            assert!(!is_optional(ty), "{ty}");
        }
    }

    #[test]
    fn value_type_is_found_within_results_and_streams() {
        for returns in [
            "Vec<i8>",
            "Result<Vec<i8>, Status>",
            "nebula::Result<Vec<i8>>",
            "impl Stream<Item = Vec<i8>>",
            "impl futures::Stream<Item = Vec<i8>> + Send",
            "Result<impl Stream<Item = Result<Vec<i8>, A>>, B>",
        ] {
            assert_eq!(value_type(returns), "Vec<i8>", "{returns}");
        }
    }

    #[test]
    fn schema_of_other_types_accepts_every_value() {
        for ty in
            ["User", "Option", "Result<u8, Error>", "Vec<u8", "<", "", "&'static str", "[u8; 4]"]
        {
            let schema = schema_of(ty);
            assert!(schema.get("type").is_none_or(|known| known == "array"), "{ty}: {schema}");
        }
        let deep = format!("{}u8{}", "Vec<".repeat(10_000), ">".repeat(10_000));
        assert!(schema_of(&deep).to_string().len() < 100_000);
    }
}
