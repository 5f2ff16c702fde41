//! Client-side instrumentation of a call: its span and its interceptors.
//!
//! A call gets `CallObservers` at its first poll, if it has either. The call is then polled through
//! them, and stores its outcome in them. Dropping them completes the span and runs the `after`
//! hooks, so a call that the caller drops is reported too.
//!
//! The code that starts an attempt has no reference to the observers. It calls `record_attempt`,
//! which reaches them through a thread-local.

use std::cell::RefCell;
use std::fmt;
use std::future::poll_fn;
use std::pin::pin;
use std::task::Poll;

use tracing::field::{Empty, display};
use tracing::{Span, span_enabled};

use crate::call::error::CallError;
use crate::call::intercept::{InterceptedCall, Outgoing, any_interceptor};
use crate::call::options::Options;
use crate::call::plan::spec::CallSpec;
use crate::call::plan::state::ClientState;
use crate::call::reply::ReplyMetadataSlot;
use crate::contract::context::trace::spans::{
    HAS_OTEL, SPAN_LEVEL, innermost_span, is_background_call, qualified_method, record_ids,
    record_status, spans_enabled,
};
use crate::contract::context::trace::{TraceContext, new_span, otel};
use crate::contract::payload::values::CallPayload;
use crate::contract::wire_keys::TRACEPARENT_HEADER;

const TARGET: &str = "nebula::client";
const NAME: &str = "nebula.call";
/// The maximum number of nodes in a field of a span.
pub(crate) const MAX_SPAN_NODES: usize = 16;

/// The span and the interceptors of one call, from its first poll to its completion.
pub(crate) struct CallObservers {
    span: Span,
    intercepted: Option<Box<InterceptedCall>>,
    attempts: Attempts,
    /// Gets the node that answers a unicast call with a span.
    reply: Option<ReplyMetadataSlot>,
    /// The span's `outcome` field, such as `ok` or `deadline`. `None` until the call has finished.
    outcome: Option<&'static str>,
    /// Why the call has failed, unless the method has returned an error.
    reason: Option<String>,
}

/// The attempts of a call so far.
#[derive(Default)]
struct Attempts {
    count: u32,
    /// The latest distinct nodes, oldest first.
    nodes: Vec<String>,
}

thread_local! {
    /// The attempts of the call currently being polled on this thread.
    static ATTEMPTS: RefCell<Attempts> =
        const { RefCell::new(Attempts { count: 0, nodes: Vec::new() }) };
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

        let is_unicast = matches!(kind, "one" | "raw" | "cast");
        let reply = (is_unicast && !span.is_disabled()).then(|| options.request_metadata());
        let has_observers = !span.is_none() || intercepted.is_some();
        has_observers.then_some(Self {
            span,
            intercepted,
            attempts: Attempts::default(),
            reply,
            outcome: None,
            reason: None,
        })
    }

    /// Polls the call inside its span.
    pub(crate) fn poll<T>(&mut self, poll: impl FnOnce() -> Poll<T>) -> Poll<T> {
        struct AttemptsGuard<'a>(&'a mut Attempts);
        impl Drop for AttemptsGuard<'_> {
            fn drop(&mut self) {
                ATTEMPTS.with_borrow_mut(|current| std::mem::swap(current, self.0));
            }
        }

        // The attempts are lent to the thread during the poll, and taken back even after a panic.
        let _entered = self.span.enter();
        ATTEMPTS.with_borrow_mut(|current| std::mem::swap(current, &mut self.attempts));
        let _restore = AttemptsGuard(&mut self.attempts);
        poll()
    }

    /// Records the result of a unicast call.
    pub(crate) fn finish_call(
        &mut self,
        result: &Result<(), CallError>,
        payload: &mut dyn CallPayload,
    ) {
        match result {
            Ok(()) => self.outcome = Some(if payload.is_error() { "error" } else { "ok" }),
            Err(error) => self.fail(outcome_of_error(error), error.failure_message()),
        }
    }

    /// Records the outcome of a call that has failed, and the reason.
    pub(crate) fn fail(&mut self, outcome: &'static str, reason: impl fmt::Display) {
        self.outcome = Some(outcome);
        self.reason = (!self.span.is_disabled() && is_error(outcome)).then(|| reason.to_string());
    }

    /// Records the nodes that have answered, and those that have failed.
    pub(crate) fn record_nodes(&self, answered: &[String], failed: &[String]) {
        for (field, nodes) in [("node", answered), ("failed_nodes", failed)] {
            if !nodes.is_empty() {
                self.span.record(field, nodes.join(" "));
            }
        }
    }

    /// Records the node that has answered a unicast call, or else the last one that it has tried.
    fn record_unicast_nodes(&self, reply: &ReplyMetadataSlot, outcome: &str) {
        let tried = &self.attempts.nodes;
        let answered =
            reply.node().and_then(|node| tried.iter().position(|name| **name == *node.name));
        let Some(last) = answered.or(tried.len().checked_sub(1)) else { return };

        // The nodes before `last` count as failed, and so does `last` unless it has replied, if
        // only with the method's own `error`. A hedge that started after it has not failed.
        let has_last_failed = is_error(outcome) && outcome != "error";
        let failed = if has_last_failed { &tried[..=last] } else { &tried[..last] };
        self.record_nodes(&tried[last..=last], failed);
    }
}

