//! Converts results and errors into responses.
//!
//! Each failure becomes a `CallFailure`, which knows its HTTP status and whether the method ran. A
//! method that returns a stream is answered with newline-delimited JSON by `stream_ndjson`.

use std::time::Duration;
use std::{fmt, io};

use axum::body::{Body, Bytes};
use axum::http::header::{CACHE_CONTROL, CONTENT_TYPE};
use axum::http::request::Parts;
use axum::http::{HeaderName, HeaderValue, StatusCode, Version};
use axum::response::{IntoResponse, Response};
use futures_util::StreamExt;
use futures_util::stream::{self, BoxStream};
use nebula::call::{Executed, Outcome, RawCall};
use nebula::{CallError, IntoStatus as _, Status};
use serde::Serialize;
use serde_json::value::RawValue;
use tokio::task::yield_now;
use tokio::time::{sleep, timeout};

use crate::recording::ApplicationError;
use crate::server::ServerState;
use crate::wire_keys::{END_HEADER, EXECUTED_HEADER, PROXY_BUFFERING_HEADER};

/// Prefix of the rejection message from a node without the `json` feature.
const NO_JSON_FEATURE_PREFIX: &str = "they are JSON, and the program of this node is built without";

/// The error message from a node that cannot serialize a number in a result.
const NON_FINITE_NUMBER_MESSAGE: &str = "JSON has no form for NaN and infinite numbers";

/// Why a request failed.
#[derive(Debug)]
pub(crate) enum CallFailure {
    /// The method returned an application error.
    Application(Box<RawValue>),
    /// The call failed. The status is for logs, and its [public](nebula::IntoStatus::public) part
    /// for the client.
    Failed(Status, Executed),
}

/// The items that a method returns, as JSON.
pub(crate) type ItemStream = BoxStream<'static, Result<Box<RawValue>, CallFailure>>;

/// A response with this JSON as its body.
pub(crate) fn json_response(status: u16, json: String) -> Response {
    let mut response = Response::new(Body::from(json));
    *response.status_mut() =
        StatusCode::from_u16(status).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
    let content_type = HeaderValue::from_static("application/json");
    response.headers_mut().insert(CONTENT_TYPE, content_type);
    response
}

#[derive(Serialize)]
struct ApplicationErrorBody<'e> {
    code: &'static str,
    http: u16,
    message: String,
    error: &'e RawValue,
}

impl CallFailure {
    /// The public part of the failure, as JSON.
    pub(crate) fn to_json(&self) -> String {
        // Serialization cannot fail: these contain only strings, numbers and valid JSON.
        match self {
            Self::Application(error) => {
                let message = serde_json::from_str(error.get());
                let message = message.unwrap_or_else(|_| "the method returned an error".to_owned());
                serde_json::to_string(&ApplicationErrorBody {
                    code: "error",
                    http: 422,
                    message,
                    error,
                })
            }
            Self::Failed(status, _) => serde_json::to_string(&status.public()),
        }
        .unwrap_or_default()
    }

    /// Whether the method ran: `no`, `yes` or `unknown`.
    pub(crate) fn executed(&self) -> &'static str {
        match self {
            Self::Application(_) | Self::Failed(_, Executed::Yes) => "yes",
            Self::Failed(_, Executed::No) => "no",
            Self::Failed(_, Executed::Unknown) => "unknown",
        }
    }
}

/// Formats the error for logs.
impl fmt::Display for CallFailure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Application(error) => error.fmt(f),
            Self::Failed(status, _) => status.fmt(f),
        }
    }
}

/// A status that rejects a request before any call is made.
impl From<Status> for CallFailure {
    fn from(status: Status) -> Self {
        Self::Failed(status, Executed::No)
    }
}

impl From<CallError<Box<RawValue>>> for CallFailure {
    fn from(error: CallError<Box<RawValue>>) -> Self {
        // `split` gives `Ok` for an error that the method itself has returned. If its JSON is a
        // `Status`, the client gets that status instead of 422.
        let error = match error.split() {
            Ok(app_error) => {
                let json = serde_json::from_str(app_error.get()).ok();
                match json.and_then(|json| RawCall::status_of(&json)) {
                    // The status may come from a nested call, and say that this call did not run.
                    // Wrapping it corrects that, because the method itself has run.
                    Some(status) => {
                        return Self::Failed(CallError::App(status).status(), Executed::Yes);
                    }
                    None => return Self::Application(app_error),
                }
            }
            Err(error) => error,
        };

        let executed = error.executed();
        let status = match &error {
            CallError::Protocol(log) => match log.attempts().last().map(|last| &last.outcome) {
                // No client can fix a node that is built without JSON.
                Some(Outcome::Untaken(reason)) if reason.starts_with(NO_JSON_FEATURE_PREFIX) => {
                    bad_gateway(&error.status())
                }
                // The arguments are invalid, and the client should learn why.
                Some(Outcome::Untaken(reason) | Outcome::Unwritable(reason)) => {
                    Status::bad_request(reason.to_string())
                }
                Some(Outcome::ReplyUnwritable(reason))
                    if reason.contains(NON_FINITE_NUMBER_MESSAGE) =>
                {
                    let message =
                        "cannot serialize the result as JSON: it contains a NaN or infinite number";
                    Status::new("result_not_json", 500, message)
                }
                _ => bad_gateway(&error.status()),
            },
            CallError::Incompatible { .. } => bad_gateway(&error.status()),
            // 408 would imply that the client was slow.
            CallError::Deadline(_) => with_http_status(error.status(), 504),
            _ => error.status(),
        };
        Self::Failed(status, executed)
    }
}

