//! Actors and locks that exist twice.

use super::*;

/// `p1` has it for the first second, and then `p2`.
fn handed_over() -> Vec<Tenure> {
    let first = Tenure { provider: 1, ended: Some(10 * WORK), ..Tenure::default() };
    let second = Tenure { provider: 2, started: 10 * WORK, ..Tenure::default() };
    vec![Tenure { fencing_token: Some(1), ..first }, Tenure { fencing_token: Some(2), ..second }]
}

#[test]
fn second_actor_or_stale_token_is_rejected_even_in_a_partition() {
    let rule = Rule::OneActorPerKey;
    let valid = History { actors: handed_over(), ..calls() }.under(FaultKind::Partition);
    assert_rejects(rule, &valid, |it| it.actors[0].ended = Some(11 * WORK));
    assert_rejects(rule, &valid, |it| it.actors[1].fencing_token = Some(1));
}

#[test]
fn concurrent_calls_of_an_actor_are_rejected() {
    let mut valid = History { actors: handed_over(), ..calls() };
    valid.requests.iter_mut().for_each(|it| it.executions[0].actor = Some(0));
    assert_rejects(Rule::OneActorPerKey, &valid, |it| {
        it.requests[5].executions[0].started -= WORK / 2
    });
}

#[test]
fn reordered_calls_are_rejected_unless_the_actor_may_have_moved() {
    let mut valid = calls();
    valid.requests[5].steps = vec![1, 3];
    assert_rejects(Rule::ActorOrder, &valid, |it| it.requests[5].steps.push(2));
    let mut activated = History { actors: handed_over(), ..calls() };
    activated.requests[9].executions[0].actor = Some(1);
    activated.requests[9].steps = vec![2, 1];
    assert_rejects(Rule::ActorOrder, &activated, |it| it.actors[0].name = "another".into());
    let mut moved = valid.under(FaultKind::Shutdown);
    moved.requests[5].steps.reverse();
    assert_rejects(Rule::ActorOrder, &moved, |it| it.faults[0].kind = FaultKind::BadHandlers);
}

#[test]
fn second_holder_or_stale_token_is_rejected() {
    let rule = Rule::LockIsExclusive;
    let valid = History { locks: handed_over(), ..calls() }.under(FaultKind::Partition);
    assert_rejects(rule, &valid, |it| it.locks[0].ended = Some(11 * WORK));
    assert_rejects(rule, &valid, |it| it.locks[1].fencing_token = Some(1));
}
