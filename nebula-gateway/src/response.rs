//! Converts results and errors into responses.

use std::fmt;

use axum::body::Body;
use axum::http::header::CONTENT_TYPE;
use axum::http::{HeaderValue, StatusCode};
use axum::response::{IntoResponse, Response};
use nebula::call::{Executed, Outcome, RawCall};
use nebula::{CallError, HeaderError, IntoStatus as _, Status};
use serde::Serialize;
use serde_json::value::RawValue;

/// The header that says whether the method has run: `no`, `yes` or `unknown`.
const EXECUTED: &str = "nebula-executed";

/// The start of the refusal of a node without the feature `json`, in all releases.
const WITHOUT_JSON: &str = "they are JSON, and the program of this node is built without";

/// The reason why a request has no result.
#[derive(Debug)]
pub(crate) enum CallFailure {
    /// The method returned an error of its own.
    Own(Box<RawValue>),
    /// The call failed. The status is for logs, and its [public](nebula::IntoStatus::public) part for the client.
    Failed(Status, Executed),
}

/// A response with this JSON as its body.
pub(crate) fn json_response(status: u16, json: String) -> Response {
    let mut response = Response::new(Body::from(json));
    *response.status_mut() =
        StatusCode::from_u16(status).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
    let kind = HeaderValue::from_static("application/json");
    response.headers_mut().insert(CONTENT_TYPE, kind);
    response
}

#[derive(Serialize)]
struct OwnError<'e> {
    code: &'static str,
    http: u16,
    message: String,
    error: &'e RawValue,
}

impl CallFailure {
    /// The public part of the failure, as JSON.
    pub(crate) fn to_json(&self) -> String {
        // These cannot fail: they contain texts, numbers and valid JSON only.
        match self {
            Self::Own(error) => {
                let message = serde_json::from_str(error.get());
                let message = message.unwrap_or_else(|_| "The method returned an error".to_owned());
                serde_json::to_string(&OwnError { code: "error", http: 422, message, error })
            }
            Self::Failed(status, _) => serde_json::to_string(&status.public()),
        }
        .unwrap_or_default()
    }

    /// Whether the method has run: `no`, `yes` or `unknown`.
    pub(crate) fn executed(&self) -> &'static str {
        match self {
            Self::Own(_) | Self::Failed(_, Executed::Yes) => "yes",
            Self::Failed(_, Executed::No) => "no",
            Self::Failed(_, Executed::Unknown) => "unknown",
        }
    }
}

/// The error for logs.
impl fmt::Display for CallFailure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Own(error) => error.fmt(f),
            Self::Failed(status, _) => status.fmt(f),
        }
    }
}

/// A status that refuses a request before anything is called.
impl From<Status> for CallFailure {
    fn from(status: Status) -> Self {
        Self::Failed(status, Executed::No)
    }
}

impl From<CallError<Box<RawValue>>> for CallFailure {
    fn from(error: CallError<Box<RawValue>>) -> Self {
        let error = match error.split() {
            Ok(own) => {
                match serde_json::from_str(own.get()).ok().and_then(|own| RawCall::status_of(&own))
                {
                    Some(status) => return Self::Failed(status, Executed::Yes),
                    None => return Self::Own(own),
                }
            }
            Err(error) => error,
        };
        let executed = error.executed();
        let status = match &error {
            CallError::Protocol(log) => match log.attempts().last().map(|last| &last.outcome) {
                Some(Outcome::Untaken(reason)) if is_about_the_node(reason) => {
                    bad_gateway(&error.status())
                }
                // The arguments are wrong, and their author should know why.
                Some(Outcome::Untaken(reason) | Outcome::Unwritable(reason)) => {
                    Status::bad_request(reason.to_string())
                }
                _ => bad_gateway(&error.status()),
            },
            CallError::Incompatible { .. } => bad_gateway(&error.status()),
            // 408 would say that the client was slow.
            CallError::Deadline(_) => with_http(error.status(), 504),
            _ => error.status(),
        };
        Self::Failed(status, executed)
    }
}

/// Whether a node has refused a call for what its program lacks, which no client can mend.
fn is_about_the_node(reason: &str) -> bool {
    reason.starts_with(WITHOUT_JSON) || reason == HeaderError::OldRelease.to_string()
}

/// The status for a failure between the gateway and a service. Its details name nodes, so they are logged under a
/// reference.
fn bad_gateway(internal: &Status) -> Status {
    let text = "The gateway and the service do not understand each other";
    let status = Status::new("bad_gateway", 502, text);
    match internal.public().reference() {
        Some(reference) => status.with("reference", reference),
        None => status,
    }
}

/// The same status with another HTTP status code.
fn with_http(status: Status, http: u16) -> Status {
    let mut changed = Status::new(status.code().to_owned(), http, status.message().to_owned());
    for (key, value) in status.data() {
        changed = changed.with(key, value);
    }
    if status.is_public() { changed } else { changed.internal() }
}

impl IntoResponse for CallFailure {
    fn into_response(self) -> Response {
        let executed = self.executed();
        let mut response = match self {
            Self::Own(_) => json_response(422, self.to_json()),
            Self::Failed(status, _) => status.into_response(),
        };
        response.headers_mut().insert(EXECUTED, HeaderValue::from_static(executed));
        response
    }
}
