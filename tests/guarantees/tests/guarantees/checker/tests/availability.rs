//! Requests that should have been served, or should have gone elsewhere.

use super::*;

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
    let contract = Contract { is_idempotent: true, ..CALL };
    let mut valid = served_by(&[1, 0], contract).under(FaultKind::Shutdown);
    valid.outcome(5).receipts.truncate(1);
    let rule = Rule::GracefulChange;
    assert_rejects(rule, &valid, |it| it.fail([5]));
    assert_rejects(rule, &valid, |it| it.requests[5].executions[1].is_complete = false);
}

#[test]
fn lower_success_rate_than_in_the_control_is_rejected() {
    let mut control = calls();
    control.fail(0..20);
    let mut valid = control.clone().beside(FaultKind::Neighbour);
    valid.control = Some(Box::new(control));
    assert_rejects(Rule::Isolation, &valid, |it| it.fail(20..27));
    assert_rejects(Rule::Isolation, &valid, |it| (20..27).for_each(|id| it.delay(id, 5 * WORK)));
}

#[test]
fn failure_in_another_planned_change_is_rejected() {
    let rule = Rule::GracefulChange;
    assert_rejects(rule, &calls().under(FaultKind::Withdrawal), |it| it.fail([5]));
    let mut majorities =
        multicasts(Targets::Majority, &[1, 2, 3]).beside(FaultKind::TopologyConflict);
    majorities.fail([5]);
    assert_rejects(rule, &majorities, |it| it.faults[0].kind = FaultKind::Maintenance);
}

#[test]
fn membership_that_stays_split_is_rejected() {
    assert_rejects(Rule::Convergence, &calls(), |it| it.diverged = Some("itself".into()));
}

#[test]
fn service_that_stays_slow_or_uneven_after_the_trouble_is_rejected() {
    let mut valid = balanced().under(FaultKind::BadHandlers);
    valid.repaired = Some(50 * WORK);
    valid.recovered = valid.repaired;
    valid.delay(40, 5 * WORK);
    assert_rejects(Rule::Recovery, &valid, |it| it.delay(60, 5 * WORK));
    assert_rejects(Rule::Recovery, &valid, |it| (45..200).for_each(|id| it.move_to(id, 1)));
}

#[test]
fn healthy_provider_that_loses_its_share_is_rejected() {
    let mut valid = balanced().under(FaultKind::BadHandlers);
    (5..200).step_by(PROVIDERS).for_each(|id| valid.move_to(id, 1));
    assert_rejects(Rule::FairShare, &valid, |it| {
        (104..180).step_by(PROVIDERS).for_each(|id| it.move_to(id, 1));
    });
}

#[test]
fn call_to_a_canary_is_rejected_while_another_provider_is_reachable() {
    let mut valid = balanced().under(FaultKind::Crash);
    valid.setting.canary = Some(4);
    valid.faults[0].providers = vec![0, 1, 2, 3];
    assert_rejects(Rule::CanaryShare, &valid, |it| it.faults[0].providers.truncate(3));
    assert_rejects(Rule::CanaryShare, &valid, |it| it.faults[0].kind = FaultKind::BadHandlers);
}

#[test]
fn shutdown_that_hides_the_failure_of_a_concurrent_one_is_rejected() {
    let exit =
        |began, error| Exit { provider: 0, is_graceful: true, began, ended: 9 * WORK, error };
    let mut valid = calls().under(FaultKind::BadHandlers);
    valid.exits = vec![exit(WORK, Some("aborted".into())), exit(9 * WORK, None)];
    assert_rejects(Rule::ShutdownsAgree, &valid, |it| it.exits[1].began = 2 * WORK);
}

#[test]
fn failure_in_an_outage_within_the_acceptable_pause_is_rejected() {
    let mut valid = served_by(&[0], Contract { timeout: 900 * WORK, ..CALL });
    valid.faults.push(Fault::new(FaultKind::Partition, (0..PROVIDERS).collect(), WORK * 3 / 2));
    valid.faults[0].ended = Some(200 * WORK);
    valid.setting.acceptable_pause = 150 * WORK;
    valid.fail([0]);
    assert_rejects(Rule::PauseIsSurvived, &valid, |it| it.setting.acceptable_pause = 300 * WORK);
}

#[test]
fn delay_of_a_request_for_a_healthy_provider_is_rejected() {
    let rule = Rule::FaultIsolation;
    let mut valid = calls().under(FaultKind::Crash);
    valid.faults[0] = Fault::new(FaultKind::Crash, vec![0], 30 * WORK);
    valid.move_to(29, 0);
    valid.delay(50, 10 * WORK);
    let handler = &mut valid.requests[50].executions[0];
    handler.started += 10 * WORK;
    handler.ended = Some(handler.started + WORK);

    // Without a route, the request may have tried the crashed provider first.
    assert_rejects(rule, &valid, |it| it.faults[0].kind = FaultKind::BadHandlers);
    assert_rejects(rule, &valid, |it| it.requests[50].route = Some(Route::Provider(1)));
    for id in [0, 50] {
        valid.requests[id].route = Some(Route::Key(7));
    }
    assert_rejects(rule, &valid, |it| it.move_to(0, 1));
}
