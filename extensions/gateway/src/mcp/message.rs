//! Parses a JSON-RPC 2.0 message and validates it against the MCP version that it declares.

#![deny(clippy::unwrap_used, clippy::expect_used, clippy::indexing_slicing)]

use std::borrow::Cow;
use std::collections::BTreeMap;

use axum::http::HeaderMap;
use axum::response::Response;
use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use serde::Serialize;
use serde_json::value::RawValue;
use serde_json::{Value, json};

use crate::response::json_response;
use crate::wire_keys::{MCP_METHOD_HEADER, MCP_NAME_HEADER, MCP_VERSION_HEADER};

/// The stateless protocol version, in which each request is self-contained.
const STATELESS_VERSION: &str = "2026-07-28";
/// The protocol versions with an `initialize` handshake, newest first.
pub(super) const HANDSHAKE_VERSIONS: [&str; 3] = ["2025-11-25", "2025-06-18", "2025-03-26"];

const META_VERSION: &str = "io.modelcontextprotocol/protocolVersion";
const META_CAPABILITIES: &str = "io.modelcontextprotocol/clientCapabilities";

const PARSE_ERROR: i32 = -32700;
const INVALID_REQUEST: i32 = -32600;
const METHOD_NOT_FOUND: i32 = -32601;
const INVALID_PARAMS: i32 = -32602;
const HEADER_MISMATCH: i32 = -32020;
const UNSUPPORTED_VERSION: i32 = -32022;

/// All supported protocol versions, newest first.
pub(super) fn versions() -> Vec<&'static str> {
    [STATELESS_VERSION].into_iter().chain(HANDSHAKE_VERSIONS).collect()
}

/// The two families of protocol versions.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(super) enum ProtocolFamily {
    /// A client begins with `initialize`.
    Handshake,
    /// Each request declares its version.
    Stateless,
}

/// The fields of a JSON object, as raw JSON.
#[derive(Default)]
pub(super) struct Fields<'j>(BTreeMap<String, &'j RawValue>);

impl<'j> Fields<'j> {
    fn from_object(object: &'j RawValue) -> Option<Self> {
        serde_json::from_str(object.get()).ok().map(Self)
    }

    /// A field, unless it is missing or `null`.
    pub(super) fn get(&self, name: &str) -> Option<&'j RawValue> {
        self.0.get(name).copied().filter(|value| value.get() != "null")
    }

    pub(super) fn string(&self, name: &str) -> Option<String> {
        serde_json::from_str(self.get(name)?.get()).ok()
    }

    /// The fields of a nested object: empty if it is missing, and `None` if the value is not an
    /// object.
    fn object(&self, name: &str) -> Option<Self> {
        self.get(name).map_or_else(|| Some(Self::default()), Self::from_object)
    }
}

/// A request or a notification.
pub(super) struct Message<'j> {
    /// A string or an integer. `None` for a notification.
    pub(super) id: Option<&'j RawValue>,
    pub(super) method: String,
    pub(super) params: Fields<'j>,
    /// `_meta` of the parameters.
    pub(super) meta: Fields<'j>,
}

impl<'j> Message<'j> {
    pub(super) fn parse(body: &'j [u8]) -> Result<Self, RpcError> {
        let json = serde_json::from_slice(body).map_err(|error| {
            RpcError::new(400, PARSE_ERROR, format!("invalid JSON body: {error}"))
        })?;

        let invalid = |text: &str| RpcError::new(400, INVALID_REQUEST, text);
        let fields = Fields::from_object(json)
            .ok_or_else(|| invalid("the body must be one object, not a batch"))?;
        if fields.string("jsonrpc").as_deref() != Some("2.0") {
            return Err(invalid("`jsonrpc` must be \"2.0\""));
        }

        let method = fields.string("method").ok_or_else(|| invalid("`method` must be a string"))?;
        // Not `Fields::get`, which would take the invalid id `null` for a notification.
        let id = fields.0.get("id").copied();
        if id.is_some_and(|id| !is_id(id)) {
            return Err(invalid("`id` must be a string or an integer"));
        }

        let params =
            fields.object("params").ok_or_else(|| invalid("`params` must be an object"))?;
        let meta = params.object("_meta").ok_or_else(|| invalid("`_meta` must be an object"))?;
        Ok(Self { id, method, params, meta })
    }

    /// The id of a message that is otherwise invalid, if it can be read.
    pub(super) fn extract_id(body: &[u8]) -> Option<&RawValue> {
        Fields::from_object(serde_json::from_slice(body).ok()?)?.get("id").filter(|id| is_id(id))
    }

