mod accounting;

use std::assert_matches;

use proptest::prelude::*;
use rand::SeedableRng;
use rand::rngs::SmallRng;

use super::*;

const LONG: Duration = Duration::from_secs(60);

/// A call whose first attempt is in flight, with a number of candidates per round.
struct Call {
    machine: FailoverMachine,
    candidates: usize,
    tried: usize,
}

impl Call {
    fn new(candidates: usize, idempotent: bool) -> Self {
        Self { machine: FailoverMachine::new(idempotent), candidates, tried: 1 }
    }

    fn has_next(&self) -> bool {
        self.tried < self.candidates
    }

    fn hedge(&mut self, budget: &RetryBudget) -> bool {
        let is_granted = self.has_next() && self.machine.hedge(budget);
        self.tried += usize::from(is_granted);
        is_granted
    }

    fn on_failure(
        &mut self,
        failed: RetryInfo,
        remaining: Duration,
        budget: &RetryBudget,
        rng: &mut SmallRng,
    ) -> RetryDecision {
        let step = self.machine.on_failure(failed, self.has_next(), remaining, budget, rng);
        self.tried = if step == RetryDecision::TryNext { self.tried + 1 } else { 1 };
        step
    }
}

fn rng() -> SmallRng {
    SmallRng::seed_from_u64(7)
}

fn failed(executed: Executed) -> RetryInfo {
    RetryInfo {
        executed,
        may_retry_node: true,
        overload_delay: None,
        is_rejected: false,
        waits_until_accepted: false,
        lost: false,
    }
}

/// An attempt on an overloaded node that returned this retry-after delay.
fn overloaded(time: Duration) -> RetryInfo {
    RetryInfo {
        executed: Executed::No,
        may_retry_node: false,
        overload_delay: Some(time),
        is_rejected: false,
        waits_until_accepted: false,
        lost: false,
    }
}

/// An attempt on a node that will reject the call again.
fn rejected() -> RetryInfo {
    RetryInfo {
        executed: Executed::No,
        may_retry_node: false,
        overload_delay: None,
        is_rejected: false,
        waits_until_accepted: false,
        lost: false,
    }
}

fn large_budget() -> RetryBudget {
    RetryBudget::new(TOKEN, 1_000_000)
}

/// Checks that the call starts a new round after the requested delay, plus at most this jitter.
fn assert_waits(step: RetryDecision, retry_after: Duration, jitter_ms: u64) {
    let RetryDecision::NewRound { after } = step else { panic!("{step:?}") };
    assert!(
        (retry_after..=retry_after + Duration::from_millis(jitter_ms)).contains(&after),
        "{after:?}"
    );
}

#[test]
fn retry_follows_execution_and_idempotence() {
    use Executed::{No, Unknown, Yes};
    let table = [
        (No, false, RetryDecision::TryNext),
        (No, true, RetryDecision::TryNext),
        (Unknown, false, RetryDecision::GiveUp),
        (Unknown, true, RetryDecision::TryNext),
        (Yes, false, RetryDecision::GiveUp),
        (Yes, true, RetryDecision::GiveUp),
    ];
    for (executed, idempotent, expected) in table {
        let step = Call::new(2, idempotent).on_failure(
            failed(executed),
            LONG,
            &large_budget(),
            &mut rng(),
        );
        assert_eq!(step, expected, "{executed:?}, idempotent: {idempotent}");
    }
}

#[test]
fn every_candidate_is_tried_before_a_new_round() {
    let (mut call, budget, mut rng) = (Call::new(3, false), large_budget(), rng());
    let mut step = || call.on_failure(failed(Executed::No), LONG, &budget, &mut rng);
    for round in 0..4 {
        assert_eq!(
            (step(), step()),
            (RetryDecision::TryNext, RetryDecision::TryNext),
            "round {round}"
        );
        assert_matches!(step(), RetryDecision::NewRound { after } if after <= BACKOFF_CAP);
    }
}

#[test]
fn new_round_starts_only_when_a_node_neither_rejected_the_call_nor_was_overloaded() {
    let after = |first: RetryInfo, second: RetryInfo| {
        let (mut call, budget, mut rng) = (Call::new(2, true), large_budget(), rng());
        assert_eq!(call.on_failure(first, LONG, &budget, &mut rng), RetryDecision::TryNext);
        call.on_failure(second, LONG, &budget, &mut rng)
    };
    assert_eq!(after(rejected(), rejected()), RetryDecision::GiveUp);
    let retry_after = Duration::from_secs(2);
    assert_eq!(
        after(rejected(), overloaded(retry_after)),
        RetryDecision::GiveUp,
        "the caller must get the error immediately"
    );
    assert_waits(after(failed(Executed::No), rejected()), Duration::ZERO, 10);
    // The retry-after delay also applies if the retry goes to a different node.
    assert_waits(after(failed(Executed::No), overloaded(retry_after)), retry_after, 10);
    assert_waits(after(overloaded(retry_after), failed(Executed::No)), retry_after, 10);
}

