//! Authenticates a request, and reads its body within the limits. Calls and MCP tools share this.

use std::fmt::Display;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use axum::body::{Body, HttpBody as _};
use axum::extract::Request;
use axum::http::header::{CONTENT_LENGTH, CONTENT_TYPE, ORIGIN};
use axum::http::request::Parts;
use axum::http::{HeaderMap, HeaderValue};
use futures_util::StreamExt as _;
use nebula::call::{KEY_HEADER, TraceContext};
use nebula::extend::work::{TRACEPARENT_HEADER, TRACESTATE_HEADER};
use nebula::{Headers, Status};
use tokio::time::{Instant, timeout};

use crate::access::AccessControl;
use crate::gzip::{self, Encoding};
use crate::keyed::copy_key;
use crate::recording::RequestTrace;
use crate::scope::Scope;
use crate::wire_keys::TIMEOUT_HEADER;

/// Cap on the client's timeout for the hooks, so that their deadline cannot overflow.
const MAX_HOOK_TIMEOUT: Duration = Duration::from_secs(86_400);
/// Timeout for receiving the next [`MIN_PROGRESS_BYTES`] bytes of a body, or the rest of the body
/// if that is shorter.
const BODY_PROGRESS_TIMEOUT: Duration = Duration::from_secs(30);
/// Minimum number of bytes that count as progress.
const MIN_PROGRESS_BYTES: usize = 16 << 10;
/// Maximum JSON nesting depth of a body. Every service rejects deeper nesting.
const MAX_DEPTH: usize = 127;
/// The UTF-8 BOM, which some Windows programs prepend to all text.
const BYTE_ORDER_MARK: &[u8] = b"\xef\xbb\xbf";

/// Authenticates a request and reads its body within the limits.
#[derive(Clone)]
pub(crate) struct RequestReader {
    pub(crate) access: Arc<AccessControl>,
    pub(crate) max_body: usize,
}

/// A request from an authorized caller.
pub(crate) struct AuthorizedRequest {
    pub(crate) parts: Parts,
    /// What the hooks have left of the client's timeout.
    pub(crate) timeout: Option<Duration>,
    /// The headers to send with the call: the caller's, the actor key and the trace context.
    pub(crate) headers: Headers,
    pub(crate) scope: Scope,
    /// Whether a call has taken the id of the request's span.
    is_span_taken: AtomicBool,
}

/// How the span of a call relates to the span in its `traceparent` header.
#[derive(PartialEq)]
pub(crate) enum CallSpan {
    /// The call's span takes that id, because no other span is emitted with it.
    Root,
    Child,
}

impl AuthorizedRequest {
    /// Returns the headers of one call, whose parent is the request's span unless the headers name
    /// another. The first call that gets `CallSpan::Root` uses that id up.
    pub(crate) fn traced_headers(&self) -> (Headers, CallSpan) {
        let mut headers = self.headers.clone();
        let Some(trace) = self.parts.extensions.get::<RequestTrace>() else {
            return (headers, CallSpan::Child);
        };

        let span = trace.span.to_string();
        if headers.get(TRACEPARENT_HEADER).is_none() {
            headers.insert_optional(TRACEPARENT_HEADER, &span);
        }

        // If the gateway has started the trace but emits no span, a child would lack its parent.
        // Only one call of the request may take the id, which must stay unique.
        let is_root = trace.is_unclaimed
            && headers.get(TRACEPARENT_HEADER) == Some(&*span)
            && !self.is_span_taken.swap(true, Relaxed);
        (headers, if is_root { CallSpan::Root } else { CallSpan::Child })
    }

    /// Sets the trace context of the call, if it is valid and none is set yet.
    pub(crate) fn continue_trace(&mut self, parent: &str, state: &str) {
        if parent.parse::<TraceContext>().is_ok() && self.headers.get(TRACEPARENT_HEADER).is_none()
        {
            // If the trace headers do not fit, the call starts a new trace.
            self.headers.insert_optional(TRACEPARENT_HEADER, parent);
            if !state.is_empty() {
                self.headers.insert_optional(TRACESTATE_HEADER, state);
            }
        }
    }
}

impl RequestReader {
    /// Returns the request and its decompressed body, which may not be valid JSON.
    pub(crate) async fn read(
        &self,
        request: Request,
    ) -> Result<(AuthorizedRequest, Vec<u8>), Status> {
        let (parts, body) = request.into_parts();
        check_content_type(&parts.headers, &body)?;
        let encoding = gzip::body_encoding(&parts.headers)?;
        let requested = requested_timeout(&parts.headers)?;

        let started = Instant::now();
        let hooks = self.access.authorize_request(&parts);
        let timed_out = |_| Status::new("timeout", 504, "timed out authorizing the request");
        let (mut headers, scope) = match requested {
            Some(limit) => {
                timeout(limit.min(MAX_HOOK_TIMEOUT), hooks).await.map_err(timed_out)??
            }
            None => hooks.await?,
        };
        // The call gets the time that the hooks have left.
        let timeout = requested.map(|limit| limit.saturating_sub(started.elapsed()));

        // An actor key that the gateway chose for this caller takes precedence.
        if headers.get(KEY_HEADER).is_none() {
            copy_key(&parts.headers, &mut headers)?;
        }

        let body = self.body(&parts.headers, body, encoding).await?;

        let trace = parts.extensions.get::<RequestTrace>().filter(|trace| trace.is_requested);
        let trace = trace.map(|trace| {
            let states = parts.headers.get_all(TRACESTATE_HEADER).into_iter();
            let states: Vec<_> = states.filter_map(|state| state.to_str().ok()).collect();
            (trace.span.to_string(), states.join(","))
        });

        let mut request = AuthorizedRequest {
            parts,
            timeout,
            headers,
            scope,
            is_span_taken: AtomicBool::new(false),
        };
        if let Some((parent, state)) = trace {
            request.continue_trace(&parent, &state);
        }
        Ok((request, body))
    }

