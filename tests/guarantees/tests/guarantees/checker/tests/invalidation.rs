use super::*;

/// Each request is complete, and a cache is read after the last one.
fn invalidations() -> History {
    let contract = Contract { targets: Targets::All, resynchronizes: true, ..CALL };
    let mut history = served_by(&[0, 1, 2, 3, 4], contract);
    (0..history.requests.len()).for_each(|id| history.outcome(id).is_complete = true);
    history.reads.push(Read { provider: 0, started: Duration::from_secs(30), lacks: Vec::new() });
    history
}

#[test]
fn read_may_lack_a_row_only_until_its_result_is_complete() {
    let mut history = invalidations();
    history.reads.push(Read { provider: 1, started: WORK, lacks: vec![0] });
    assert_rejects(Rule::NoStaleReads, &history, |it| it.reads[1].started = 3 * WORK);
    assert_rejects(Rule::NoStaleReads, &history, |it| it.reads.clear());
}

#[test]
fn coherent_cache_may_not_return_less_than_was_confirmed() {
    let mut history = invalidations();
    history.counter_reads.push(CounterRead { provider: 0, started: WORK, confirmed: 2, value: 2 });
    assert_rejects(Rule::NoStaleReads, &history, |it| it.counter_reads[0].value = 1);
}

#[test]
fn result_may_be_incomplete_only_during_the_lease_of_a_lost_provider() {
    let mut history = invalidations().under(FaultKind::Crash);
    history.setting.omits_offline_providers = true;
    history.faults[0].detected = Duration::from_secs(5);
    history.outcome(110).is_complete = false;
    assert_rejects(Rule::CompleteAgain, &history, |it| it.outcome(130).is_complete = false);
}

#[test]
fn provider_that_has_missed_a_complete_call_must_report_its_rejoin() {
    let mut history = invalidations().under(FaultKind::Partition);
    history.setting.omits_offline_providers = true;
    history.repaired = Some(Duration::from_secs(25));
    history.requests[180].executions.remove(0);
    history.outcome(180).receipts.remove(0);
    history.rejoins.push((Duration::from_secs(26), 0));
    assert_rejects(Rule::RejoinIsReported, &history, |it| it.rejoins[0].0 = WORK);
}
