//! Replicas that lack writes, and shutdowns that are not clean.

use super::*;

const SECOND: Duration = Duration::from_secs(1);

fn process(provider: ProviderId, seconds: u32) -> Process {
    Process { provider: Some(provider), started: SECOND * seconds }
}

/// `p0` writes once a second for ten seconds. `p1` runs throughout, and `p2` starts at 20 s.
fn replicated() -> History {
    let mut history = calls();
    let write = |second| Write { writer: process(0, 0), at: SECOND * second, is_confirmed: false };
    history.writes.extend((1..=10).map(write));
    for process in [process(0, 0), process(1, 0), process(2, 20)] {
        let writes = history.writes.iter().enumerate();
        let contents = writes.map(|(id, it)| (id, it.at.max(process.started))).collect();
        history.replicas.push(Replica { process, contents, ..Replica::default() });
    }
    history.replicas[2].synced = Some((SECOND * 21, (0..10).collect()));
    history
}

impl History {
    fn exit(&mut self, provider: ProviderId, is_graceful: bool, began: Time) {
        self.exits.push(Exit { provider, is_graceful, began, ended: began + WORK, error: None });
    }

    /// Only its writer ever has the write.
    fn strand(&mut self, write: WriteId) {
        self.replicas[1..].iter_mut().for_each(|it| _ = it.contents.remove(&write));
        self.replicas[2].synced = None;
    }
}

#[test]
fn sync_without_the_state_of_the_others_is_rejected() {
    let truncate = |it: &mut History| _ = it.replicas[2].synced.as_mut().unwrap().1.pop_last();
    assert_rejects(Rule::SyncedMeansWhole, &replicated(), truncate);
}

#[test]
fn sync_during_a_partition_may_lack_only_the_later_writes() {
    let mut valid = replicated();
    valid.faults.push(Fault::new(FaultKind::Partition, vec![2], SECOND * 7));
    valid.move_to(69, 2);
    valid.replicas[2].synced = Some((SECOND * 21, (0..5).collect()));
    assert_rejects(Rule::SyncedMeansWhole, &valid, |it| {
        it.replicas[2].synced.as_mut().unwrap().1.pop_last();
    });
}

#[test]
fn sync_with_a_replica_that_has_not_read_its_disk_is_rejected() {
    let mut valid = replicated();
    valid.exit(0, true, SECOND * 12);
    valid.exit(1, true, SECOND * 12);
    let contents = (0..10).map(|id| (id, SECOND * 30)).collect();
    valid.replicas.push(Replica { process: process(0, 15), contents, ..Replica::default() });
    valid.replicas[2].synced.as_mut().unwrap().1.clear();
    assert_rejects(Rule::SyncedMeansWhole, &valid, |it| it.replicas[0].is_persistent = true);
}

#[test]
fn only_a_crash_may_lose_its_last_unconfirmed_writes() {
    let rule = Rule::WritesSurvive;
    let mut valid = replicated();
    valid.exit(0, false, SECOND * 10 + WORK);
    valid.strand(9);
    assert_rejects(rule, &valid, |it| it.exits[0].is_graceful = true);
    assert_rejects(rule, &valid, |it| it.writes[9].is_confirmed = true);
    assert_rejects(rule, &valid, |it| it.strand(8));
    assert_rejects(Rule::LateWritesSurvive, &valid, |it| {
        it.exits.clear();
        it.exit(0, true, SECOND * 10);
    });
}

#[test]
fn failed_shutdown_or_handler_that_outlives_it_is_rejected() {
    let mut valid = calls();
    valid.exit(0, true, WORK * 3 / 2);
    assert_rejects(Rule::CleanShutdown, &valid, |it| it.exits[0].error = Some("timeout".into()));
    assert_rejects(Rule::CleanShutdown, &valid, |it| it.move_to(1, 0));
}
