//! Records each request as a unit of work, and gives it a trace.
//!
//! A unit of work is what the node keeps statistics of, and what `nebula work` shows. The
//! middleware here wraps each exposed route. It passes the trace to the handler in the request's
//! extensions, and reads the outcome from the response's status and extensions.

use std::fmt::Display;
use std::sync::Arc;

use axum::extract::{Request, State};
use axum::http::{HeaderValue, StatusCode};
use axum::middleware::Next;
use axum::response::Response;
use nebula::Status;
use nebula::call::TraceContext;
use nebula::extend::work::{TRACEPARENT_HEADER, WorkMeter, WorkOutcome, WorkStart, new_trace};
use tracing::Instrument as _;

use crate::wire_keys::{TRACE_HEADER, TRACE_ID_HEADER};

/// The span of a request, in its extensions.
#[derive(Clone, Copy)]
pub(crate) struct RequestTrace {
    pub(crate) span: TraceContext,
    /// Whether the client has asked for this trace.
    pub(crate) is_requested: bool,
    /// Whether the gateway has started the trace, but emits no span for it. The call's span then
    /// takes the id, so that its parent is not missing.
    pub(crate) is_unclaimed: bool,
}

/// The JSON of a method's error without a status, in the extensions of its response.
#[derive(Clone)]
pub(crate) struct ApplicationError(pub(crate) Box<str>);

/// What the middleware of one route needs.
#[derive(Clone)]
pub(crate) struct Recorder {
    pub(crate) meter: Arc<WorkMeter>,
    /// See `Gateway::trace_ids`.
    pub(crate) starts_traces: bool,
}

/// Middleware that records the requests of a route.
pub(crate) async fn record(
    State(Recorder { meter, starts_traces }): State<Recorder>,
    mut request: Request,
    next: Next,
) -> Response {
    let headers = request.headers();
    let header = |name| headers.get(name)?.to_str().ok();
    let parent = header(TRACEPARENT_HEADER).and_then(|header| header.parse().ok());
    let is_forced = header(TRACE_HEADER).is_some_and(|value| value.eq_ignore_ascii_case("record"));
    // The gateway starts a trace if the client brings none, or asks for a recorded one.
    let root = if starts_traces && is_forced {
        Some(TraceContext::recorded())
    } else if starts_traces && parent.is_none() {
        Some(new_trace())
    } else {
        None
    };

    let work = meter.begin(WorkStart { parent, root, ..WorkStart::default() });
    if let Some(span) = work.trace() {
        let is_unclaimed = root.is_some() && work.span().is_disabled();
        let is_requested = is_forced || parent.is_some();
        request.extensions_mut().insert(RequestTrace { span, is_requested, is_unclaimed });
    }

    work.span().record("http.request.method", request.method().as_str());
    let mut response = next.run(request).instrument(work.span().clone()).await;
    work.span().record("http.response.status_code", i64::from(response.status().as_u16()));

    let trace = work.trace().filter(|_| starts_traces);
    if let Some(id) =
        trace.and_then(|trace| HeaderValue::try_from(trace.trace_hex().to_string()).ok())
    {
        response.headers_mut().insert(TRACE_ID_HEADER, id);
    }

    let (outcome, error) = outcome(&response);
    work.finish(outcome, error);
    response
}

/// The status of a failure that the client gets as a success.
#[derive(Clone, Copy)]
struct HiddenStatus(StatusCode);

/// Returns `response`, marked so that the request is recorded as if `failure` had been sent. MCP
/// and event streams need this, because they report some failures with the status 200.
pub(crate) fn recorded_as(failure: Response, mut response: Response) -> Response {
    let (failure, _) = failure.into_parts();
    response.extensions_mut().extend(failure.extensions);
    response.extensions_mut().insert(HiddenStatus(failure.status));
    response
}

/// Classifies a response, and returns its error message, which is empty if it has none.
fn outcome(response: &Response) -> (WorkOutcome, &dyn Display) {
    if let Some(ApplicationError(error)) = response.extensions().get() {
        return (WorkOutcome::from_error(None, &error[..error.floor_char_boundary(512)]), error);
    }

    let status =
        response.extensions().get().map_or(response.status(), |HiddenStatus(status)| *status);
    let outcome = match status.as_u16() {
        ..400 => WorkOutcome::Succeeded,
        // The gateway responds with 408 if the client sends its request too slowly.
        408 => WorkOutcome::ClientError,
        http => {
            match response.extensions().get::<Status>().filter(|status| status.http() == http) {
                Some(status) => WorkOutcome::from_status(status),
                None => WorkOutcome::from_error(Some(http), ""),
            }
        }
    };
    (outcome, response.extensions().get::<Status>().map_or(&"", |status| status))
}
