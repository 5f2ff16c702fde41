//! OpenAPI operations: method calls and event streams.

use std::collections::BTreeMap;

use nebula::nodes::{MethodDescription, ServiceDescription};
use serde_json::{Map, Value, json};

use crate::response::is_failure;

/// Placeholder for the `$ref` of the error schema, whose name is chosen last.
pub(super) const STATUS_PLACEHOLDER: &str = "#status";

/// The schema of a method's argument object, with its definitions in `$defs`.
pub(crate) fn arguments_schema(service: &ServiceDescription, method: &MethodDescription) -> Value {
    service.definitions.standalone(&arguments(method))
}

/// The schema of the result of a method, or of one item of its stream, with its definitions in `$defs`.
pub(crate) fn result_schema(service: &ServiceDescription, method: &MethodDescription) -> Value {
    service.definitions.standalone(&result(method))
}

/// The schema of a method's argument object, which refers to the definitions of its service.
pub(crate) fn arguments(method: &MethodDescription) -> Value {
    if let Some(schemas) = &method.schemas {
        return schemas.arguments.clone();
    }
    let properties =
        method.arguments.iter().map(|argument| (argument.name.clone(), undescribed(&argument.ty)));
    json!({
        "type": "object",
        "properties": properties.collect::<Map<_, _>>(),
        "additionalProperties": false,
    })
}

fn result(method: &MethodDescription) -> Value {
    match &method.schemas {
        Some(schemas) => schemas.returns.clone(),
        None => undescribed(&method.returns),
    }
}

/// Stands in for a schema that the node has omitted. It accepts any value, which the service
/// validates.
fn undescribed(rust_type: &str) -> Value {
    json!({ "description": format!("Not described: `{rust_type}`") })
}

/// The operation for a method. Without a description, it accepts and returns any value.
pub(super) fn call(service: &str, name: &str, method: Option<&MethodDescription>) -> Value {
    let unknown = || json!({ "description": "Not described: no node serves this method" });
    let returns = method.map_or_else(unknown, result);
    let mut responses = error_responses(method);
    let result = match method {
        // OpenAPI 3.1 cannot describe a sequence of items.
        Some(method) if method.returns_stream => response(
            "One line per stream item. The schema describes one line",
            "application/x-ndjson",
            returns,
        ),
        _ => response("The result", "application/json", returns),
    };
    responses.insert("200".to_owned(), result);

    let docs = method.map_or("", |method| &method.docs);
    let gaps = method
        .and_then(|method| method.schemas.as_ref())
        .iter()
        .flat_map(|schemas| &schemas.gaps)
        .fold(String::new(), |notes, gap| format!("{notes}\n\nNot described: {gap}"));
    json!({
        "operationId": format!("{service}.{name}"),
        "tags": [service],
        "summary": summary(docs),
        "description": format!("{docs}{gaps}").trim_start(),
        "requestBody": {
            // Without a body, clients would omit the required `Content-Type` header.
            "required": true,
            "content": { "application/json": { "schema": method.map_or_else(unknown, arguments) } },
        },
        "responses": responses,
    })
}

/// The first sentence of a doc comment, on one line.
fn summary(docs: &str) -> String {
    let lines = docs.lines().map(str::trim).skip_while(|line| line.is_empty());
    let paragraph = lines.take_while(|line| !line.is_empty() && !line.starts_with(['*', '-', '#']));
    let mut text = Vec::from_iter(paragraph).join(" ");
    let ends_sentence = |index: &usize| {
        let (before, after) = text.split_at(*index);
        after[2..].starts_with(char::is_uppercase)
            && !["e.g", "i.e", " vs"].iter().any(|abbreviation| before.ends_with(abbreviation))
    };
    if let Some(end) = text.match_indices(". ").map(|(index, _)| index).find(ends_sentence) {
        text.truncate(end + 1);
    }
    text
}

/// The error responses of a method, by HTTP status code.
fn error_responses(method: Option<&MethodDescription>) -> Map<String, Value> {
    let mut responses =
        Map::from_iter([("default".to_owned(), status_response("The call failed"))]);
    let schemas = method.and_then(|method| method.schemas.as_ref());
    match schemas.map(|schemas| (&schemas.error, &schemas.statuses)) {
        Some((None, _)) => {}
        Some((Some(_), Some(statuses))) => {
            let mut codes = BTreeMap::<_, Vec<_>>::new();
            for (http, code) in statuses.iter().filter(|(http, _)| (100..600).contains(http)) {
                let http = if is_failure(*http) { *http } else { 500 };
                codes.entry(http.to_string()).or_default().push(format!("`{code}`"));
            }
            responses.extend(
                codes.into_iter().map(|(http, codes)| (http, status_response(&codes.join(", ")))),
            );
        }
        Some((Some(error), None)) => {
            drop(responses.insert("422".to_owned(), application_error(error)))
        }
        None => {
            let unknown = json!({ "description": "Not described: the method's error type" });
            responses.insert("422".to_owned(), application_error(&unknown));
        }
    }
    responses
}

fn application_error(error: &Value) -> Value {
    let schema = json!({
        "type": "object",
        "properties": {
            "code": { "type": "string", "const": "error" },
            "http": { "type": "integer", "const": 422 },
            "message": { "type": "string" },
            "error": error,
        },
        "required": ["code", "http", "message", "error"],
    });
    response("The method returned an application error", "application/json", schema)
}

/// The operation for the event stream `name`, with the event schema if known.
pub(super) fn events(name: &str, schema: Option<Value>) -> Value {
    let unknown = "Not described: no node has published or subscribed to this event";
    let schema = schema.unwrap_or_else(|| json!({ "description": unknown }));
    let text = "Server-sent events. The schema describes the JSON data of one event";
    json!({
        "operationId": format!("events.{name}"),
        "tags": ["events"],
        "summary": format!("Subscribes to `{name}` events"),
        "parameters": [{
            "name": "key",
            "in": "query",
            "description": "Only events with this key",
            "schema": { "type": "string" },
        }],
        "responses": {
            "200": response(text, "text/event-stream", schema),
            "default": status_response("The request was rejected"),
        },
    })
}

fn response(description: &str, media_type: &str, schema: Value) -> Value {
    json!({ "description": description, "content": { media_type: { "schema": schema } } })
}

fn status_response(description: &str) -> Value {
    response(description, "application/json", json!({ "$ref": STATUS_PLACEHOLDER }))
}

/// The schema of an error response body.
pub(super) fn status_schema() -> Value {
    json!({
        "type": "object",
        "properties": {
            "code": { "type": "string" },
            "http": { "type": "integer" },
            "message": { "type": "string" },
            "data": { "type": "object", "additionalProperties": { "type": "string" } },
            "reference": { "type": "string" },
            // If untyped, this field would hide the type of an application error from generated
            // clients.
            "error": { "type": "null", "description": "A status carries no application error" },
        },
        "required": ["code", "http", "message"],
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn summary_is_the_whole_first_sentence() {
        for (docs, expected) in [
            ("Finds a user\nby id. Fails otherwise.", "Finds a user by id."),
            ("Finds a user\n\nMore.", "Finds a user"),
            ("Lists 1.5 kg, e.g. Tea. Änd more", "Lists 1.5 kg, e.g. Tea."),
            ("Finds:\n* `id` - the id", "Finds:"),
            ("", ""),
        ] {
            assert_eq!(summary(docs), expected);
        }
    }
}
