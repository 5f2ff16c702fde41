//! Rules for subscriptions.

use std::collections::{BTreeMap, BTreeSet};

use super::{Verdict, Violation};
use crate::history::{FaultKind, History, Process, Publication};

/// A subscriber gets each event that is published after it has subscribed, or a notice of its loss.
/// Only the last events before the publisher crashes or the subscriber exits may vanish.
pub(super) fn no_silent_loss(history: &History) -> Verdict {
    for subscription in &history.subscriptions {
        let subscriber = subscription.subscriber;
        let received = BTreeSet::from_iter(subscription.received.iter().map(|(_, id)| *id));
        let mut heard_later = BTreeSet::new();
        let mut lost = Vec::new();
        for Publication { request, publisher, at } in history.publications.iter().rev() {
            let is_cut_short =
                suffers(history, *publisher, FaultKind::Crash) || has_exited(history, subscriber);
            if received.contains(request) {
                heard_later.insert(publisher);
            } else if *at > subscription.started
                && (!is_cut_short || heard_later.contains(publisher))
            {
                lost.push(*request);
            }
        }
        if lost.len() as u64 > subscription.missed {
            lost.reverse();
            let missed = subscription.missed;
            let summary =
                format!("{subscriber:?} lost {} events, with notice of {missed}", lost.len());
            return Err(Violation { summary, witnesses: lost });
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

pub(super) fn has_exited(history: &History, process: Process) -> bool {
    suffers(history, process, FaultKind::Crash) || suffers(history, process, FaultKind::Shutdown)
}

fn suffers(history: &History, process: Process, kind: FaultKind) -> bool {
    let mut faults = history.faults.iter().filter(|it| it.kind == kind && it.at > process.started);
    faults
        .any(|it| process.provider.map_or(it.providers.is_empty(), |id| it.providers.contains(&id)))
}
