//! Exposes methods as Model Context Protocol (MCP) tools, over the Streamable HTTP transport.
//!
//! The server is stateless, and each request gets one JSON response. Any gateway behind a load
//! balancer can therefore respond, even for protocol versions that begin with `initialize`.
//!
//! `handle` authenticates a request like any other call, parses its JSON-RPC message
//! (`message.rs`), and passes it to `McpServer::dispatch`. A protocol error becomes a JSON-RPC
//! error. A failure of a tool becomes a result with `isError`, so that the model can read it.

mod arguments;
mod cancellation;
mod message;
mod options;
mod tool;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use axum::extract::{Request, State};
use axum::http::header::{CONTENT_TYPE, ORIGIN};
use axum::http::{HeaderMap, HeaderValue, StatusCode};
use axum::response::{IntoResponse as _, Response};
use futures_util::future::join_all;
use nebula::Status;
use nebula::extend::work::{TRACEPARENT_HEADER, TRACESTATE_HEADER};
use serde::Serialize;
use serde_json::value::RawValue;
use serde_json::{Value, json};

use self::cancellation::{RequestKey, RequestsInFlight, new_session_id};
use self::message::{HANDSHAKE_VERSIONS, Message, ProtocolFamily, RpcError, versions};
pub use self::options::Tool;
use crate::call::ExposedMethod;
use crate::descriptions::MAX_AGE;
use crate::recording::recorded_as;
use crate::request::{AuthorizedRequest, RequestReader};
use crate::response::{CallFailure, json_response};
use crate::settings::ApiSettings;
use crate::wire_keys::MCP_SESSION_HEADER;

/// The tools of a gateway.
pub(crate) struct McpServer {
    /// The server's name and version.
    info: Value,
    settings: ApiSettings,
    /// The options and the method of each tool, by tool name.
    tools: BTreeMap<String, (Tool, ExposedMethod)>,
    reader: RequestReader,
    /// The origins from which browsers may send requests.
    origins: BTreeSet<String>,
    in_flight: RequestsInFlight,
}

/// The result of a request.
#[derive(Serialize)]
struct RpcResult {
    /// A JSON object.
    #[serde(flatten)]
    fields: Value,
    /// Kept as raw JSON, so that numbers keep their full precision.
    #[serde(rename = "structuredContent", skip_serializing_if = "Option::is_none")]
    structured: Option<Box<RawValue>>,
    /// Why a tool has failed. It is used only to record the request as a failure.
    #[serde(skip)]
    failure: Option<CallFailure>,
}

impl From<Value> for RpcResult {
    fn from(fields: Value) -> Self {
        Self { fields, structured: None, failure: None }
    }
}

