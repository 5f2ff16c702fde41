//! Exports nebula's spans with their original ids.
//!
//! nebula generates its own span ids, because the ids of a call are propagated to the node that
//! serves it. They are recorded in the fields `trace_id`, `span_id` and `parent_id`. The exporter
//! reuses these ids, because spans with new ids would not match the spans of other nodes.

use std::cell::Cell;

use nebula::TraceContext;
use opentelemetry::trace::{
    Link, SpanBuilder, SpanContext, SpanId, SpanKind, TraceContextExt as _, TraceFlags, TraceId,
    TraceState, Tracer,
};
use opentelemetry::{Context, KeyValue};
use opentelemetry_sdk::trace::{IdGenerator, RandomIdGenerator, SdkTracer, Span};
use tracing_opentelemetry::OpenTelemetrySpanExt as _;

/// A tracer that uses the ids in the fields of nebula's spans. Its provider must create ids with
/// [`Ids`].
#[derive(Clone, Debug)]
pub struct NebulaTracer(pub SdkTracer);

/// An id generator that returns the recorded ids for nebula's spans, and new ids for other spans.
#[derive(Debug, Default)]
pub struct Ids(RandomIdGenerator);

/// The names of nebula's spans that carry ids.
const NAMES: [&str; 4] = ["nebula.call", "nebula.serve", "nebula.publish", "nebula.work"];

/// The ids in the fields of a span.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
struct SpanIds {
    trace: TraceId,
    span: SpanId,
    parent: Option<SpanId>,
}

thread_local! {
    /// The ids of the span that is being created on this thread.
    static NEXT_IDS: Cell<Option<SpanIds>> = const { Cell::new(None) };
}

/// Returns the `traceparent` header for a call inside the current span, or `None` if that span is
/// not exported. Only needed for spans that nebula did not create.
pub fn traceparent() -> Option<String> {
    let context = tracing::Span::current().context();
    let (span, ids) = (context.span(), RandomIdGenerator::default());
    let span = span.span_context();
    let around = TraceContext::from_ids(
        span.trace_id().to_bytes(),
        span.span_id().to_bytes(),
        span.is_sampled(),
    )?;
    // The call's span takes its id from the header, so the id must be new.
    Some(around.child(|| u64::from_be_bytes(ids.new_span_id().to_bytes())).to_string())
}

impl Tracer for NebulaTracer {
    type Span = Span;

    fn build_with_context(&self, mut builder: SpanBuilder, around: &Context) -> Span {
        let Some(span_ids) = SpanIds::take(&mut builder) else {
            return self.0.build_with_context(builder, around);
        };
        let parent_context = span_ids.parent_context(&mut builder, around);
        NEXT_IDS.set(Some(span_ids));
        let span = self.0.build_with_context(builder, &parent_context);
        NEXT_IDS.set(None);
        span
    }
}

impl SpanIds {
    /// Extracts the ids from the attributes, since they are exported as the span's own ids instead.
    fn take(builder: &mut SpanBuilder) -> Option<Self> {
        // Other spans may have fields with these names.
        if !NAMES.contains(&&*builder.name) {
            return None;
        }
        let attributes = builder.attributes.as_mut()?;
        let mut take = |field| take(attributes, field);
        let (trace, span, parent) = (take("trace_id"), take("span_id"), take("parent_id"));
        Some(Self {
            trace: TraceId::from_hex(&trace?).ok()?,
            span: SpanId::from_hex(&span?).ok()?,
            parent: parent.and_then(|parent| SpanId::from_hex(&parent).ok()),
        })
    }

    /// The parent context of the span.
    fn parent_context(&self, builder: &mut SpanBuilder, around: &Context) -> Context {
        let serves = matches!(builder.span_kind, Some(SpanKind::Server | SpanKind::Consumer));
        let near = around.span();
        let near = near.span_context();
        // A call may be nested in handler spans that nebula does not know about.
        if !serves && near.is_valid() && near.trace_id() == self.trace {
            return around.clone();
        }
        // The server only knows nebula's ids, so a span of another trace becomes a link, not the
        // parent.
        if near.is_valid() && near.trace_id() != self.trace {
            builder.links.get_or_insert_default().push(Link::with_context(near.clone()));
        }
        let Some(parent) = self.parent else { return Context::new() };
        // The fields do not contain the sampling flag; this program exports all spans.
        let (flags, state) = (TraceFlags::SAMPLED, TraceState::NONE);
        let parent = SpanContext::new(self.trace, parent, flags, serves, state);
        Context::new().with_remote_span_context(parent)
    }
}

