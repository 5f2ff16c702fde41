//! CPU starvation, which the simulation's pool does not model.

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

#[test]
fn only_timers_that_fire_late_repeatedly_start_a_trial() {
    assert_eq!(after_ends([1200, 1400, 1600]).limit(), Some(4));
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
fn trial_outlasts_a_backlog_of_cpu_work_even_if_a_call_never_ends() {
    let mut limiter = after_ends([1200, 1400, 1600]);
    let _stuck = limiter.start(at(2000), TIMEOUT);
    // While the backlog drains, one call in eight succeeds.
    for call in 0..80 {
        let began = at(2000 + call * 250);
        let (ticket, now) =
            (limiter.start(began, TIMEOUT), began + at(if call % 8 == 7 { 900 } else { 1000 }));
        limiter.end(now, ticket, ticket.outcome(now, None, Outcome::Completed));
        assert!(!limiter.controller.as_ref().unwrap().is_obsolete(now), "call {call}");
    }
    assert_eq!(limiter.limit(), Some(4));
}
