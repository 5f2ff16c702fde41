//! Client-side instrumentation of a call: its span and its interceptors.

use std::cell::Cell;
use std::fmt;
use std::future::poll_fn;
use std::pin::pin;
use std::task::Poll;

use tracing::field::{Empty, display};
use tracing::{Span, span_enabled};

use crate::client::call_spec::CallSpec;
use crate::client::error::CallError;
use crate::client::intercept::{InterceptedCall, Outgoing, any_interceptor};
use crate::client::options::Options;
use crate::client::state::ClientState;
use crate::context::trace::spans::{
    HAS_OTEL, SPAN_LEVEL, innermost_span, is_background_call, qualified_method, record_ids,
    record_status, spans_enabled,
};
use crate::context::trace::{TraceContext, new_span, otel};
use crate::payload::values::CallPayload;
use crate::wire_keys::TRACEPARENT_HEADER;

const TARGET: &str = "nebula::client";
const NAME: &str = "nebula.call";

/// The span and the interceptors of one call, from its first poll to its completion.
pub(crate) struct CallObservers {
    span: Span,
    intercepted: Option<Box<InterceptedCall>>,
    /// The number of attempts so far.
    attempts: u32,
    outcome: Option<&'static str>,
    /// Why the call has failed, unless the method has returned an error.
    reason: Option<String>,
}

thread_local! {
    /// The attempt count of the call currently being polled on this thread.
    static ATTEMPTS: Cell<u32> = const { Cell::new(0) };
}

impl CallObservers {
    /// Runs the interceptors, if any, on a call of this `kind`, and creates its span if needed. The
    /// call runs under that span from then on.
    #[cold]
    #[inline(never)]
    pub(crate) fn new(
        call: &mut CallSpec<'_>,
        payload: &mut dyn CallPayload,
        kind: &'static str,
    ) -> Option<Self> {
        let CallSpec { client_state, method, options, .. } = call;
        let names = method.names();
        let client_options = &client_state.options;
        let intercepted = client_state.backend.node().and_then(|local_node| {
            let outgoing = Outgoing { names, kind, options, client_options, args: payload.args() };
            local_node.interceptors.intercept(outgoing)
        });
        // With OpenTelemetry, the program's spans propagate even if this one is filtered out.
        let span = if spans_enabled() && (HAS_OTEL || span_enabled!(target: TARGET, SPAN_LEVEL)) {
            begin_span(kind, names, options, client_state)
        } else {
            Span::none()
        };
        let has_observers = !span.is_none() || intercepted.is_some();
        has_observers.then_some(Self {
            span,
            intercepted,
            attempts: 0,
            outcome: None,
            reason: None,
        })
    }

    /// Polls the call inside its span.
    pub(crate) fn poll<T>(&mut self, poll: impl FnOnce() -> Poll<T>) -> Poll<T> {
        struct AttemptCountGuard<'a>(&'a mut u32, u32);
        impl Drop for AttemptCountGuard<'_> {
            fn drop(&mut self) {
                *self.0 = ATTEMPTS.replace(self.1);
            }
        }
        let _entered = self.span.enter();
        let previous = ATTEMPTS.replace(self.attempts);
        let _restore = AttemptCountGuard(&mut self.attempts, previous);
        poll()
    }

    /// Records the result of a unicast call.
    pub(crate) fn finish_call(
        &mut self,
        result: &Result<(), CallError>,
        payload: &mut dyn CallPayload,
    ) {
        match result {
            Ok(()) => self.finish(if payload.is_error() { "error" } else { "ok" }),
            Err(error) => self.fail(outcome_of_error(error), error.failure_message()),
        }
    }

    /// Records the outcome of a call that has failed, and the reason.
    pub(crate) fn fail(&mut self, outcome: &'static str, reason: impl fmt::Display) {
        self.finish(outcome);
        self.reason = (!self.span.is_disabled() && is_error(outcome)).then(|| reason.to_string());
    }

    /// Records the outcome of the call.
    pub(crate) fn finish(&mut self, outcome: &'static str) {
        self.outcome = Some(outcome);
    }
}

impl Drop for CallObservers {
    fn drop(&mut self) {
        self.span.record("attempts", self.attempts);
        // A missing outcome means that the caller dropped the call.
        let outcome = self.outcome.unwrap_or("dropped");
        self.span.record("outcome", outcome);
        record_status(&self.span, outcome, is_error(outcome));
        // Last, because the status code resets the description.
        self.span.record("otel.status_description", self.reason.as_deref());
        if let Some(intercepted) = self.intercepted.take() {
            intercepted.run_after_hooks(outcome);
        }
    }
}

fn is_error(outcome: &str) -> bool {
    !matches!(outcome, "ok" | "dropped" | "cancelled")
}

/// Whether a `tracing` subscriber or an interceptor may be installed.
#[inline]
pub(crate) fn is_observed() -> bool {
    spans_enabled() || any_interceptor()
}

/// Creates the span of a multicast call or a cast, if the call is observed.
pub(crate) fn observe_call(
    call: &mut CallSpec<'_>,
    payload: &mut dyn CallPayload,
    kind: &'static str,
) -> Option<CallObservers> {
    if is_observed() { CallObservers::new(call, payload, kind) } else { None }
}

