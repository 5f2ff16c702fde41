//! A span for each call.

use std::borrow::Cow;

use tokio::time::Instant;
use tracing::field::{Empty, debug, display};
use tracing::{Instrument as _, Level, Span};

use super::common::{outcome, reason};
use crate::serve::plugin::{Around, Ended, Finished, Inbound, Plugin, Refusal};

/// Runs each call in a `tracing` span named `call`, with the target `nebula::call`. Everything that
/// the method logs is inside the span, on any thread.
///
/// | field | is |
/// |---|---|
/// | `service`, `method` | wire names |
/// | `caller` | the self-reported name of the calling node; absent if the caller has no node |
/// | `caller_id` | the first ten digits of the caller's authenticated node id |
/// | `trace_id`, `span_id` | the ids of [`Context::trace`](crate::Context::trace), if the call belongs to a trace |
/// | `outcome` | once the call has ended: `replied`, `failed` (an application error), `denied`, `overloaded`, `unavailable`, `expired`, `broken` (a plugin failed), `panicked`, `cancelled` |
/// | `elapsed_us` | the duration of the call within this plugin, in microseconds |
/// | `error` | the reason, if a plugin rejected the call |
///
/// Even without a plugin, a node emits a `debug` span for each call, which links the call to the
/// caller's span ([`nebula.serve`](crate::guide::metrics)). This plugin applies to one service, and
/// records more about the outcome: how long the call ran, which plugin rejection ended it, and
/// whether the reply is an application error. If both are enabled, this span is nested in
/// `nebula.serve` and carries its ids.
///
/// The span never contains arguments or replies. A call that is rejected in a `before` hook, or by
/// a plugin above this one, has no span. Each rejection also emits an event with the same target
/// and level, without the fields `caller_id`, `trace_id`, `span_id` and `elapsed_us`.
///
/// The level is `info`. If no subscriber is interested in it, a call only costs the check.
///
/// ```
/// let tracing = nebula::plugins::Tracing::new();
/// # drop(tracing);
/// ```
#[derive(Debug, Default)]
#[non_exhaustive]
pub struct Tracing;

impl Tracing {
    /// Creates the plugin.
    pub fn new() -> Self {
        Self
    }
}

const TARGET: &str = "nebula::call";

/// Creates the span of a call. Its parent is the current span, which is `nebula.serve` if that is
/// enabled. Otherwise the span of a remote call has no parent.
fn span(call: &Inbound<'_>) -> Span {
    let service = call.service();
    let method = call.method();
    let caller = call.context().unrecorded_caller();
    let span = tracing::info_span!(
        target: TARGET,
        "call",
        service,
        method,
        caller = Empty,
        caller_id = Empty,
        trace_id = Empty,
        span_id = Empty,
        outcome = Empty,
        elapsed_us = Empty,
        error = Empty
    );

    if span.is_disabled() {
        return span;
    }

    if let Some(node) = caller {
        span.record("caller", &*node.name);
        span.record("caller_id", debug(node.id));
    }
    if let Some(trace) = call.context().trace() {
        span.record("trace_id", display(trace.trace_hex()));
        span.record("span_id", display(trace.span_hex()));
    }
    span
}

/// Records the end of a call in its span, even if its future is dropped.
struct SpanEndGuard {
    span: Span,
    started_at: Instant,
    is_recorded: bool,
}

impl SpanEndGuard {
    fn record_end(&mut self, ended: Ended<'_>) {
        self.is_recorded = true;
        self.span.record("outcome", outcome(ended));
        let elapsed = u64::try_from(self.started_at.elapsed().as_micros()).unwrap_or(u64::MAX);
        self.span.record("elapsed_us", elapsed);
        if let Ended::Refused(refusal) = ended {
            self.span.record("error", reason(refusal));
        }
    }
}

impl Drop for SpanEndGuard {
    fn drop(&mut self) {
        if !self.is_recorded {
            let is_panicking = std::thread::panicking();
            self.record_end(if is_panicking { Ended::Panicked("") } else { Ended::Cancelled });
        }
    }
}

#[macula_macros::plugin]
impl Plugin for Tracing {
    fn name(&self) -> Cow<'static, str> {
        "tracing".into()
    }

    async fn around(&self, mut call: Around<'_>) -> Result<(), Refusal> {
        let span = span(&call);
        if span.is_disabled() {
            return call.next().await;
        }

        let mut guard =
            SpanEndGuard { span: span.clone(), started_at: Instant::now(), is_recorded: false };
        let result = call.next().instrument(span).await;
        guard.record_end(match &result {
            Ok(()) if call.is_error() => Ended::Failed,
            Ok(()) => Ended::Replied,
            Err(refusal) => Ended::Refused(refusal),
        });
        result
    }

    fn after(&self, call: &mut Finished<'_>) {
        // Some rejected calls have no span.
        let Ended::Refused(refusal) = call.ended() else { return };
        let service = call.service();
        let method = call.method();
        let caller = call.caller();
        let caller = caller.map(|node| &*node.name);
        let outcome = outcome(call.ended());
        let error = reason(refusal);
        tracing::event!(target: TARGET, Level::INFO, service, method, caller, outcome, error, "call rejected");
    }
}
