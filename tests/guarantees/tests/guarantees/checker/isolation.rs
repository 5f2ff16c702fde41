//! The rule that confines the fault of a provider to its own requests.

use super::timeline::{faults, healthy_providers, is_only_under, latency_objective};
use super::{Verdict, forbid};
use crate::history::FaultKind::{BadHandlers, Crash, Partition};
use crate::history::{Completion, History, ProviderId, Request, Route, Targets};

/// A fault of one provider does not delay the requests that are routed to others.
pub(super) fn fault_isolation(history: &History) -> Verdict {
    // Work that waits in a shared queue has no route until a worker is free.
    let contract = history.contract;
    let is_routed = matches!(contract.targets, Targets::Any | Targets::Listed | Targets::Owner)
        && contract.completion != Completion::Stored
        && !contract.is_held_by_sender;

    forbid(history, "were delayed by the fault of another provider", |request| {
        let limit = request.started + request.startup + latency_objective(history);
        is_routed
            && request.can_succeed()
            && request.executions.first().is_none_or(|handler| handler.started > limit)
            && is_only_under(history, request, &[BadHandlers, Crash, Partition])
            && avoids_faults(history, request)
    })
}

/// Whether the request is known to have been routed to healthy providers only.
fn avoids_faults(history: &History, request: &Request) -> bool {
    let healthy = healthy_providers(history, request);
    match request.route {
        Some(Route::Provider(id)) => healthy.contains(&id),
        Some(Route::Key(_)) => home(history, request).is_some_and(|id| healthy.contains(&id)),
        // An attempt on a lost provider leaves no trace, but one on a bad provider does.
        None => {
            is_only_under(history, request, &[BadHandlers])
                && !request.executions.is_empty()
                && request.executions.iter().all(|handler| healthy.contains(&handler.provider))
        }
    }
}

/// The provider that last served the request's key in a healthy cluster.
fn home(history: &History, request: &Request) -> Option<ProviderId> {
    let earlier = history.requests[..request.id].iter().rev();
    let mut undisturbed = earlier
        .filter(|other| other.route == request.route && faults(history, other).next().is_none());
    undisturbed.find_map(|other| Some(other.executions.first()?.provider))
}
