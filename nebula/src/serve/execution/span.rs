//! The server-side tracing span of a call.

use std::task::Poll;

use macula::rpc::RpcError;
use tracing::field::{Empty, display};
use tracing::{Span, span_enabled};

use crate::contract::context::Context;
use crate::contract::context::trace;
use crate::contract::context::trace::otel;
use crate::contract::context::trace::otel::JoinedSpan;
use crate::contract::context::trace::spans::{
    HAS_OTEL, SPAN_LEVEL, early_id, is_background_call, qualified_method, record_late_ids,
    spans_enabled,
};
use crate::contract::context::trace::{TraceContext, new_span};
use crate::contract::info::{DIAGNOSTICS_SERVICE, MethodInfo};
use crate::contract::wire_keys::KEY_HEADER;
use crate::observe::running::Unit;
use crate::serve::failure::Failure;
use crate::serve::served::ServedService;

const TARGET: &str = "nebula::server";
const NAME: &str = "nebula.serve";

/// The span of one call on the serving node.
pub(crate) struct ServerSpan {
    span: Span,
    /// The span's link to the OpenTelemetry trace, if there is one.
    joined: Option<JoinedSpan>,
    /// Recorded on drop. It stays `cancelled` unless the call completes or is rejected.
    outcome: &'static str,
}

impl ServerSpan {
    /// Creates the span of a call if tracing is enabled, as a child of the caller's span. Spans of
    /// the handler become its children.
    #[inline]
    pub(crate) fn new(
        served: &ServedService,
        method_index: u16,
        cx: &mut Context,
    ) -> Option<Box<Self>> {
        if spans_enabled() { Self::begin(served, method_index, cx) } else { None }
    }

    #[cold]
    #[inline(never)]
    fn begin(served: &ServedService, method_index: u16, cx: &mut Context) -> Option<Box<Self>> {
        let method = served.info().at(method_index)?;

        // Like gossip, the replication of departures is not part of any trace.
        let is_replication =
            (method.service_name(), method.method_name()) == (DIAGNOSTICS_SERVICE, "departures");
        // With OpenTelemetry, even a span that is filtered out is needed, so that the handler's
        // spans continue the trace.
        if is_replication || !(HAS_OTEL || span_enabled!(target: TARGET, SPAN_LEVEL)) {
            return None;
        }
        let parent = trace::parent_span(cx.headers());
        if is_background_call(method.service_name(), parent) {
            return None;
        }

        // The ids from OpenTelemetry take precedence over those generated here.
        let own_ids = new_span(parent);
        let span = span(method, cx, own_ids);
        let joined = otel::join(&span, parent, Some(cx.headers()));
        let ids = joined.as_ref().map_or(Some(own_ids), JoinedSpan::ids);
        record_late_ids(&span, ids);
        span.record("parent_id", parent.as_ref().map(|parent| display(parent.span_hex())));

        let parent_id = parent.map(|parent| parent.span_id());
        if let Some(ids) = ids.filter(|ids| Some(ids.span_id()) != parent_id) {
            cx.set_span(ids);
        }
        Some(Box::new(Self { span, joined, outcome: "cancelled" }))
    }

    /// Gives the span the status with which the work log records `unit`.
    pub(crate) fn follow(&self, unit: &mut Unit) {
        if !self.span.is_disabled() {
            unit.details.get_or_insert_default().tracing_span = Some(self.span.clone());
        }
    }

    /// Records that the call was rejected before it started.
    pub(crate) fn record_rejection(mut self) {
        self.outcome = "refused";
    }

    /// Polls the call inside the span, and records the outcome.
    pub(crate) fn poll<T>(
        &mut self,
        poll: impl FnOnce() -> Poll<Result<T, Box<Failure>>>,
    ) -> Poll<Result<T, Box<Failure>>> {
        let polled = match &self.joined {
            Some(joined) => joined.in_scope(|| self.span.in_scope(poll)),
            None => self.span.in_scope(poll),
        };
        if let Poll::Ready(result) = &polled {
            self.outcome = match result.as_ref().map_err(Box::as_ref) {
                Ok(_) => "replied",
                Err(Failure::Rpc(RpcError::Panicked(_))) => "panicked",
                Err(_) => "refused",
            };
        }
        polled
    }
}

impl Drop for ServerSpan {
    fn drop(&mut self) {
        self.span.record("outcome", self.outcome);
    }
}

fn span(method: &MethodInfo, cx: &Context, ids: TraceContext) -> Span {
    let (service, method) = (method.service_name(), method.method_name());
    let qualified = qualified_method(service, method);
    tracing::span!(
        target: TARGET,
        SPAN_LEVEL,
        NAME,
        otel.name = qualified.as_deref(),
        otel.kind = "server",
        service,
        method,
        caller = cx.caller().map(|caller| &*caller.name),
        key = cx.header(KEY_HEADER),
        trace_id = early_id(ids.trace_hex()),
        span_id = early_id(ids.span_hex()),
        parent_id = Empty,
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
