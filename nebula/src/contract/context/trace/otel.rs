//! Joins nebula's spans to the traces of the `tracing-opentelemetry` layer.
//!
//! The layer's tracer chooses the ids and samples, and nebula sends those ids on. The parent always
//! travels in `traceparent`, because nodes without this feature, jobs and events know no other
//! format. The global propagator adds and reads everything else, such as `baggage`.

use macula::rpc::Headers;
use opentelemetry::propagation::{Extractor, Injector};
use opentelemetry::trace::{
    SpanContext, SpanId, TraceContextExt as _, TraceFlags, TraceId, TraceState,
};
use opentelemetry::{Context, ContextGuard, KeyValue, global};
use tracing::Span;
use tracing_opentelemetry::{OpenTelemetrySpanExt as _, SetParentError};

use super::{TraceContext, insert_propagated, new_span, valid_tracestate};
use crate::contract::wire_keys::{TRACEPARENT_HEADER, TRACESTATE_HEADER};

/// The place of a span in a trace of OpenTelemetry.
#[derive(Debug)]
pub(crate) struct JoinedSpan {
    /// See `ids()`. `None` if the span is not exported and has no parent.
    ids: Option<TraceContext>,
    /// Set if the span is not exported. `in_scope` then attaches this context instead.
    substitute: Option<Context>,
}

impl JoinedSpan {
    /// The parent of the work that the span causes. A span that is filtered out forwards its own
    /// parent, so that the trace has no gap.
    pub(crate) fn ids(&self) -> Option<TraceContext> {
        self.ids
    }

    /// Runs `work` so that its spans continue the trace even if this span is filtered out.
    pub(crate) fn in_scope<T>(&self, work: impl FnOnce() -> T) -> T {
        let _attached: Option<ContextGuard> = self.substitute.clone().map(Context::attach);
        work()
    }
}

/// Starts `span`, which may be disabled, as a child of `parent`. Its baggage comes from the headers
/// of the `request` that it serves, or else from the current span. Returns `None` if the span's
/// subscriber has no OpenTelemetry layer.
pub(crate) fn join(
    span: &Span,
    parent: Option<TraceContext>,
    request: Option<&Headers>,
) -> Option<JoinedSpan> {
    let outer = match request {
        Some(headers) => extract(headers, parent),
        None => with_span(current_context(), parent),
    };
    if let Err(SetParentError::LayerNotFound) = span.set_parent(outer.clone()) {
        return None;
    }

    if let Some(ids) = span_ids(&span.context()) {
        return Some(JoinedSpan { ids: Some(ids), substitute: None });
    }

    // The span is not exported, so it forwards its parent's ids. In a recorded trace it gets an id
    // of its own, because the node's work log needs one for each unit of work.
    let ids = span_ids(&outer).map(|ids| if ids.is_recorded() { new_span(Some(ids)) } else { ids });
    Some(JoinedSpan { ids, substitute: Some(with_span(outer, ids)) })
}

/// The innermost exported span around the calling code.
pub(crate) fn current() -> Option<TraceContext> {
    span_ids(&current_context())
}

/// The headers other than `traceparent` for a call whose parent is `span`.
pub(crate) fn propagated_headers(span: TraceContext) -> Headers {
    let context = with_span(current_context(), Some(span));
    let mut headers = HeaderWriter(Headers::new());
    headers.set(TRACESTATE_HEADER, context.span().span_context().trace_state().header());
    global::get_text_map_propagator(|propagator| propagator.inject_context(&context, &mut headers));
    headers.0
}

/// What the calling code can read or forward of its context, other than the trace: the baggage, and
/// the propagator's other headers. Equal contexts give equal lists.
#[cfg(feature = "plugins")]
pub(crate) fn baggage() -> Vec<(String, String)> {
    use std::collections::{BTreeMap, HashMap};

    use opentelemetry::baggage::BaggageExt as _;

    // Without a span, a propagator writes no trace ids.
    let context = current_context().with_remote_span_context(SpanContext::NONE);
    let mut headers = HashMap::<String, String>::new();
    global::get_text_map_propagator(|propagator| propagator.inject_context(&context, &mut headers));
    let mut headers = BTreeMap::from_iter(headers);

    // The propagator's order is random, and a local caller's baggage arrives without a propagator.
    let entries = context
        .baggage()
        .iter()
        .map(|(key, (value, metadata))| (key.as_str(), (value.as_str(), metadata.as_str())));
    let entries = BTreeMap::from_iter(entries);
    if !entries.is_empty() {
        headers.insert("baggage".to_owned(), format!("{entries:?}"));
    }
    headers.into_iter().collect()
}

