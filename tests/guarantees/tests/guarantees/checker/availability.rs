//! Rules that say which requests must be served. The faults that overlap a request decide which
//! rules apply to it.

use std::collections::BTreeSet;
use std::time::Duration;

use super::timeline::{
    faults, healthy_providers, is_only_under, latency_objective, possible_members, served_at,
};
use super::{Verdict, Violation, forbid, tolerate};
use crate::history::FaultKind::{
    BadHandlers, Crash, Intermediary, Maintenance, Neighbour, Partition, Shutdown,
    TopologyConflict, Withdrawal,
};
use crate::history::{
    Completion, DETECTION_TIME, Fault, FaultKind, History, ProviderId, REATTACH_TIME, Request,
    Targets, Time,
};

/// The share of requests that may fail after a fault was detected, because they probe it.
const PROBE_SHARE: f64 = 0.02;
/// The share of requests that a neighbour may cost.
const NEIGHBOUR_SHARE: f64 = 0.03;
/// How long the keys of a crashed provider wait, after its successor has shown that it is gone.
const LEASE_EXPIRY: Duration = Duration::from_secs(7);
const PLANNED: &[FaultKind] = &[Shutdown, Withdrawal, Maintenance, TopologyConflict];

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
    let can_fail_over = contract.is_idempotent || contract.is_multicast();
    forbid(history, "failed although enough providers were left", |request| {
        let lost = BTreeSet::from_iter(faults(history, request).flat_map(|it| &it.providers));
        let expiry = if contract.targets == Targets::Owner { LEASE_EXPIRY } else { Duration::ZERO };
        let is_replaced = faults(history, request)
            .all(|it| it.replaced.is_some_and(|at| at + expiry <= request.started));
        contract.completion == Completion::Replied
            && lost.len() <= contract.survivable_losses
            && (can_fail_over || is_replaced)
            && faults(history, request).any(|it| !PLANNED.contains(&it.kind))
            && is_only_under(history, request, &[Crash, Partition, Maintenance, TopologyConflict])
            && has_failed(history, request)
    })
}

/// Once there was time to detect bad or lost nodes, 98 % of the requests are served.
pub(super) fn avoidance(history: &History) -> Verdict {
    let mut kinds = [PLANNED, &[Crash, Partition, Intermediary]].concat();
    if !history.setting.has_short_lived_callers || history.contract.is_multicast() {
        kinds.push(BadHandlers);
    }
    let informed = history.requests.iter().filter(|request| {
        is_only_under(history, request, &kinds)
            && faults(history, request).all(|fault| request.started >= fault.detected)
            && history.repaired.is_none_or(|repaired| request.started < repaired)
    });
    let problem = "failed although there was time to detect the fault";
    match tolerate(PROBE_SHARE, informed, problem, |request| has_failed(history, request)) {
        // Even a small sample may contain a probe.
        Err(violation) if violation.witnesses.len() == 1 => Ok(()),
        verdict => verdict,
    }
}

/// A shutdown, a drain or another planned change fails no request, and interrupts no handler.
pub(super) fn graceful_change(history: &History) -> Verdict {
    forbid(history, "failed in a graceful change", |request| {
        let has_no_callee =
            history.contract.has_nested_calls && healthy_providers(history, request).is_empty();
        let is_interrupted = !has_no_callee && request.executions.iter().any(|it| !it.is_complete);
        is_only_under(history, request, PLANNED)
            && request.can_succeed()
            && ((is_interrupted && !history.contract.cancels_losers)
                || has_failed(history, request))
    })
}

/// A call in flight survives an outage within the acceptable pause, if its timeout allows that.
pub(super) fn pause_is_survived(history: &History) -> Verdict {
    forbid(history, "failed in an outage within the acceptable pause", |request| {
        let deadline = request.started + history.contract.timeout;
        let is_survivable = |fault: &Fault| {
            request.started < fault.at
                && fault.ended.is_some_and(|ended| {
                    ended < fault.at + history.setting.acceptable_pause
                        && ended + DETECTION_TIME < deadline
                })
        };
        request.can_succeed()
            && request.success().is_none()
            && is_only_under(history, request, &[Partition])
            && faults(history, request).all(is_survivable)
    })
}

/// Unless something else is wrong, `shutdown` succeeds, and no handler outlives it.
pub(super) fn clean_shutdown(history: &History) -> Verdict {
    if history.faults.iter().any(|it| !PLANNED.contains(&it.kind)) {
        return Ok(());
    }
    for exit in history.exits.iter().filter(|it| it.is_graceful) {
        if let Some(error) = &exit.error {
            let summary = format!("the shutdown of p{} failed: {error}", exit.provider);
            return Err(Violation { summary, witnesses: Vec::new() });
        }
        forbid(history, "had a handler that outlived the shutdown of its node", |request| {
            let mut handlers = request.executions.iter().filter(|it| it.provider == exit.provider);
            handlers.any(|it| it.started < exit.ended && it.ended.unwrap_or(Time::MAX) > exit.ended)
        })?;
    }
    Ok(())
}

