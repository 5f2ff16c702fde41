//! Rules for the suite itself: a run proves nothing if its faults met no request.

use super::{Verdict, Violation};
use crate::history::{Fault, FaultKind, History, Request, Targets, Time};

/// At least one fault of the run hits a request in flight. A script times its faults itself.
pub(super) fn fault_hits(history: &History) -> Verdict {
    let is_exempt = history.faults.is_empty() || !history.scripted.is_empty();
    if is_exempt || history.faults.iter().any(|fault| hits(history, fault)) {
        return Ok(());
    }
    Err(Violation { summary: "no fault hit a request in flight".into(), witnesses: Vec::new() })
}

fn hits(history: &History, fault: &Fault) -> bool {
    let is_during = |at: Time| at >= fault.at && history.repaired.is_none_or(|end| at < end);
    let is_used = |id: &_| match history.contract.targets {
        // A provider may own none of the keys.
        Targets::Owner => {
            history.executions().any(|it| it.provider == *id && it.started < fault.at)
        }
        _ => history.contract.has_handlers && !history.avoids(*id),
    };
    let victims = Vec::from_iter(fault.providers.iter().copied().filter(is_used));
    match fault.kind {
        FaultKind::BadHandlers if !victims.is_empty() => {
            history.executions().any(|it| victims.contains(&it.provider) && is_during(it.started))
        }
        FaultKind::BadHandlers
        | FaultKind::Neighbour
        | FaultKind::PacketLoss
        | FaultKind::TopologyConflict => history.requests.iter().any(|it| is_during(it.started)),
        _ if !victims.is_empty() => history.is_busy(&victims, Time::ZERO..=fault.at),
        _ => (history.requests.iter())
            .any(|it| it.started <= fault.at && last_activity(history, it) >= fault.at),
    }
}

/// When the request has returned, its handlers have ended, and its event has arrived.
fn last_activity(history: &History, request: &Request) -> Time {
    let is_published = history.publications.iter().any(|it| it.request == request.id);
    let handlers = request.executions.iter().filter_map(|it| it.ended);
    let deliveries = history.subscriptions.iter().flat_map(|it| &it.received);
    let deliveries = deliveries.filter(|(_, id)| *id == request.id).map(|(at, _)| *at);
    if is_published && deliveries.clone().next().is_none() {
        return Time::MAX;
    }
    let returned = request.returned.iter().map(|(at, _)| *at);
    handlers.chain(deliveries).chain(returned).max().unwrap_or(request.started)
}
