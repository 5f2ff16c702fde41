use std::cmp::Reverse;
use std::collections::{BTreeMap, BinaryHeap};
use std::fmt::{Arguments, Write};
use std::time::Duration;

use futures_util::FutureExt;
use rand::SeedableRng;
use rand::rngs::SmallRng;
use tokio::time::Instant;

/// Microseconds since the start of the simulation.
pub(super) type Time = u64;

/// A millisecond.
pub(super) const MS: Time = 1000;
/// A second.
pub(super) const SECOND: Time = 1000 * MS;

/// The clock, the random number generator and the scheduled events, ordered by time and then by
/// sequence number. Tokio's paused clock advances in lockstep, since some state machines read it.
pub(super) struct World<E> {
    now: Time,
    origin: Instant,
    planned: u64,
    order: BinaryHeap<Reverse<(Time, u64)>>,
    events: BTreeMap<u64, E>,
    pub(super) rng: SmallRng,
    /// A line for each event, if tracing is enabled.
    trace: Option<String>,
}

impl<E> World<E> {
    /// Creates a world; tokio's clock must be paused.
    pub(super) fn new(seed: u64, traced: bool) -> Self {
        Self {
            now: 0,
            origin: present(),
            planned: 0,
            order: BinaryHeap::new(),
            events: BTreeMap::new(),
            rng: SmallRng::seed_from_u64(seed),
            trace: traced.then(String::new),
        }
    }

    pub(super) fn now(&self) -> Time {
        self.now
    }

    /// The current simulated time as an `Instant`.
    pub(super) fn instant(&self) -> Instant {
        self.origin + Duration::from_micros(self.now)
    }

    /// Schedules an event and returns its sequence number.
    pub(super) fn schedule(&mut self, after: Time, event: E) -> u64 {
        let number = self.planned;
        self.planned += 1;
        self.order.push(Reverse((self.now + after, number)));
        self.events.insert(number, event);
        number
    }

    /// Cancels an event.
    pub(super) fn cancel(&mut self, number: u64) {
        self.events.remove(&number);
    }

    /// Returns the next event before `end`, or advances the clock to `end` if there is none.
    pub(super) fn next(&mut self, end: Time) -> Option<E> {
        while let Some(Reverse((at, number))) = self.order.peek().copied() {
            if at >= end {
                break;
            }
            self.order.pop();
            if let Some(event) = self.events.remove(&number) {
                self.pass(at);
                return Some(event);
            }
        }
        self.pass(end);
        None
    }

    fn pass(&mut self, to: Time) {
        if to > self.now {
            let passes = Duration::from_micros(to - self.now);
            // The first poll advances the clock; the second would only yield to other tasks.
            let _ = tokio::time::advance(passes).now_or_never();
            self.now = to;
        }
    }

    /// Adds a line to the trace: microseconds, then the text.
    pub(super) fn line(&mut self, what: Arguments<'_>) {
        if let Some(text) = &mut self.trace {
            writeln!(text, "{} {what}", self.now).unwrap();
        }
    }

    /// The trace, with one line for each event.
    pub(super) fn trace(&self) -> &str {
        self.trace.as_deref().unwrap_or_default()
    }
}

#[expect(clippy::disallowed_methods, reason = "there is no other way to create an `Instant`")]
fn present() -> Instant {
    Instant::now()
}

#[cfg(test)]
mod tests {
    use super::super::seeds::in_paused_time;
    use super::*;

    #[test]
    fn events_are_ordered_by_time_and_then_by_number() {
        in_paused_time(|| {
            let mut world = World::new(0, false);
            world.schedule(5, "c");
            world.schedule(3, "a");
            let off = world.schedule(4, "x");
            world.schedule(3, "b");
            world.cancel(off);
            let mut seen = Vec::new();
            while let Some(event) = world.next(6) {
                assert_eq!(world.instant(), present());
                seen.push((world.now(), event));
            }
            assert_eq!(seen, [(3, "a"), (3, "b"), (5, "c")]);
            assert_eq!((world.now(), world.instant()), (6, present()));
        });
    }
}
