//! Backpressure on the events that a bridge imports from another cluster.
//!
//! The bridge has one queue per receiver, which is a subscribing node or a queue group. Waiting for
//! a full queue loses nothing, but delays all other receivers. So that wait is limited:
//!
//! 1. When a queue fills up, its receiver is *draining*: the import waits until the queue is half
//!    empty, or until the wait times out.
//! 2. After a timeout, the receiver is *lagging* until its queue is half empty. The import waits
//!    for its full queue only while no other queue is low. Otherwise it loses its oldest events.
//!
//! A gateway's feed is no such receiver, because a browser must not cost a slow group its events.
//! Only a *hung* group, which has finished no event during a long wait, gives way to a feed.

/// The terms on which an imported event asks for capacity.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Admission {
    /// Whether the node has overload protection. Otherwise every full queue delays every event.
    pub(crate) isolates_receivers: bool,
    /// False once the event's wait for a receiver to drain has timed out.
    pub(crate) may_wait: bool,
    /// Whether the event has waited so long that a group whose queue is still full counts as hung.
    pub(crate) is_overdue: bool,
}

/// The state of one receiver.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
pub(crate) enum ReceiverState {
    #[default]
    KeepingUp,
    Draining,
    Lagging,
}

/// How full a receiver's queue is.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum FillLevel {
    /// At least half empty.
    Low,
    /// More than half full, but with capacity for the event.
    High,
    Full,
}

impl FillLevel {
    pub(crate) fn new(has_capacity: bool, is_half_empty: bool) -> Self {
        match (has_capacity, is_half_empty) {
            (false, _) => Self::Full,
            (true, false) => Self::High,
            (true, true) => Self::Low,
        }
    }
}

/// Updates the receivers, and returns whether an event has to wait.
pub(crate) fn must_wait<'a>(
    receivers: impl Iterator<Item = (&'a mut ReceiverState, FillLevel)>,
    may_wait: bool,
) -> bool {
    let mut is_any_draining = false;
    let mut is_any_full = false;
    let mut is_any_low = false;
    for (receiver_state, level) in receivers {
        *receiver_state = match (*receiver_state, level) {
            (_, FillLevel::Low) => ReceiverState::KeepingUp,
            (ReceiverState::KeepingUp, FillLevel::Full) => ReceiverState::Draining,
            (ReceiverState::Draining, _) if !may_wait => ReceiverState::Lagging,
            (unchanged, _) => unchanged,
        };
        is_any_draining |= *receiver_state == ReceiverState::Draining;
        is_any_full |= level == FillLevel::Full;
        is_any_low |= level == FillLevel::Low;
    }

    (may_wait && is_any_draining) || (is_any_full && !is_any_low)
}
