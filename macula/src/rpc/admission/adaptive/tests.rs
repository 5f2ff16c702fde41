//! What the simulation's pool does not model: CPU starvation, and calls that never end.

use super::*;

const TIMEOUT: Duration = Duration::from_secs(1);

fn at(millis: u64) -> Duration {
    Duration::from_millis(millis)
}

/// Starts 100 calls, and ends one at each of these times.
fn after_ends(times: impl IntoIterator<Item = u64>) -> Limiter<()> {
    let mut limiter = Limiter::new(1000);
    let tickets = Vec::from_iter((0..100).map(|_| limiter.start(at(0), TIMEOUT)));
    for (ticket, now) in tickets.into_iter().zip(times.into_iter().map(at)) {
        limiter.end(now, ticket, ticket.outcome(now, None, Outcome::Cancelled));
    }
    limiter
}

/// Timers fire ever later, until 3 s.
fn starved() -> Limiter<()> {
    after_ends((1200..3000).step_by(20))
}

#[test]
fn only_timers_that_fire_late_repeatedly_start_a_trial() {
    assert!(starved().limit().is_some());
    assert_eq!(after_ends(1000..1050).limit(), None, "long polls time out punctually");
    assert_eq!(after_ends([9000; 50]).limit(), None, "the process was paused");
}

#[test]
fn extended_deadline_is_no_starvation() {
    let ticket = Limiter::<()>::new(1).start(at(0), TIMEOUT);
    let outcome = |now| ticket.outcome(at(now), Some(at(5000)), Outcome::Completed);
    assert_eq!(
        [3000, 5000, 5200].map(outcome),
        [Outcome::Completed, Outcome::Missed, Outcome::Starved]
    );
}

#[test]
fn trial_keeps_starting_calls_although_none_ends_and_then_expires() {
    let mut limiter = starved();
    for second in 3..40 {
        let before = limiter.in_flight;
        for now in (0..20).map(|call| at(second * 1000 + call * 50)) {
            limiter.arrive(now, Flow::default(), TIMEOUT, || ());
            while let Some(((), decision)) = limiter.decided(now) {
                assert!(decision.is_ok(), "a trial must reject no call");
            }
        }
        assert!(limiter.in_flight > before, "no call started in second {second}");
    }
    assert_eq!((limiter.limit(), limiter.queued()), (None, 0));
}

#[test]
fn pacing_starts_each_call_within_half_of_its_timeout() {
    let just_limited = || after_ends((1200..2400).step_by(20));
    let patience = just_limited().controller().unwrap().patience();
    for timeout in [5, 6, 8, 10].map(|tenths| patience * tenths / 10) {
        let mut limiter = just_limited();
        let mut now = at(2400);
        for _ in 0..9 {
            limiter.arrive(now, Flow::default(), MAX_TIMEOUT, || ());
        }
        let number = match limiter.arrive(now, Flow::default(), timeout, || ()) {
            Arrival::Start(_) => continue,
            Arrival::Queued(number) => number,
            Arrival::Rejected { .. } => panic!("a trial must reject no call"),
        };
        // Newer calls take the paced starts.
        for _ in 0..20 {
            limiter.arrive(now, Flow::default(), MAX_TIMEOUT, || ());
        }
        while limiter.queue.get(number).is_some() {
            now = limiter.next_tick(now, number);
            while limiter.decided(now).is_some() {}
        }
        assert!(now - at(2400) < timeout / 2, "{timeout:?}: started at {now:?}");
    }
}
