//! The report of lost events that a subscription gets: [`Missed`].

use std::fmt;

use crate::call::reply::NodeRef;

/// A gap in a subscription: events that were published but lost before delivery. `Display` is one
/// sentence: `3 events of web-2 were missed: this subscriber was too slow`.
#[derive(Clone, Debug, Eq, PartialEq, thiserror::Error)]
#[non_exhaustive]
pub struct Missed {
    /// The node that published them.
    pub publisher: NodeRef,
    /// The number of missed events. For a loss between nodes, this includes events with keys that
    /// the subscription did not ask for, because the keys of lost events are unknown. After a
    /// disconnection, it may also include events that their publisher has withdrawn at its timeout.
    pub count: u64,
    /// Why the events were missed.
    pub reason: MissedReason,
}

/// Why events were missed.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
#[non_exhaustive]
pub enum MissedReason {
    /// The subscription's [buffer](crate::pubsub::Subscribe::buffer) overflowed.
    SlowSubscriber,
    /// The publisher's send queue for this node overflowed.
    SlowConnection,
    /// The two nodes could not reach each other for some time, or the publisher has shut down with
    /// a backlog. If they had no contact when the subscription began, the count is a lower bound,
    /// and events of its first second may go unreported.
    Disconnected,
    /// The event cannot be deserialized on this node, because of an incompatible schema change.
    ///
    /// All subscriptions to the type report this, whichever keys they filter on.
    Unreadable,
    /// The publisher evicted retained events because it has published too many keys. Reported to a
    /// new subscription to events with `keep_last`.
    NotKept,
    /// This node's [access policy](crate::guide::policy) did not let it subscribe for some time.
    Denied,
    /// This leaf was offline for longer than the history of its hub reaches back, for example because
    /// all hubs and a publisher have restarted. Any number of events may be lost, including none. The
    /// `publisher` is the hub, and the `count` is 1. It is not reported for events that a hub missed
    /// during its shutdown, or whose type that hub may not subscribe to.
    HistoryLost,
    /// The publisher did not send its retained events within a second, so this new subscription to
    /// events with `keep_last` may lack any number of them. The `count` is 1.
    NotFetched,
}

impl MissedReason {
    pub(crate) fn explanation(self) -> &'static str {
        match self {
            Self::SlowSubscriber => "this subscriber was too slow",
            Self::SlowConnection => "the connection was too slow",
            Self::Disconnected => "the node was temporarily unreachable",
            Self::Denied => "the access policy did not let this node subscribe",
            Self::HistoryLost => "the hub has no history of the time that this leaf was offline",
            Self::NotFetched => "the node did not send its retained events in time",
            Self::Unreadable => "this program has an incompatible event type",
            Self::NotKept => "the node has too many keys to retain the last event of each",
        }
    }
}

impl Missed {
    pub(crate) fn new(publisher: &NodeRef, count: u64, reason: MissedReason) -> Self {
        Self { publisher: publisher.clone(), count, reason }
    }

    /// Adds events that were missed for the same reason.
    pub(crate) fn add(&mut self, count: u64) {
        self.count = self.count.saturating_add(count);
    }
}

impl fmt::Display for Missed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let events = if self.count == 1 { "event" } else { "events" };
        let were = if self.count == 1 { "was" } else { "were" };
        let reason = self.reason.explanation();
        if matches!(self.reason, MissedReason::HistoryLost | MissedReason::NotFetched) {
            return write!(f, "events may have been missed at {}: {reason}", self.publisher);
        }
        write!(f, "{} {events} of {} {were} missed: {reason}", self.count, self.publisher)
    }
}
