//! Rules that hold under any fault: a result never claims more or less than happened.

use std::collections::BTreeSet;
use std::time::Duration;

use super::{Verdict, forbid};
use crate::history::{
    Completion, Execution, Failure, FaultKind, History, Outcome, PROVIDERS, ProviderId, Request,
    TIMEOUT, Targets,
};

/// Allows for the hops of the longest path, and for the items of a stream, which restart its
/// timeout.
const DEADLINE_MARGIN: Duration = Duration::from_millis(250);

/// Each receipt is for completed work of this request, and `Ok` comes with all work and items.
pub(super) fn ok_means_done(history: &History) -> Verdict {
    let contract = history.contract;
    forbid(history, "reported work that was not done", |request| {
        let Some((at, outcome)) = &request.returned else { return false };
        let done = request.executions.iter().filter(|it| it.is_complete && it.ended <= Some(*at));
        let done = BTreeSet::from_iter(done.map(|it| it.provider));
        let are_receipts_true = (outcome.receipts.iter())
            .all(|it| it.request == Some(request.id) && done.contains(&it.provider));
        let is_whole = match contract.completion {
            // Each entry has its own result.
            _ if contract.targets == Targets::All => true,
            Completion::Replied => !outcome.receipts.is_empty() && outcome.items == contract.items,
            Completion::Acknowledged => !done.is_empty(),
            Completion::Queued | Completion::Stored => true,
        };
        !are_receipts_true
            || !contract.items.starts_with(&outcome.items)
            || (outcome.error.is_none() && !is_whole)
    })
}

/// Stored work completes at least once.
pub(super) fn stored_work_runs(history: &History) -> Verdict {
    forbid(history, "were stored, but never completed", |request| {
        history.contract.completion == Completion::Stored
            && success(request).is_some()
            && !request.executions.iter().any(|it| it.is_complete)
    })
}

/// After "did not run", no handler ever starts. After "ran", a handler has started.
pub(super) fn executed_is_true(history: &History) -> Verdict {
    forbid(history, "were wrong about whether the method ran", |request| {
        let Some((_, outcome)) = &request.returned else { return false };
        let contradicts = |failure: &Failure, has_run: bool| failure.executed == Some(!has_run);
        outcome.error.iter().any(|error| contradicts(error, !request.executions.is_empty()))
            || outcome.failures.iter().any(|(id, error)| {
                // Two entries are for two incarnations, which executions do not tell apart.
                entries(outcome, *id) == 1 && contradicts(error, runs(request, *id) > 0)
            })
    })
}

/// A method that is not idempotent starts at most once, or once per provider in a multicast.
pub(super) fn at_most_once(history: &History) -> Verdict {
    forbid(history, "ran twice", |request| {
        if history.contract.is_multicast() {
            (0..PROVIDERS).any(|provider| runs(request, provider) > 1)
        } else {
            !history.contract.is_idempotent && request.executions.len() > 1
        }
    })
}

/// A request returns by its deadline, and no handler runs for longer than the timeout.
pub(super) fn deadlines(history: &History) -> Verdict {
    let is_late = |started, ended: Option<Duration>| {
        ended.is_none_or(|ended| ended > started + TIMEOUT + DEADLINE_MARGIN)
    };
    forbid(history, "outlasted their deadline", |request| {
        // A stream's timeout restarts when it opens. From then on, only the caller enforces it.
        let is_stream = !history.contract.items.is_empty();
        let opened = request.executions.last().map(|it| it.started);
        let opened = opened.filter(|at| is_stream && !is_late(request.started, Some(*at)));
        let is_caller_late =
            is_late(opened.unwrap_or(request.started), request.returned.as_ref().map(|it| it.0));
        let misses_cancellation = |handler: &Execution| {
            let mut partitions = history.faults.iter().filter(|it| it.kind == FaultKind::Partition);
            is_stream
                && handler.ended.is_some()
                && partitions.any(|it| it.providers.contains(&handler.provider))
        };
        let is_handler_late = history.contract.cancels_handlers
            && (request.executions.iter())
                .any(|it| is_late(it.started, it.ended) && !misses_cancellation(it));
        // A future that is not polled can neither return nor drop its local handler.
        !request.is_neglected && (is_caller_late || is_handler_late)
    })
}

/// A majority has more than half of all providers, so that it intersects every other majority.
pub(super) fn majorities_intersect(history: &History) -> Verdict {
    forbid(history, "took a minority for a majority", |request| {
        history.contract.targets == Targets::Majority
            && success(request).is_some_and(|outcome| 2 * repliers(outcome).len() <= PROVIDERS)
    })
}

/// The result of a call to all providers accounts for each declared provider once.
pub(super) fn all_means_all(history: &History) -> Verdict {
    forbid(history, "omitted or repeated a provider in their result", |request| {
        history.contract.targets == Targets::All
            && success(request)
                .is_some_and(|outcome| (0..PROVIDERS).any(|id| entries(outcome, id) != 1))
    })
}

fn success(request: &Request) -> Option<&Outcome> {
    request.returned.as_ref().map(|(_, outcome)| outcome).filter(|it| it.error.is_none())
}

fn repliers(outcome: &Outcome) -> BTreeSet<ProviderId> {
    outcome.receipts.iter().map(|receipt| receipt.provider).collect()
}

fn entries(outcome: &Outcome, provider: ProviderId) -> usize {
    let failed = outcome.failures.iter().map(|(id, _)| *id);
    outcome.receipts.iter().map(|it| it.provider).chain(failed).filter(|id| *id == provider).count()
}

fn runs(request: &Request, provider: ProviderId) -> usize {
    request.executions.iter().filter(|it| it.provider == provider).count()
}
