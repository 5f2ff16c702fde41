//! The OpenAPI document of the exposed methods and events.

mod event_schemas;
mod operation;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use axum::extract::{OriginalUri, State};
use axum::http::header::CACHE_CONTROL;
use axum::http::request::Parts;
use axum::response::{IntoResponse as _, Response};
use futures_util::future::{join, join_all};
use nebula::Status;
use nebula::nodes::{SchemaDefinitions, ServiceDescription};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use serde_json::{Map, Value, json};

pub(crate) use self::event_schemas::EventSchemas;
use self::operation::STATUS_PLACEHOLDER;
pub(crate) use self::operation::{arguments, arguments_schema, result_schema};
use crate::access::AccessControl;
use crate::descriptions::DescriptionCache;
use crate::dialect::{self, COMPONENTS_PREFIX, DEFS_PREFIX};
use crate::keyed::key_parameter;
use crate::login::Login;
use crate::response::{CallFailure, json_response};
use crate::scope::Scope;
use crate::settings::ApiSettings;

/// The exposed methods and events, and their descriptions from the cluster.
pub(crate) struct OpenApiDocument {
    pub(crate) settings: ApiSettings,
    pub(crate) methods: BTreeMap<String, BTreeSet<String>>,
    pub(crate) events: BTreeSet<String>,
    pub(crate) descriptions: Arc<DescriptionCache>,
    pub(crate) event_schemas: EventSchemas,
    pub(crate) access: Arc<AccessControl>,
    pub(crate) login: Option<Login>,
}

pub(crate) async fn handle(
    State(document): State<Arc<OpenApiDocument>>,
    OriginalUri(uri): OriginalUri,
    request: Parts,
) -> Result<Response, CallFailure> {
    let is_private = document.access.scope.is_some();
    let scope = if is_private {
        document.access.authorize_request(&request).await?.1
    } else {
        Scope::all()
    };

    let services =
        join_all(document.methods.keys().map(|name| document.descriptions.get_schemas(name)));
    let events = join_all(document.events.iter().map(|name| document.event_schemas.get(name)));
    let (services, events) = join(services, events).await;

    let rendered = tokio::task::spawn_blocking(move || {
        // The router may be nested in another router.
        let base = uri.path().strip_suffix("/openapi.json").filter(|base| !base.is_empty());
        document.render(base.unwrap_or("/"), &scope, &services, events).to_string()
    });
    let json = rendered.await.map_err(|error| Status::internal_error(error.to_string()))?;
    let caching = is_private.then_some([(CACHE_CONTROL, "private, no-cache")]);
    Ok((caching, json_response(200, json)).into_response())
}

impl OpenApiDocument {
    /// `services` and `events` hold the known descriptions of the exposed services and events, in
    /// the same order.
    fn render(
        &self,
        base: &str,
        scope: &Scope,
        services: &[Option<Arc<ServiceDescription>>],
        events: Vec<Option<Value>>,
    ) -> Value {
        let mut paths = Map::new();
        let mut tags = Vec::new();
        let mut definitions = SchemaDefinitions::default();
        if !self.settings.adapts_schemas {
            add_status_schema(&mut definitions, "Status");
        }

        for ((name, methods), service) in self.methods.iter().zip(services) {
            let mut methods = methods.clone();
            methods.retain(|method| scope.allows_method(name, method));
            if methods.is_empty() {
                continue;
            }

            let docs = service.as_ref().map_or("", |service| &service.docs);
            tags.push(json!({ "name": name, "description": docs }));
            let mut path_items =
                operations(name, &methods, service.as_deref(), self.access.caller.is_some());
            if let Some(service) = service {
                // Types used only by unexposed methods are not disclosed.
                path_items = definitions.add(service.definitions.standalone(&path_items));
            }
            paths.extend(path_items.as_object_mut().map(std::mem::take).unwrap_or_default());
        }

        let events = self.events.iter().zip(events);
        for (name, schema) in events.filter(|(name, _)| scope.event_keys(name).is_some()) {
            let schema = schema.map(|schema| definitions.add(schema));
            paths.insert(path("events", name), json!({ "get": operation::events(name, schema) }));
        }

        // A type of the application keeps its name.
        let is_taken = self.settings.adapts_schemas && definitions.get("Status").is_some();
        let status_schema_name =
            add_status_schema(&mut definitions, if is_taken { "NebulaStatus" } else { "Status" });
        let schemas = definitions.iter().map(|(name, schema)| (name.to_owned(), schema.clone()));
        let mut schemas = schemas.collect();
        paths.values_mut().for_each(|item| name_application_error(item, &mut schemas));
        if self.settings.adapts_schemas {
            dialect::openapi::adapt(&mut paths, &mut schemas);
        }

        let mut document = json!({
            "openapi": "3.1.0",
            "info": { "title": self.settings.title, "version": self.settings.version },
            "servers": [{ "url": base }],
            "tags": tags,
            "paths": paths,
            "components": { "schemas": schemas },
        });
        rewrite_refs(&mut document, &status_schema_name);
        self.add_security(&mut document);
        document
    }

