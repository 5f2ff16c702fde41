//! Subscriptions that lose, repeat or reorder events.

use super::*;

#[test]
fn silent_loss_is_rejected() {
    let mut told = events().under(FaultKind::Partition);
    told.subscriptions[0].received.truncate(198);
    told.subscriptions[0].gaps.push(Gap { position: 198, count: 2 });
    assert_rejects(Rule::NoSilentLoss, &told, |it| it.subscriptions[0].gaps[0].count = 1);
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
fn loss_after_the_exit_of_its_publisher_is_rejected_if_a_third_node_has_the_events() {
    let mut valid = events().under(FaultKind::Partition).under(FaultKind::Shutdown);
    valid.subscriptions[0].received.truncate(198);
    assert_rejects(Rule::NoSilentLoss, &valid, |it| it.setting.has_event_log = true);
}

#[test]
fn notice_in_another_place_than_the_loss_is_rejected() {
    let rule = Rule::MissedInPlace;
    let mut valid = events().under(FaultKind::Partition);
    valid.subscriptions[0].received.drain(5..7);
    valid.subscriptions[0].gaps.push(Gap { position: 5, count: u64::MAX });
    assert_rejects(rule, &valid, |it| it.subscriptions[0].gaps[0].position = 4);
    assert_rejects(rule, &valid, |it| it.subscriptions[0].gaps[0].position = 6);
    assert_rejects(rule, &valid, |it| _ = it.subscriptions[0].received.remove(50));
}

#[test]
fn overtaken_event_of_a_single_worker_is_rejected() {
    let valid = served_by(&[1], Contract { is_ordered: true, ..CALL });
    assert_rejects(Rule::QueueOrder, &valid, |it| it.requests[6].executions[0].started -= 2 * WORK);
}

#[test]
fn replaced_or_missing_retained_event_is_rejected() {
    let valid = History { retained: Some((300 * WORK, Some(199))), ..events() };
    assert_rejects(Rule::RetainedIsNewest, &valid, |it| {
        it.retained = Some((300 * WORK, Some(198)))
    });
    assert_rejects(Rule::RetainedIsNewest, &valid, |it| it.retained = Some((300 * WORK, None)));
}
