//! Passes the actor key of a keyed service. HTTP clients send it as a header, and MCP clients as a
//! tool argument, since a model cannot set headers.

// Percent-decoding `nebula-key` would change the meaning of keys that contain `%`.
// `nebula-key-encoded` carries any key in ASCII, and the gateway decodes it, so nodes see only
// `nebula-key`.

use std::collections::BTreeMap;

use axum::http::HeaderMap;
use nebula::call::KEY_HEADER;
use nebula::extend::MAX_KEY_BYTES;
use nebula::nodes::ServiceDescription;
use nebula::{Headers, Status};
use serde_json::value::{RawValue, to_raw_value};
use serde_json::{Value, json};

use crate::wire_keys::ENCODED_KEY_HEADER;

/// Adds a client's actor key to the headers of its call. `None` stands for a key that is not a
/// string.
fn insert_key(headers: &mut Headers, key: Option<&str>) -> Result<(), Status> {
    let key = key.filter(|key| (1..=MAX_KEY_BYTES).contains(&key.len()));
    let inserted = key.and_then(|key| headers.insert(KEY_HEADER, key).ok());
    inserted.ok_or_else(|| {
        Status::new("invalid_key", 400, "the actor key must be a UTF-8 string of 1 to 256 bytes")
    })
}

/// Copies the actor key of an HTTP request, if it has one, to the headers of its call.
pub(crate) fn copy_key(request: &HeaderMap, headers: &mut Headers) -> Result<(), Status> {
    let key = match (request.get(KEY_HEADER), request.get(ENCODED_KEY_HEADER)) {
        (None, None) => return Ok(()),
        (Some(_), Some(_)) => {
            let message = "send either `nebula-key` or `nebula-key-encoded`, not both";
            return Err(Status::new("invalid_key", 400, message));
        }
        (None, Some(encoded)) => percent_decode(encoded.as_bytes()),
        // Browsers send header values as Latin-1.
        (Some(key), None) => Some(match str::from_utf8(key.as_bytes()) {
            Ok(key) => key.to_owned(),
            Err(_) => key.as_bytes().iter().copied().map(char::from).collect(),
        }),
    };
    insert_key(headers, key.as_deref())
}

/// Decodes the output of `encodeURIComponent`. Unlike a URL parser, it rejects a stray `%`.
fn percent_decode(encoded: &[u8]) -> Option<String> {
    let decoded = percent_encoding::percent_decode(encoded).decode_utf8().ok()?;
    let escapes = encoded.iter().filter(|byte| **byte == b'%').count();
    // Each valid escape is two bytes shorter once it is decoded.
    (decoded.len() + 2 * escapes == encoded.len()).then(|| decoded.into_owned())
}

fn key_schema() -> Value {
    json!({ "type": "string", "minLength": 1, "maxLength": MAX_KEY_BYTES })
}

/// The key header as an OpenAPI parameter, which is optional if the gateway may choose the key.
pub(crate) fn key_parameter(may_choose_key: bool) -> Value {
    let description = if may_choose_key {
        "The actor key, unless the gateway chooses it"
    } else {
        "The actor key"
    };
    json!({
        "name": KEY_HEADER,
        "in": "header",
        "required": !may_choose_key,
        "description": description,
        "schema": key_schema(),
    })
}

/// Adds the actor key to the input schema of a tool, unless the request headers already have one.
pub(crate) fn add_key_argument(input: &mut Value, headers: &Headers) {
    // The schema comes from another node, and may have any shape.
    let Some(input) = input.as_object_mut().filter(|_| headers.get(KEY_HEADER).is_none()) else {
        return;
    };

    if let Value::Object(properties) = input.entry("properties").or_insert(json!({})) {
        let mut schema = key_schema();
        schema["description"] = "The key of the actor to call, such as its name or id".into();
        properties.insert(KEY_HEADER.to_owned(), schema);
    }
    if let Value::Array(required) = input.entry("required").or_insert(json!([])) {
        required.push(KEY_HEADER.into());
    }
}

/// Moves the actor key from the tool arguments to the call headers, and returns the remaining
/// arguments.
///
/// `service` is `None` if no description is known. The key is then moved if present, but not
/// required. A key that is already in `headers` cannot be overridden.
pub(crate) fn take_key_argument(
    arguments: Box<RawValue>,
    service: Option<&ServiceDescription>,
    headers: &mut Headers,
) -> Result<Box<RawValue>, Status> {
    if service.is_some_and(|service| !service.keyed) {
        return Ok(arguments);
    }

    let mut fields: BTreeMap<String, &RawValue> =
        serde_json::from_str(arguments.get()).unwrap_or_default();
    let Some(key) = fields.remove(KEY_HEADER) else {
        if service.is_some() && headers.get(KEY_HEADER).is_none() {
            let message = "this tool calls one of many actors; pass the actor key in the argument `nebula-key`";
            return Err(Status::new("key_required", 400, message));
        }
        return Ok(arguments);
    };

    // Models pass a numeric id as a number.
    let digits = || key.get().parse::<i128>().is_ok().then(|| key.get().to_owned());
    let key = serde_json::from_str::<String>(key.get()).ok().or_else(digits);

    match headers.get(KEY_HEADER) {
        None => insert_key(headers, key.as_deref())?,
        Some(chosen) if key.as_deref() == Some(chosen) => {}
        Some(_) => {
            return Err(Status::forbidden("the actor key is already set; omit `nebula-key`"));
        }
    }

    to_raw_value(&fields).map_err(|error| Status::internal_error(error.to_string()))
}
