//! Per-event-type counters, which are no-ops without the `metrics` feature.
//! Their names are listed in `docs/reference/metrics.md`.

use std::sync::Arc;

use macula::IncidentKind;

use super::logic::ledger::Loss;
use super::missed::MissedReason;
use crate::node::Node;
use crate::observe::meter::WorkMeter;
use crate::observe::report::WorkKind;

/// The counters of one event type, and the meter of its subscriptions.
pub(crate) struct TopicMetrics {
    published: Counter,
    received: Counter,
    dropped: Counter,
    /// In the order of [`REASONS`].
    missed: [Counter; REASONS.len()],
    pub(crate) meter: Arc<WorkMeter>,
}

impl TopicMetrics {
    pub(crate) fn new(node: &Node, event: &'static str) -> Self {
        let labels = [("node", node.name()), ("event", event)];
        let counter = |name, description| Counter::new(name, description, &labels);
        let missed = |(_, reason)| {
            let labels = [labels[0], labels[1], ("reason", reason)];
            Counter::new(
                "nebula_events_missed_total",
                "events missed by this node's subscriptions",
                &labels,
            )
        };

        Self {
            published: counter("nebula_events_published_total", "events published by this node"),
            received: counter(
                "nebula_events_received_total",
                "events received by this node's subscriptions",
            ),
            dropped: counter(
                "nebula_events_dropped_total",
                "events that have left a queue of this node without an acknowledgement",
            ),
            missed: REASONS.map(missed),
            meter: node.work().meter(WorkKind::Event, event),
        }
    }

    /// Records a published event. `is_received` is whether local subscriptions got it, and
    /// `dropped` is how many older events were dropped to make room.
    pub(crate) fn published(&self, is_received: bool, dropped: u64) {
        self.published.add(1);
        self.meter.note_source();
        self.received(is_received.into());
        self.dropped(dropped);
    }

    /// Records events that have left a queue of this node undelivered.
    pub(crate) fn dropped(&self, events: u64) {
        self.dropped.add(events);
    }

    pub(crate) fn received(&self, events: u64) {
        if events > 0 {
            self.received.add(events);
            self.meter.count_deliveries(events);
        }
    }

    pub(crate) fn missed(&self, reason: MissedReason, events: u64) {
        let Some(index) = REASONS.iter().position(|(r, _)| events > 0 && *r == reason) else {
            return;
        };
        self.missed[index].add(events);

        // Evicted retained events were not meant for this subscription.
        if reason != MissedReason::NotKept {
            let error = format_args!("missed events: {}", reason.explanation());
            self.meter.count_losses(REASONS[index].1, events, &error);
        }
    }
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
struct Counter(metrics::Counter);

#[cfg(feature = "metrics")]
impl Counter {
    fn new(name: &'static str, description: &'static str, labels: &[(&'static str, &str)]) -> Self {
        let labels = labels.iter().map(|&(key, value)| metrics::Label::new(key, value.to_owned()));
        metrics::describe_counter!(name, metrics::Unit::Count, description);
        Self(metrics::counter!(name, Vec::from_iter(labels)))
    }

    fn add(&self, events: u64) {
        if events > 0 {
            self.0.increment(events);
        }
    }
}

#[cfg(not(feature = "metrics"))]
struct Counter;

#[cfg(not(feature = "metrics"))]
impl Counter {
    fn new(_name: &str, _description: &str, _labels: &[(&str, &str)]) -> Self {
        Self
    }

    fn add(&self, _events: u64) {}
}

/// Workers record the handlers of a group, and publishers its backlog and its lost events.
pub(crate) fn group_meter(node: &Node, event: &str, group: &str) -> Arc<WorkMeter> {
    node.work().meter(WorkKind::Event, &format!("{event}@{group}"))
}

/// Counts and names the events that a queue group has lost, and returns the reason. `group` is its
/// [`group_meter`].
pub(crate) fn count_loss(
    node: &Node,
    group: &WorkMeter,
    loss: Loss,
    count: u64,
    error: &str,
) -> String {
    let (cause, explanation) = loss.describe();
    let separator = if error.is_empty() { "" } else { ": " };
    let reason = format!("{explanation}{separator}{error}");
    group.count_losses(cause, count, &reason);
    if loss != Loss::Overflow {
        node.mesh().note_incident(IncidentKind::EventsLost, group.name(), &reason);
    }
    reason
}