impl Drop for CallObservers {
    fn drop(&mut self) {
        self.span.record("attempts", self.attempts.count);
        // A missing outcome means that the caller dropped the call.
        let outcome = self.outcome.unwrap_or("dropped");
        self.span.record("outcome", outcome);
        if let Some(reply) = &self.reply {
            self.record_unicast_nodes(reply, outcome);
        }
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
#[inline]
pub(crate) fn observe_call(
    call: &mut CallSpec<'_>,
    payload: &mut dyn CallPayload,
    kind: &'static str,
) -> Option<Box<CallObservers>> {
    if is_observed() { CallObservers::new(call, payload, kind).map(Box::new) } else { None }
}

/// Polls `future` to completion, inside the span if there is one.
pub(crate) async fn in_span<T>(
    mut span: Option<&mut CallObservers>,
    future: impl Future<Output = T>,
) -> T {
    let mut future = pin!(future);
    poll_fn(|cx| match &mut span {
        Some(span) => span.poll(|| future.as_mut().poll(cx)),
        None => future.as_mut().poll(cx),
    })
    .await
}

/// Records an attempt on the named node for the call that is currently being polled.
#[inline]
pub(crate) fn record_attempt(node: &str) {
    if spans_enabled() {
        record(node);
    }
}

/// Counts the attempt. If the current span is that of a call, also lists the node as the latest.
#[cold]
#[inline(never)]
fn record(node: &str) {
    let span = Span::current();
    let is_call =
        span.metadata().is_some_and(|meta| meta.target() == TARGET && meta.name() == NAME);
    let count = ATTEMPTS.with_borrow_mut(|Attempts { count, nodes }| {
        if is_call {
            nodes.retain(|earlier| earlier != node);
            nodes.drain(..nodes.len().saturating_sub(MAX_SPAN_NODES - 1));
            nodes.push(node.to_owned());
        }
        *count = count.saturating_add(1);
        *count
    });
    if is_call && count > 1 {
        otel::add_attempt(&span, node);
    }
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

/// Returns `[handler, innermost]`: the span of the handler that makes a client's calls, and the
/// innermost span around these calls. They differ if the program has opened an OpenTelemetry span.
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
    // `header` becomes `None` without a `traceparent`, and `Some(None)` with a malformed one.
    // `parent` is the parent in the trace, and `logged_parent` that in the node's work log.
    let header = options.header_or(&client_state.options, TRACEPARENT_HEADER);
    let header = header.map(|header| header.parse::<TraceContext>().ok());
    let [logged_parent, parent] =
        header.map_or_else(|| enclosing_spans(client_state), |ids| [ids; 2]);
    if is_background_call(names.0, parent) {
        return Span::none();
    }

    let (service, method) = names;
    let span = span(kind, service, method);
    // A header that the caller has set holds the ids of this span itself, unless the call continues
    // the trace of an outside client. It is sent unchanged if it is malformed, or if there is no
    // OpenTelemetry layer to choose other ids.
    let continues_trace = options.rare().is_some_and(|rare| rare.continues_trace);
    let header_names_span = header.is_some() && !continues_trace;
    if header_names_span && parent.is_none() {
        return span;
    }
    let joined = otel::join(&span, parent, None);
    if header_names_span && joined.is_none() {
        record_ids(&span, parent);
        return span;
    }

    // Otherwise the span gets new ids, from OpenTelemetry if it has joined the span.
    let ids = joined.as_ref().map_or_else(|| Some(new_span(parent)), otel::JoinedSpan::ids);
    let Some(ids) = ids else { return span };
    record_ids(&span, Some(ids));
    span.record("parent_id", parent.as_ref().map(|parent| display(parent.span_hex())));
    if let Some(local_node) = client_state.backend.node() {
        local_node.work.link(ids, logged_parent);
    }

    // Send the new ids with the request, in place of the header's.
    if header.is_some() || continues_trace {
        options.set_header(TRACEPARENT_HEADER, &ids.to_string());
    } else {
        options.extra().headers.span = Some(ids);
    }
    if joined.is_some() {
        options.extra().headers.propagated = span.in_scope(|| otel::propagated_headers(ids));
    }
    span
}

fn span(kind: &str, service: &str, method: &str) -> Span {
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
        failed_nodes = Empty,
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
