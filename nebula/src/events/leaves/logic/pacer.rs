//! Paces a leaf's events, so that they use all of the hub's quota that its calls do not need.
//!
//! The hub charges events and calls to one token bucket, and rejects both while that is empty. An
//! event is retried, but a call fails. The leaf therefore mirrors the bucket, and the requests of
//! all its event types wait in one FIFO queue until they fit into a quarter of the hub's burst.
//!
//! Two kinds of traffic go ahead of that queue, and postpone it by their cost:
//!
//! - Calls, which never wait. They count up to half of the rate, so they cannot starve the events.
//! - Small requests, because the queue takes seconds behind a backlog. They have the same limit.
//!
//! Like the hub, the pacer measures a cost as the time in which the quota refills by that much.

use std::time::Duration;

use nebula_util::token_bucket::TokenBucket;
use tokio::time::Instant;

/// The queue's part of the hub's burst.
const QUEUE_BURST: Duration = Duration::from_millis(500);
/// The rest of the hub's burst, for the traffic that goes ahead.
const RESERVE: Duration = Duration::from_millis(1500);
/// The highest cost of a small request, in calls. It covers a batch of confirmations.
const MAX_SMALL_COST: f64 = 40.0;
/// Short, because small requests take it from the reserve that calls need.
const SMALL_BURST: Duration = Duration::from_millis(500);
/// Makes a frequent type batch its events, since each request costs the queue at least a call.
const MIN_SMALL_INTERVAL: Duration = Duration::from_millis(40);
/// A request that costs this many calls has 16 events or 16 KiB, and gains little by batching more.
const MIN_BATCHED_COST: f64 = 2.0;
/// The default of `leaf_calls_per_second`.
const DEFAULT_QUOTA: u32 = 200;

/// How many calls of a leaf's quota a request costs: every 16 events or 16 KiB count as another.
pub(crate) fn quota_cost(events: usize, bytes: usize) -> f64 {
    (1 + bytes / (16 << 10)) as f64 + events as f64 / 16.0
}

#[derive(Debug, Default)]
pub(crate) struct Pacer {
    /// The calls per second in the reply to the last upload. `None` before the first.
    pub(crate) quota: Option<u32>,
    /// The mirror of the hub's bucket. All traffic is charged to it, including the queue.
    bucket: TokenBucket,
    /// The share of the small requests that go ahead.
    small_bucket: TokenBucket,
    /// The total cost of the traffic that has gone ahead of the queue.
    postponed: Duration,
    /// The cost of the calls that have exceeded their share, and are charged later.
    uncharged_calls: Duration,
    calls_charged_at: Option<Instant>,
}

/// When a request may be sent.
#[derive(Debug)]
pub(crate) struct Reservation {
    due: Instant,
    /// [`Pacer::postponed`] when the request joined the queue. `None` if it goes ahead.
    postponed: Option<Duration>,
}

impl Pacer {
    /// Charges a request of events that costs this many calls.
    pub(crate) fn reserve(&mut self, calls: f64, now: Instant) -> Reservation {
        let cost = self.cost(calls);
        let debt = self.bucket.debt(now);
        self.bucket.charge(cost, now);
        // A request that is larger than the burst waits until there is no debt.
        let delay = (debt + cost.min(QUEUE_BURST)).saturating_sub(QUEUE_BURST);

        let small_delay = self.small_bucket.debt(now).saturating_sub(SMALL_BURST);
        if calls <= MAX_SMALL_COST && small_delay < delay {
            let floor = if calls < MIN_BATCHED_COST { MIN_SMALL_INTERVAL } else { Duration::ZERO };
            self.small_bucket.charge((2 * cost).max(floor), now);
            self.postponed += cost;
            return Reservation { due: now + small_delay, postponed: None };
        }

        Reservation { due: now + delay, postponed: Some(self.postponed) }
    }

    /// Charges the calls that the leaf has made since the last time.
    pub(crate) fn charge_calls(&mut self, calls: u64, now: Instant) {
        // A waiting request asks at least once per `RESERVE`. For the rest of the time the queue
        // was idle, and the hub has refilled what earlier calls took.
        let elapsed = self.calls_charged_at.replace(now).map(|last| now - last);
        let idle = elapsed.unwrap_or_default().saturating_sub(RESERVE);
        let earlier = self.uncharged_calls.saturating_sub(idle);

        // The hub has rejected the calls beyond its burst.
        let owed = (earlier + self.cost(calls as f64)).min(RESERVE);
        let cost = elapsed.map_or(owed, |elapsed| owed.min(elapsed / 2));

        self.uncharged_calls = owed.saturating_sub(cost);
        self.postponed += cost;
        self.bucket.charge(cost, now);
    }

    /// The hub's bucket is empty, for example after one large call, of which `charge_calls` has
    /// forgotten a part. The queue yields until the reserve has refilled.
    pub(crate) fn on_over_quota(&mut self) {
        self.uncharged_calls = RESERVE;
    }

    /// How long to sleep before asking again, or `None` if the request may be sent.
    pub(crate) fn delay(&self, reservation: &Reservation, now: Instant) -> Option<Duration> {
        let postponed = reservation.postponed.map(|before| self.postponed.saturating_sub(before));
        let due = reservation.due + postponed.unwrap_or_default();
        // `charge_calls` would forget calls after a longer sleep.
        (due > now).then(|| (due - now).min(RESERVE))
    }

    fn cost(&self, calls: f64) -> Duration {
        Duration::from_secs_f64(calls / f64::from(self.quota.unwrap_or(DEFAULT_QUOTA).max(1)))
    }
}

#[cfg(test)]
#[expect(clippy::disallowed_methods, reason = "the tests work with any start time")]
mod tests {
    use super::*;

    /// Waits as the uploader does, and returns when that ends.
    fn wait(pacer: &mut Pacer, reservation: &Reservation, mut now: Instant) -> Instant {
        loop {
            pacer.charge_calls(0, now);
            let Some(delay) = pacer.delay(reservation, now) else { return now };
            now += delay.max(Duration::from_millis(1));
        }
    }

    #[test]
    fn full_batches_pass_a_backlog_at_half_of_the_rate() {
        let (mut pacer, start) = (Pacer::default(), Instant::now());
        let mut now = start;
        pacer.reserve(10_000.0, now);

        // They cost 825 calls, which is half of the rate for a little over eight seconds.
        for _ in 0..400 {
            let reservation = pacer.reserve(quota_cost(1, 20_000), now);
            now = wait(&mut pacer, &reservation, now);
        }
        assert_eq!((now - start).as_secs(), 7);
    }

    #[test]
    fn rejection_refills_the_reserve_before_the_backlog_continues() {
        let duration = |is_rejected: bool| {
            let (mut pacer, start) = (Pacer::default(), Instant::now());
            pacer.charge_calls(0, start);
            if is_rejected {
                pacer.on_over_quota();
            }
            pacer.reserve(1000.0, start);
            let reservation = pacer.reserve(100.0, start);
            wait(&mut pacer, &reservation, start) - start
        };
        assert_eq!(duration(true), duration(false) + RESERVE);
    }
}