/// Polls `future` to completion, inside the span if there is one.
pub(crate) async fn in_span<T>(
    span: Option<&mut CallObservers>,
    future: impl Future<Output = T>,
) -> T {
    let Some(span) = span else { return future.await };
    let mut future = pin!(future);
    poll_fn(|cx| span.poll(|| future.as_mut().poll(cx))).await
}

/// Records an attempt on the named node for the call that is currently being polled.
#[inline]
pub(crate) fn record_attempt(node: &str) {
    if spans_enabled() {
        record(node);
    }
}

#[cold]
#[inline(never)]
fn record(node: &str) {
    ATTEMPTS.set(ATTEMPTS.get().saturating_add(1));
    let span = Span::current();
    if span
        .metadata()
        .is_some_and(|metadata| metadata.target() == TARGET && metadata.name() == NAME)
    {
        if HAS_OTEL && ATTEMPTS.get() > 1 {
            otel::add_attempt(&span, node);
        } else {
            span.record("node", node);
        }
    }
}

/// Returns the span outcome of a multicast call.
pub(crate) fn multicast_outcome<T, E>(result: &Result<T, E>) -> &'static str {
    if result.is_ok() { "ok" } else { "failed" }
}

/// Returns the span outcome of a failed call.
pub(crate) fn outcome_of_error<E>(error: &CallError<E>) -> &'static str {
    match error {
        CallError::App(_) => "error",
        CallError::NoProvider(_) => "no_provider",
        CallError::Deadline(_) => "deadline",
        CallError::Cancelled(_) => "cancelled",
        CallError::Disconnected(_) => "disconnected",
        CallError::Overloaded { .. } => "overloaded",
        CallError::Incompatible { .. } => "incompatible",
        CallError::Denied(_) => "denied",
        CallError::TooLarge { .. } => "too_large",
        CallError::Panicked { .. } => "panicked",
        CallError::Protocol(_) => "protocol",
    }
}

/// The span of the handler that makes a client's calls, and the innermost span around these calls.
pub(crate) fn enclosing_spans(client_state: &ClientState) -> [Option<TraceContext>; 2] {
    match &client_state.handler_context {
        Some(cx) => [cx.trace(), innermost_span(cx.trace())],
        None => {
            let handler = TraceContext::from_handler();
            [handler, otel::current().or(handler)]
        }
    }
}

/// Creates the call's span, and records its ids in the options.
///
/// The span takes its id from the `traceparent` header, unless that header comes from a client
/// outside the cluster, or OpenTelemetry chooses the id. Otherwise it gets a new id, as a child of
/// the header or of the current span.
fn begin_span(
    kind: &str,
    names: (&str, &str),
    options: &mut Options,
    client_state: &ClientState,
) -> Span {
    let header = options.header_or(&client_state.options, TRACEPARENT_HEADER);
    let header = header.map(|header| header.parse::<TraceContext>().ok());
    let [logged_parent, parent] =
        header.map_or_else(|| enclosing_spans(client_state), |it| [it; 2]);
    if is_background_call(names.0, parent) {
        return Span::none();
    }
    let span = span(kind, names);
    let header_names_span = header.is_some() && !options.continues_trace();
    if header_names_span && parent.is_none() {
        return span;
    }
    let joined = otel::join(&span, parent, None);
    if header_names_span && joined.is_none() {
        record_ids(&span, parent);
        return span;
    }
    let ids = joined.as_ref().map_or_else(|| Some(new_span(parent)), otel::JoinedSpan::ids);
    let Some(ids) = ids else { return span };
    record_ids(&span, Some(ids));
    span.record("parent_id", parent.as_ref().map(|parent| display(parent.span_hex())));
    if let Some(local_node) = client_state.backend.node() {
        local_node.work.link(ids, logged_parent);
    }
    if header.is_some() || options.continues_trace() {
        options.set_header(TRACEPARENT_HEADER, &ids.to_string());
    } else {
        options.set_span(ids);
    }
    if joined.is_some() {
        options.set_propagated_headers(span.in_scope(|| otel::propagated_headers(ids)));
    }
    span
}

fn span(kind: &str, (service, method): (&str, &str)) -> Span {
    let qualified = qualified_method(service, method);
    tracing::span!(
        target: TARGET,
        SPAN_LEVEL,
        NAME,
        otel.name = qualified.as_deref(),
        otel.kind = "client",
        service,
        method,
        kind,
        trace_id = Empty,
        span_id = Empty,
        parent_id = Empty,
        node = Empty,
        attempts = Empty,
        outcome = Empty,
        rpc.system = (!HAS_OTEL).then_some("nebula"),
        rpc.system.name = HAS_OTEL.then_some("nebula"),
        rpc.service = (!HAS_OTEL).then_some(service),
        rpc.method = qualified.as_deref().unwrap_or(method),
        rpc.response.status_code = Empty,
        otel.status_code = Empty,
        otel.status_description = Empty,
        "error.type" = Empty,
    )
}
