//! Distributed tracing of calls: the `traceparent` and `tracestate` headers, their propagation to
//! nested calls, and whether spans are enabled.
//!
//! Traces propagate in the W3C Trace Context headers `traceparent` and `tracestate`. A call made
//! inside a handler automatically continues the trace of the call that the handler serves. Without
//! these headers, nothing is parsed or generated.

mod headers;
mod tracestate;

use macula::rpc::Headers;
use macula::rpc::admission::PRIORITY_HEADER;
use tracing::level_filters::LevelFilter;

use crate::contract::bridges::VIA_HEADER;
pub use headers::{BadTraceContext, TraceContext};

/// Whether a subscriber may record spans. This is one atomic load while there is none.
#[inline]
pub(crate) fn wanted() -> bool {
    LevelFilter::current() >= LevelFilter::DEBUG
}

/// Returns new ids for a span below `parent`, or for the root of a new trace.
pub(crate) fn new_span(parent: Option<TraceContext>) -> TraceContext {
    parent.map_or_else(|| TraceContext::root(random), |parent| parent.child(random))
}

/// A random number for trace and span ids, which are not secret.
pub(crate) fn random() -> u64 {
    use rand::Rng as _;
    rand::rng().next_u64()
}

/// The key of the header with the parent span of a call.
pub(crate) const PARENT: &str = "traceparent";
/// The key of the header with vendor data, which accompanies `traceparent`.
const STATE: &str = "tracestate";
/// The header with the actor key of a call to a [keyed](crate::keyed) service.
///
/// Any call with this header, even an untyped one, is routed to the node that owns the key. The
/// call leaves its cluster only if it names another cluster, as in `Cart@hq`.
pub const KEY_HEADER: &str = "nebula-key";
/// The header with hashes of the actors that are waiting for this call.
#[doc(hidden)]
pub const TURNS_HEADER: &str = "nebula-turns";

/// The parent span in these headers; `None` if it is absent or invalid.
pub(crate) fn named(headers: &Headers) -> Option<TraceContext> {
    headers.get(PARENT)?.parse().ok()
}

/// Builds the headers of a call: the caller's explicit headers (`said`), and a new child of the
/// span in `outer`, if any. If `own` is set, the call uses that span.
///
/// An explicit `traceparent` wins. If the trace would exceed the header size limit, the call is
/// sent without it.
#[cold]
#[inline(never)]
pub(crate) fn propagate(mut said: Headers, outer: &Headers, own: Option<TraceContext>) -> Headers {
    // Bridges use `VIA_HEADER` to detect loops, including loops through handlers.
    for key in [VIA_HEADER, PRIORITY_HEADER] {
        if let Some(value) = outer.get(key).filter(|_| said.get(key).is_none()) {
            said.insert_optional(key, value);
        }
    }
    if said.get(PARENT).is_some() {
        return said;
    }
    let around = named(outer);
    let own = own.or_else(|| Some(around?.child(random)));
    if let Some(own) = own
        && said.insert_optional(PARENT, &own.to_string())
        && around.is_some()
        && said.get(STATE).is_none()
        && let Some(state) = valid_state(outer)
    {
        said.insert_optional(STATE, state);
    }
    said
}

/// Given a call's `headers` and its server span `own`, returns the headers that nested calls
/// inherit.
#[cold]
pub(crate) fn below(headers: &Headers, own: &TraceContext) -> Headers {
    let mut handed = Headers::new();
    // These two headers always fit.
    let _ = handed.insert(PARENT, &own.to_string());
    if named(headers).is_some()
        && let Some(state) = valid_state(headers)
    {
        let _ = handed.insert(STATE, state);
    }
    for key in [KEY_HEADER, TURNS_HEADER, VIA_HEADER, PRIORITY_HEADER] {
        if let Some(value) = headers.get(key) {
            handed.insert_optional(key, value);
        }
    }
    handed
}

fn valid_state(headers: &Headers) -> Option<&str> {
    headers.get(STATE).filter(|text| tracestate::is_valid(text))
}

#[cfg(test)]
mod tests {
    use super::*;

    const TEXT: &str = "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01";

    fn headers(pairs: &[(&str, &str)]) -> Headers {
        let mut headers = Headers::new();
        pairs.iter().for_each(|(key, value)| headers.insert(key, value).unwrap());
        headers
    }

    #[test]
    fn nested_call_continues_the_outer_trace() {
        let outer = headers(&[(PARENT, TEXT), (STATE, "a=1"), ("tenant", "acme")]);
        let made = propagate(headers(&[("k", "v")]), &outer, None);
        let (around, own) = (named(&outer).unwrap(), named(&made).unwrap());
        assert_eq!(own.trace_id(), around.trace_id());
        assert_ne!(own.span_id(), around.span_id());
        assert_eq!((made.get(STATE), made.get("k"), made.len()), (Some("a=1"), Some("v"), 3));
        let known = TraceContext::root(|| 7);
        let made = propagate(Headers::new(), &outer, Some(known));
        assert_eq!((named(&made), made.get(STATE)), (Some(known), Some("a=1")));
        assert_eq!(below(&made, &around), headers(&[(PARENT, TEXT), (STATE, "a=1")]));
    }

    #[test]
    fn explicit_trace_headers_win_and_invalid_ones_are_dropped() {
        let outer = headers(&[(PARENT, TEXT), (STATE, "a=1")]);
        let said = headers(&[(PARENT, "mine")]);
        assert_eq!(propagate(said.clone(), &outer, Some(TraceContext::root(|| 7))), said);
        // A `tracestate` is not combined with another trace, and an invalid one is dropped.
        let wrong = headers(&[(PARENT, "wrong"), (STATE, "a=1")]);
        assert!(propagate(Headers::new(), &wrong, None).is_empty());
        let made = propagate(Headers::new(), &wrong, Some(TraceContext::root(|| 7)));
        assert_eq!((made.len(), made.get(STATE)), (1, None));
        let made = propagate(Headers::new(), &headers(&[(PARENT, TEXT), (STATE, "A")]), None);
        assert_eq!((made.len(), made.get(STATE)), (1, None));
        let own = propagate(headers(&[(STATE, "b=2")]), &outer, None);
        assert_eq!((own.len(), own.get(STATE)), (2, Some("b=2")));
    }

    #[test]
    fn trace_headers_are_omitted_when_they_exceed_the_size_limit() {
        let keys: Vec<_> = (0..macula::rpc::MAX_HEADERS).map(|at| format!("k{at}")).collect();
        let full: Vec<_> = keys.iter().map(|key| (key.as_str(), "v")).collect();
        let outer = headers(&[(PARENT, TEXT), (STATE, "a=1")]);
        let said = headers(&full);
        assert_eq!(propagate(said.clone(), &outer, None), said);
        let said = headers(&full[1..]);
        let made = propagate(said, &outer, None);
        assert!(named(&made).is_some() && made.get(STATE).is_none());
    }
}
