//! Each test changes a valid history so that it violates exactly one rule.

use std::time::Duration;

use super::{Rule, check};
use crate::history::*;

const WORK: Duration = Duration::from_millis(100);

/// A request every 100 ms for 20 s, each of which these providers serve.
fn served_by(providers: &[ProviderId], contract: Contract) -> History {
    let request = |id| {
        let started = WORK * (id as u32 + 1);
        let ended = Some(started + WORK);
        let execution = |&provider| Execution { provider, started, ended, is_complete: true };
        let receipt = |&provider| Receipt { request: Some(id), provider };
        let receipts = providers.iter().map(receipt).collect();
        let outcome = Outcome { receipts, items: contract.items.into(), ..Outcome::ok() };
        let executions = providers.iter().map(execution).collect();
        Request { id, started, is_neglected: false, returned: ended.zip(Some(outcome)), executions }
    };
    History { contract, requests: (0..200).map(request).collect(), ..History::default() }
}

fn calls() -> History {
    served_by(&[1], Contract::CALL)
}

fn multicasts(targets: Targets, providers: &[ProviderId]) -> History {
    served_by(providers, Contract { targets, ..Contract::CALL })
}

/// `p0` publishes, and the caller receives everything.
fn events() -> History {
    let mut history = multicasts(Targets::Subscribers, &[0]);
    let publisher = Process { provider: Some(0), started: Time::ZERO };
    let received = Vec::from_iter(history.requests.iter().map(|it| (it.started, it.id)));
    history.publications.extend(received.iter().map(|&(at, request)| Publication {
        request,
        publisher,
        at,
    }));
    history.subscriptions.push(Subscription { received, ..Subscription::default() });
    history
}

impl History {
    /// Adds a fault of `p0` just as the first request starts.
    fn under(mut self, kind: FaultKind) -> Self {
        self.faults.push(Fault { at: WORK, kind, providers: vec![0] });
        self
    }

    fn outcome(&mut self, id: RequestId) -> &mut Outcome {
        &mut self.requests[id].returned.as_mut().unwrap().1
    }

    fn fail(&mut self, ids: impl IntoIterator<Item = RequestId>) {
        ids.into_iter().for_each(|id| *self.outcome(id) = Outcome::failed(None, "failed"));
    }

    fn delay(&mut self, id: RequestId, delay: Duration) {
        self.requests[id].returned.as_mut().unwrap().0 += delay;
    }
}

#[track_caller]
fn assert_rejects(rule: Rule, valid: &History, change: impl FnOnce(&mut History)) {
    let violated = |history| Vec::from_iter(check(history).into_iter().map(|(rule, _)| rule));
    let mut changed = valid.clone();
    change(&mut changed);
    assert_eq!(violated(valid), []);
    assert_eq!(violated(&changed), [rule]);
}

#[test]
fn ok_without_the_work_is_rejected() {
    let rule = Rule::OkMeansDone;
    assert_rejects(rule, &calls(), |it| it.requests[5].executions[0].is_complete = false);
    assert_rejects(rule, &calls(), |it| it.requests[5].executions[0].ended = Some(WORK * 9));
    assert_rejects(rule, &calls(), |it| it.outcome(5).receipts[0].request = Some(6));
    assert_rejects(rule, &calls(), |it| it.outcome(5).receipts.clear());
    let streams = served_by(&[1], Contract { items: &[1, 2], ..Contract::CALL });
    assert_rejects(rule, &streams, |it| it.outcome(5).items.truncate(1));
    assert_rejects(rule, &streams, |it| it.outcome(5).items.reverse());
    let mut acknowledged = calls();
    acknowledged.contract.completion = Completion::Acknowledged;
    acknowledged.outcome(5).receipts.clear();
    assert_rejects(rule, &acknowledged, |it| it.requests[5].executions.clear());
}

#[test]
fn lost_job_is_rejected() {
    let mut jobs = calls().under(FaultKind::Crash);
    jobs.contract.completion = Completion::Stored;
    jobs.outcome(5).receipts.clear();
    assert_rejects(Rule::StoredWorkRuns, &jobs, |it| it.requests[5].executions.clear());
}

#[test]
fn false_claim_about_execution_is_rejected() {
    let rule = Rule::ExecutedIsTrue;
    let mut valid = calls().under(FaultKind::Crash);
    *valid.outcome(5) = Outcome::failed(Some(true), "");
    valid.fail([6]);
    valid.outcome(6).failures.push((0, Failure { executed: Some(false), message: String::new() }));
    assert_rejects(rule, &valid, |it| *it.outcome(5) = Outcome::failed(Some(false), ""));
    assert_rejects(rule, &valid, |it| it.requests[5].executions.clear());
    assert_rejects(rule, &valid, |it| it.outcome(6).failures[0].0 = 1);
}

#[test]
fn second_execution_is_rejected() {
    let retried = served_by(&[1, 2], Contract { is_idempotent: true, ..Contract::CALL });
    assert_rejects(Rule::AtMostOnce, &retried, |it| it.contract.is_idempotent = false);
    let first = multicasts(Targets::First, &[1, 2]);
    assert_rejects(Rule::AtMostOnce, &first, |it| {
        it.requests[5].executions.extend_from_within(..1)
    });
}

