//! Per-event-type counters, which are no-ops without the `metrics` feature.
//! Their names are listed in `docs/reference/metrics.md`.

use std::sync::Arc;

use super::missed::MissedReason;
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

/// Workers record the handlers of a group, and publishers its backlog and its lost events.
pub(crate) fn group_meter(node: &Node, event: &str, group: &str) -> Arc<WorkMeter> {
    node.work().meter(WorkKind::Event, &format!("{event}@{group}"))
}
