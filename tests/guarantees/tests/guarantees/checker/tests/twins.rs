//! Runs that are worse than their twins, with and without an excuse.

use super::*;
use crate::checker::compare;

const RULE: Rule = Rule::PathIsTransparent;

fn scripted(history: History) -> History {
    History { scripted: 0..history.requests.len(), ..history }
}

/// The requests that are worse in the changed history.
fn worse(rule: Rule, simpler: &History, change: impl FnOnce(&mut History)) -> Vec<RequestId> {
    let mut changed = simpler.clone();
    change(&mut changed);
    compare(rule, &changed, simpler).map_or_else(|it| it.witnesses, |()| Vec::new())
}

/// `p0` stalls for the first second, which fails the request that runs there.
fn stalled() -> History {
    let mut history = scripted(calls()).under(FaultKind::Partition);
    history.faults[0].ended = Some(10 * WORK);
    history.fail([0]);
    history
}

#[test]
fn failure_loss_reordering_repetition_and_vaguer_error_are_rejected() {
    let mut simpler = scripted(calls());
    simpler.requests[2].casts = 2;
    simpler.requests[2].steps = vec![1, 2];
    *simpler.outcome(3) = Outcome::failed(Some(false), "rejected");
    assert_eq!(worse(RULE, &simpler, |_| {}), [0; 0]);
    assert_eq!(worse(RULE, &simpler, |it| it.fail([1])), [1]);
    assert_eq!(worse(RULE, &simpler, |it| it.requests[2].steps.truncate(1)), [2]);
    assert_eq!(worse(RULE, &simpler, |it| it.requests[2].steps.reverse()), [2]);
    assert_eq!(worse(RULE, &simpler, |it| it.requests[4].executions.extend_from_within(..)), [4]);
    assert_eq!(worse(RULE, &simpler, |it| it.fail([3])), [3]);
    assert_eq!(
        worse(RULE, &scripted(events()), |it| _ = it.subscriptions[0].received.remove(5)),
        [5]
    );
}

#[test]
fn fault_excuses_only_requests_that_it_touched_while_it_harmed_the_twin() {
    let fail_on = |id, provider| {
        move |it: &mut History| {
            it.move_to(id, provider);
            it.fail([id]);
        }
    };
    assert_eq!(worse(RULE, &stalled(), fail_on(5, 0)), [0; 0]);
    assert_eq!(worse(RULE, &stalled(), fail_on(5, 1)), [5], "another provider");
    assert_eq!(worse(RULE, &stalled(), fail_on(30, 0)), [30], "the twin has recovered");
    let harmless = scripted(calls()).under(FaultKind::Partition);
    assert_eq!(worse(RULE, &harmless, fail_on(5, 0)), [5], "the twin rides the fault out");
    let mut later = stalled();
    later.faults[0].at = 9 * WORK;
    assert_eq!(worse(RULE, &later, fail_on(5, 0)), [5], "the fault had not begun");
}

#[test]
fn leaf_may_call_a_provider_that_is_cut_off_only_until_that_is_detected() {
    let mut simpler = scripted(balanced()).under(FaultKind::Partition);
    let lose = |it: &mut History| it.fail([5, 6, 150]);
    assert_eq!(worse(RULE, &simpler, lose), [5, 6, 150]);
    simpler.setting.is_caller_leaf = true;
    assert_eq!(worse(RULE, &simpler, lose), [6, 150]);
    simpler.contract.is_idempotent = true;
    assert_eq!(worse(RULE, &simpler, lose), [5, 6, 150]);
}

#[test]
fn stopped_node_excuses_only_its_own_absence() {
    let simpler = scripted(multicasts(Targets::All, &[0, 1]));
    let omit = |index| {
        move |it: &mut History| {
            *it = it.clone().under(FaultKind::Shutdown);
            it.outcome(5).receipts.remove(index);
        }
    };
    assert_eq!(worse(Rule::GracefulIsInvisible, &simpler, omit(0)), [0; 0]);
    assert_eq!(worse(Rule::GracefulIsInvisible, &simpler, omit(1)), [5]);
}