#[test]
fn late_caller_or_handler_is_rejected() {
    let mut valid = calls().under(FaultKind::BadHandlers);
    valid.fail([5]);
    assert_rejects(Rule::Deadlines, &valid, |it| it.delay(5, TIMEOUT + 2 * WORK));
    assert_rejects(Rule::Deadlines, &valid, |it| it.requests[5].returned = None);
    assert_rejects(Rule::Deadlines, &valid, |it| it.requests[5].executions[0].ended = None);
}

#[test]
fn majority_of_two_in_five_is_rejected() {
    let valid = multicasts(Targets::Majority, &[1, 2, 3]);
    assert_rejects(Rule::MajoritiesIntersect, &valid, |it| it.outcome(5).receipts.truncate(2));
    assert_rejects(Rule::MajoritiesIntersect, &valid, |it| it.outcome(5).receipts[0].provider = 2);
}

#[test]
fn omitted_or_repeated_provider_is_rejected() {
    let valid = multicasts(Targets::All, &[4, 3, 2, 1, 0]).under(FaultKind::Crash);
    assert_rejects(Rule::AllMeansAll, &valid, |it| it.outcome(5).receipts.truncate(4));
    assert_rejects(Rule::AllMeansAll, &valid, |it| it.outcome(5).receipts.extend_from_within(..1));
}

#[test]
fn silent_loss_is_rejected() {
    let mut told = events().under(FaultKind::Partition);
    told.subscriptions[0].received.truncate(198);
    told.subscriptions[0].missed = 2;
    assert_rejects(Rule::NoSilentLoss, &told, |it| it.subscriptions[0].missed = 1);
    let mut crashed = events().under(FaultKind::Crash);
    crashed.subscriptions[0].received.truncate(198);
    assert_rejects(Rule::NoSilentLoss, &crashed, |it| _ = it.subscriptions[0].received.remove(5));
}

#[test]
fn reordered_repeated_or_unknown_event_is_rejected() {
    let rule = Rule::EventOrder;
    assert_rejects(rule, &events(), |it| it.subscriptions[0].received.swap(5, 6));
    assert_rejects(rule, &events(), |it| it.subscriptions[0].received.extend_from_within(199..));
    assert_rejects(rule, &events(), |it| it.publications.truncate(199));
}

#[test]
fn failure_in_a_healthy_cluster_is_rejected() {
    assert_rejects(Rule::Availability, &calls(), |it| it.fail([5]));
    let mut valid = calls().under(FaultKind::Crash);
    valid.fail([50]);
    assert_rejects(Rule::Availability, &valid, |it| it.recovered = Some(40 * WORK));
}

#[test]
fn failure_without_failover_is_rejected() {
    let mut valid = calls().under(FaultKind::Crash);
    valid.fail([5]);
    assert_rejects(Rule::Failover, &valid, |it| it.contract.is_idempotent = true);
    let mut minority = multicasts(Targets::Majority, &[2, 3, 4]).under(FaultKind::Partition);
    minority.faults[0].providers.extend([1, 2]);
    minority.fail([5]);
    assert_rejects(Rule::Failover, &minority, |it| it.faults[0].providers.truncate(2));
}

#[test]
fn third_failure_in_a_hundred_after_ten_seconds_is_rejected() {
    let mut valid = calls().under(FaultKind::BadHandlers);
    valid.fail(0..102);
    assert_rejects(Rule::Avoidance, &valid, |it| it.fail([102]));
}

#[test]
fn failure_or_interruption_in_a_graceful_shutdown_is_rejected() {
    let contract = Contract { is_idempotent: true, ..Contract::CALL };
    let mut valid = served_by(&[1, 0], contract).under(FaultKind::Shutdown);
    valid.outcome(5).receipts.truncate(1);
    let rule = Rule::GracefulShutdown;
    assert_rejects(rule, &valid, |it| it.fail([5]));
    assert_rejects(rule, &valid, |it| it.requests[5].executions[1].is_complete = false);
}

#[test]
fn lower_success_rate_than_in_the_control_is_rejected() {
    let mut control = calls();
    control.fail(0..20);
    let mut valid = control.clone().under(FaultKind::Neighbour);
    valid.control = Some(Box::new(control));
    assert_rejects(Rule::Isolation, &valid, |it| it.fail(20..27));
    assert_rejects(Rule::Isolation, &valid, |it| (20..27).for_each(|id| it.delay(id, 5 * WORK)));
}

#[test]
fn leak_is_rejected() {
    assert_rejects(Rule::NoLeaks, &calls(), |it| it.growth_when_idle.tasks = 50);
    assert_rejects(Rule::NoLeaks, &calls(), |it| it.growth_when_idle.heap_bytes = 5 << 20);
    assert_rejects(Rule::NoLeaks, &calls(), |it| it.growth_when_stopped.tasks = 1);
    assert_rejects(Rule::NoLeaks, &calls(), |it| it.growth_when_stopped.heap_bytes = 400 << 10);
}
