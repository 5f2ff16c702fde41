//! The span of publishing an event. The guide has the table of its fields:
//! `docs/guide/observability.md`.

use nebula::TraceContext;
use tracing::field::{Empty, display};
use tracing::{Level, Span, debug_span, span_enabled};

use super::publish::Published;
use super::publish_error::PublishError;

const TARGET: &str = "nebula::events";

/// Whether spans are shown.
pub(super) fn are_spans_shown() -> bool {
    span_enabled!(target: TARGET, Level::DEBUG)
}

/// Begins the span, if spans are shown. Returns the place in a trace that the event has: this span, or
/// else the one around it.
pub(super) fn begin_span(event: &'static str) -> (Span, Option<TraceContext>) {
    let outer = TraceContext::current();
    if !are_spans_shown() {
        return (Span::none(), outer);
    }
    let own = match &outer {
        Some(outer) => outer.child(rand::random),
        None => TraceContext::root(rand::random),
    };
    let span = debug_span!(
        target: TARGET, "nebula.publish", otel.kind = "producer", event,
        trace_id = %own.trace_hex(), span_id = %own.span_hex(), parent_id = Empty,
        nodes = Empty, groups = Empty, dropped = Empty, outcome = Empty,
    );
    if let Some(outer) = outer {
        span.record("parent_id", display(outer.span_hex()));
    }
    (span, Some(own))
}

/// Records how publishing ended.
pub(super) fn end_span(span: &Span, published: &Result<Published, PublishError>) {
    if span.is_disabled() {
        return;
    }
    let outcome = match published {
        Ok(Published { nodes, groups, dropped }) => {
            span.record("nodes", nodes).record("groups", groups).record("dropped", dropped);
            "ok"
        }
        Err(PublishError::NotReceived(_)) => "not_received",
        Err(PublishError::NoRoom { .. }) => "no_room",
        Err(PublishError::NoSubscribers { .. }) => "no_subscribers",
        Err(PublishError::NodeStopped) => "stopped",
        Err(_) => "invalid",
    };
    span.record("outcome", outcome);
}
