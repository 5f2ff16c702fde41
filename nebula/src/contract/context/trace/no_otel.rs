//! Replaces `otel.rs` in a build without OpenTelemetry.

use macula::rpc::Headers;
use tracing::Span;

use super::TraceContext;

/// Has no values, because `join` always returns `None` in this build.
#[derive(Debug)]
pub(crate) enum JoinedSpan {}

impl JoinedSpan {
    pub(crate) fn ids(&self) -> Option<TraceContext> {
        match *self {}
    }

    pub(crate) fn in_scope<T>(&self, _: impl FnOnce() -> T) -> T {
        match *self {}
    }
}

#[inline]
pub(crate) fn join(_: &Span, _: Option<TraceContext>, _: Option<&Headers>) -> Option<JoinedSpan> {
    None
}

#[inline]
pub(crate) fn current() -> Option<TraceContext> {
    None
}

pub(crate) fn propagated_headers(_: TraceContext) -> Headers {
    Headers::new()
}

#[cfg(feature = "plugins")]
pub(crate) fn baggage() -> Vec<(String, String)> {
    Vec::new()
}

pub(crate) fn add_attempt(_: &Span, _: &str) {}
