//! The OpenAPI document of what is exposed.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use axum::extract::{OriginalUri, State};
use axum::response::Response;
use nebula::nodes::MethodDescription;
use serde_json::{Map, Value, json};

use crate::descriptions::DescriptionCache;
use crate::response::json_response;
use crate::schema::{is_optional, schema_of, value_type};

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
            paths.insert(path(service, name), json!({ "post": operation(service, name, method) }));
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
