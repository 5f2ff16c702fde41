//! Compares what subscriptions have received with what was published.

use std::collections::BTreeMap;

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