#[test]
fn call_waits_for_the_shortest_retry_after_of_the_round() {
    let seconds = Duration::from_secs;
    let (mut call, budget, mut rng) = (Call::new(3, false), large_budget(), rng());
    let mut round = |first, second| {
        for retry_after in [first, second] {
            let step = call.on_failure(overloaded(seconds(retry_after)), LONG, &budget, &mut rng);
            assert_eq!(step, RetryDecision::TryNext);
        }
        call.on_failure(failed(Executed::No), LONG, &budget, &mut rng)
    };
    assert_waits(round(3, 5), seconds(3), 10);
    // Retry-after delays from the previous round are discarded.
    assert_waits(round(9, 7), seconds(7), 20);
}

#[test]
fn calls_with_the_same_retry_after_retry_at_different_times() {
    let retry_after = Duration::from_secs(1);
    let (budget, mut rng) = (large_budget(), rng());
    let mut waits: Vec<_> = (0..100)
        .map(|_| {
            let mut call = Call::new(2, false);
            assert_eq!(
                call.on_failure(overloaded(retry_after), LONG, &budget, &mut rng),
                RetryDecision::TryNext
            );
            let step = call.on_failure(failed(Executed::No), LONG, &budget, &mut rng);
            let RetryDecision::NewRound { after } = step else { panic!("{step:?}") };
            after
        })
        .collect();
    waits.sort_unstable();
    assert!(waits[99] - waits[0] > Duration::from_millis(8), "{waits:?}");
}

#[test]
fn a_hedge_takes_a_candidate_and_a_retry() {
    let (budget, mut rng) = (RetryBudget::new(0, 2), rng());
    let mut call = Call::new(3, true);
    assert!(call.has_next() && call.hedge(&budget));
    assert_eq!(
        call.on_failure(failed(Executed::No), LONG, &budget, &mut rng),
        RetryDecision::TryNext
    );
    assert!(!call.has_next() && !call.hedge(&budget), "no candidate is left");
    let mut call = Call::new(2, true);
    assert!(!call.hedge(&budget), "the retry budget is exhausted");
    assert!(call.has_next());
}

#[test]
fn no_attempt_starts_after_the_deadline() {
    let on_failure = |candidates, failed, remaining| {
        Call::new(candidates, true).on_failure(failed, remaining, &large_budget(), &mut rng())
    };
    let second = Duration::from_secs(1);
    assert_eq!(on_failure(2, failed(Executed::No), Duration::ZERO), RetryDecision::GiveUp);
    let both = RetryInfo { overload_delay: Some(second), ..failed(Executed::No) };
    assert_eq!(on_failure(1, both, second), RetryDecision::GiveUp);
    assert_waits(on_failure(1, both, 2 * second), second, 10);
}

#[test]
fn call_makes_at_most_32_attempts() {
    let (mut call, budget, mut rng) = (Call::new(3, true), large_budget(), rng());
    let steps =
        std::iter::repeat_with(|| call.on_failure(failed(Executed::No), LONG, &budget, &mut rng));
    assert_eq!(
        steps.take_while(|step| *step != RetryDecision::GiveUp).count() as u32,
        MAX_ATTEMPTS - 1
    );
}

#[test]
fn an_empty_budget_stops_retries_and_traffic_refills_it() {
    let budget = RetryBudget::new(200, 10);
    let retry = || Call::new(2, true).on_failure(failed(Executed::No), LONG, &budget, &mut rng());
    for _ in 0..10 {
        assert_eq!(retry(), RetryDecision::TryNext);
    }
    assert_eq!(retry(), RetryDecision::GiveUp);
    for _ in 0..4 {
        budget.deposit();
    }
    assert_eq!(retry(), RetryDecision::GiveUp);
    budget.deposit();
    assert_eq!((retry(), retry()), (RetryDecision::TryNext, RetryDecision::GiveUp));
}

