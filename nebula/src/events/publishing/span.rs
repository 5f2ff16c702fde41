//! The span of publishing an event. Its fields are listed in `docs/reference/metrics.md`.

use tracing::field::{Empty, display};
use tracing::{Span, span_enabled};

use crate::contract::context::trace::spans::{
    HAS_OTEL, SPAN_LEVEL, early_id, record_late_ids, record_status,
};
use crate::contract::context::trace::{TraceContext, new_span, otel};
use crate::events::error::PublishError;
use crate::events::topic::logic::outbox::Published;
use crate::node::Node;

const TARGET: &str = "nebula::events";

/// Whether spans are enabled.
pub(crate) fn are_spans_enabled() -> bool {
    span_enabled!(target: TARGET, SPAN_LEVEL)
}

/// Starts the publish span, if spans are enabled. Returns the event's trace context: this span, or
/// else the enclosing one.
pub(crate) fn begin_span(node: &Node, event: &'static str) -> (Span, Option<TraceContext>) {
    let parent = TraceContext::current();
    if !are_spans_enabled() {
        return (Span::none(), parent);
    }

    let own_ids = new_span(parent);
    let span = tracing::span!(
        target: TARGET, SPAN_LEVEL, "nebula.publish",
        otel.name = HAS_OTEL.then(|| format!("send {event}")), otel.kind = "producer", event,
        trace_id = early_id(own_ids.trace_hex()), span_id = early_id(own_ids.span_hex()),
        parent_id = Empty, nodes = Empty, groups = Empty, dropped = Empty, outcome = Empty,
        otel.status_code = Empty, "error.type" = Empty,
    );

    let ids = otel::join(&span, parent, None).map_or(Some(own_ids), |joined| joined.ids());
    record_late_ids(&span, ids);
    span.record("parent_id", parent.as_ref().map(|parent| display(parent.span_hex())));
    if let Some(ids) = ids {
        node.work().link(ids, TraceContext::from_handler());
    }
    (span, ids)
}

/// Records the outcome of publishing.
pub(crate) fn end_span(span: &Span, published: &Result<Published, PublishError>) {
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
    record_status(span, outcome, published.is_err());
}