    /// Determines the protocol family of a request, and validates the requirements of its version.
    ///
    /// The version comes from the header `mcp-protocol-version`. A stateless request must also
    /// declare it in `_meta`, and repeat its method and tool name in headers.
    pub(super) fn protocol_family(&self, headers: &HeaderMap) -> Result<ProtocolFamily, RpcError> {
        let declared = self.meta.string(META_VERSION);
        if declared.is_some() {
            check_header(headers, MCP_VERSION_HEADER, declared.as_deref())?;
        } else if self.method == "initialize" {
            return Ok(ProtocolFamily::Handshake);
        }

        // The oldest version has no such header.
        let Some(version) = headers.get(MCP_VERSION_HEADER) else {
            return Ok(ProtocolFamily::Handshake);
        };
        let version = String::from_utf8_lossy(version.as_bytes());
        if HANDSHAKE_VERSIONS.contains(&&*version) {
            return Ok(ProtocolFamily::Handshake);
        }

        if version != STATELESS_VERSION {
            let text = "unsupported protocol version";
            let data = Some(json!({ "supported": versions(), "requested": version }));
            return Err(RpcError { data, ..RpcError::new(400, UNSUPPORTED_VERSION, text) });
        }

        // A stateless request carries what a handshake would have established.
        let has_capabilities =
            || self.meta.get(META_CAPABILITIES).and_then(Fields::from_object).is_some();
        if declared.is_none() || !has_capabilities() {
            let text = format!("`_meta` must contain `{META_VERSION}` and `{META_CAPABILITIES}`");
            return Err(RpcError::new(400, INVALID_PARAMS, text));
        }

        check_header(headers, MCP_METHOD_HEADER, Some(&self.method))?;
        if self.method == "tools/call" {
            check_header(headers, MCP_NAME_HEADER, self.params.string("name").as_deref())?;
        }
        Ok(ProtocolFamily::Stateless)
    }

    /// The arguments for a tool.
    pub(super) fn arguments(&self) -> Result<Box<RawValue>, RpcError> {
        let arguments = self.params.get("arguments").map_or("{}", RawValue::get);
        let object = arguments.starts_with('{').then(|| RawValue::from_string(arguments.into()));
        let object = object.and_then(Result::ok);
        object.ok_or_else(|| RpcError::invalid_params("`arguments` must be an object"))
    }
}

/// Whether a value is a string or an integer, which JSON Schema allows to be written as `1.0`.
fn is_id(id: &RawValue) -> bool {
    id.get().starts_with('"') || id.get().parse::<f64>().is_ok_and(|number| number.fract() == 0.0)
}

/// Decodes a header value of the form `=?base64?…?=`. Other values stand for themselves.
fn decode_header(value: &[u8]) -> Cow<'_, [u8]> {
    let encoded = value.strip_circumfix(b"=?base64?", b"?=");
    encoded
        .and_then(|encoded| BASE64_STANDARD.decode(encoded).ok())
        .map_or(Cow::Borrowed(value), Cow::Owned)
}

/// Requires a header to match its counterpart in the body, since a proxy may have acted on the
/// header.
fn check_header(headers: &HeaderMap, name: &str, in_body: Option<&str>) -> Result<(), RpcError> {
    let values = headers.get_all(name).into_iter().map(|value| value.as_bytes());
    let values = values.map(|value| {
        if name == MCP_NAME_HEADER { decode_header(value) } else { Cow::Borrowed(value) }
    });
    // The header must occur exactly once, or not at all if the body has no such value.
    if values.eq(in_body.map(str::as_bytes)) {
        Ok(())
    } else {
        let text = format!("the header `{name}` is missing or does not match the body");
        Err(RpcError::new(400, HEADER_MISMATCH, text))
    }
}

/// A protocol error. A tool failure is reported as a result instead.
#[derive(Debug, Serialize)]
pub(super) struct RpcError {
    #[serde(skip)]
    http_status: u16,
    code: i32,
    message: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    data: Option<Value>,
}

impl RpcError {
    fn new(http_status: u16, code: i32, message: impl Into<String>) -> Self {
        Self { http_status, code, message: message.into(), data: None }
    }

    pub(super) fn invalid_params(message: &str) -> Self {
        Self::new(200, INVALID_PARAMS, message)
    }

    pub(super) fn unknown_method(protocol_family: ProtocolFamily) -> Self {
        // After a handshake, 404 would mean that the session has ended.
        let http_status = if protocol_family == ProtocolFamily::Stateless { 404 } else { 200 };
        Self::new(
            http_status,
            METHOD_NOT_FOUND,
            "method not found; this gateway supports only tools",
        )
    }

    /// The error response for request `id`, which is `None` if it could not be parsed.
    pub(super) fn response(&self, id: Option<&RawValue>) -> Response {
        let id = id.map_or_else(String::new, |id| format!(r#""id":{id},"#));
        json_response(
            self.http_status,
            format!(r#"{{"jsonrpc":"2.0",{id}"error":{}}}"#, json!(self)),
        )
    }
}