#[test]
fn failover_after_a_rejection_takes_nothing_from_the_retry_budget() {
    let (budget, mut rng) = (RetryBudget::new(0, 1), rng());
    let rejection = RetryInfo { is_rejected: true, ..failed(Executed::No) };
    let mut call = Call::new(4, false);
    for _ in 0..3 {
        assert_eq!(call.on_failure(rejection, LONG, &budget, &mut rng), RetryDecision::TryNext);
    }
    // Trying the same nodes again counts as a retry, whatever the reason.
    let step = call.on_failure(rejection, LONG, &budget, &mut rng);
    assert_matches!(step, RetryDecision::NewRound { .. });
    assert_ne!(call.machine.limit(), Some(RetryLimit::Budget));
    assert_eq!(
        call.on_failure(failed(Executed::No), LONG, &budget, &mut rng),
        RetryDecision::GiveUp
    );
    assert_eq!(call.machine.limit(), Some(RetryLimit::Budget));
}

#[test]
fn waiting_for_a_provider_takes_nothing_from_the_retry_budget() {
    let budget = RetryBudget::new(0, 1);
    let rejection =
        RetryInfo { is_rejected: true, waits_until_accepted: true, ..failed(Executed::No) };
    // A node that aborts the call is no longer processing it.
    let stopped = RetryInfo { executed: Executed::Unknown, ..rejection };
    for (failure, candidates) in [(rejection, 1), (stopped, 1), (stopped, 3)] {
        let (mut call, mut rng) = (Call::new(candidates, true), rng());
        for _ in 0..9 {
            let step = call.on_failure(failure, LONG, &budget, &mut rng);
            assert_ne!(step, RetryDecision::GiveUp, "{failure:?}");
        }
    }
    let mut call = Call::new(1, false);
    assert_eq!(call.on_failure(stopped, LONG, &budget, &mut rng()), RetryDecision::GiveUp);
    assert!(budget.withdraw(), "waiting must not consume the retry budget");
}

#[test]
fn giving_up_takes_nothing_from_the_retry_budget() {
    let budget = RetryBudget::new(0, 1);
    let mut rng = rng();
    let mut call = Call::new(2, false);
    assert_eq!(
        call.on_failure(failed(Executed::Yes), LONG, &budget, &mut rng),
        RetryDecision::GiveUp
    );
    let mut call = Call::new(1, false);
    assert_eq!(call.on_failure(rejected(), LONG, &budget, &mut rng), RetryDecision::GiveUp);
    assert!(budget.withdraw());
    assert!(!budget.withdraw());
}

#[test]
fn backoff_spreads_over_its_whole_range() {
    let mut rng = rng();
    for (round, most) in [(0, 10), (1, 20), (2, 40), (5, 320), (6, 500), (40, 500), (u32::MAX, 500)]
    {
        let most = Duration::from_millis(most);
        let waits: Vec<_> = (0..500).map(|_| backoff(round, &mut rng)).collect();
        assert!(waits.iter().all(|wait| *wait <= most), "round {round}");
        assert!(waits.iter().any(|wait| *wait < most / 10), "round {round}");
        assert!(waits.iter().any(|wait| *wait > most * 9 / 10), "round {round}");
    }
}

fn any_failure() -> impl Strategy<Value = RetryInfo> {
    let executed = prop_oneof![Just(Executed::No), Just(Executed::Yes), Just(Executed::Unknown)];
    let overload_delay = proptest::option::of((0_u64..2000).prop_map(Duration::from_millis));
    (executed, any::<bool>(), overload_delay).prop_map(
        |(executed, may_retry_node, overload_delay)| RetryInfo {
            executed,
            may_retry_node,
            overload_delay,
            is_rejected: false,
            waits_until_accepted: false,
            lost: false,
        },
    )
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(256))]

    /// For all failures, times and budgets: a method that ran is never retried, and a method that
    /// may have run is retried only if it is idempotent.
    #[test]
    fn a_method_that_is_not_idempotent_runs_at_most_once(
        failures in proptest::collection::vec((any_failure(), 0_u64..5000), 1..60),
        candidates in 0_usize..6,
        idempotent in any::<bool>(),
        reserve in 0_u32..40,
        seed in any::<u64>(),
    ) {
        let mut rng = SmallRng::seed_from_u64(seed);
        let budget = RetryBudget::new(200, reserve);
        let mut call = Call::new(candidates, idempotent);
        let mut may_have_run = 0;
        for (failure, millis) in failures {
            may_have_run += u32::from(failure.executed != Executed::No);
            let remaining = Duration::from_millis(millis);
            let step = call.on_failure(failure, remaining, &budget, &mut rng);
            match step {
                RetryDecision::GiveUp => break,
                RetryDecision::TryNext => prop_assert!(candidates > 1 && !remaining.is_zero()),
                RetryDecision::NewRound { after } => prop_assert!(after < remaining),
            }
            prop_assert!(failure.executed != Executed::Yes);
            prop_assert!(idempotent || failure.executed == Executed::No);
        }
        prop_assert!(idempotent || may_have_run <= 1);
    }

    #[test]
    fn retries_never_exceed_the_reserve_plus_a_share_of_the_calls(
        permille in 0_u32..=1000,
        reserve in 1_u32..50,
        calls in proptest::collection::vec(0_u32..4, 0..400),
    ) {
        let budget = RetryBudget::new(permille, reserve);
        let (mut made, mut granted) = (0_u64, 0_u64);
        for retries in calls {
            budget.deposit();
            made += 1;
            for _ in 0..retries {
                granted += u64::from(budget.withdraw());
            }
            prop_assert!(granted * 1000 <= u64::from(reserve) * 1000 + u64::from(permille) * made);
        }
    }
}

