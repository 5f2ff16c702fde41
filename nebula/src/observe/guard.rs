//! Records one unit of work that is not a call, and gives it a span.

use std::fmt;
use std::future::poll_fn;
use std::panic::resume_unwind;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use macula::rpc::{DeadlineBudget, Headers};
use tokio::time::Instant;
use tracing::field::Empty;
use tracing::{Span, span_enabled};

use super::logic::outcome::WorkOutcome;
use super::meter::WorkMeter;
use super::report::WorkKind;
use super::running::{Unit, UnitDetails};
use crate::contract::context::HandlerScope;
use crate::contract::context::trace::otel;
use crate::contract::context::trace::otel::JoinedSpan;
use crate::contract::context::trace::spans::{
    HAS_OTEL, SPAN_LEVEL, early_id, innermost_span, record_late_ids,
};
use crate::contract::context::trace::{TraceContext, inherited, new_span};

const TARGET: &str = "nebula::work";

/// What is known of a unit when it starts.
#[derive(Debug, Default)]
pub struct WorkStart {
    /// The span that caused the unit.
    pub parent: Option<TraceContext>,
    /// The span with which the unit starts a trace, instead of continuing `parent`.
    pub root: Option<TraceContext>,
    /// The actor key or the job id.
    pub key: Option<String>,
    /// The number of a job's attempt.
    pub attempt: Option<u32>,
    /// How long the unit has waited.
    pub queued: Duration,
}

/// A running unit. Dropping it records a cancellation, or the panic in progress.
#[derive(Debug)]
pub struct WorkGuard {
    meter: Arc<WorkMeter>,
    entry: Option<usize>,
    trace: Option<TraceContext>,
    span: Span,
    joined: Option<JoinedSpan>,
}

impl WorkMeter {
    /// Starts a unit.
    pub fn begin(self: &Arc<Self>, start: WorkStart) -> WorkGuard {
        let WorkStart { parent, root, key, attempt, queued } = start;
        let parent = parent.filter(|_| root.is_none());
        let is_emitted = span_enabled!(target: TARGET, SPAN_LEVEL);
        // An id that is never emitted would be a missing parent for the unit's calls.
        let needs_id = is_emitted || parent.is_some_and(|parent| parent.is_recorded());
        let ids = root.or_else(|| needs_id.then(|| new_span(parent)));
        let is_http = self.kind() == WorkKind::Http;
        let span = ids.filter(|_| is_emitted).map_or_else(Span::none, |ids| {
            tracing::span!(
                target: TARGET,
                SPAN_LEVEL,
                "nebula.work",
                otel.name = HAS_OTEL.then(|| self.name()),
                otel.kind = if is_http { "server" } else { "consumer" },
                kind = self.kind().as_str(),
                name = self.name(),
                key,
                attempt,
                queued_ms = u64::try_from(queued.as_millis()).unwrap_or(u64::MAX),
                trace_id = early_id(ids.trace_hex()),
                span_id = early_id(ids.span_hex()),
                parent_id = parent.as_ref().map(|parent| display(parent.span_hex())),
                outcome = Empty,
                http.request.method = Empty,
                http.route = self.name().split_once(' ').filter(|_| is_http).map(|(_, route)| route),
                http.response.status_code = Empty,
                otel.status_code = Empty,
                otel.status_description = Empty,
                "error.type" = Empty,
            )
        });
        // A tracer would choose another id for a recorded trace, so its root becomes the parent.
        let outer = innermost_span(root.filter(TraceContext::is_recorded).or(parent));
        let joined = otel::join(&span, outer, None);
        let trace = joined.as_ref().and_then(JoinedSpan::ids).or(ids).or(parent);
        let ids = ids.and(trace);
        record_late_ids(&span, ids);
        let tracing_span = is_emitted.then(|| span.clone());
        let details =
            UnitDetails { span: ids, parent, tracing_span, key, queued, ..UnitDetails::default() };
        let unit =
            Unit { details: Some(Box::new(details)), ..Unit::new(Instant::now(), Headers::new()) };
        WorkGuard { meter: Arc::clone(self), entry: Some(self.insert(unit)), trace, span, joined }
    }
}

impl WorkGuard {
    /// The parent span of the work that this unit causes.
    pub fn trace(&self) -> Option<TraceContext> {
        self.trace
    }

    /// The unit's span, which may be disabled.
    pub fn span(&self) -> &Span {
        &self.span
    }

    /// The headers that the unit's calls inherit.
    pub(crate) fn inherited_headers(&self) -> Headers {
        self.trace.map(|trace| inherited(&Headers::new(), &trace)).unwrap_or_default()
    }

    /// Runs `work` in the unit's span, so that its calls, jobs and events continue the trace.
    pub(crate) async fn scope<T>(&self, work: impl Future<Output = T>) -> T {
        let mut work = pin!(work);
        if self.trace.is_none() {
            return work.await;
        }
        let mut unlimited = DeadlineBudget::fixed(Instant::now());
        unlimited.lift();
        let mut scope = HandlerScope::new(unlimited, None, self.inherited_headers());
        poll_fn(|cx| {
            let _entered = self.span.enter();
            let mut poll = || scope.enter(|| work.as_mut().poll(cx));
            let polled = match &self.joined {
                Some(joined) => joined.in_scope(poll),
                None => poll(),
            };
            polled.unwrap_or_else(|panic| resume_unwind(panic))
        })
        .await
    }

    /// Records the end of the unit.
    pub fn finish(mut self, outcome: WorkOutcome, error: &dyn fmt::Display) {
        if let Some(unit) = self.take() {
            self.record(unit, outcome, error);
        }
    }

    /// Records the result of a handler that has no caller to deal with its error.
    pub(crate) fn finish_with(self, result: &Result<(), String>) {
        match result {
            Ok(()) => self.finish(WorkOutcome::Succeeded, &""),
            Err(error) => self.finish(WorkOutcome::Failed("handler_error"), error),
        }
    }

    fn take(&mut self) -> Option<Unit> {
        self.meter.remove(self.entry.take()?)
    }

    fn record(&self, unit: Unit, outcome: WorkOutcome, error: &dyn fmt::Display) {
        self.span.record("outcome", outcome.as_str());
        self.meter.finish(unit, outcome, error);
    }
}

impl Drop for WorkGuard {
    fn drop(&mut self) {
        let Some(unit) = self.take() else { return };
        let (outcome, error) = if std::thread::panicking() {
            (WorkOutcome::Failed("panicked"), "panicked; the node's log has the message")
        } else {
            self.meter.dropped_outcome(&unit)
        };
        self.record(unit, outcome, &error);
    }
}