/// The status for a failure between the gateway and a service. The details name nodes, so they are
/// only logged, under a reference id.
fn bad_gateway(internal: &Status) -> Status {
    let message = "the gateway and the service are incompatible";
    let status = Status::new("bad_gateway", 502, message);
    match internal.public().reference() {
        Some(reference) => status.with("reference", reference),
        None => status,
    }
}

/// The same status with another HTTP status code.
fn with_http_status(status: Status, http: u16) -> Status {
    let mut changed = Status::new(status.code().to_owned(), http, status.message().to_owned());
    for (key, value) in status.data() {
        changed = changed.with(key, value);
    }
    if status.is_public() { changed } else { changed.internal() }
}

/// Whether clients see a response with this status code as a failure, and read its body.
pub(crate) fn is_failure(http: u16) -> bool {
    http >= 300 && http != 304
}

impl IntoResponse for CallFailure {
    fn into_response(self) -> Response {
        let executed = self.executed();
        let mut response = match self {
            Self::Application(ref error) => {
                let mut response = json_response(422, self.to_json());
                response.extensions_mut().insert(ApplicationError(error.get().into()));
                response
            }
            Self::Failed(status, _) => status.into_response(),
        };

        // A method can return a status with any HTTP code, but a failure must look like one.
        if !is_failure(response.status().as_u16()) {
            *response.status_mut() = StatusCode::INTERNAL_SERVER_ERROR;
        }
        response.headers_mut().insert(EXECUTED_HEADER, HeaderValue::from_static(executed));
        response
    }
}

/// How long the response head waits for the first item, so that an early error can set the HTTP
/// status.
const FIRST_ITEM_TIMEOUT: Duration = Duration::from_secs(1);
/// Keep-alive interval: an idle stream sends a space, because proxies time out after 60 s.
const KEEP_ALIVE_INTERVAL: Duration = Duration::from_secs(15);
/// Delay before a failed stream's connection is reset, so that earlier items reach the client.
const RESET_DELAY: Duration = Duration::from_millis(200);
/// How long a failed response to an HTTP/1.0 client stays open if the server cannot reset the
/// connection.
const HTTP_10_STALL_TIME: Duration = Duration::from_secs(300);

/// Sends each item as one line of JSON.
///
/// A client that opted in gets a final line that reports how the stream ended. For other clients, a
/// stream failure aborts the response.
pub(crate) async fn stream_ndjson(
    mut items: ItemStream,
    request: &Parts,
) -> Result<Response, CallFailure> {
    // An early failure can still become the status of the response.
    let first = match timeout(FIRST_ITEM_TIMEOUT, items.next()).await {
        Ok(Some(Err(error))) => return Err(error),
        Ok(first) => Some(first),
        Err(_timed_out) => None,
    };

    let sends_end_line = request.headers.contains_key(END_HEADER);
    // HTTP/1.0 has no chunked encoding, so only a connection reset shows that a response is
    // truncated. Only `serve`, which adds the `ServerState`, can reset a connection.
    let abort_delay = match (request.version, request.extensions.get::<ServerState>()) {
        (Version::HTTP_10, Some(_)) => RESET_DELAY,
        // Closing the connection would look like a normal end, so stall until the client or its
        // proxy times out.
        (Version::HTTP_10, None) => HTTP_10_STALL_TIME,
        _ => Duration::ZERO,
    };

    // Each step yields a chunk of the body and the next state. The state is `None` after the last
    // chunk. Until then, it has the stream, and the result of `items.next()` if that was already
    // awaited above.
    let lines = stream::unfold(Some((items, first)), move |rest| async move {
        let (mut items, next) = rest?;
        let next = match next {
            Some(next) => next,
            None => match timeout(KEEP_ALIVE_INTERVAL, items.next()).await {
                Ok(next) => next,
                // The space becomes insignificant leading whitespace of the next line.
                Err(_) => return Some((Ok(Bytes::from_static(b" ")), Some((items, None)))),
            },
        };

        let failure = match next {
            Some(Ok(item)) => return Some((Ok(line(item.get())), Some((items, None)))),
            Some(Err(failure)) => failure,
            None if sends_end_line => return Some((Ok(line(r#"{"complete":true}"#)), None)),
            None => return None,
        };

        tracing::warn!(
            target: "nebula_gateway::response",
            error = %failure,
            "stream to an HTTP client failed"
        );
        if sends_end_line {
            let executed = failure.executed();
            let error = failure.to_json();
            let end = format!(r#"{{"complete":false,"executed":"{executed}","error":{error}}}"#);
            return Some((Ok(line(&end)), None));
        }

        // Let the preceding items be flushed first.
        yield_now().await;
        sleep(abort_delay).await;
        Some((Err(io::Error::other(failure.to_string())), None))
    });

    let mut response = Response::new(Body::from_stream(lines.boxed()));
    let content_type = HeaderValue::from_static("application/x-ndjson");
    response.headers_mut().insert(CONTENT_TYPE, content_type);
    Ok(disable_proxy_buffering(response))
}

/// Puts JSON on one line. Replacing raw newlines is safe, because they cannot occur inside JSON
/// strings.
fn line(json: &str) -> Bytes {
    let mut line = json.replace(['\n', '\r'], " ");
    line.push('\n');
    line.into()
}

/// Disables proxy buffering: for nginx with its own header, and for other proxies by forbidding
/// compression.
pub(crate) fn disable_proxy_buffering(mut response: Response) -> Response {
    let headers = response.headers_mut();
    headers.insert(HeaderName::from_static(PROXY_BUFFERING_HEADER), HeaderValue::from_static("no"));
    headers.insert(CACHE_CONTROL, HeaderValue::from_static("no-cache, no-transform"));
    response
}
