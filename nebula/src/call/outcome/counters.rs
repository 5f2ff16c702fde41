//! Counters for a node's calls, reported through the `metrics` facade; no-ops without the feature.
//! The metric names are listed in `docs/reference/metrics.md`.

use crate::call::error::attempt::Outcome;

/// Retries made by this node after a failed attempt.
pub(crate) const RETRIES: &str = "nebula_retries_total";
/// Hedged attempts made by this node alongside a slow attempt.
pub(crate) const HEDGES: &str = "nebula_hedges_total";

/// Adds one to a counter of this node.
#[inline]
pub(crate) fn increment(counter: &'static str, node: &str) {
    #[cfg(feature = "metrics")]
    metrics::counter!(counter, "node" => node.to_owned()).increment(1);
    let _ = (counter, node);
}

/// Counts an attempt by this node that finished without a reply from the method.
#[inline]
pub(crate) fn count_failed_attempt(node: &str, outcome: &Outcome) {
    #[cfg(feature = "metrics")]
    {
        let node = node.to_owned();
        let outcome = outcome_label(outcome);
        let failed = metrics::counter!(
            "nebula_attempts_failed_total", "node" => node, "outcome" => outcome
        );
        failed.increment(1);
    }
    let _ = (node, outcome);
}

#[cfg(feature = "metrics")]
fn outcome_label(outcome: &Outcome) -> &'static str {
    match outcome {
        Outcome::Unreachable(_) => "unreachable",
        Outcome::Overloaded | Outcome::TooManyStreams => "overloaded",
        Outcome::Draining => "draining",
        Outcome::HandlerDeclined(_) => "declined",
        Outcome::NotServed => "not_served",
        Outcome::Incompatible | Outcome::UnreadableReply(_) => "incompatible",
        Outcome::Denied(_) => "denied",
        Outcome::RequestTooLarge | Outcome::ReplyTooLarge => "too_large",
        Outcome::Panicked => "panicked",
        Outcome::Reset(_) | Outcome::LostBeyond(_) => "reset",
        Outcome::TimedOut => "timed_out",
        Outcome::Overran => "overran",
        Outcome::Cancelled | Outcome::Declined | Outcome::OverBudget => "cancelled",
        Outcome::Stopped => "stopped",
        Outcome::Idle => "idle",
        Outcome::Malformed(_)
        | Outcome::Unwritable(_)
        | Outcome::InputFailed(_)
        | Outcome::Unreadable(_)
        | Outcome::Untaken(_)
        | Outcome::ReplyUnwritable(_) => "protocol",
    }
}