/// Handles `POST /mcp`.
pub(crate) async fn handle(
    State(server): State<Arc<McpServer>>,
    request: Request,
) -> Result<Response, CallFailure> {
    server.check_origin(request.headers())?;
    let (request, body) = server.reader.read(request).await?;
    let message = match Message::parse(&body) {
        Ok(message) => message,
        Err(error) => return Ok(error.response(Message::extract_id(&body))),
    };

    // A message without an id is a notification, which gets no JSON-RPC response.
    let key = |id| RequestKey::new(&request.parts.headers, id);
    let Some(id) = message.id else {
        if message.method == "notifications/cancelled"
            && let Some(key) = message.params.get("requestId").and_then(key)
        {
            server.in_flight.cancel(&key);
        }
        return Ok(StatusCode::ACCEPTED.into_response());
    };

    let Some(result) = server.in_flight.run(key(id), server.dispatch(&message, request)).await
    else {
        // A cancelled request gets no JSON-RPC response. An empty body is not valid JSON, so the
        // response is an empty event stream.
        return Ok([(CONTENT_TYPE, "text/event-stream")].into_response());
    };

    Ok(match result {
        Ok(mut result) => {
            let failure = result.failure.take();
            // This cannot fail: it contains valid JSON only.
            let result = serde_json::to_string(&result).unwrap_or_default();
            let body = format!(r#"{{"jsonrpc":"2.0","id":{id},"result":{result}}}"#);
            let session = (server.settings.has_mcp_sessions && message.method == "initialize")
                .then(|| [(MCP_SESSION_HEADER, new_session_id())]);
            let response = (session, json_response(200, body)).into_response();

            match failure {
                Some(failure) => recorded_as(failure.into_response(), response),
                None => response,
            }
        }
        Err(error) => {
            recorded_as(StatusCode::BAD_REQUEST.into_response(), error.response(Some(id)))
        }
    })
}

impl McpServer {
    pub(crate) fn new(
        settings: ApiSettings,
        tools: Vec<(Tool, ExposedMethod)>,
        reader: RequestReader,
        origins: BTreeSet<String>,
    ) -> Self {
        let names = tool::names(&Vec::from_iter(tools.iter().map(|(tool, _)| tool)));
        let tools = names.into_iter().zip(tools).collect();
        let info = json!({ "name": settings.title, "version": settings.version });
        Self { info, settings, tools, reader, origins, in_flight: RequestsInFlight::default() }
    }

    /// Rejects requests from unlisted origins. An origin equal to the host proves nothing, because
    /// a site can resolve its own name to the gateway's address (DNS rebinding).
    fn check_origin(&self, headers: &HeaderMap) -> Result<(), Status> {
        let is_listed =
            |origin: &HeaderValue| origin.to_str().is_ok_and(|text| self.origins.contains(text));
        if headers.get_all(ORIGIN).iter().all(is_listed) {
            Ok(())
        } else {
            Err(Status::forbidden("this origin is not allowed to use the tools"))
        }
    }

    async fn dispatch(
        &self,
        message: &Message<'_>,
        request: AuthorizedRequest,
    ) -> Result<RpcResult, RpcError> {
        let protocol_family = message.protocol_family(&request.parts.headers)?;
        let capabilities = json!({ "tools": {} });
        let mut result: RpcResult = match (&*message.method, protocol_family) {
            ("initialize", ProtocolFamily::Handshake) => {
                let requested = message.params.string("protocolVersion");
                let supported =
                    requested.as_deref().filter(|requested| HANDSHAKE_VERSIONS.contains(requested));
                json!({
                    "protocolVersion": supported.unwrap_or(HANDSHAKE_VERSIONS[0]),
                    "capabilities": capabilities,
                    "serverInfo": self.info,
                })
                .into()
            }
            ("ping", ProtocolFamily::Handshake) => json!({}).into(),
            ("server/discover", ProtocolFamily::Stateless) => {
                let discovery =
                    json!({ "supportedVersions": versions(), "capabilities": capabilities });
                with_cache_hints(discovery, MAX_AGE).into()
            }
            ("tools/list", _) => self.list(message, protocol_family, &request).await?.into(),
            ("tools/call", _) => self.call(message, request).await?,
            _ => return Err(RpcError::unknown_method(protocol_family)),
        };

        if protocol_family == ProtocolFamily::Stateless {
            result.fields["resultType"] = "complete".into();
            result.fields["_meta"] = json!({ "io.modelcontextprotocol/serverInfo": self.info });
        }
        Ok(result)
    }

    /// Answers `tools/list` with the tools that the client's scope allows.
    async fn list(
        &self,
        message: &Message<'_>,
        protocol_family: ProtocolFamily,
        request: &AuthorizedRequest,
    ) -> Result<Value, RpcError> {
        if message.params.get("cursor").is_some() {
            return Err(RpcError::invalid_params("invalid cursor: the tool list is not paginated"));
        }

        // Query all services concurrently, since each service that is not running adds a delay.
        let services: BTreeMap<_, _> =
            self.tools.values().map(|(_, tool)| (&*tool.service, &tool.descriptions)).collect();
        let lookups = services.into_iter().map(|(service, descriptions)| async move {
            (service, descriptions.get_schemas(service).await)
        });
        let services = BTreeMap::from_iter(join_all(lookups).await);

        let mut tools = Vec::new();
        // A tool without a description is listed without types, and such a list must not be cached.
        let mut ttl = MAX_AGE;
        for (name, (options, tool)) in &self.tools {
            if !request.scope.allows_method(&tool.service, &tool.method) {
                continue;
            }

            let service = services.get(&*tool.service).and_then(Option::as_deref);
            let description = service.zip(tool.find(service));
            if description.is_none() {
                ttl = Duration::ZERO;
            }
            // A tool call cannot carry an input stream.
            if !description.is_some_and(|(_, method)| method.takes_stream) {
                tools.push(tool::definition(name, options, description, request, &self.settings));
            }
        }

        let list = json!({ "tools": tools });
        Ok(if protocol_family == ProtocolFamily::Stateless {
            with_cache_hints(list, ttl)
        } else {
            list
        })
    }

    /// Answers `tools/call`. A tool outside the client's scope is reported as unknown.
    async fn call(
        &self,
        message: &Message<'_>,
        mut request: AuthorizedRequest,
    ) -> Result<RpcResult, RpcError> {
        let tool = message.params.string("name").and_then(|name| self.tools.get(&name));
        let tool =
            tool.filter(|(_, tool)| request.scope.allows_method(&tool.service, &tool.method));
        let (_, tool) = tool.ok_or_else(|| {
            RpcError::invalid_params("unknown tool; call `tools/list` for the available tools")
        })?;
        let arguments = message.arguments()?;

        if let Some(parent) = message.meta.string(TRACEPARENT_HEADER) {
            let state = message.meta.string(TRACESTATE_HEADER).unwrap_or_default();
            request.continue_trace(&parent, &state);
        }

        let arguments = self.check_arguments(tool, arguments).await;
        let call = tool::call(tool, arguments, &mut request, self.reader.max_body);
        let (text, structured, failure) = match call.await {
            Ok(result) => (result.get().to_owned(), Some(result), None),
            // The model reads this error, and can fix its arguments or retry.
            Err(failure) => {
                let executed = failure.executed();
                let error = failure.to_json();
                (format!(r#"{{"executed":"{executed}","error":{error}}}"#), None, Some(failure))
            }
        };

        let content = json!([{ "type": "text", "text": text }]);
        let fields = json!({ "content": content, "isError": structured.is_none() });
        Ok(RpcResult { fields, structured, failure })
    }

    /// Compares the arguments with their schema, if it is known.
    async fn check_arguments(
        &self,
        tool: &ExposedMethod,
        unchecked: Box<RawValue>,
    ) -> Box<RawValue> {
        if self.settings.checks_arguments
            && let Some(service) = tool.descriptions.get(&tool.service).await
            && let Some(method) = tool.find(Some(&service))
        {
            return arguments::unquote(
                unchecked,
                &crate::openapi::arguments(method),
                &service.definitions,
            );
        }
        unchecked
    }
}

/// Sets how long the client may cache a result. The scope is private, since other clients may not
/// be allowed to see it.
fn with_cache_hints(mut result: Value, ttl: Duration) -> Value {
    result["ttlMs"] = (ttl.as_secs() * 1000).into();
    result["cacheScope"] = "private".into();
    result
}
