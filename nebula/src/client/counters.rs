//! The counters of a node's calls, for the facade of the crate `metrics`; no-ops without the
//! feature. The guide has the table of names: `docs/guide/observability.md`.

use crate::client::error::attempt::Outcome;

/// Further attempts of calls made on this node, after one has failed.
pub(crate) const RETRIES: &str = "nebula_retries_total";
/// Hedged attempts of calls made on this node, beside a slow one.
pub(crate) const HEDGES: &str = "nebula_hedges_total";

/// Adds one to a counter of this node.
#[inline]
pub(crate) fn count(counter: &'static str, node: &str) {
    #[cfg(feature = "metrics")]
    metrics::counter!(counter, "node" => node.to_owned()).increment(1);
    let _ = (counter, node);
}

/// Counts an attempt made on this node that ended without a reply of its method.
#[inline]
pub(crate) fn failed(node: &str, outcome: &Outcome) {
    #[cfg(feature = "metrics")]
    {
        let (node, outcome) = (node.to_owned(), word(outcome));
        let failed = metrics::counter!(
            "nebula_attempts_failed_total", "node" => node, "outcome" => outcome
        );
        failed.increment(1);
    }
    let _ = (node, outcome);
}

#[cfg(feature = "metrics")]
fn word(outcome: &Outcome) -> &'static str {
    match outcome {
        Outcome::Unreachable(_) => "unreachable",
        Outcome::Overloaded | Outcome::TooManyStreams => "overloaded",
        Outcome::Draining => "draining",
        Outcome::NotServed => "not_served",
        Outcome::Incompatible | Outcome::UnreadableReply(_) => "incompatible",
        Outcome::Denied(_) => "denied",
        Outcome::RequestTooLarge | Outcome::ReplyTooLarge => "too_large",
        Outcome::Panicked => "panicked",
        Outcome::Reset(_) | Outcome::LostBeyond(_) => "reset",
        Outcome::TimedOut => "timed_out",
        Outcome::Overran => "overran",
        Outcome::Stopped => "stopped",
        Outcome::Idle => "idle",
        Outcome::Cancelled => "cancelled",
        Outcome::Malformed(_)
        | Outcome::Unwritable(_)
        | Outcome::InputFailed(_)
        | Outcome::Unreadable(_)
        | Outcome::Untaken(_)
        | Outcome::ReplyUnwritable(_) => "protocol",
    }
}
