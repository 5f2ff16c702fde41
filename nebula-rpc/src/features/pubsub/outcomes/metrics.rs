//! Per-event-type counters, which are no-ops without the `metrics` feature, and the publish span.
//! Their names and fields are listed in `docs/reference/metrics.md`.

use std::sync::Arc;

use tracing::field::{Empty, display};
use tracing::{Span, span_enabled};

use crate::context::trace::spans::{
    HAS_OTEL, SPAN_LEVEL, early_id, record_late_ids, record_status,
};
use crate::context::trace::{TraceContext, new_span, otel};
use crate::features::pubsub::error::PublishError;
use crate::features::pubsub::publishing::publish::Published;
use crate::features::pubsub::subscribing::logic::buffer::MissedReason;
use crate::node::Node;
use crate::work::meter::WorkMeter;
use crate::work::report::WorkKind;

/// The counters of one event type, and the meter of its subscriptions.
pub(crate) struct TopicMetrics {
    counters: TopicCounters,
    pub(crate) meter: Arc<WorkMeter>,
}

impl TopicMetrics {
    pub(crate) fn new(node: &Node, event: &'static str) -> Self {
        Self {
            counters: TopicCounters::new(node.name(), event),
            meter: node.work().meter(WorkKind::Event, event),
        }
    }

    pub(crate) fn published(&self, is_received: bool, dropped: u64) {
        self.counters.published(is_received, dropped);
        self.meter.note_source();
        if is_received {
            self.meter.count_deliveries(1);
        }
    }

    /// The subscribers or the queue group record these events as failures.
    pub(crate) fn dropped(&self, events: u64) {
        self.counters.dropped(events);
    }

    pub(crate) fn received(&self, events: u64) {
        self.counters.received(events);
        self.meter.count_deliveries(events);
    }

    pub(crate) fn missed(&self, reason: MissedReason, events: u64) {
        if events == 0 {
            return;
        }
        self.counters.missed(reason, events);
        // Evicted retained events were not meant for this subscription.
        let cause = REASONS.iter().find(|(it, _)| *it == reason && reason != MissedReason::NotKept);
        if let Some((_, cause)) = cause {
            self.meter.count_losses(
                cause,
                events,
                &format_args!("missed events: {}", reason.explanation()),
            );
        }
    }
}

/// The counters of one event type on one node.
#[cfg(feature = "metrics")]
struct TopicCounters {
    published: metrics::Counter,
    received: metrics::Counter,
    dropped: metrics::Counter,
    missed: [metrics::Counter; REASONS.len()],
}

/// The reasons for missed events, each with its `reason` label value.
const REASONS: [(MissedReason, &str); 8] = [
    (MissedReason::SlowSubscriber, "slow_subscriber"),
    (MissedReason::SlowConnection, "slow_connection"),
    (MissedReason::Disconnected, "disconnected"),
    (MissedReason::Unreadable, "unreadable"),
    (MissedReason::NotKept, "not_kept"),
    (MissedReason::Denied, "denied"),
    (MissedReason::HistoryLost, "history_lost"),
    (MissedReason::NotFetched, "not_fetched"),
];

#[cfg(feature = "metrics")]
impl TopicCounters {
    fn new(node: &str, event: &'static str) -> Self {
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
    fn published(&self, is_received: bool, dropped: u64) {
        self.published.increment(1);
        self.received(u64::from(is_received));
        self.dropped(dropped);
    }

    /// Records events that were removed from a send queue undelivered.
    fn dropped(&self, events: u64) {
        if events > 0 {
            self.dropped.increment(events);
        }
    }

    /// Records events received by local subscriptions.
    fn received(&self, events: u64) {
        if events > 0 {
            self.received.increment(events);
        }
    }

    /// Records events missed by local subscriptions.
    fn missed(&self, reason: MissedReason, events: u64) {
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
struct TopicCounters;

#[cfg(not(feature = "metrics"))]
impl TopicCounters {
    fn new(_node: &str, _event: &'static str) -> Self {
        Self
    }

    fn published(&self, _is_received: bool, _dropped: u64) {}

    fn dropped(&self, _events: u64) {}

    fn received(&self, _events: u64) {}

    fn missed(&self, _reason: MissedReason, _events: u64) {}
}

const TARGET: &str = "nebula::events";

/// Whether spans are enabled.
pub(crate) fn are_spans_enabled() -> bool {
    span_enabled!(target: TARGET, SPAN_LEVEL)
}

/// Starts the publish span, if spans are enabled. Returns the event's trace context: this span, or
/// else the enclosing one.
pub(crate) fn begin_span(node: &Node, event: &'static str) -> (Span, Option<TraceContext>) {
    let parent = TraceContext::current();
    if !are_spans_enabled() {
        return (Span::none(), parent);
    }
    let own_ids = new_span(parent);
    let span = tracing::span!(
        target: TARGET, SPAN_LEVEL, "nebula.publish",
        otel.name = HAS_OTEL.then(|| format!("send {event}")), otel.kind = "producer", event,
        trace_id = early_id(own_ids.trace_hex()), span_id = early_id(own_ids.span_hex()),
        parent_id = Empty, nodes = Empty, groups = Empty, dropped = Empty, outcome = Empty,
        otel.status_code = Empty, "error.type" = Empty,
    );
    let ids = otel::join(&span, parent, None).map_or(Some(own_ids), |joined| joined.ids());
    record_late_ids(&span, ids);
    span.record("parent_id", parent.as_ref().map(|parent| display(parent.span_hex())));
    if let Some(ids) = ids {
        node.work().link(ids, TraceContext::from_handler());
    }
    (span, ids)
}

/// Records the outcome of publishing.
pub(crate) fn end_span(span: &Span, published: &Result<Published, PublishError>) {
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
    record_status(span, outcome, published.is_err());
}
