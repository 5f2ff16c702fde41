//! Tells a full queue from a stall, by briefly holding back new calls.
//!
//! Both lose nearly every call. But a queue shrinks while calls are held, so the first calls
//! afterwards complete, and later calls are lost again. A stall continues or ends for all calls.
//!
//! Guarantee: a probe rejects no call, and delays none by half of its timeout.

use std::ops::Range;
use std::time::Duration;

use super::capacity::Capacity;
use super::detector::Collapse;
use super::{Outcome, Ticket};

/// The number of calls after the hold that are examined, and how many of them must complete.
const SAMPLE_CALLS: u64 = 5;
const MIN_COMPLETED: u32 = 3;
/// The number of later calls that must then be lost in a row.
const MIN_CONSECUTIVE_LOSSES: u32 = 4;

#[derive(Debug)]
pub(super) struct StallProbe {
    pub(super) collapse: Collapse,
    hold_until: Duration,
    /// The number of the first call that started after the hold.
    first_after_hold: Option<u64>,
    sample_completed: u32,
    /// The calls that completed late since the hold, and when the first and the last one did.
    completed: u32,
    completions: Range<Duration>,
    consecutive_losses: u32,
    /// Whether some calls were fast. Probes delay them for no benefit of their own.
    pub(super) has_bypass: bool,
}

impl StallProbe {
    pub(super) fn new(now: Duration, collapse: Collapse) -> Self {
        let timeout = collapse.recent.effective_timeout();
        let hold_until = now + (collapse.min_latency * 8).clamp(timeout / 8, timeout * 2 / 7);
        Self {
            collapse,
            hold_until,
            first_after_hold: None,
            sample_completed: 0,
            completed: 0,
            completions: now..now,
            consecutive_losses: 0,
            has_bypass: false,
        }
    }

    /// When a call may start. Held calls start in reverse order, so that those with the most time
    /// left come first. They are spread out, because tasks that wake together run in any order.
    pub(super) fn release_time(&self, arrived_at: Duration) -> Duration {
        arrived_at + self.hold_until.saturating_sub(arrived_at) * 9 / 8
    }

    pub(super) fn on_start(&mut self, ticket: Ticket) {
        if ticket.started >= self.hold_until {
            self.first_after_hold.get_or_insert(ticket.number);
        }
    }

    pub(super) fn on_end(&mut self, now: Duration, ticket: Ticket, outcome: Outcome) {
        let Some(position) =
            self.first_after_hold.and_then(|first| ticket.number.checked_sub(first))
        else {
            return;
        };
        if outcome == Outcome::Completed {
            if now - ticket.started < self.collapse.recent.effective_timeout() / 2 {
                self.has_bypass = true;
                return;
            }
            self.sample_completed += u32::from(position < SAMPLE_CALLS);
            self.completions = if self.completed == 0 { now } else { self.completions.start }..now;
            self.completed = self.completed.saturating_add(1);
            self.consecutive_losses = 0;
        } else if ticket.deadline > self.hold_until + ticket.timeout {
            self.consecutive_losses = self.consecutive_losses.saturating_add(1);
        }
    }

    /// The goodput behind the queue, once the probe has revealed a queue.
    pub(super) fn capacity(&self) -> Option<Capacity> {
        let span = self.completions.end - self.completions.start + self.collapse.min_latency;
        let span = span.max(self.collapse.recent.effective_timeout() / 8);
        (self.sample_completed >= MIN_COMPLETED
            && self.consecutive_losses >= MIN_CONSECUTIVE_LOSSES)
            .then(|| Capacity::new(f64::from(self.completed) / span.as_secs_f64(), self.completed))
    }

    /// Whether the time for finding a queue has passed.
    pub(super) fn has_expired(&self, now: Duration) -> bool {
        let periods = if self.sample_completed > 0 { 2 } else { 1 };
        now > self.hold_until + self.collapse.recent.effective_timeout() * periods
    }
}
