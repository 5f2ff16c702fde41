//! Rules that hold under any fault: a result never claims more or less than happened.

use std::collections::BTreeSet;
use std::time::Duration;

use super::multicast::entries;
use super::timeline::{faults, healthy_providers, members};
use super::{Verdict, forbid};
use crate::history::{
    Completion, Execution, Failure, Fault, FaultKind, History, PROVIDERS, ProviderId,
    REATTACH_TIME, Request, Targets,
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
            _ if outcome.is_absent => true,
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
            && request.success().is_some()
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
            request.executions.iter().any(|it| runs(request, it.provider) > 1)
        } else {
            !history.contract.is_idempotent && request.executions.len() > 1
        }
    })
}

/// A caller that leaves does not stop a started write before its deadline. Other faults may.
pub(super) fn started_work_finishes(history: &History) -> Verdict {
    let applies = history.contract.outlives_caller
        && history.faults.iter().all(|fault| fault.kind == FaultKind::Neighbour);
    let is_cut_short = |handler: &Execution| {
        let times = handler.ended.zip(handler.deadline);
        let is_early = times.is_some_and(|(ended, deadline)| ended + DEADLINE_MARGIN < deadline);
        is_early && !handler.is_complete && !handler.has_failed
    };
    forbid(history, "had their handler dropped with their caller", |request| {
        applies && request.is_neglected && request.executions.iter().any(is_cut_short)
    })
}

/// Each await of a caller returns by its deadline, and no handler runs for longer than the timeout.
pub(super) fn deadlines(history: &History) -> Verdict {
    forbid(history, "outlasted their deadline", |request| {
        let is_late = |started: Duration, ended: Option<Duration>| {
            let deadline = started.max(request.progressed) + history.contract.timeout;
            ended.is_none_or(|at| at > deadline + DEADLINE_MARGIN)
        };
        // A stream's timeout restarts when it opens, and with each item. Only the caller enforces it.
        let is_stream = !history.contract.items.is_empty();
        let mut sent = request.started + request.startup;
        // A caller that is cut off from all providers has lost its hubs too.
        let loses_hubs = |it: &Fault| {
            it.kind == FaultKind::Intermediary
                || (it.kind == FaultKind::Partition && it.providers.len() == PROVIDERS)
        };
        if history.setting.waits_for_leaves && faults(history, request).any(loses_hubs) {
            sent += REATTACH_TIME;
        }
        let opened = request.executions.last().map(|it| it.started);
        let opened = opened.filter(|at| is_stream && !is_late(sent, Some(*at)));

        // The loss of a node restarts the wait for a window that several providers share, once.
        // Behind an intermediary, a hung handler looks the same.
        let loses_node = |it: &Fault| {
            it.kind.disconnects()
                || it.kind == FaultKind::Crash
                || (it.kind == FaultKind::BadHandlers && history.setting.has_intermediaries)
        };
        let is_cast = history.contract.completion == Completion::Queued
            && matches!(history.contract.targets, Targets::Any | Targets::Owner);
        let is_restarted = is_cast && faults(history, request).any(loses_node);
        let restart = if is_restarted { history.contract.timeout } else { Duration::ZERO };

        let is_caller_late = is_late(
            opened.map_or(sent, |at| at.max(sent)) + restart,
            request.returned.as_ref().map(|it| it.0),
        ) || request.longest_cast
            > history.contract.timeout + restart + DEADLINE_MARGIN;
        let misses_cancellation = |handler: &Execution| {
            let mut partitions = history.faults.iter().filter(|it| it.kind.disconnects());
            is_stream
                && handler.ended.is_some()
                && partitions
                    .any(|it| it.providers.is_empty() || it.providers.contains(&handler.provider))
        };
        let is_handler_late = history.contract.cancels_handlers
            && (request.executions.iter())
                .any(|it| is_late(it.started, it.ended) && !misses_cancellation(it));
        // A future that is not polled can neither return nor drop its local handler.
        !request.is_neglected && (is_caller_late || is_handler_late)
    })
}

/// A handler's deadline is no later than its caller's, however many hops lie between them.
pub(super) fn handler_deadline(history: &History) -> Verdict {
    forbid(history, "gave a handler more time than they had", |request| {
        // Each attempt of stored work has its own timeout, and that of a cast starts with its method.
        // A request carries its remaining time, from which no node can subtract how long it was stuck
        // in the network.
        let is_restarted =
            matches!(history.contract.completion, Completion::Stored | Completion::Queued)
                || faults(history, request).any(|fault| fault.kind.disconnects());
        let sent = request.started + request.startup;
        let timeout = history.contract.timeout;
        !request.is_neglected
            && request.executions.iter().any(|handler| {
                let limit = match history.contract.timeout_per_provider {
                    Some(timeout) => handler.started + timeout,
                    None if is_restarted => handler.started + timeout,
                    None => sent + timeout,
                };
                handler.deadline.is_some_and(|at| at > limit + DEADLINE_MARGIN)
            })
    })
}

/// A handler never takes an input stream whose source has failed for a whole one.
pub(super) fn broken_input_aborts(history: &History) -> Verdict {
    forbid(history, "were completed with a part of their input", |request| {
        request.has_broken_input && request.executions.iter().any(|it| it.is_complete)
    })
}

/// "Not found" is never the result for an item that a member has.
pub(super) fn no_false_absence(history: &History) -> Verdict {
    forbid(history, "denied that an item exists", |request| {
        let holders = if !history.contract.ignores_lost_holders {
            members(history, request)
        } else if faults(history, request)
            .any(|it| it.providers.is_empty() && it.kind.disconnects())
        {
            BTreeSet::new()
        } else {
            healthy_providers(history, request)
        };
        request.success().is_some_and(|outcome| outcome.is_absent)
            && request.holder.is_some_and(|holder| holders.contains(&holder))
    })
}

fn runs(request: &Request, provider: ProviderId) -> usize {
    request.executions.iter().filter(|it| it.provider == provider).count()
}
