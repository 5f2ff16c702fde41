//! Backpressure on a bridge's import, with which no receiver holds up the others for long.
//!
//! A receiver whose queue fills up gets one wait to drain half of it. If it is slower, it is
//! *lagging* until it has done so: it then loses its oldest events whenever another receiver would
//! otherwise run out of events.

/// The state of one receiver.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
pub(super) enum Pace {
    #[default]
    KeepingUp,
    Draining,
    Lagging,
}

/// How full a receiver's queue is.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(super) enum Level {
    Low,
    High,
    Full,
}

impl Level {
    pub(super) fn new(has_capacity: bool, is_half_empty: bool) -> Self {
        match (has_capacity, is_half_empty) {
            (false, _) => Self::Full,
            (true, false) => Self::High,
            (true, true) => Self::Low,
        }
    }
}

/// Updates the receivers, and returns whether an event has to wait. `may_wait` is false once its
/// wait has timed out, and `fits` says whether every queue either has capacity or accepts a loss.
pub(super) fn must_wait<'a>(
    receivers: impl Iterator<Item = (&'a mut Pace, Level)>,
    may_wait: bool,
    fits: bool,
) -> bool {
    let mut is_any_draining = false;
    let mut is_any_low = false;
    for (pace, level) in receivers {
        *pace = match (*pace, level) {
            (_, Level::Low) => Pace::KeepingUp,
            (Pace::KeepingUp, Level::Full) => Pace::Draining,
            (Pace::Draining, _) if !may_wait => Pace::Lagging,
            (unchanged, _) => unchanged,
        };
        is_any_draining |= *pace == Pace::Draining;
        is_any_low |= level == Level::Low;
    }
    (may_wait && is_any_draining) || !(fits || is_any_low)
}