/// Concurrent calls of `shutdown` on one node all fail, or all succeed.
pub(super) fn shutdowns_agree(history: &History) -> Verdict {
    for failed in &history.exits {
        let Some(error) = &failed.error else { continue };
        let mut others = history.exits.iter().filter(|it| it.provider == failed.provider);
        if others.any(|it| {
            it.is_graceful
                && it.error.is_none()
                && it.began < failed.ended
                && failed.began < it.ended
        }) {
            let provider = failed.provider;
            let summary = format!("a shutdown of p{provider} hid the failure of another: {error}");
            return Err(Violation { summary, witnesses: Vec::new() });
        }
    }
    Ok(())
}

/// A user keeps the success rate that it has in the same run without the neighbour.
pub(super) fn isolation(history: &History) -> Verdict {
    // Other faults cost a different number of requests in each run, so their time is left out.
    let beside = history.requests.iter().filter(|it| is_only_under(history, it, &[Neighbour]));
    compare_with_control(history, beside, NEIGHBOUR_SHARE)
}

/// After the repair, all nodes agree on the members again.
pub(super) fn convergence(history: &History) -> Verdict {
    let Some(listed) = &history.diverged else { return Ok(()) };
    let summary = format!("the membership has not converged, and the caller lists {listed}");
    Err(Violation { summary, witnesses: Vec::new() })
}

/// After the trouble has ended, requests are as fast as in the same run without it, and each
/// provider that was in trouble gets requests again.
pub(super) fn recovery(history: &History) -> Verdict {
    let Some(recovered) = history.recovered else { return Ok(()) };
    if let Some(provider) = shunned_provider(history) {
        let summary = format!("p{provider} got no request after its repair");
        return Err(Violation { summary, witnesses: Vec::new() });
    }
    // The rule for availability covers the requests that failed.
    let afterwards = (history.requests.iter())
        .filter(|request| request.started >= recovered && !has_failed(history, request))
        .filter(|request| !history.contract.needs_all_members || request.success().is_some());
    compare_with_control(history, afterwards, 0.0)
}

/// A provider that was in trouble, and to which load balancing has not returned.
pub(crate) fn shunned_provider(history: &History) -> Option<ProviderId> {
    let repaired = history.repaired.filter(|_| history.contract.targets == Targets::Any)?;
    history.requests.last().filter(|it| it.started >= repaired)?;
    let remaining = history.members.iter().filter(|it| it.left.is_none()).map(|it| it.provider);
    remaining.filter(|id| !history.avoids(*id)).find(|id| {
        history.faults.iter().any(|fault| fault.providers.contains(id))
            && !history.executions().any(|it| it.provider == *id && it.started >= repaired)
    })
}

/// Fails if the share of slow requests exceeds that of the control by more than `tolerance`.
fn compare_with_control<'a>(
    history: &History,
    requests: impl Iterator<Item = &'a Request>,
    tolerance: f64,
) -> Verdict {
    let objective = latency_objective(history);
    let is_slow = |history: &History, request: &Request| {
        served_at(history, request).is_none_or(|at| at > request.started + objective)
    };
    let usual = history.control.as_deref().map_or(0.0, |control| {
        let all = Vec::from_iter(control.requests.iter().filter(|it| it.can_succeed()));
        all.iter().filter(|request| is_slow(control, request)).count() as f64 / all.len() as f64
    });
    let problem =
        format!("failed or took over {objective:?}, against {:.0} % in the control", 100.0 * usual);
    let requests = requests.filter(|request| request.can_succeed());
    tolerate(usual + tolerance, requests, &problem, |request| is_slow(history, request))
}

/// Whether the request was not served, although the healthy providers could have served it.
fn has_failed(history: &History, request: &Request) -> bool {
    let targets = history.contract.targets;
    let healthy = healthy_providers(history, request);
    let is_tied_to_fault = faults(history, request).any(|fault| {
        let has_run_there =
            request.executions.iter().any(|it| fault.providers.contains(&it.provider));
        match targets {
            // A key moves only if its owner is lost.
            Targets::Owner => fault.kind == BadHandlers && has_run_there,
            // The handler is the publisher.
            Targets::Subscribers => !PLANNED.contains(&fault.kind) && has_run_there,
            Targets::Majority => fault.kind == TopologyConflict,
            _ => false,
        }
    });
    let required = if targets == Targets::Majority {
        possible_members(history, request).len().max(history.setting.replicas) / 2 + 1
    } else if history.contract.needs_all_members {
        possible_members(history, request).len().max(history.setting.replicas)
    } else {
        history.contract.min_providers
    };
    // The leaves of a lost hub may be missing, until they must have attached again.
    let may_lack_leaves = history.setting.waits_for_leaves
        && history.faults.iter().any(|it| it.kind == Intermediary && it.at <= request.started)
        && history.repaired.is_none_or(|repaired| request.started < repaired + REATTACH_TIME);
    let is_possible = healthy.len() >= required
        && !(history.contract.needs_all_members && may_lack_leaves)
        && request.holder.is_none_or(|holder| healthy.contains(&holder))
        && request.can_succeed();
    // The result of a call to all providers arrives just after the timeout if a provider hangs.
    let limit = request.started + history.contract.timeout + latency_objective(history);
    let is_late = |at| at > limit && !history.setting.is_real_time;
    is_possible && !is_tied_to_fault && served_at(history, request).is_none_or(is_late)
}
