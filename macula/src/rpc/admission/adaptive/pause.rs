//! Tells a full queue from a stall, by briefly holding back new calls.
//!
//! Both lose nearly every call. But a queue shrinks during a pause, so the first calls after the
//! pause complete, and later calls are lost again. A stall either continues or ends for all calls.
//!
//! Guarantee: a pause rejects no call, and delays none by half of its timeout.

use std::ops::Range;
use std::time::Duration;

use super::capacity::Capacity;
use super::detector::Collapse;
use super::{Outcome, Ticket};

/// The number of calls after the pause that are examined, and how many of them must complete.
const PROBES: u64 = 5;
const REQUIRED: u32 = 3;
/// The number of later calls that must then be lost in a row.
const RELAPSE: u32 = 4;

#[derive(Debug)]
pub(super) struct Pause {
    pub(super) collapse: Collapse,
    until: Duration,
    /// The number of the first call that started after the pause.
    first: Option<u64>,
    probes_completed: u32,
    /// The calls that completed late since the pause, and when the first and the last one did.
    completed: u32,
    completions: Range<Duration>,
    lost_in_a_row: u32,
    /// Whether some calls were prompt. Pauses delay them for no benefit of their own.
    pub(super) has_bystanders: bool,
}

impl Pause {
    pub(super) fn new(now: Duration, collapse: Collapse) -> Self {
        let patience = collapse.baseline.patience();
        let until = now + (collapse.best_latency * 8).clamp(patience / 8, patience * 2 / 7);
        Self {
            collapse,
            until,
            first: None,
            probes_completed: 0,
            completed: 0,
            completions: now..now,
            lost_in_a_row: 0,
            has_bystanders: false,
        }
    }

    /// When a call may start. Held calls start in reverse order, so that those with the most time
    /// left come first. They are spread out, because tasks that wake together run in any order.
    pub(super) fn release_time(&self, arrived: Duration) -> Duration {
        arrived + self.until.saturating_sub(arrived) * 9 / 8
    }

    pub(super) fn started(&mut self, ticket: Ticket) {
        if ticket.started >= self.until {
            self.first.get_or_insert(ticket.number);
        }
    }

    pub(super) fn ended(&mut self, now: Duration, ticket: Ticket, outcome: Outcome) {
        let Some(position) = self.first.and_then(|it| ticket.number.checked_sub(it)) else {
            return;
        };
        if outcome == Outcome::Completed {
            if now - ticket.started < self.collapse.baseline.patience() / 2 {
                self.has_bystanders = true;
                return;
            }
            self.probes_completed += u32::from(position < PROBES);
            self.completions = if self.completed == 0 { now } else { self.completions.start }..now;
            self.completed = self.completed.saturating_add(1);
            self.lost_in_a_row = 0;
        } else if ticket.deadline > self.until + ticket.timeout {
            self.lost_in_a_row = self.lost_in_a_row.saturating_add(1);
        }
    }

    /// The goodput behind the queue, once the pause has revealed a queue.
    pub(super) fn capacity(&self) -> Option<Capacity> {
        let span = self.completions.end - self.completions.start + self.collapse.best_latency;
        let span = span.max(self.collapse.baseline.patience() / 8);
        (self.probes_completed >= REQUIRED && self.lost_in_a_row >= RELAPSE)
            .then(|| Capacity::new(f64::from(self.completed) / span.as_secs_f64(), self.completed))
    }

    /// Whether the time for finding a queue has passed.
    pub(super) fn has_expired(&self, now: Duration) -> bool {
        let periods = if self.probes_completed > 0 { 2 } else { 1 };
        now > self.until + self.collapse.baseline.patience() * periods
    }
}
