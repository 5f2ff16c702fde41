//! What the simulation's pool does not model: late timers, parked calls and wrong limits.

use std::assert_matches;
use std::collections::VecDeque;

use super::capacity::Capacity;
use super::window::Window;
use super::*;

const TIMEOUT: Duration = Duration::from_secs(1);

fn at(millis: u64) -> Duration {
    Duration::from_millis(millis)
}

/// Starts 100 calls, and ends one at each of these times.
fn limiter_with_losses_at(times: impl IntoIterator<Item = u64>) -> Limiter<()> {
    let mut limiter = Limiter::new(1000);
    let tickets = Vec::from_iter((0..100).map(|_| limiter.start(at(0), TIMEOUT)));
    for (ticket, now) in tickets.into_iter().zip(times.into_iter().map(at)) {
        limiter.end(now, ticket, ticket.outcome(now, None, Outcome::Cancelled));
    }
    limiter
}

/// Timers fire ever later, until 3 s.
fn starved() -> Limiter<()> {
    limiter_with_losses_at((1200..3000).step_by(20))
}

/// A trial that begins at time zero, with a capacity of 100 calls per second and 200 calls in
/// flight. `goodput` calls have completed in the last second.
fn trial(goodput: u32) -> Limiter<()> {
    let capacity = Capacity::new(100.0, 1000);
    let controller = Controller::new(at(0), collapse(goodput), capacity, 200, false);
    Limiter { state: State::Limited(Box::new(controller)), in_flight: 200, ..Limiter::new(1000) }
}

fn collapse(goodput: u32) -> Collapse {
    let mut recent = CallStats::default();
    recent.span = TIMEOUT;
    recent.started = 200;
    for call in 0..200 {
        let outcome = if call < goodput { Outcome::Completed } else { Outcome::Missed };
        recent.add(outcome, TIMEOUT, TIMEOUT);
    }
    Collapse { recent, capacity: None, min_latency: at(10) }
}

/// A trial whose control group is lost at 1 s, when 200 calls arrive for its 60 slots.
fn saturated_trial() -> Limiter<()> {
    let mut limiter = trial(0);
    for number in 0..200 {
        limiter.end(at(1000), ticket(number, at(0)), Outcome::Missed);
    }
    for _ in 0..200 {
        limiter.arrive(at(1000), Flow::default(), TIMEOUT, || ());
    }
    assert_eq!((limiter.limit(), limiter.queued()), (Some(60), 140));
    limiter
}

fn ticket(number: u64, started: Duration) -> Ticket {
    Ticket { started, timeout: TIMEOUT, deadline: started + TIMEOUT, number }
}

#[test]
fn trial_starts_as_many_calls_as_completed_without_it() {
    for (goodput, expected) in [(0, 50), (70, 70), (95, 80)] {
        let mut limiter = trial(goodput);
        for now in (0..1000).step_by(5).map(at) {
            limiter.arrive(now, Flow::default(), TIMEOUT, || ());
            while limiter.next_decision(now).is_some() {}
        }
        assert_eq!(limiter.started, expected);
    }
}

#[test]
fn trial_is_removed_when_its_deficit_exceeds_the_budget() {
    let mut limiter = trial(60);
    for number in 0..60 {
        limiter.end(at(900), ticket(number, at(0)), Outcome::Completed);
        limiter.arrive(at(900), Flow::default(), TIMEOUT, || ());
    }
    // From now on, no call completes. The budget of 18 calls lasts for 0.3 s at 60 calls per
    // second.
    for (now, is_limited) in [(1000, true), (1250, true), (1300, false)] {
        limiter.tick(at(now));
        assert_eq!(limiter.limit().is_some(), is_limited, "after {now} ms");
    }
}

#[test]
fn limit_outlasts_a_pause_of_its_callers_until_the_lease_expires() {
    let mut limiter = trial(0);
    for second in 1..10 {
        limiter.tick(at(second * 1000));
        assert_eq!(limiter.limit().is_some(), second < 8, "after {second} s");
    }
}

