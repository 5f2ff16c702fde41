//! The OpenAPI document of the exposed methods and events.

mod event_schemas;
mod operation;
mod rust_types;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use axum::extract::{OriginalUri, State};
use axum::response::{IntoResponse as _, Response};
use futures_util::future::{join, join_all};
use nebula::nodes::{SchemaDefinitions, ServiceDescription};
use nebula::{Node, Status};
use serde_json::{Map, Value, json};

use self::event_schemas::EventSchemas;
use self::operation::{COMPONENTS, DEFINITIONS};
pub(crate) use self::operation::{arguments_schema, result_schema};
use crate::descriptions::DescriptionCache;
use crate::keyed::key_parameter;
use crate::response::json_response;

/// The exposed methods and events, and their descriptions from the cluster.
pub(crate) struct OpenApiDocument {
    title: String,
    methods: BTreeMap<String, BTreeSet<String>>,
    events: BTreeSet<String>,
    descriptions: Arc<DescriptionCache>,
    event_schemas: EventSchemas,
    /// Whether the gateway has a `caller` hook, which may return an actor key.
    may_choose_key: bool,
}

pub(crate) async fn handle(
    State(document): State<Arc<OpenApiDocument>>,
    OriginalUri(uri): OriginalUri,
) -> Response {
    let services =
        join_all(document.methods.keys().map(|name| document.descriptions.get_schemas(name)));
    let events = join_all(document.events.iter().map(|name| document.event_schemas.get(name)));
    let (services, events) = join(services, events).await;
    let written = tokio::task::spawn_blocking(move || {
        // The router may be nested in another router.
        let base = uri.path().strip_suffix("/openapi.json").filter(|base| !base.is_empty());
        document.write(base.unwrap_or("/"), &services, events).to_string()
    });
    match written.await {
        Ok(json) => json_response(200, json),
        Err(error) => Status::internal_error(error.to_string()).into_response(),
    }
}

impl OpenApiDocument {
    pub(crate) fn new(
        node: &Node,
        title: String,
        methods: BTreeMap<String, BTreeSet<String>>,
        events: BTreeSet<String>,
        descriptions: Arc<DescriptionCache>,
        may_choose_key: bool,
    ) -> Self {
        Self {
            title,
            methods,
            events,
            descriptions,
            event_schemas: EventSchemas::new(node),
            may_choose_key,
        }
    }

    /// `services` and `events` hold the known descriptions of the exposed services and events, in
    /// the same order.
    fn write(
        &self,
        base: &str,
        services: &[Option<Arc<ServiceDescription>>],
        events: Vec<Option<Value>>,
    ) -> Value {
        let (mut paths, mut tags) = (Map::new(), Vec::new());
        let mut definitions = SchemaDefinitions::default();
        definitions.add(operation::status_schema());
        for ((name, methods), service) in self.methods.iter().zip(services) {
            let docs = service.as_ref().map_or("", |service| &service.docs);
            tags.push(json!({ "name": name, "description": docs }));
            let mut own = operations(name, methods, service.as_deref(), self.may_choose_key);
            if let Some(service) = service {
                // Types used only by unexposed methods are not disclosed.
                own = definitions.add(service.definitions.standalone(&own));
            }
            paths.extend(own.as_object_mut().map(std::mem::take).unwrap_or_default());
        }
        for (name, schema) in self.events.iter().zip(events) {
            let schema = schema.map(|schema| definitions.add(schema));
            paths.insert(path("events", name), json!({ "get": operation::events(name, schema) }));
        }
        let schemas = definitions.iter().map(|(name, schema)| (name.to_owned(), schema.clone()));
        let mut schemas = schemas.collect();
        paths.values_mut().for_each(|item| name_application_error(item, &mut schemas));
        let mut document = json!({
            "openapi": "3.1.0",
            "info": { "title": self.title, "version": env!("CARGO_PKG_VERSION") },
            "servers": [{ "url": base }],
            "tags": tags,
            "paths": paths,
            "components": { "schemas": schemas },
        });
        refer_to_components(&mut document);
        document
    }
}

/// The path items of a service's exposed methods that are callable over HTTP.
fn operations(
    name: &str,
    exposed: &BTreeSet<String>,
    service: Option<&ServiceDescription>,
    may_choose_key: bool,
) -> Value {
    let mut paths = Map::new();
    for exposed in exposed {
        let mut known = service.iter().flat_map(|service| &service.methods);
        let method = known.find(|method| method.name == *exposed);
        if !method.is_some_and(|method| method.takes_stream) {
            let mut operation = operation::call(name, exposed, method);
            if service.is_some_and(|service| service.keyed) {
                operation["parameters"] = json!([key_parameter(may_choose_key)]);
            }
            paths.insert(path(name, exposed), Value::from_iter([("post", operation)]));
        }
    }
    paths.into()
}

/// Moves the response for a method's application error into `components`, so that client generators
/// give its type a readable name.
fn name_application_error(path_item: &mut Value, schemas: &mut Map<String, Value>) {
    let id = path_item["post"]["operationId"].as_str().unwrap_or_default();
    let words =
        id.split(|c: char| !c.is_ascii_alphanumeric()).filter_map(|it| it.split_at_checked(1));
    let method: String = words.map(|(first, rest)| first.to_ascii_uppercase() + rest).collect();
    let response = path_item.pointer_mut("/post/responses/422/content/application~1json/schema");
    let Some(response) = response.filter(|schema| schema.get("$ref").is_none()) else { return };
    let error = response["properties"]["error"]["$ref"].as_str();
    let stem = match error.and_then(|error| error.strip_prefix(DEFINITIONS)) {
        Some(error) => format!("{error}Response"),
        None => format!("{method}Error"),
    };
    let (mut name, mut number) = (stem.clone(), 1);
    while schemas.get(&name).is_some_and(|known| known != response) {
        number += 1;
        name = format!("{stem}{number}");
    }
    let reference = json!({ "$ref": format!("{COMPONENTS}{name}") });
    schemas.insert(name, std::mem::replace(response, reference));
}

fn refer_to_components(value: &mut Value) {
    match value {
        Value::Array(items) => items.iter_mut().for_each(refer_to_components),
        Value::Object(entries) => {
            if let Some(Value::String(target)) = entries.get_mut("$ref")
                && let Some(name) = target.strip_prefix(DEFINITIONS)
            {
                *target = format!("{COMPONENTS}{name}");
            }
            entries.values_mut().for_each(refer_to_components);
        }
        _ => {}
    }
}

/// The path of a method or an event stream. Braces, which are route syntax, are percent-encoded.
pub(crate) fn path(group: &str, name: &str) -> String {
    format!("/{}/{}", encode(group), encode(name))
}

/// Percent-encodes a name as a path segment.
fn encode(name: &str) -> String {
    let mut encoded = String::new();
    for byte in name.bytes() {
        match byte {
            // A route segment cannot begin with a colon.
            b':' if encoded.is_empty() => encoded.push_str("%3A"),
            b'a'..=b'z' | b'A'..=b'Z' | b'0'..=b'9' | b'-' | b'.' | b'_' | b'~' | b':' | b'@' => {
                encoded.push(byte.into());
            }
            _ => encoded.push_str(&format!("%{byte:02X}")),
        }
    }
    encoded
}
