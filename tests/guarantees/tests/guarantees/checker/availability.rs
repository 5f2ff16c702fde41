//! Rules that say which requests must be served. The faults that overlap a request decide which
//! rules apply to it.

use std::time::Duration;

use super::events::has_exited;
use super::{Verdict, forbid, tolerate};
use crate::history::FaultKind::{BadHandlers, Crash, Neighbour, Partition, Shutdown};
use crate::history::{
    Completion, Fault, FaultKind, History, PROVIDERS, ProviderId, Request, TIMEOUT, Targets, Time,
};

/// The time that a caller has to find out that a provider is bad.
const DETECTION_TIME: Duration = Duration::from_secs(10);
/// The share of requests that may fail afterwards, because they probe the bad provider.
const PROBE_SHARE: f64 = 0.02;
/// A request that a neighbour delays beyond this time counts as failed. The work takes 100 ms.
const LATENCY_OBJECTIVE: Duration = Duration::from_millis(500);
/// The share of requests that a neighbour may cost.
const NEIGHBOUR_SHARE: f64 = 0.03;

/// Every request is served before the first fault, and after the recovery.
pub(super) fn availability(history: &History) -> Verdict {
    forbid(history, "failed in a healthy cluster", |request| {
        faults(history, request).next().is_none() && has_failed(history, request)
    })
}

/// The loss of providers fails no idempotent call and no multicast, while enough others remain.
/// Once a provider has been replaced, its crash fails no other call either.
pub(super) fn failover(history: &History) -> Verdict {
    let contract = history.contract;
    let can_fail_over = contract.completion == Completion::Replied
        && (contract.is_idempotent || contract.is_multicast());
    forbid(history, "failed although enough providers were left", |request| {
        let is_replaced = contract.completion == Completion::Replied
            && history.replaced.is_some_and(|at| at <= request.started);
        (can_fail_over || is_replaced)
            && is_only_under(history, request, &[Crash, Partition])
            && has_failed(history, request)
    })
}

/// From 10 s after providers have become bad or were lost, 98 % of the requests are served.
pub(super) fn avoidance(history: &History) -> Verdict {
    let kinds: &[_] = if history.has_short_lived_callers && !history.contract.is_multicast() {
        &[Crash, Partition, Shutdown]
    } else {
        &[Crash, Partition, Shutdown, BadHandlers]
    };
    let informed = history.requests.iter().filter(|request| {
        is_only_under(history, request, kinds)
            && faults(history, request).all(|fault| request.started >= fault.at + DETECTION_TIME)
            && history.repaired.is_none_or(|repaired| request.started < repaired)
    });
    let problem = "failed although the fault was 10 s old";
    tolerate(PROBE_SHARE, informed, problem, |request| has_failed(history, request))
}

/// A graceful shutdown fails no request, and interrupts no handler.
pub(super) fn graceful_shutdown(history: &History) -> Verdict {
    forbid(history, "failed in a graceful shutdown", |request| {
        let is_interrupted = request.executions.iter().any(|it| !it.is_complete);
        is_only_under(history, request, &[Shutdown])
            && !request.is_neglected
            && (is_interrupted || has_failed(history, request))
    })
}

/// A user keeps the success rate that it has in the same run without the neighbour.
pub(super) fn isolation(history: &History) -> Verdict {
    let flawless = History::default();
    let control = history.control.as_deref().unwrap_or(&flawless);
    let is_slow = |history: &History, request: &Request| {
        served_at(history, request).is_none_or(|at| at > request.started + LATENCY_OBJECTIVE)
    };
    let slow_alone = control.requests.iter().filter(|request| is_slow(control, request)).count();
    let usual = slow_alone as f64 / control.requests.len().max(1) as f64;
    // Other faults cost a different number of requests in each run, so their time is left out.
    let beside = (history.requests.iter())
        .filter(|request| !request.is_neglected && is_only_under(history, request, &[Neighbour]));
    let problem = format!("failed or took over 500 ms, against {:.0} % alone", 100.0 * usual);
    tolerate(usual + NEIGHBOUR_SHARE, beside, &problem, |request| is_slow(history, request))
}

/// The faults that overlap the request or its work.
fn faults<'a>(history: &'a History, request: &Request) -> impl Iterator<Item = &'a Fault> {
    let ended = match &request.returned {
        Some((at, _)) if history.contract.completion == Completion::Replied => *at,
        _ => request.started + LATENCY_OBJECTIVE,
    };
    let has_recovered = history.recovered.is_some_and(|at| at <= request.started);
    let has_reconnected = history.reconnected.is_some_and(|at| at <= request.started);
    history
        .faults
        .iter()
        .filter(move |fault| fault.at <= ended && !has_recovered)
        .filter(move |fault| !(has_reconnected && fault.kind == Partition))
}

/// Whether the request overlaps a fault of these kinds, and none of another kind.
fn is_only_under(history: &History, request: &Request, kinds: &[FaultKind]) -> bool {
    let mut faults = faults(history, request).peekable();
    faults.peek().is_some() && faults.all(|fault| kinds.contains(&fault.kind))
}

fn healthy_providers(history: &History, request: &Request) -> Vec<ProviderId> {
    let is_healthy = |id: &_| !faults(history, request).any(|fault| fault.providers.contains(id));
    (0..PROVIDERS).filter(is_healthy).collect()
}

/// Whether the request was not served, although the healthy providers could have served it.
fn has_failed(history: &History, request: &Request) -> bool {
    let healthy = healthy_providers(history, request).len();
    let is_tied_to_fault = faults(history, request).any(|fault| {
        let is_tied = match history.contract.targets {
            // A key moves only if its owner is lost.
            Targets::Owner => fault.kind == BadHandlers,
            // The handler is the publisher.
            Targets::Subscribers => fault.kind != Shutdown,
            _ => false,
        };
        is_tied && request.executions.iter().any(|it| fault.providers.contains(&it.provider))
    });
    let required = if history.contract.targets == Targets::Majority {
        PROVIDERS / 2 + 1
    } else {
        history.contract.min_providers
    };
    // The result of a call to all providers arrives just after the timeout if a provider hangs.
    let limit = request.started + TIMEOUT + LATENCY_OBJECTIVE;
    let is_served = served_at(history, request).is_some_and(|at| at <= limit);
    healthy >= required && !is_tied_to_fault && !request.is_neglected && !is_served
}

/// When the user had what it made the request for.
fn served_at(history: &History, request: &Request) -> Option<Time> {
    let (returned, outcome) = request.returned.as_ref().filter(|(_, it)| it.error.is_none())?;
    let healthy = healthy_providers(history, request);
    match (history.contract.targets, history.contract.completion) {
        (Targets::All, _) => {
            let has_replied = |id: &_| outcome.receipts.iter().any(|it| it.provider == *id);
            healthy.iter().all(has_replied).then_some(*returned)
        }
        (Targets::Subscribers, _) => (history.subscriptions.iter())
            .filter(|it| it.started < request.started && !has_exited(history, it.subscriber))
            .filter(|it| it.subscriber.provider.is_none_or(|id| healthy.contains(&id)))
            .try_fold(*returned, |latest, subscription| {
                let (at, _) = subscription.received.iter().find(|(_, id)| *id == request.id)?;
                Some(latest.max(*at))
            }),
        (_, Completion::Replied | Completion::Acknowledged) => Some(*returned),
        (_, Completion::Queued | Completion::Stored) => {
            request.executions.iter().find(|it| it.is_complete)?.ended
        }
    }
}
