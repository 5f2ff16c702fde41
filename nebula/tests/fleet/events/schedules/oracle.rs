//! Compares what subscriptions have received with what was published.

use std::collections::{BTreeMap, BTreeSet};

use macula::identity::NodeId;
use nebula::pubsub::{Missed, MissedReason};
use tokio::time::Instant;

#[derive(Clone, Debug)]
pub(super) struct Publication {
    pub(super) number: u64,
    pub(super) at: Instant,
    pub(super) publisher: NodeId,
    /// The publisher's process.
    pub(super) run: u64,
    /// Its publisher and all hubs that had it may have stopped behind a partition.
    pub(super) may_be_stranded: bool,
}

/// What a hub may have queued for the group.
#[derive(Debug, Default)]
pub(super) struct Backlog {
    pub(super) candidates: BTreeSet<u64>,
    /// At most this many of the candidates are in the queue.
    pub(super) length: usize,
}

pub(super) type Entry = (Instant, Result<u64, Missed>);

fn position(received: &[Entry], event: &Publication) -> Option<usize> {
    received.iter().position(|(_, it)| it.as_ref() == Ok(&event.number))
}

fn notices(received: &[Entry]) -> impl Iterator<Item = &Missed> {
    received.iter().filter_map(|(_, it)| it.as_ref().err())
}

/// Whether the notices since the first of these events cover them.
fn are_reported(lost: &[&Publication], received: &[Entry]) -> bool {
    let Some(first) = lost.first() else { return true };
    let later = &received[received.partition_point(|(at, _)| *at < first.at)..];
    notices(later).any(|it| it.reason == MissedReason::HistoryLost)
        || notices(later).map(|it| it.count).sum::<u64>() >= lost.len() as u64
}

/// The events of each run arrive in order and once, and those from `since` on arrive or are reported.
pub(super) fn delivered_or_reported(
    published: &[Publication],
    received: &[Entry],
    since: Instant,
) -> Result<(), String> {
    let mut last = BTreeMap::new();
    for number in received.iter().filter_map(|(_, it)| it.as_ref().ok()) {
        let event = published.iter().find(|it| it.number == *number);
        if event.is_none_or(|it| last.insert(it.run, number) >= Some(number)) {
            return Err(format!("event {number} is unknown, repeated or out of order"));
        }
    }
    let expected = published.iter().filter(|it| it.at >= since && !it.may_be_stranded);
    let lost = Vec::from_iter(expected.filter(|it| position(received, it).is_none()));
    match (0..lost.len()).rfind(|from| !are_reported(&lost[*from..], received)) {
        Some(index) => Err(format!("event {} was lost silently", lost[index].number)),
        None => Ok(()),
    }
}

/// Each notice has a lost event, or a hub that could not inherit its history.
pub(super) fn no_false_notice(
    published: &[Publication],
    received: &[Entry],
    may_lack_history: bool,
) -> Result<(), String> {
    let is_true = |missed: &Missed| match missed.reason {
        MissedReason::HistoryLost => may_lack_history,
        _ => published
            .iter()
            .any(|it| it.publisher == missed.publisher.id && position(received, it).is_none()),
    };
    notices(received)
        .find(|it| !is_true(it))
        .map_or(Ok(()), |it| Err(format!("false notice: {it}")))
}

/// The last value is the newest, unless that has gone with its publisher, which is then reported.
pub(super) fn ends_on_newest(
    newest: &Publication,
    is_running: bool,
    received: &[Entry],
) -> Result<(), String> {
    let last = received.iter().rev().find_map(|(_, it)| it.as_ref().ok());
    let is_gone = !is_running && position(received, newest).is_none();
    if last == Some(&newest.number)
        || is_gone && (newest.may_be_stranded || are_reported(&[newest], received))
    {
        return Ok(());
    }
    Err(format!("the last value is {last:?} instead of {}", newest.number))
}

/// Each event that the group has lost has a slot of its own in a dropped backlog. By Hall's theorem,
/// that holds if each subset of the backlogs is long enough for the events that fit no other.
pub(super) fn lost_only_with_backlogs(
    lost: &BTreeSet<u64>,
    dropped: &[Backlog],
) -> Result<(), String> {
    for subset in 0..1_usize << dropped.len() {
        let side = |bit| dropped.iter().enumerate().filter(move |it| (subset >> it.0) & 1 == bit);
        let slots: usize = side(1).map(|(_, it)| it.length).sum();
        let fits_no_other = |number: &&u64| side(0).all(|(_, it)| !it.candidates.contains(*number));
        let events = Vec::from_iter(lost.iter().filter(fits_no_other));
        if events.len() > slots {
            return Err(format!("the group has lost {events:?}, and hubs have dropped {slots}"));
        }
    }
    Ok(())
}

#[test]
fn dropped_backlog_excuses_only_its_candidates_up_to_its_length() {
    let dropped = [
        Backlog { candidates: [2, 3, 4].into(), length: 1 },
        Backlog { candidates: [2, 5].into(), length: 1 },
    ];
    let is_excused =
        |lost: &[u64]| lost_only_with_backlogs(&lost.iter().copied().collect(), &dropped).is_ok();
    assert!(is_excused(&[]) && is_excused(&[2, 3]) && is_excused(&[2, 5]));
    assert!(!is_excused(&[1]) && !is_excused(&[3, 4]) && !is_excused(&[2, 3, 5]));
}
