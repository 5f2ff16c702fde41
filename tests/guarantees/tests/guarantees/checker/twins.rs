//! Compares a run with a simpler twin, which has the same seed, requests and faults. The twin is the
//! oracle: each request must fare at least as well, unless a [row](super::permitted) permits less.

use std::collections::BTreeSet;

use super::permitted::PERMITTED;
use super::{Rule, Verdict, Violation};
use crate::history::{Completion, History, ProviderId, Request, Targets};

/// How a request fared worse than its counterpart.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Difference {
    /// It returned an error, or never returned.
    Failure,
    /// It returned `Ok`, but less of its work was done.
    Loss,
    Reordering,
    Repetition,
    /// Both failed, but its error says less about whether the method ran.
    VaguerError,
    /// The caller named the providers in an order, and another one served it.
    Diversion,
}

/// A request that fared worse than its counterpart in the simpler run.
pub(super) struct Case<'a> {
    pub(super) history: &'a History,
    pub(super) simpler: &'a History,
    pub(super) request: &'a Request,
}

impl Case<'_> {
    /// The providers that replied or got the event only in the simpler run. `None` is the caller,
    /// or whichever provider does the work.
    pub(super) fn omitted(&self) -> BTreeSet<Option<ProviderId>> {
        let counterpart = &self.simpler.requests[self.request.id];
        &reached(self.simpler, counterpart) - &reached(self.history, self.request)
    }

    fn differences(&self) -> Vec<Difference> {
        let request = self.request;
        let counterpart = &self.simpler.requests[request.id];
        let is_ok = request.success().is_some();
        let was_ok = counterpart.success().is_some();
        let is_short = request.steps.len() < request.casts.min(counterpart.steps.len());
        let runs = |it: &Request| it.executions.iter().filter(|it| it.is_complete).count().max(1);
        let is_repeated =
            !self.history.contract.is_multicast() && runs(request) > runs(counterpart);
        let is_vaguer = matches!(
            (claim(counterpart), claim(request)),
            (Some(Some(_)), Some(None)) | (Some(Some(true)), Some(Some(false)))
        );
        let contract = self.history.contract;
        let server = |it: &Request| Some(it.success()?.receipts.first()?.provider);
        let is_diverted = contract.has_replica_set
            && contract.targets == Targets::Listed
            && server(request).zip(server(counterpart)).is_some_and(|(a, b)| a != b);
        let differences = [
            (Difference::Failure, was_ok && !is_ok),
            (Difference::Loss, is_ok && (is_short || !self.omitted().is_empty())),
            (Difference::Reordering, counterpart.steps.is_sorted() && !request.steps.is_sorted()),
            (Difference::Repetition, is_repeated),
            (Difference::VaguerError, is_vaguer),
            (Difference::Diversion, is_diverted),
        ];
        differences.into_iter().filter_map(|(it, exists)| exists.then_some(it)).collect()
    }
}

/// `rule` says what distinguishes the runs.
pub(crate) fn compare(rule: Rule, history: &History, simpler: &History) -> Verdict {
    assert_eq!(history.scripted, simpler.scripted, "twins must make the same requests");
    let mut found = Vec::new();
    let mut witnesses = Vec::new();
    for request in &history.requests[history.scripted.clone()] {
        let case = Case { history, simpler, request };
        let mut differences = case.differences();
        differences.retain(|it| !PERMITTED.iter().any(|row| row.permits(rule, *it, &case)));
        if !differences.is_empty() {
            witnesses.push(request.id);
        }
        differences.retain(|it| !found.contains(it));
        found.extend(differences);
    }
    if witnesses.is_empty() {
        return Ok(());
    }
    let count = witnesses.len();
    let total = history.scripted.len();
    let summary = format!("{count} of {total} requests fared worse than in the twin: {found:?}");
    Err(Violation { summary, witnesses })
}

/// Whether the request failed, or lacks a part of what the first request of the run achieved.
pub(super) fn is_harmed(history: &History, request: &Request) -> bool {
    request.can_succeed()
        && (request.success().is_none()
            || request.steps.len() < request.casts
            || !request.steps.is_sorted()
            || reached(history, request).len() < breadth(history))
}

/// How many receivers a request has in a healthy cluster.
fn breadth(history: &History) -> usize {
    match history.contract.targets {
        Targets::All | Targets::Subscribers => reached(history, &history.requests[0]).len(),
        _ => 1,
    }
}

/// The receivers for which the request's work was done.
fn reached(history: &History, request: &Request) -> BTreeSet<Option<ProviderId>> {
    let is_done = match (history.contract.targets, history.contract.completion) {
        (Targets::All, _) => {
            let receipts = request.success().into_iter().flat_map(|it| &it.receipts);
            return receipts.map(|it| Some(it.provider)).collect();
        }
        (Targets::Subscribers, _) => {
            return (history.subscriptions.iter())
                .filter(|it| it.received.iter().any(|(_, id)| *id == request.id))
                .map(|it| it.subscriber.provider)
                .collect();
        }
        (_, Completion::Replied) => request.success().is_some_and(|it| !it.is_absent),
        _ => request.executions.iter().any(|it| it.is_complete),
    };
    is_done.then_some(None).into_iter().collect()
}

/// What the request's error says about whether the method ran.
fn claim(request: &Request) -> Option<Option<bool>> {
    Some(request.returned.as_ref()?.1.error.as_ref()?.executed)
}