/// Records a further attempt of a call as an event, because attributes must be unique.
pub(crate) fn add_attempt(span: &Span, node: &str) {
    span.add_event("attempt", vec![KeyValue::new("node", node.to_owned())]);
}

/// The remote parent for a span that continues this trace, such as that of a received event.
///
/// ```
/// use opentelemetry::trace::TraceContextExt as _;
/// use tracing_opentelemetry::OpenTelemetrySpanExt as _;
///
/// fn continue_trace(span: &tracing::Span, publisher: nebula::call::TraceContext) -> bool {
///     let parent = opentelemetry::Context::new().with_remote_span_context(publisher.into());
///     span.set_parent(parent).is_ok()
/// }
/// ```
impl From<TraceContext> for SpanContext {
    fn from(ids: TraceContext) -> Self {
        remote_span(ids, TraceState::NONE)
    }
}

/// The current OpenTelemetry context, or that of the current `tracing` span if only that has an
/// active span.
fn current_context() -> Context {
    let context = Context::current();
    if context.has_active_span() {
        return context;
    }
    // The layer may be configured not to activate the contexts of its spans.
    Some(Span::current().context()).filter(Context::has_active_span).unwrap_or(context)
}

/// The context of an incoming request: what the propagator reads from its headers, with `parent` as
/// the remote span if there is one.
fn extract(headers: &Headers, parent: Option<TraceContext>) -> Context {
    let reader = HeaderReader(headers);
    let context = global::get_text_map_propagator(|propagator| {
        propagator.extract_with_context(&Context::new(), &reader)
    });
    let Some(parent) = parent else { return context };
    let state = valid_tracestate(headers).and_then(|state| state.parse().ok());
    context.with_remote_span_context(remote_span(parent, state.unwrap_or_default()))
}

/// Replaces the span of a context, and keeps its baggage. The `tracestate` is kept only within the
/// same trace.
fn with_span(context: Context, ids: Option<TraceContext>) -> Context {
    let Some(ids) = ids else { return context };
    let state = match span_ids(&context).filter(|active| active.trace_id() == ids.trace_id()) {
        Some(active) if active.span_id() == ids.span_id() => return context,
        Some(_) => context.span().span_context().trace_state().clone(),
        None => TraceState::NONE,
    };
    context.with_remote_span_context(remote_span(ids, state))
}

fn remote_span(ids: TraceContext, state: TraceState) -> SpanContext {
    let trace = TraceId::from_bytes(ids.trace_id());
    let flags = TraceFlags::default().with_sampled(ids.is_sampled());
    let is_remote = true;
    SpanContext::new(trace, SpanId::from_bytes(ids.span_id()), flags, is_remote, state)
}

fn span_ids(context: &Context) -> Option<TraceContext> {
    let span = context.span();
    let span = span.span_context();
    TraceContext::from_ids(span.trace_id().to_bytes(), span.span_id().to_bytes(), span.is_sampled())
}

struct HeaderReader<'a>(&'a Headers);

impl Extractor for HeaderReader<'_> {
    fn get(&self, key: &str) -> Option<&str> {
        self.0.get(&key.to_ascii_lowercase())
    }

    fn keys(&self) -> Vec<&str> {
        self.0.iter().map(|(key, _)| key).collect()
    }
}

/// Collects the headers that a propagator writes, except `traceparent`, which nebula writes itself.
struct HeaderWriter(Headers);

impl Injector for HeaderWriter {
    fn set(&mut self, key: &str, value: String) {
        let key = key.to_ascii_lowercase();
        if key != TRACEPARENT_HEADER && !value.is_empty() {
            insert_propagated(&mut self.0, &key, &value);
        }
    }
}