    fn add_security(&self, document: &mut Value) {
        let default_login = self.access.caller.is_some().then(Login::bearer);
        let Some(login) = self.login.as_ref().or(default_login.as_ref()) else {
            document["security"] = json!([]);
            return;
        };
        let (name, scheme) = login.security_scheme();
        document["components"]["securitySchemes"] = json!({ name: scheme });
        // Unless the login is declared, `caller` may accept other credentials, or none.
        document["security"] =
            if self.login.is_some() { json!([{ name: [] }]) } else { json!([{ name: [] }, {}]) };
    }
}

/// Defines the body of an error response, and returns the name that it got.
fn add_status_schema(definitions: &mut SchemaDefinitions, name: &str) -> String {
    let reference = format!("{DEFS_PREFIX}{name}");
    let added = definitions
        .add(json!({ "$ref": reference, "$defs": { name: operation::status_schema() } }));
    added["$ref"]
        .as_str()
        .and_then(|target| target.strip_prefix(DEFS_PREFIX))
        .unwrap_or(name)
        .to_owned()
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
        let mut described = service.iter().flat_map(|service| &service.methods);
        let method = described.find(|method| method.name == *exposed);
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
        id.split(|c: char| !c.is_ascii_alphanumeric()).filter_map(|word| word.split_at_checked(1));
    let method: String = words.map(|(first, rest)| first.to_ascii_uppercase() + rest).collect();

    let response = path_item.pointer_mut("/post/responses/422/content/application~1json/schema");
    let Some(response) = response.filter(|schema| schema.get("$ref").is_none()) else { return };
    let error = response["properties"]["error"]["$ref"].as_str();
    let stem = match error.and_then(|error| error.strip_prefix(DEFS_PREFIX)) {
        Some(error) => format!("{error}Response"),
        None => format!("{method}Error"),
    };

    let mut name = stem.clone();
    let mut number = 1;
    while schemas.get(&name).is_some_and(|existing| existing != response) {
        number += 1;
        name = format!("{stem}{number}");
    }
    let reference = json!({ "$ref": format!("{COMPONENTS_PREFIX}{name}") });
    schemas.insert(name, std::mem::replace(response, reference));
}

/// Points all references to `components`. `status_schema_name` names the body of an error response.
fn rewrite_refs(value: &mut Value, status_schema_name: &str) {
    match value {
        Value::Array(items) => {
            items.iter_mut().for_each(|child| rewrite_refs(child, status_schema_name))
        }
        Value::Object(entries) => {
            if let Some(Value::String(target)) = entries.get_mut("$ref")
                && let Some(name) = if target == STATUS_PLACEHOLDER {
                    Some(status_schema_name)
                } else {
                    target.strip_prefix(DEFS_PREFIX)
                }
            {
                *target = format!("{COMPONENTS_PREFIX}{name}");
            }
            entries.values_mut().for_each(|child| rewrite_refs(child, status_schema_name));
        }
        _ => {}
    }
}

/// The path of a method or an event stream. Braces, which are route syntax, are percent-encoded.
pub(crate) fn path(group: &str, name: &str) -> String {
    format!("/{}/{}", encode_path_segment(group), encode_path_segment(name))
}

/// Percent-encodes a name as a path segment.
fn encode_path_segment(name: &str) -> String {
    const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC
        .remove(b'-')
        .remove(b'.')
        .remove(b'_')
        .remove(b'~')
        .remove(b':')
        .remove(b'@');

    // A route segment cannot begin with a colon.
    let encoded = utf8_percent_encode(name, ESCAPED).to_string();
    encoded.strip_prefix(':').map(|rest| format!("%3A{rest}")).unwrap_or(encoded)
}
