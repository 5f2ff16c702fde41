//! Rules for calls to many providers: totals come from the providers that should exist.

use std::collections::BTreeSet;

use super::timeline::{healthy_providers, members};
use super::{Verdict, forbid};
use crate::history::{History, Outcome, ProviderId, Targets};

/// A majority has more than half of all members, so that it intersects every other majority.
pub(super) fn majorities_intersect(history: &History) -> Verdict {
    forbid(history, "took a minority for a majority", |request| {
        let total = members(history, request).len().max(history.setting.replicas);
        let is_minority = |it| 2 * repliers(it).len() <= total;
        history.contract.targets == Targets::Majority && request.success().is_some_and(is_minority)
    })
}

/// The result of a call to all providers accounts for each member once.
pub(super) fn all_means_all(history: &History) -> Verdict {
    forbid(history, "omitted or repeated a provider in their result", |request| {
        let is_wrong = |it| members(history, request).iter().any(|id| entries(it, *id) != 1);
        history.contract.targets == Targets::All
            && !history.setting.omits_offline_providers
            && request.success().is_some_and(is_wrong)
    })
}

/// A result that calls itself complete has an accepted reply of each member, and as many replies
/// as there are declared replicas.
pub(super) fn complete_means_all(history: &History) -> Verdict {
    forbid(history, "were complete without the success of each provider", |request| {
        let Some(outcome) = request.success().filter(|it| it.is_complete) else { return false };
        let expected = if history.setting.omits_offline_providers {
            healthy_providers(history, request)
        } else {
            members(history, request)
        };
        let repliers = repliers(outcome);
        outcome.has_rejected_reply
            || !expected.is_subset(&repliers)
            || repliers.len() < history.setting.replicas
    })
}

pub(super) fn repliers(outcome: &Outcome) -> BTreeSet<ProviderId> {
    outcome.receipts.iter().map(|receipt| receipt.provider).collect()
}

pub(super) fn entries(outcome: &Outcome, provider: ProviderId) -> usize {
    let failed = outcome.failures.iter().map(|(id, _)| *id);
    outcome.receipts.iter().map(|it| it.provider).chain(failed).filter(|id| *id == provider).count()
}
