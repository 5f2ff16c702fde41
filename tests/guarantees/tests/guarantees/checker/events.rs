//! Rules for subscriptions and queue groups.

use std::collections::{BTreeMap, BTreeSet};

use super::timeline::{faults, has_exited, suffers};
use super::{Verdict, Violation, forbid};
use crate::history::{FaultKind, Gap, History, PROPAGATION_TIME, Publication, Request};

/// A subscriber gets each event that is published after it has subscribed, or a notice of its loss.
/// Only the last events may vanish: before the subscriber exits, or the publisher crashes, or it
/// exits while it has the only copy and cannot reach the subscriber.
pub(super) fn no_silent_loss(history: &History) -> Verdict {
    let is_stranded =
        !history.setting.has_event_log && history.faults.iter().any(|it| it.kind.disconnects());
    for subscription in &history.subscriptions {
        let subscriber = subscription.subscriber;
        let received = BTreeSet::from_iter(subscription.received.iter().map(|(_, id)| *id));
        let mut heard_later = BTreeSet::new();
        let mut lost = Vec::new();
        for Publication { request, publisher, at } in history.publications.iter().rev() {
            let is_cut_short = has_exited(history, subscriber)
                || suffers(history, *publisher, FaultKind::Crash)
                || (is_stranded && has_exited(history, *publisher));
            if received.contains(request) {
                heard_later.insert(publisher);
            } else if *at > subscription.started
                && (!is_cut_short || heard_later.contains(publisher))
            {
                lost.push(*request);
            }
        }
        let missed = reported(&subscription.gaps);
        if lost.len() as u64 > missed {
            lost.reverse();
            let summary =
                format!("{subscriber:?} lost {} events, with notice of {missed}", lost.len());
            return Err(Violation { summary, witnesses: lost });
        }
    }
    Ok(())
}

/// The notice of a loss stands between the events of that publisher which surround the loss, so
/// that a subscriber can reload its data before it applies a later event.
pub(super) fn missed_in_place(history: &History) -> Verdict {
    // A notice that is absent, or events out of order, have no right place.
    if no_silent_loss(history).and(event_order(history)).is_err() {
        return Ok(());
    }
    for subscription in &history.subscriptions {
        // Of each publisher: the position after its last received event, and its losses since.
        let mut open = BTreeMap::<_, (usize, Vec<_>)>::new();
        for publication in history.publications.iter().filter(|it| it.at > subscription.started) {
            let (from, lost) = open.entry(publication.publisher).or_default();
            let mut received = subscription.received.iter();
            let Some(position) = received.position(|(_, id)| *id == publication.request) else {
                lost.push(publication.request);
                continue;
            };
            let between = |gap: &&Gap| (*from..=position).contains(&gap.position);
            let missed = reported(subscription.gaps.iter().filter(between));
            if lost.len() as u64 > missed {
                let summary = format!(
                    "{:?} got an event after a gap of {}, with notice of {missed} in that place",
                    subscription.subscriber,
                    lost.len()
                );
                return Err(Violation { summary, witnesses: lost.clone() });
            }
            *from = position + 1;
            lost.clear();
        }
    }
    Ok(())
}

/// The events of one publisher arrive in order and at most once, and no others arrive.
pub(super) fn event_order(history: &History) -> Verdict {
    for subscription in &history.subscriptions {
        let mut latest = BTreeMap::new();
        for (_, request) in &subscription.received {
            let position = history.publications.iter().position(|it| it.request == *request);
            let is_in_order = position.is_some_and(|position| {
                latest.insert(history.publications[position].publisher, position) < Some(position)
            });
            if !is_in_order {
                let subscriber = subscription.subscriber;
                let summary = format!("{subscriber:?} got a reordered, repeated or unknown event");
                return Err(Violation { summary, witnesses: vec![*request] });
            }
        }
    }
    Ok(())
}

/// Without faults, a queue with one publisher and one worker is first in, first out.
pub(super) fn queue_order(history: &History) -> Verdict {
    if !history.contract.is_ordered || !history.faults.is_empty() {
        return Ok(());
    }
    let start = |request: &Request| request.executions.first().map(|it| it.started);
    forbid(history, "were overtaken in their queue", |request| {
        history.requests[request.id..].iter().filter_map(start).any(|at| Some(at) < start(request))
    })
}

/// A new subscription gets the newest retained event of a key. It may get none only if all nodes that
/// published that event have exited.
pub(super) fn retained_is_newest(history: &History) -> Verdict {
    let Some((subscribed, got)) = history.retained else { return Ok(()) };
    let Some(got) = got else {
        let newest = history.publications.last().map(|it| it.request);
        return forbid(
            history,
            "were not retained, although a publisher of theirs runs",
            |request| {
                let mut copies = history.publications.iter().filter(|it| it.request == request.id);
                Some(request.id) == newest && copies.any(|it| !has_exited(history, it.publisher))
            },
        );
    };

    let mut later = history.publications.iter().skip_while(|it| it.request != got);
    // During a fault, the previous publisher may not hear that its event was replaced.
    let replacement = later.find(|it| {
        it.request != got
            && it.at + PROPAGATION_TIME <= subscribed
            && faults(history, &history.requests[it.request]).next().is_none()
    });

    let Some(replacement) = replacement else { return Ok(()) };
    let summary = format!("a subscription at {subscribed:.3?} got an event that had been replaced");
    Err(Violation { summary, witnesses: vec![got, replacement.request] })
}

/// The number of events that these notices report.
fn reported<'a>(gaps: impl IntoIterator<Item = &'a Gap>) -> u64 {
    gaps.into_iter().fold(0, |sum, gap| sum.saturating_add(gap.count))
}
