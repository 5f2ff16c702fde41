//! How errors are classified, and what their retries cost in attempts, budget and time.

use super::*;

fn facts(error: &RpcError) -> RetryInfo {
    RetryInfo::from_error(error, error.executed(), true)
}

#[test]
fn error_decides_whether_its_node_is_retried_and_whether_that_is_free() {
    for (error, may_retry_node, is_rejected) in [
        (RpcError::Parted { held_for_dead: false }, true, false),
        (RpcError::Aborted, true, true),
        (RpcError::Draining, true, true),
        (RpcError::RequestTooLarge { limit: 1 }, false, true),
        (RpcError::Overloaded { retry_after: LONG }, false, false),
    ] {
        let facts = facts(&error);
        assert_eq!(
            (facts.may_retry_node, facts.is_rejected),
            (may_retry_node, is_rejected),
            "{error}"
        );
    }
    let aborted = RetryInfo::from_error(&RpcError::Aborted, Executed::Yes, false);
    assert_eq!(aborted.executed, Executed::Unknown);
}

#[test]
fn hedges_count_as_attempts() {
    let budget = RetryBudget::new(0, 100);
    let mut machine = FailoverMachine::new(true);
    assert_eq!((0..100).filter(|_| machine.hedge(&budget)).count(), 31);
}

#[test]
fn hedges_leave_half_of_the_budget_to_rivals_and_retries() {
    let budget = RetryBudget::new(0, 100);
    let call = || FailoverMachine::new(true);
    let mut hedged = call();
    assert!(hedged.hedge(&budget));
    let overloaded = facts(&RpcError::Overloaded { retry_after: LONG });
    assert!(hedged.may_hedge_again(overloaded, &budget));
    assert!(!hedged.may_hedge_again(facts(&RpcError::Disconnected), &budget));

    assert_eq!((0..100).filter(|_| call().hedge(&budget)).count(), 49);
    assert!(!hedged.may_hedge_again(overloaded, &budget));
    assert!(hedged.may_hedge_again(facts(&RpcError::Draining), &budget), "a rejection is free");

    assert_eq!((0..100).filter(|_| call().add_attempt(&budget).is_ok()).count(), 50);
    assert_eq!(call().add_attempt(&budget), Err(RetryLimit::Budget));
}

/// The backoffs of a call that waits for capacity, and whose only node always returns `error`.
fn backoffs(error: &RpcError, remaining: Duration) -> impl Iterator<Item = Duration> + use<> {
    let failed = facts(error);
    let budget = RetryBudget::new(0, 1);
    let mut machine = FailoverMachine { waits_for_capacity: true, ..FailoverMachine::new(false) };
    let mut rng = rng();
    std::iter::from_fn(move || {
        match machine.on_failure(failed, false, remaining, &budget, &mut rng) {
            RetryDecision::NewRound { after } => Some(after),
            RetryDecision::TryNext | RetryDecision::GiveUp => None,
        }
    })
}

#[test]
fn backoff_grows_with_the_rounds() {
    let longest = backoffs(&RpcError::Draining, LONG).take(30).max().unwrap();
    assert!((BACKOFF_CAP / 2..=BACKOFF_CAP).contains(&longest), "{longest:?}");
}

#[test]
fn wait_for_capacity_is_free_and_slows_down_but_leaves_time_for_the_call() {
    let retry_after = LONG / 6;
    let regular = retry_after + BACKOFF_CAP;
    let mut waited = Duration::ZERO;
    for after in backoffs(&RpcError::Overloaded { retry_after }, LONG).take(100) {
        let longest = regular + (waited / 4).min((LONG - regular) / 2);
        assert!((retry_after..=longest).contains(&after), "{after:?} after {waited:?}");
        waited += after;
    }
    assert!(waited > 150 * regular, "{waited:?}");
}
