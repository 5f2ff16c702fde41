//! Counts the requests that were refused before they ran, by reason.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use crate::sorted::SortedMap;
use crate::wire::ReplyStatus;

/// All values that [`reason`] returns.
const REASONS: [&str; 8] = [
    "overloaded",
    "draining",
    "not_served",
    "incompatible",
    "denied",
    "too_large",
    "expired",
    "malformed",
];

/// A counter for each reason.
#[derive(Debug)]
pub(crate) struct RejectionCounters(SortedMap<&'static str, AtomicU64>);

impl RejectionCounters {
    /// Counts a reply with this status, if it means that the request has not run.
    pub(crate) fn note(&self, status: ReplyStatus) {
        if let Some(count) = reason(status).and_then(|reason| self.0.get(reason)) {
            count.fetch_add(1, Relaxed);
        }
    }

    pub(crate) fn read(&self) -> BTreeMap<&'static str, u64> {
        self.0.iter().map(|(reason, count)| (*reason, count.load(Relaxed))).collect()
    }
}

impl Default for RejectionCounters {
    fn default() -> Self {
        Self(REASONS.into_iter().map(|reason| (reason, AtomicU64::new(0))).collect())
    }
}

/// The metric label of the reason why a call has not run.
fn reason(status: ReplyStatus) -> Option<&'static str> {
    Some(match status {
        ReplyStatus::Overloaded { .. } => "overloaded",
        ReplyStatus::Draining | ReplyStatus::Replaced | ReplyStatus::HeldForDead => "draining",
        ReplyStatus::UnknownMethod => "not_served",
        ReplyStatus::Incompatible { .. } => "incompatible",
        ReplyStatus::Denied => "denied",
        ReplyStatus::RequestTooLarge { .. } => "too_large",
        ReplyStatus::Expired => "expired",
        ReplyStatus::Malformed => "malformed",
        ReplyStatus::Done
        | ReplyStatus::ReplyTooLarge { .. }
        | ReplyStatus::Panicked
        | ReplyStatus::Aborted
        | ReplyStatus::ReplyUnwritable
        | ReplyStatus::Overran
        | ReplyStatus::InputUnreadable
        | ReplyStatus::Idle => return None,
    })
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn rejection_counters_count_refused_requests_by_reason() {
        let counters = RejectionCounters::default();
        let statuses = [
            ReplyStatus::Overloaded { retry_after: Duration::ZERO },
            ReplyStatus::Draining,
            ReplyStatus::Replaced,
            ReplyStatus::HeldForDead,
            ReplyStatus::UnknownMethod,
            ReplyStatus::Incompatible { theirs: [0; 8] },
            ReplyStatus::Denied,
            ReplyStatus::RequestTooLarge { limit: 1 },
            ReplyStatus::Expired,
            ReplyStatus::Malformed,
            ReplyStatus::Done,
            ReplyStatus::Panicked,
            ReplyStatus::Overran,
        ];
        statuses.into_iter().for_each(|status| counters.note(status));
        let counts = REASONS.map(|reason| (reason, if reason == "draining" { 3 } else { 1 }));
        assert_eq!(counters.read(), counts.into());
    }
}