    /// Reads and decompresses the body, strips a BOM, and enforces the limits on size and nesting.
    async fn body(
        &self,
        headers: &HeaderMap,
        body: Body,
        encoding: Encoding,
    ) -> Result<Vec<u8>, Status> {
        let length =
            headers.get(CONTENT_LENGTH).and_then(|length| length.to_str().ok()?.parse().ok());
        let too_large = || {
            let message = format!("the request body must be at most {} bytes", self.max_body);
            Status::too_large(message).with("limit", self.max_body)
        };
        // A declared length rejects the request before any of its body is read.
        if length.is_some_and(|length: usize| length > self.max_body) {
            return Err(too_large());
        }

        let mut body = read_body(body, self.max_body).await?.ok_or_else(too_large)?;
        if encoding == Encoding::Gzip && !body.is_empty() {
            body = gzip::decompress(body, self.max_body).await?.ok_or_else(too_large)?;
        }
        if body.starts_with(BYTE_ORDER_MARK) {
            body.drain(..BYTE_ORDER_MARK.len());
        }

        if is_too_deep(&body) {
            Err(invalid_json(format_args!("nesting exceeds {MAX_DEPTH} levels")))
        } else {
            Ok(body)
        }
    }
}

pub(crate) fn invalid_json(reason: impl Display) -> Status {
    Status::bad_request(format!("invalid JSON body: {reason}"))
}

/// Whether the arrays and objects in `json` nest too deeply. Does not otherwise validate the JSON.
fn is_too_deep(json: &[u8]) -> bool {
    let mut depth = 0_usize;
    let mut in_string = false;
    let mut is_escaped = false;
    json.iter().any(|byte| {
        match byte {
            _ if is_escaped => is_escaped = false,
            b'\\' => is_escaped = in_string,
            b'"' => in_string = !in_string,
            b'[' | b'{' if !in_string => depth += 1,
            b']' | b'}' if !in_string => depth = depth.saturating_sub(1),
            _ => {}
        }
        depth > MAX_DEPTH
    })
}

/// CSRF protection: rejects requests that a cross-site form could send. Browsers preflight
/// cross-origin JSON requests.
fn check_content_type(headers: &HeaderMap, body: &Body) -> Result<(), Status> {
    let is_json = |value: &HeaderValue| {
        let media_type = value.to_str().ok().and_then(|value| value.split(';').next());
        media_type.is_some_and(|name| name.trim().eq_ignore_ascii_case("application/json"))
    };
    // A request without a body needs no content type, unless an `Origin` header shows that it comes
    // from a browser.
    match headers.get(CONTENT_TYPE) {
        Some(content_type) if is_json(content_type) => Ok(()),
        None if body.is_end_stream() && !headers.contains_key(ORIGIN) => Ok(()),
        _ => Err(Status::new(
            "unsupported_media_type",
            415,
            "the request must be JSON, with the header `content-type: application/json`",
        )),
    }
}

fn requested_timeout(headers: &HeaderMap) -> Result<Option<Duration>, Status> {
    let Some(value) = headers.get(TIMEOUT_HEADER) else { return Ok(None) };
    let seconds = value.to_str().ok().and_then(|text| text.trim().parse().ok());
    match seconds.and_then(|seconds: f64| Duration::try_from_secs_f64(seconds).ok()) {
        Some(timeout) if !timeout.is_zero() => Ok(Some(timeout)),
        _ => {
            let message =
                format!("the header `{TIMEOUT_HEADER}` must be a number of seconds, such as `2.5`");
            Err(Status::parameter_invalid(TIMEOUT_HEADER).with("reason", message))
        }
    }
}

/// Reads a body, or returns `None` if it exceeds `limit`. Times out if the client sends too slowly.
async fn read_body(body: Body, limit: usize) -> Result<Option<Vec<u8>>, Status> {
    let mut chunks = body.into_data_stream();
    let mut buffer = Vec::new();
    let mut target_len = 0;
    loop {
        target_len += MIN_PROGRESS_BYTES;
        // Resolves to whether reading is over: the body has ended, or exceeds the limit.
        let progress = async {
            while buffer.len() < target_len {
                let Some(chunk) = chunks.next().await else { return Ok::<_, Status>(true) };
                let chunk =
                    chunk.map_err(|_| Status::bad_request("the request body is truncated"))?;
                buffer.extend_from_slice(&chunk);
                if buffer.len() > limit {
                    return Ok(true);
                }
            }
            Ok(false)
        };

        let timed_out =
            |_| Status::new("request_timeout", 408, "timed out reading the request body");
        let is_finished = timeout(BODY_PROGRESS_TIMEOUT, progress).await.map_err(timed_out)??;
        if is_finished {
            return Ok((buffer.len() <= limit).then_some(buffer));
        }
    }
}