fn take(attributes: &mut Vec<KeyValue>, field: &str) -> Option<String> {
    let at = attributes.iter().position(|attribute| attribute.key.as_str() == field)?;
    Some(attributes.swap_remove(at).value.to_string())
}

impl IdGenerator for Ids {
    fn new_trace_id(&self) -> TraceId {
        NEXT_IDS.get().map_or_else(|| self.0.new_trace_id(), |span_ids| span_ids.trace)
    }

    fn new_span_id(&self) -> SpanId {
        NEXT_IDS.get().map_or_else(|| self.0.new_span_id(), |span_ids| span_ids.span)
    }
}

#[cfg(test)]
mod tests {
    use opentelemetry::trace::TracerProvider as _;
    use opentelemetry_sdk::trace::{SdkTracerProvider, SpanData};

    use super::*;

    const TRACE: &str = "0af7651916cd43dd8448eb211c80319c";
    const OTHER: &str = "11111111111111111111111111111111";

    fn tracer() -> NebulaTracer {
        let provider = SdkTracerProvider::builder().with_id_generator(Ids::default()).build();
        NebulaTracer(provider.tracer("test"))
    }

    fn built(
        kind: SpanKind,
        fields: &[(&'static str, &'static str)],
        around: &Context,
    ) -> SpanData {
        let fields = fields.iter().map(|(field, value)| KeyValue::new(*field, *value));
        let name = match kind {
            SpanKind::Client => "nebula.call",
            SpanKind::Server => "nebula.serve",
            _ => "visit",
        };
        let builder = SpanBuilder::from_name(name).with_kind(kind).with_attributes(fields);
        tracer().build_with_context(builder, around).exported_data().unwrap()
    }

    /// A context with a span of this trace, whose id is 7.
    fn around(trace: &str) -> Context {
        let (trace, span) = (TraceId::from_hex(trace).unwrap(), SpanId::from(7));
        let span = SpanContext::new(trace, span, TraceFlags::SAMPLED, false, TraceState::NONE);
        Context::new().with_remote_span_context(span)
    }

    fn ids(data: &SpanData) -> (String, u64, u64) {
        let number = |id: SpanId| u64::from_be_bytes(id.to_bytes());
        let (context, parent) = (&data.span_context, number(data.parent_span_id));
        (context.trace_id().to_string(), number(context.span_id()), parent)
    }

    #[test]
    fn span_ids_come_from_the_fields() {
        let fields = [
            ("method", "left"),
            ("trace_id", TRACE),
            ("span_id", "00000000000000ab"),
            ("parent_id", "00000000000000cd"),
        ];
        let data = built(SpanKind::Server, &fields, &Context::new());
        assert_eq!(ids(&data), (TRACE.to_owned(), 0xab, 0xcd));
        assert!(data.parent_span_is_remote && data.span_context.is_sampled());
        assert_eq!(data.attributes, [KeyValue::new("method", "left")]);
        // The parent of a server span is the client span of its call, even inside a local span.
        assert_eq!(ids(&built(SpanKind::Server, &fields, &around(TRACE))).2, 0xcd);
        let data = built(SpanKind::Client, &fields, &around(TRACE));
        assert_eq!(ids(&data), (TRACE.to_owned(), 0xab, 7));
        assert!(data.links.is_empty());
    }

    #[test]
    fn a_span_of_another_trace_is_linked() {
        let fields = [("trace_id", TRACE), ("span_id", "00000000000000ab")];
        let data = built(SpanKind::Client, &fields, &around(OTHER));
        assert_eq!(ids(&data), (TRACE.to_owned(), 0xab, 0));
        let links: Vec<_> = data.links.iter().map(|link| link.span_context.trace_id()).collect();
        assert_eq!(links, [TraceId::from_hex(OTHER).unwrap()]);
    }

    #[test]
    fn other_spans_get_new_ids() {
        let whole = [("trace_id", TRACE), ("span_id", "00000000000000ab")];
        let wrong = [("trace_id", TRACE), ("span_id", "none")];
        for (kind, fields) in [
            (SpanKind::Internal, &whole[..]),
            (SpanKind::Internal, &[]),
            (SpanKind::Client, &[]),
            (SpanKind::Client, &wrong),
        ] {
            let is_own = kind == SpanKind::Internal;
            let data = built(kind.clone(), fields, &around(OTHER));
            let (trace, span, parent) = ids(&data);
            assert_eq!((trace.as_str(), parent), (OTHER, 7));
            assert!(span != 0xab && span != 7);
            assert!(!is_own || data.attributes.len() == fields.len());
            let (trace, _, parent) = ids(&built(kind, fields, &Context::new()));
            assert!(trace != OTHER && trace != TRACE && parent == 0);
        }
    }
}
