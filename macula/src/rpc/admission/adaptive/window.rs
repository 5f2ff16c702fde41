//! The calls that count against a limit, like the congestion window of TCP.
//!
//! A limit is meant for the calls in the hidden queue. That queue is FIFO, so a call that a newer
//! call has overtaken is probably waiting for something else, and loses its slot (compare forward
//! acknowledgement). Parked calls therefore cannot fill the window.

use std::collections::BTreeMap;
use std::time::Duration;

use super::Ticket;

/// The number of older calls whose slots a completed call releases. If it released all of them, a
/// rare cache hit would defeat the limit.
const MAX_OVERTAKEN: usize = 2;

#[derive(Debug, Default)]
pub(super) struct Window {
    /// Start times, by sequence number.
    slots: BTreeMap<u64, Duration>,
}

impl Window {
    pub(super) fn len(&self) -> usize {
        self.slots.len()
    }

    /// For how long the oldest call has run, or zero.
    pub(super) fn oldest_age(&self, now: Duration) -> Duration {
        now.saturating_sub(self.oldest_start().unwrap_or(now))
    }

    fn oldest_start(&self) -> Option<Duration> {
        self.slots.first_key_value().map(|(_, started)| *started)
    }

    pub(super) fn insert(&mut self, ticket: Ticket) {
        self.slots.insert(ticket.number, ticket.started);
    }

    pub(super) fn remove(&mut self, ticket: Ticket) {
        self.slots.remove(&ticket.number);
    }

    pub(super) fn release_overtaken(&mut self, completed: Ticket) {
        for _ in 0..MAX_OVERTAKEN {
            if self.oldest_start().is_some_and(|started| started < completed.started) {
                self.slots.pop_first();
            }
        }
    }

    pub(super) fn release_older_than(&mut self, now: Duration, max_age: Duration) {
        while self.oldest_age(now) > max_age {
            self.slots.pop_first();
        }
    }
}