#[test]
fn completed_call_releases_the_slots_of_two_older_calls() {
    let mut window = Window::default();
    for number in [1, 2, 3, 9] {
        window.insert(ticket(number, at(number)));
    }
    for remaining in [2, 1, 1] {
        window.release_overtaken(ticket(5, at(5)));
        assert_eq!(window.len(), remaining);
    }
}

#[test]
fn only_timers_that_fire_late_repeatedly_start_a_trial() {
    assert!(starved().limit().is_some());
    assert_eq!(limiter_with_losses_at(1000..1050).limit(), None, "long polls time out punctually");
    assert_eq!(limiter_with_losses_at([9000; 50]).limit(), None, "the process was paused");
}

#[test]
fn long_polls_lose_their_limit_soon_after_a_starvation() {
    let mut limiter = starved();
    // Only one poll in four gets an event.
    for second in 3..14 {
        let ticket = limiter.start(at(second * 1000), TIMEOUT);
        let (millis, outcome) =
            if second % 4 == 0 { (900, Outcome::Completed) } else { (1000, Outcome::Missed) };
        limiter.end(at(second * 1000 + millis), ticket, outcome);
        limiter.next_decision(at(second * 1000 + millis));
    }
    assert_eq!(limiter.limit(), None);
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
            while let Some(((), decision)) = limiter.next_decision(now) {
                assert!(decision.is_ok(), "a trial must reject no call");
            }
        }
        assert!(limiter.in_flight > before, "no call started in second {second}");
    }
    assert_eq!((limiter.limit(), limiter.queued()), (None, 0));
}

#[test]
fn trial_with_bypassing_calls_starts_each_call_within_half_of_its_timeout() {
    for timeout in [500, 600, 800, 1000].map(at) {
        let mut limiter = trial(0);
        let mut now = at(1);
        // One call in twenty is a cache hit.
        let tickets = [(); 20].map(|()| limiter.start(now, TIMEOUT));
        limiter.end(now, tickets[0], Outcome::Completed);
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
            while limiter.next_decision(now).is_some() {}
        }
        assert!(now - at(1) < timeout / 2, "{timeout:?}: started at {now:?}");
    }
}

#[test]
fn method_that_keeps_most_of_its_goodput_is_not_limited() {
    let capacity = Capacity::new(100.0, 1000);
    let is_limited = [60, 70, 120].map(|goodput| collapse(goodput).is_worth_limiting(capacity));
    assert_eq!(is_limited, [true, false, false]);
}

#[test]
fn call_that_has_waited_long_takes_a_free_slot() {
    let mut limiter = saturated_trial();
    limiter.end(at(1600), ticket(1, at(1000)), Outcome::Completed);
    assert_matches!(limiter.next_decision(at(1600)), Some(((), Ok(_))));
}

#[test]
fn full_limit_grows_with_each_fast_call() {
    for (now, limit) in [(1300, 70), (1500, 60)] {
        let mut limiter = saturated_trial();
        for number in 1..=10 {
            limiter.end(at(now), ticket(number, at(1000)), Outcome::Completed);
        }
        assert_eq!(limiter.limit(), Some(limit), "at {now} ms");
    }
}

#[test]
fn trial_ends_when_a_call_outlasts_the_effective_timeout() {
    for (now, is_limited) in [(1900, true), (2300, false)] {
        let mut limiter = saturated_trial();
        limiter.end(at(now), ticket(1, at(1000)), Outcome::Completed);
        limiter.tick(at(now));
        assert_eq!(limiter.limit().is_some(), is_limited, "at {now} ms");
    }
}

#[test]
fn limit_is_removed_if_it_does_not_lower_the_latency() {
    let mut limiter = saturated_trial();
    let mut running = VecDeque::from_iter((1..=60).map(|number| ticket(number, at(1000))));
    // There is no hidden queue, and each call takes 800 ms.
    for now in (1010..7000).step_by(10).map(at) {
        while let Some(call) = running.pop_front_if(|call| now >= call.started + at(800)) {
            limiter.end(now, call, Outcome::Completed);
        }
        if let Arrival::Start(call) = limiter.arrive(now, Flow::default(), TIMEOUT, || ()) {
            running.push_back(call);
        }
        while let Some(((), decision)) = limiter.next_decision(now) {
            running.extend(decision);
        }
    }
    assert_eq!(limiter.limit(), None);
}
