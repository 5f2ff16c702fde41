//! Results that claim more or less than happened.

use super::*;

#[test]
fn ok_without_the_work_is_rejected() {
    let rule = Rule::OkMeansDone;
    assert_rejects(rule, &calls(), |it| it.requests[5].executions[0].is_complete = false);
    assert_rejects(rule, &calls(), |it| it.requests[5].executions[0].ended = Some(WORK * 9));
    assert_rejects(rule, &calls(), |it| it.outcome(5).receipts[0].request = Some(6));
    assert_rejects(rule, &calls(), |it| it.outcome(5).receipts.clear());
    let streams = served_by(&[1], Contract { items: &[1, 2], ..CALL });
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
    let retried = served_by(&[1, 2], Contract { is_idempotent: true, ..CALL });
    assert_rejects(Rule::AtMostOnce, &retried, |it| it.contract.is_idempotent = false);
    let first = multicasts(Targets::First, &[1, 2]);
    assert_rejects(Rule::AtMostOnce, &first, |it| {
        it.requests[5].executions.extend_from_within(..1)
    });
}

#[test]
fn write_that_is_dropped_with_its_caller_is_rejected() {
    let mut valid = served_by(&[1], Contract { outlives_caller: true, ..CALL });
    let request = &mut valid.requests[5];
    request.is_neglected = true;
    request.returned = None;
    request.executions[0].deadline = Some(request.started + TIMEOUT);
    assert_rejects(Rule::StartedWorkFinishes, &valid, |history| {
        history.requests[5].executions[0].is_complete = false;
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
fn only_a_lost_hub_lets_a_rolling_call_wait_for_its_leaves() {
    let mut valid = calls().beside(FaultKind::Intermediary);
    valid.setting.waits_for_leaves = true;
    valid.delay(5, REATTACH_TIME);
    assert_rejects(Rule::Deadlines, &valid, |it| it.delay(5, TIMEOUT + 2 * WORK));
    assert_rejects(Rule::Deadlines, &valid, |it| it.setting.waits_for_leaves = false);
    assert_rejects(Rule::Deadlines, &valid, |it| it.faults[0].kind = FaultKind::PacketLoss);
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
fn handler_with_a_later_deadline_than_its_caller_is_rejected() {
    let mut valid = calls();
    valid.requests[5].executions[0].deadline = Some(6 * WORK + TIMEOUT);
    assert_rejects(Rule::HandlerDeadline, &valid, |it| {
        it.requests[5].executions[0].deadline = Some(9 * WORK + TIMEOUT);
    });
    assert_rejects(Rule::HandlerDeadline, &valid, |it| {
        it.contract.timeout_per_provider = Some(TIMEOUT / 2);
    });
}

#[test]
fn handler_that_completes_a_broken_upload_is_rejected() {
    let mut valid = calls();
    valid.fail([5]);
    valid.requests[5].has_broken_input = true;
    valid.requests[5].executions[0].is_complete = false;
    assert_rejects(Rule::BrokenInputAborts, &valid, |it| {
        it.requests[5].executions[0].is_complete = true;
    });
}

#[test]
fn not_found_is_rejected_while_the_holder_is_a_member() {
    let mut valid = calls().under(FaultKind::Crash);
    valid.requests[5].holder = Some(0);
    *valid.outcome(5) = Outcome::absent();
    let mut departed = valid.clone();
    departed.members[0].left = Some(WORK);
    assert_rejects(Rule::NoFalseAbsence, &departed, |it| it.members[0].left = None);
    valid.contract.ignores_lost_holders = true;
    assert_rejects(Rule::NoFalseAbsence, &valid, |it| it.requests[5].holder = Some(1));
}

#[test]
fn majority_follows_the_members() {
    let rule = Rule::MajoritiesIntersect;
    let mut shrunk = multicasts(Targets::Majority, &[1, 2]);
    shrunk.members[3].left = Some(Time::ZERO);
    shrunk.members[4].left = Some(Time::ZERO);
    assert_rejects(rule, &shrunk, |it| it.members[4].left = None);
    assert_rejects(rule, &shrunk, |it| it.setting.replicas = 5);
    assert_rejects(rule, &shrunk, |it| {
        it.members.push(Member { provider: 5, joined: 100 * WORK, left: None });
    });
}

#[test]
fn complete_result_without_each_success_is_rejected() {
    let rule = Rule::CompleteMeansAll;
    let mut valid = multicasts(Targets::All, &[4, 3, 2, 1, 0]).beside(FaultKind::Intermediary);
    valid.outcome(5).is_complete = true;
    assert_rejects(rule, &valid, |it| it.outcome(5).has_rejected_reply = true);
    valid.setting.omits_offline_providers = true;
    assert_rejects(rule, &valid, |it| it.outcome(5).receipts.truncate(4));
    let mut offline = valid.under(FaultKind::Crash);
    offline.outcome(5).receipts.truncate(4);
    assert_rejects(rule, &offline, |it| it.outcome(5).receipts.truncate(3));
}

#[test]
fn fault_that_hits_no_request_is_rejected() {
    let rule = Rule::FaultHits;
    assert_rejects(rule, &calls().under(FaultKind::Crash), |it| it.move_to(0, 1));
    assert_rejects(rule, &calls().under(FaultKind::Crash), |it| it.faults[0].at = 3 * WORK);
    assert_rejects(rule, &calls().under(FaultKind::BadHandlers), |it| it.move_to(0, 1));
    for kind in [FaultKind::Intermediary, FaultKind::Neighbour] {
        assert_rejects(rule, &calls().beside(kind), |it| it.faults[0].at = 300 * WORK);
    }
}

#[test]
fn leak_is_rejected() {
    assert_rejects(Rule::NoLeaks, &calls(), |it| it.growth_when_idle.tasks = 50);
    assert_rejects(Rule::NoLeaks, &calls(), |it| it.growth_when_idle.heap_bytes = 5 << 20);
    assert_rejects(Rule::NoLeaks, &calls(), |it| it.growth_when_stopped.tasks = 1);
    assert_rejects(Rule::NoLeaks, &calls(), |it| it.growth_when_stopped.heap_bytes = 400 << 10);
}

#[test]
fn cast_that_waits_beyond_its_timeout_is_rejected() {
    let mut valid = calls();
    valid.requests[5].longest_cast = TIMEOUT;
    assert_rejects(Rule::Deadlines, &valid, |it| it.requests[5].longest_cast += 5 * WORK);
}

#[test]
fn loss_of_a_node_lets_only_a_cast_wait_for_a_second_timeout() {
    let rule = Rule::Deadlines;
    let mut valid = balanced().under(FaultKind::Crash);
    valid.contract.completion = Completion::Queued;
    valid.fail([5]);
    valid.delay(5, 2 * TIMEOUT - 2 * WORK);
    assert_rejects(rule, &valid, |it| it.delay(5, TIMEOUT));
    assert_rejects(rule, &valid, |it| it.faults[0].kind = FaultKind::BadHandlers);
    assert_rejects(rule, &valid, |it| it.contract.completion = Completion::Replied);
    assert_rejects(rule, &valid, |it| it.contract.targets = Targets::Listed);

    valid.faults[0].kind = FaultKind::BadHandlers;
    valid.setting.has_intermediaries = true;
    assert_rejects(rule, &valid, |it| it.delay(5, TIMEOUT));
}
