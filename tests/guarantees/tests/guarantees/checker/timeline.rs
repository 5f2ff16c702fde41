//! The state of the cluster during a request: its faults, its members and its healthy providers.

use std::collections::BTreeSet;
use std::time::Duration;

use crate::history::{
    Completion, DETECTION_TIME, Fault, FaultKind, History, Member, PROPAGATION_TIME, Process,
    ProviderId, Request, TIMEOUT, Targets, Time,
};

/// What the path and the queues may add to the latency of the contract.
const LATENCY_MARGIN: Duration = Duration::from_millis(400);
/// How long a cache that has returned may wait for its lease.
const LOAD_LIMIT: Duration = Duration::from_secs(4);

/// A request that takes longer is slow.
pub(super) fn latency_objective(history: &History) -> Duration {
    history.contract.latency + history.setting.discovery_delay + LATENCY_MARGIN
}

/// When the request has returned, or its background work should be done.
pub(super) fn end(history: &History, request: &Request) -> Time {
    match &request.returned {
        Some((at, _)) if history.contract.completion == Completion::Replied => *at,
        _ if history.setting.is_real_time => request.started + history.contract.timeout,
        _ => request.started + latency_objective(history),
    }
}

/// The faults that overlap the request or its work.
pub(super) fn faults<'a>(
    history: &'a History,
    request: &Request,
) -> impl Iterator<Item = &'a Fault> + use<'a> {
    let started = request.started;
    let ended = end(history, request);
    let is_over = move |at: Option<Time>| at.is_some_and(|at| at <= started);
    (history.faults.iter())
        .filter(move |it| it.armed <= ended && !is_over(history.recovered) && !is_over(it.overcome))
}

/// When the nodes must have overcome the fault, at the latest.
pub(super) fn overcome(history: &History, fault: &Fault) -> Time {
    let aftermath = fault.ended.map(|at| at + DETECTION_TIME);
    fault.overcome.or(aftermath).or(history.recovered).unwrap_or(Time::MAX)
}

/// Whether the request overlaps a fault of these kinds, and none of another kind.
pub(super) fn is_only_under(history: &History, request: &Request, kinds: &[FaultKind]) -> bool {
    let mut faults = faults(history, request).peekable();
    faults.peek().is_some() && faults.all(|fault| kinds.contains(&fault.kind))
}

/// The providers that every caller must count throughout the request.
pub(super) fn members(history: &History, request: &Request) -> BTreeSet<ProviderId> {
    let counts = |member: &&Member| {
        (member.joined.is_zero() || member.joined + PROPAGATION_TIME <= request.started)
            && member.left.is_none_or(|left| left > end(history, request))
    };
    history.members.iter().filter(counts).map(|member| member.provider).collect()
}

/// The members, and the providers that a caller may count because they are joining or leaving.
pub(super) fn possible_members(history: &History, request: &Request) -> BTreeSet<ProviderId> {
    let may_count = |member: &&Member| {
        member.joined <= end(history, request)
            && member.left.is_none_or(|left| left + TIMEOUT > request.started)
    };
    history.members.iter().filter(may_count).map(|member| member.provider).collect()
}

/// The members that no fault affects during the request.
pub(super) fn healthy_providers(history: &History, request: &Request) -> BTreeSet<ProviderId> {
    let mut healthy = members(history, request);
    healthy.retain(|id| !faults(history, request).any(|fault| fault.providers.contains(id)));

    let is_minority = 2 * healthy.len() < members(history, request).len();
    let is_split = faults(history, request).any(|it| it.kind == FaultKind::Partition);
    if history.contract.needs_lease && is_split && is_minority {
        healthy.clear();
    }

    // A cache does not serve before it has loaded: as a replacement, or after an even partition.
    if faults(history, request).any(|it| it.kind == FaultKind::Crash || it.kind.disconnects()) {
        let is_loading =
            |at: Time| request.started < at + LATENCY_MARGIN && at < request.started + LOAD_LIMIT;
        healthy.retain(|id| {
            let loads = || history.loads.iter().filter(|(_, it)| it == id).map(|(at, _)| *at);
            let is_new = loads().next().is_some_and(|first| first > request.started);
            !is_new && !loads().any(is_loading)
        });
    }
    healthy
}

pub(super) fn has_exited(history: &History, process: Process) -> bool {
    suffers(history, process, FaultKind::Crash) || suffers(history, process, FaultKind::Shutdown)
}

pub(super) fn suffers(history: &History, process: Process, kind: FaultKind) -> bool {
    let mut faults = history.faults.iter().filter(|it| it.kind == kind && it.at > process.started);
    faults
        .any(|it| process.provider.map_or(it.providers.is_empty(), |id| it.providers.contains(&id)))
}

/// When the user had what it made the request for.
pub(super) fn served_at(history: &History, request: &Request) -> Option<Time> {
    let outcome = request.success().filter(|outcome| !outcome.is_absent)?;
    if request.steps.len() < request.casts {
        return None;
    }
    let returned = request.returned.as_ref()?.0;
    let healthy = healthy_providers(history, request);
    match (history.contract.targets, history.contract.completion) {
        (Targets::All, _) => {
            let has_replied = |id: &_| outcome.receipts.iter().any(|it| it.provider == *id);
            healthy.iter().all(has_replied).then_some(returned)
        }
        (Targets::Subscribers, _) => (history.subscriptions.iter())
            .filter(|it| it.started < request.started && !has_exited(history, it.subscriber))
            .filter(|it| it.subscriber.provider.is_none_or(|id| healthy.contains(&id)))
            .try_fold(returned, |latest, subscription| {
                let (at, _) = subscription.received.iter().find(|(_, id)| *id == request.id)?;
                Some(latest.max(*at))
            }),
        (_, Completion::Replied | Completion::Acknowledged) => Some(returned),
        (_, Completion::Queued | Completion::Stored) => {
            request.executions.iter().find(|it| it.is_complete)?.ended
        }
    }
}