#[test]
fn other_node_of_a_replica_set_is_rejected_without_a_fault() {
    let mut simpler = scripted(calls());
    assert_eq!(worse(RULE, &simpler, |it| it.move_to(5, 2)), [0; 0]);
    simpler.contract.has_replica_set = true;
    assert_eq!(worse(RULE, &simpler, |it| it.move_to(5, 2)), [5]);
    let stopped = simpler.under(FaultKind::Shutdown);
    assert_eq!(worse(RULE, &stopped, |it| it.move_to(5, 2)), [0; 0]);
}

/// An intermediary with these leaves stalls, and swallows the request.
fn swallow(id: RequestId, leaves: &[Option<ProviderId>]) -> impl Fn(&mut History) {
    move |it| {
        *it = it.clone().beside(FaultKind::Intermediary);
        it.faults[0].leaves = leaves.into();
        it.requests[id].executions.clear();
        it.fail([id]);
    }
}

#[test]
fn fault_of_an_intermediary_excuses_only_a_call_that_used_it_and_cannot_be_retried() {
    let mut simpler = scripted(calls());
    assert_eq!(worse(RULE, &simpler, swallow(5, &[])), [0; 0]);
    assert_eq!(worse(Rule::GracefulIsInvisible, &simpler, swallow(5, &[])), [5]);
    assert_eq!(worse(RULE, &simpler, swallow(150, &[])), [150], "there was time to avoid it");

    let bypass = |it: &mut History| {
        *it = it.clone().beside(FaultKind::Intermediary);
        it.fail([5]);
    };
    assert_eq!(worse(RULE, &simpler, bypass), [5], "it took another intermediary");
    let reject = |it: &mut History| {
        swallow(5, &[])(it);
        *it.outcome(5) = Outcome::failed(Some(false), "unreachable");
    };
    assert_eq!(worse(RULE, &simpler, reject), [5], "it did not run");

    simpler.contract.is_idempotent = true;
    assert_eq!(worse(RULE, &simpler, swallow(5, &[])), [5]);
    simpler.contract = Contract { completion: Completion::Queued, ..CALL };
    assert_eq!(worse(RULE, &simpler, swallow(5, &[])), [5]);
}

#[test]
fn fault_of_a_hub_excuses_only_the_calls_of_its_own_leaves() {
    let mut simpler = scripted(served_by(&[1], Contract { is_idempotent: true, ..CALL }));
    simpler.requests[5].holder = Some(1);
    assert_eq!(worse(RULE, &simpler, swallow(5, &[Some(1)])), [0; 0]);
    assert_eq!(worse(RULE, &simpler, swallow(5, &[Some(2)])), [5]);

    simpler.setting.is_caller_leaf = true;
    assert_eq!(worse(RULE, &simpler, swallow(5, &[None])), [0; 0]);
    assert_eq!(worse(RULE, &simpler, swallow(5, &[])), [5]);
}

#[test]
fn only_a_long_fault_of_a_hub_excuses_the_loss_of_queued_work() {
    let mut simpler =
        scripted(served_by(&[1], Contract { completion: Completion::Queued, ..CALL }));
    let lose_after = |seconds| {
        move |it: &mut History| {
            *it = it.clone().beside(FaultKind::Intermediary);
            it.faults[0].ended = Some(WORK + Duration::from_secs(seconds));
            it.requests[5].executions.clear();
        }
    };
    assert_eq!(worse(RULE, &simpler, lose_after(3)), [5], "a bridge");
    simpler.setting.is_caller_leaf = true;
    assert_eq!(worse(RULE, &simpler, lose_after(3)), [0; 0]);
    assert_eq!(worse(RULE, &simpler, lose_after(2)), [5]);
}
