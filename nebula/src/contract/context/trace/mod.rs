//! Distributed tracing of calls, through the W3C Trace Context headers `traceparent` and
//! `tracestate`.
//!
//! A call made inside a handler automatically continues the trace of the call that the handler
//! serves. On the server, `inherited` derives the headers that nested calls inherit, and
//! `propagate` merges them into the headers of each nested call. Without trace headers, nothing is
//! parsed or generated, unless spans are enabled.
//!
//! A *recorded* trace is one for which every node keeps samples of all its work. It is marked by a
//! prefix of the trace id, because every tracing library sets the `sampled` flag, and a separate
//! header would be lost in events. Recording therefore starts a new trace.

mod headers;
#[cfg_attr(not(feature = "opentelemetry-0-33"), path = "no_otel.rs")]
pub(crate) mod otel;
pub(crate) mod spans;
mod tracestate;

use std::time::Duration;

use macula::rpc::Headers;
use macula::rpc::admission::PRIORITY_HEADER;
use nebula_util::discard::Discard as _;
use nebula_util::log_throttle::LogThrottle;
use nebula_util::sync::Mutex;
use tokio::time::Instant;

use self::spans::spans_enabled;
use crate::contract::fields::CastRestarts;
use crate::contract::wire_keys::{TRACEPARENT_HEADER, TRACESTATE_HEADER, VIA_HEADER};
pub use headers::{BadTraceContext, TraceContext};

impl TraceContext {
    /// Starts a trace of which each node keeps all work, and not only what is slow or fails. Its id
    /// begins with `7ec07ded`. Read it with `nebula trace ID`, or with
    /// [`Diagnostics::samples`](crate::extend::diagnostics::Diagnostics::samples).
    ///
    /// A node keeps at most 2,048 samples, so record single requests and not all of them.
    ///
    /// ```
    /// # use nebula::call::TraceContext;
    /// # use nebula::prelude::*;
    /// # #[service] trait Users { #[api] async fn count(&self) -> u64; }
    /// # async fn example(users: UsersClient) -> nebula::Result<()> {
    /// let trace = TraceContext::recorded();
    /// users.count().header("traceparent", trace.to_string()).await?;
    /// println!("nebula trace {}", trace.trace_hex());
    /// # Ok(())
    /// # }
    /// ```
    pub fn recorded() -> Self {
        new_span(None).into_recorded()
    }
}

/// Whether a call with these headers may need a span on its server.
#[inline]
pub(crate) fn needs_server_span(headers: &Headers) -> bool {
    spans_enabled() || (!headers.is_empty() && may_be_recorded(headers))
}

