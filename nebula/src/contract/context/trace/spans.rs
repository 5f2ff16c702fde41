//! What the spans of calls, events and work have in common: their level, ids and status.

use std::fmt;

use tracing::field::{DisplayValue, display};
use tracing::level_filters::LevelFilter;
use tracing::{Level, Span};

use super::{TraceContext, otel};
use crate::contract::info::is_application_service;

/// Whether OpenTelemetry may choose the ids of spans.
pub(crate) const HAS_OTEL: bool = cfg!(feature = "opentelemetry-0-33");

/// A program that has opted into OpenTelemetry gets the spans with its usual filter.
pub(crate) const SPAN_LEVEL: Level = if HAS_OTEL { Level::INFO } else { Level::DEBUG };

/// Whether a subscriber may record spans. This is one atomic load while there is none.
#[inline]
pub(crate) fn spans_enabled() -> bool {
    LevelFilter::current() >= SPAN_LEVEL
}

/// Whether a call is nebula's own traffic, such as a heartbeat, which would flood a tracing backend
/// with traces.
pub(crate) fn is_background_call(service: &str, parent: Option<TraceContext>) -> bool {
    HAS_OTEL && parent.is_none() && !is_application_service(service)
}

/// The current span of OpenTelemetry, unless `parent` belongs to another trace.
pub(crate) fn innermost_span(parent: Option<TraceContext>) -> Option<TraceContext> {
    let is_below =
        |span: &TraceContext| parent.is_none_or(|parent| parent.trace_id() == span.trace_id());
    otel::current().filter(is_below).or(parent)
}

/// The `rpc.method` and the span name of the stable RPC conventions. Without OpenTelemetry, spans
/// have nebula's own names and fields.
pub(crate) fn qualified_method(service: &str, method: &str) -> Option<String> {
    HAS_OTEL.then(|| format!("{service}/{method}"))
}

/// The value of an id field at the creation of a span, where the id is already final.
pub(crate) fn early_id<T: fmt::Display>(id: T) -> Option<DisplayValue<T>> {
    (!HAS_OTEL).then(|| display(id))
}

/// Records the fields that [`early_id`] has left empty.
pub(crate) fn record_late_ids(span: &Span, ids: Option<TraceContext>) {
    if HAS_OTEL {
        record_ids(span, ids);
    }
}

pub(crate) fn record_ids(span: &Span, ids: Option<TraceContext>) {
    if let Some(ids) = ids {
        span.record("trace_id", display(ids.trace_hex()));
        span.record("span_id", display(ids.span_hex()));
    }
}

/// Records how the work of a span has ended, in the fields of OpenTelemetry's conventions.
pub(crate) fn record_status(span: &Span, outcome: &str, is_error: bool) {
    // The exported span ends at its last exit, which for cancelled work would be its last poll.
    let _entered = span.enter();
    span.record("rpc.response.status_code", outcome);
    if is_error {
        span.record("otel.status_code", "error").record("error.type", outcome);
    }
}
