//! Per-event-type counters, which are no-ops without the `metrics` feature, and the publish span.
//! Their names and fields are listed in `docs/reference/metrics.md`.

use tracing::field::{Empty, display};
use tracing::{Level, Span, debug_span, span_enabled};

use super::error::PublishError;
use super::logic::buffer::MissedReason;
use super::publish::Published;
use crate::context::trace::TraceContext;

/// The counters of one event type on one node.
#[cfg(feature = "metrics")]
pub(super) struct TopicMetrics {
    published: metrics::Counter,
    received: metrics::Counter,
    dropped: metrics::Counter,
    missed: [metrics::Counter; REASONS.len()],
}

/// The reasons for missed events, each with its `reason` label value.
#[cfg(feature = "metrics")]
const REASONS: [(MissedReason, &str); 5] = [
    (MissedReason::SlowSubscriber, "slow_subscriber"),
    (MissedReason::SlowConnection, "slow_connection"),
    (MissedReason::Disconnected, "disconnected"),
    (MissedReason::Unreadable, "unreadable"),
    (MissedReason::NotKept, "not_kept"),
];

#[cfg(feature = "metrics")]
impl TopicMetrics {
    pub(super) fn new(node: &str, event: &'static str) -> Self {
        let counter = |name: &'static str, description: &'static str| {
            metrics::describe_counter!(name, metrics::Unit::Count, description);
            metrics::counter!(name, "node" => node.to_owned(), "event" => event)
        };
        metrics::describe_counter!(
            "nebula_events_missed_total",
            metrics::Unit::Count,
            "events missed by this node's subscriptions"
        );
        Self {
            published: counter("nebula_events_published_total", "events published by this node"),
            received: counter(
                "nebula_events_received_total",
                "events received by this node's subscriptions",
            ),
            dropped: counter(
                "nebula_events_dropped_total",
                "events dropped by this node because a send queue was full or was closed",
            ),
            missed: REASONS.map(|(_, reason)| {
                metrics::counter!(
                    "nebula_events_missed_total",
                    "node" => node.to_owned(), "event" => event, "reason" => reason
                )
            }),
        }
    }

    /// Records a published event. `is_received` is whether local subscriptions got it, and
    /// `dropped` is how many older events were dropped from peer queues.
    pub(super) fn published(&self, is_received: bool, dropped: u64) {
        self.published.increment(1);
        self.received(u64::from(is_received));
        self.dropped(dropped);
    }

    /// Records events that were removed from a send queue undelivered.
    pub(super) fn dropped(&self, events: u64) {
        if events > 0 {
            self.dropped.increment(events);
        }
    }

    /// Records events received by local subscriptions.
    pub(super) fn received(&self, events: u64) {
        if events > 0 {
            self.received.increment(events);
        }
    }

    /// Records events missed by local subscriptions.
    pub(super) fn missed(&self, reason: MissedReason, events: u64) {
        if events == 0 {
            return;
        }
        let known = REASONS.iter().zip(&self.missed).find(|((known, _), _)| *known == reason);
        if let Some((_, counter)) = known {
            counter.increment(events);
        }
    }
}

#[cfg(not(feature = "metrics"))]
pub(super) struct TopicMetrics;

#[cfg(not(feature = "metrics"))]
impl TopicMetrics {
    pub(super) fn new(_node: &str, _event: &'static str) -> Self {
        Self
    }

    pub(super) fn published(&self, _is_received: bool, _dropped: u64) {}

    pub(super) fn dropped(&self, _events: u64) {}

    pub(super) fn received(&self, _events: u64) {}

    pub(super) fn missed(&self, _reason: MissedReason, _events: u64) {}
}

const TARGET: &str = "nebula::events";

/// Whether spans are enabled.
pub(super) fn are_spans_enabled() -> bool {
    span_enabled!(target: TARGET, Level::DEBUG)
}

/// Starts the publish span, if spans are enabled. Returns the event's trace context: this span, or
/// else the enclosing one.
pub(super) fn begin_span(event: &'static str) -> (Span, Option<TraceContext>) {
    let parent = TraceContext::current();
    if !are_spans_enabled() {
        return (Span::none(), parent);
    }
    let context = match &parent {
        Some(parent) => parent.child(rand::random),
        None => TraceContext::root(rand::random),
    };
    let span = debug_span!(
        target: TARGET, "nebula.publish", otel.kind = "producer", event,
        trace_id = %context.trace_hex(), span_id = %context.span_hex(), parent_id = Empty,
        nodes = Empty, groups = Empty, dropped = Empty, outcome = Empty,
    );
    if let Some(parent) = parent {
        span.record("parent_id", display(parent.span_hex()));
    }
    (span, Some(context))
}

/// Records the outcome of publishing.
pub(super) fn end_span(span: &Span, published: &Result<Published, PublishError>) {
    if span.is_disabled() {
        return;
    }
    let outcome = match published {
        Ok(Published { nodes, groups, dropped }) => {
            span.record("nodes", nodes).record("groups", groups).record("dropped", dropped);
            "ok"
        }
        Err(PublishError::NotReceived(_)) => "not_received",
        Err(PublishError::NoRoom { .. }) => "no_room",
        Err(PublishError::NoSubscribers { .. }) => "no_subscribers",
        Err(PublishError::NodeStopped) => "stopped",
        Err(_) => "invalid",
    };
    span.record("outcome", outcome);
}