/// Checks 20 000 random calls, with hedges, against a simple counting model: no node is tried twice
/// in a round, the budget is charged for exactly the attempts after each call's first, and a call
/// whose method ran, or may have run and is not idempotent, makes no further attempt.
#[test]
fn hedged_calls_respect_candidates_retry_budget_and_attempt_limit() {
    use rand::RngExt;
    let mut rng = SmallRng::seed_from_u64(22);
    let budget = RetryBudget::new(200, 50);
    let (mut calls, mut retries) = (0_u64, 0_u64);
    while calls < 20_000 {
        budget.deposit();
        calls += 1;
        let (candidates, idempotent) = (rng.random_range(1..6_usize), rng.random_range(0..2) == 0);
        let mut call = Call::new(candidates, idempotent);
        let (mut asked, mut attempts, mut over) = (1, 1, false);
        while !over {
            assert_eq!(call.has_next(), asked < candidates);
            // Only idempotent calls are hedged.
            if idempotent && rng.random_range(0..3) == 0 {
                let granted = call.hedge(&budget);
                assert!(!granted || asked < candidates);
                asked += usize::from(granted);
                attempts += u32::from(granted);
                retries += u64::from(granted);
            }
            let executed = match rng.random_range(0..8) {
                0 => break,
                1 => Executed::Yes,
                2 | 3 => Executed::Unknown,
                _ => Executed::No,
            };
            let failure = RetryInfo {
                executed,
                may_retry_node: rng.random_range(0..4) > 0,
                overload_delay: None,
                is_rejected: false,
                waits_until_accepted: false,
                lost: false,
            };
            let step = call.on_failure(failure, LONG, &budget, &mut rng);
            match step {
                RetryDecision::GiveUp => over = true,
                RetryDecision::TryNext => asked += 1,
                RetryDecision::NewRound { after } => {
                    assert!(after <= BACKOFF_CAP && asked == candidates);
                    asked = 1;
                }
            }
            if step != RetryDecision::GiveUp {
                assert!(may_retry(executed, idempotent));
                attempts += 1;
                retries += 1;
            }
            assert!(asked <= candidates && attempts <= MAX_ATTEMPTS);
            assert!(retries * 1000 <= 50_000 + 200 * calls);
        }
    }
    assert!(retries * 1000 > 150 * calls, "{retries} retries: the budget was never exhausted");
}

#[test]
fn call_is_sent_to_no_third_node_when_two_were_lost_with_it() {
    let lost = RetryInfo { lost: true, ..failed(Executed::Unknown) };
    let (budget, mut rng) = (RetryBudget::new(200, 10), SmallRng::seed_from_u64(1));
    let mut call = Call::new(8, true);
    let mut next = |failed| call.on_failure(failed, Duration::from_secs(5), &budget, &mut rng);
    assert_eq!(next(lost), RetryDecision::TryNext);
    assert_eq!(next(failed(Executed::No)), RetryDecision::TryNext, "the method did not run there");
    assert_eq!(next(lost), RetryDecision::GiveUp);
    assert!(call.machine.has_lost_too_many_nodes() && !call.hedge(&budget));
}

#[test]
fn call_races_a_stalled_node_only_when_it_would_survive_its_crash() {
    let lost = RetryInfo { lost: true, ..failed(Executed::Unknown) };
    for (earlier, reserve) in [(None, 1), (Some(lost), 2)] {
        let (mut call, budget) = (Call::new(1, true), RetryBudget::new(0, reserve));
        if let Some(earlier) = earlier {
            assert_ne!(call.on_failure(earlier, LONG, &budget, &mut rng()), RetryDecision::GiveUp);
        }
        let may_race = call.machine.may_race(1);
        let goes_on = call.on_failure(lost, LONG, &budget, &mut rng()) != RetryDecision::GiveUp;
        assert_eq!((may_race, goes_on), (earlier.is_none(), earlier.is_none()));
    }
}