/// Whether the trace id, which follows `00-`, has the prefix of a recorded trace. This is cheaper
/// than parsing the header, but does not validate it.
#[inline(never)]
fn may_be_recorded(headers: &Headers) -> bool {
    headers.get(TRACEPARENT_HEADER).is_some_and(|header| header.get(3..11) == Some("7ec07ded"))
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

/// The parent span in these headers; `None` if it is absent or invalid.
pub(crate) fn parent_span(headers: &Headers) -> Option<TraceContext> {
    headers.get(TRACEPARENT_HEADER)?.parse().ok()
}

/// Builds the headers of a call: the caller's `explicit` headers, and a new child of the
/// span in `inherited_headers`, if any. If `span` is set, the call uses that span.
///
/// An explicit `traceparent` wins. If the trace would exceed the header size limit, the call is
/// sent without it.
#[cold]
#[inline(never)]
pub(crate) fn propagate(
    mut explicit: Headers,
    inherited_headers: &Headers,
    span: Option<TraceContext>,
) -> Headers {
    // These are inherited with or without a trace. `VIA_HEADER` and `CastRestarts` detect loops,
    // including loops through handlers.
    if let Some(CastRestarts(mut restarts)) = inherited_headers.field() {
        restarts.truncate(CastRestarts::MAX);
        explicit.set_field(&CastRestarts(restarts));
    }
    for key in [VIA_HEADER, PRIORITY_HEADER] {
        if let Some(value) = inherited_headers.get(key).filter(|_| explicit.get(key).is_none()) {
            explicit.insert_optional(key, value);
        }
    }

    if explicit.get(TRACEPARENT_HEADER).is_some() {
        return explicit;
    }

    let parent = parent_span(inherited_headers);
    // A recorded trace keeps the parent's span id, so that the server can link its sample to that
    // of the calling work.
    let child_of = |span: TraceContext| if span.is_recorded() { span } else { span.child(random) };
    let Some(span) = span.or_else(|| parent.map(child_of)) else { return explicit };
    let has_traceparent = explicit.insert_optional(TRACEPARENT_HEADER, &span.to_string());

    // A `tracestate` belongs to the inherited trace, so it is dropped without a valid parent.
    if has_traceparent
        && parent.is_some()
        && explicit.get(TRACESTATE_HEADER).is_none()
        && let Some(state) = valid_tracestate(inherited_headers)
    {
        insert_propagated(&mut explicit, TRACESTATE_HEADER, state);
    }
    explicit
}

/// Given a call's `headers` and its server `span`, returns the headers that nested calls
/// inherit.
#[cold]
pub(crate) fn inherited(headers: &Headers, span: &TraceContext) -> Headers {
    // All headers are kept here. Of the application's headers, a nested or stored call sends only
    // those that its node is configured to inherit.
    let mut inherited_headers = headers.clone();
    if parent_span(headers).is_none() || valid_tracestate(headers).is_none() {
        inherited_headers.remove(TRACESTATE_HEADER);
    }
    inherited_headers
        .insert(TRACEPARENT_HEADER, &span.to_string())
        .discard("a trace does not displace the call's own headers");
    inherited_headers
}

/// Adds a header that accompanies a trace, or logs that it does not fit.
pub(crate) fn insert_propagated(headers: &mut Headers, key: &str, value: &str) {
    static THROTTLE: Mutex<LogThrottle> = Mutex::new(LogThrottle::new(1, Duration::from_secs(60)));
    if headers.insert_optional(key, value) {
        return;
    }
    let Some(left_out) = THROTTLE.lock().may_log(Instant::now()) else { return };
    tracing::warn!(
        target: "nebula::client",
        key,
        bytes = value.len(),
        left_out,
        "trace header is not propagated, because it exceeds 1 KiB or the call's headers are full"
    );
}

fn valid_tracestate(headers: &Headers) -> Option<&str> {
    headers.get(TRACESTATE_HEADER).filter(|text| tracestate::is_valid(text))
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
        let inherited_headers =
            headers(&[(TRACEPARENT_HEADER, TEXT), (TRACESTATE_HEADER, "a=1"), ("tenant", "acme")]);
        let propagated = propagate(headers(&[("k", "v")]), &inherited_headers, None);
        let (parent, span) =
            (parent_span(&inherited_headers).unwrap(), parent_span(&propagated).unwrap());
        assert_eq!(span.trace_id(), parent.trace_id());
        assert_ne!(span.span_id(), parent.span_id());
        assert_eq!(
            (propagated.get(TRACESTATE_HEADER), propagated.get("k"), propagated.len()),
            (Some("a=1"), Some("v"), 3)
        );
        let known = TraceContext::root(|| 7);
        let propagated = propagate(Headers::new(), &inherited_headers, Some(known));
        assert_eq!(
            (parent_span(&propagated), propagated.get(TRACESTATE_HEADER)),
            (Some(known), Some("a=1"))
        );
        assert_eq!(
            inherited(&propagated, &parent),
            headers(&[(TRACEPARENT_HEADER, TEXT), (TRACESTATE_HEADER, "a=1")])
        );
    }

    #[test]
    fn explicit_trace_headers_win_and_invalid_ones_are_dropped() {
        let inherited_headers = headers(&[(TRACEPARENT_HEADER, TEXT), (TRACESTATE_HEADER, "a=1")]);
        let explicit = headers(&[(TRACEPARENT_HEADER, "mine")]);
        assert_eq!(
            propagate(explicit.clone(), &inherited_headers, Some(TraceContext::root(|| 7))),
            explicit
        );
        // A `tracestate` is not combined with another trace, and an invalid one is dropped.
        let wrong = headers(&[(TRACEPARENT_HEADER, "wrong"), (TRACESTATE_HEADER, "a=1")]);
        assert!(propagate(Headers::new(), &wrong, None).is_empty());
        let propagated = propagate(Headers::new(), &wrong, Some(TraceContext::root(|| 7)));
        assert_eq!((propagated.len(), propagated.get(TRACESTATE_HEADER)), (1, None));
        let propagated = propagate(
            Headers::new(),
            &headers(&[(TRACEPARENT_HEADER, TEXT), (TRACESTATE_HEADER, "A")]),
            None,
        );
        assert_eq!((propagated.len(), propagated.get(TRACESTATE_HEADER)), (1, None));
        let span = propagate(headers(&[(TRACESTATE_HEADER, "b=2")]), &inherited_headers, None);
        assert_eq!((span.len(), span.get(TRACESTATE_HEADER)), (2, Some("b=2")));
    }

    #[test]
    fn trace_headers_are_omitted_when_they_exceed_the_size_limit() {
        let keys: Vec<_> = (0..macula::rpc::MAX_HEADERS).map(|at| format!("k{at}")).collect();
        let full: Vec<_> = keys.iter().map(|key| (key.as_str(), "v")).collect();
        let inherited_headers = headers(&[(TRACEPARENT_HEADER, TEXT), (TRACESTATE_HEADER, "a=1")]);
        let explicit = headers(&full);
        assert_eq!(propagate(explicit.clone(), &inherited_headers, None), explicit);
        let explicit = headers(&full[1..]);
        let propagated = propagate(explicit, &inherited_headers, None);
        assert!(parent_span(&propagated).is_some() && propagated.get(TRACESTATE_HEADER).is_none());
    }
}
