//! Rules for actors and locks.

use super::timeline::faults;
use super::{Verdict, Violation, forbid};
use crate::history::{FaultKind, History, Tenure};

/// A key has one actor, whose fencing token grows when it moves, and which handles one call at a time.
pub(super) fn one_actor_per_key(history: &History) -> Verdict {
    forbid_pair(&history.actors, "had, together or with tokens out of order,", |first, second| {
        let has_moved = first.provider != second.provider;
        overlaps(first, second) || (has_moved && first.fencing_token >= second.fencing_token)
    })?;
    forbid(history, "started while their actor was handling another call", |request| {
        request.executions.iter().filter(|it| it.actor.is_some()).any(|call| {
            history.executions().any(|other| {
                other.actor == call.actor
                    && !std::ptr::eq(other, call)
                    && other.started <= call.started
                    && other.ended.is_none_or(|ended| ended > call.started)
                    && call.ended != Some(other.started)
            })
        })
    })
}

/// The calls of one task to one key run in the order of sending, unless the actor may have moved.
pub(super) fn actor_order(history: &History) -> Verdict {
    forbid(history, "had their calls reordered", |request| {
        // An actor may move long after a fault, with the first call of its key.
        let has_moved = request.executions.iter().filter_map(|it| it.actor).any(|index| {
            let actor = &history.actors[index];
            actor.started >= request.started
                && history.actors[..index].iter().any(|earlier| earlier.name == actor.name)
        });
        !request.steps.is_sorted()
            && !has_moved
            && faults(history, request)
                .all(|it| matches!(it.kind, FaultKind::BadHandlers | FaultKind::Neighbour))
    })
}

/// A lock has one holder at a time, and each holder has a higher fencing token than the last.
pub(super) fn lock_is_exclusive(history: &History) -> Verdict {
    forbid_pair(&history.locks, "held, together or with tokens out of order,", |first, second| {
        overlaps(first, second) || first.fencing_token >= second.fencing_token
    })
}

fn overlaps(first: &Tenure, second: &Tenure) -> bool {
    first.ended.is_none_or(|ended| ended > second.started)
}

/// Fails if an earlier and a later tenure of the same name conflict.
fn forbid_pair(
    tenures: &[Tenure],
    problem: &str,
    conflicts: impl Fn(&Tenure, &Tenure) -> bool,
) -> Verdict {
    for (index, second) in tenures.iter().enumerate() {
        let mut earlier = tenures[..index].iter().filter(|first| first.name == second.name);
        if let Some(first) = earlier.find(|first| conflicts(first, second)) {
            let summary = format!(
                "p{} and, from {:.3?} on, p{} {problem} `{}`",
                first.provider, second.started, second.provider, second.name
            );
            return Err(Violation { summary, witnesses: Vec::new() });
        }
    }
    Ok(())
}
