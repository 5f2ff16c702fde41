//! Errors of multicast calls.
//!
//! `Display` is one sentence that names up to three nodes; `{:#}` adds one line per node and one
//! per attempt. `Debug` does not require the values to implement `Debug`, so `unwrap` works for all
//! types.

#![deny(clippy::unwrap_used, clippy::expect_used, clippy::indexing_slicing)]

use std::convert::Infallible;
use std::fmt;

use nebula_util::text::Safe;

use crate::call::error::CallError;
use crate::call::error::attempt::{Executed, Outcome};
use crate::call::error::candidate_report::CandidateReport;
use crate::call::reply::{Entry, NodeRef, Replies};
use crate::cluster::TopologyHash;

/// The maximum number of nodes listed in the one-line message.
pub(crate) const MAX_NAMES_IN_MESSAGE: usize = 3;

/// The reason why a quorum was not reached.
#[derive(Clone)]
#[non_exhaustive]
pub enum QuorumError<T, E = Infallible> {
    /// The quorum was rejected before any call, so nothing ran. The report gives the cause:
    ///
    /// - Fewer nodes are live than the quorum needs. The message names the method, the threshold,
    ///   and the absent members with their states.
    /// - No node can ever match, for example because the selector names a tag that the topology
    ///   does not declare.
    /// - The total of a [`majority`](crate::call::majority) is not known yet, or not defined.
    /// - The quorum is `at_least(0)`.
    NoTarget(CandidateReport),
    /// A [`majority`](crate::call::majority) was requested among nodes whose topologies declare
    /// different voters, or could not be fetched for a comparison.
    /// Rejected before any call, so nothing ran, because majorities computed from different
    /// topologies need not overlap. `Display` names the hashes.
    ///
    /// While a change of the voters is rolled out, quorums fail with this error until all voters
    /// have loaded it.
    TopologyMismatch {
        /// This node's topology, if it has one.
        ours: Option<TopologyHash>,
        /// The targets with a different topology, sorted by name. If this node has no topology,
        /// this lists every target that has one.
        theirs: Vec<(NodeRef, TopologyHash)>,
    },
    /// Too many nodes failed for the rest to form a quorum. Some may have run the method: see their
    /// entries.
    NotReached(Replies<T, E>),
    /// The deadline passed while the outstanding nodes could still have formed a quorum. Some nodes
    /// may have run the method: see their entries.
    Deadline(Replies<T, E>),
}

impl<T, E: fmt::Display> fmt::Display for QuorumError<T, E> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::NoTarget(why) => why.fmt(f),
            Self::TopologyMismatch { ours, theirs } => write_mismatch(*ours, theirs, f),
            Self::NotReached(replies) => {
                match replies.tally {
                    Some(tally) => write!(f, "a quorum of {} was not reached: ", tally.required)?,
                    None => f.write_str("the quorum was not reached: ")?,
                }
                write_outcome(replies, f)
            }
            Self::Deadline(replies) => {
                match replies.tally {
                    Some(tally) => {
                        write!(f, "timed out before reaching a quorum of {}: ", tally.required)?
                    }
                    None => f.write_str("timed out before reaching the quorum: ")?,
                }
                write_outcome(replies, f)
            }
        }
    }
}

impl<T, E: fmt::Debug> fmt::Debug for QuorumError<T, E> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::NoTarget(why) => f.debug_tuple("NoTarget").field(why).finish(),
            Self::TopologyMismatch { ours, theirs } => f
                .debug_struct("TopologyMismatch")
                .field("ours", ours)
                .field("theirs", theirs)
                .finish(),
            Self::NotReached(replies) => {
                f.debug_tuple("NotReached").field(&without_values(replies)).finish()
            }
            Self::Deadline(replies) => {
                f.debug_tuple("Deadline").field(&without_values(replies)).finish()
            }
        }
    }
}

impl<T, E: fmt::Debug + fmt::Display> std::error::Error for QuorumError<T, E> {}

/// The reason why a `first` call had no success.
#[derive(Clone)]
#[non_exhaustive]
pub enum FirstError<T, E = Infallible> {
    /// No node was eligible, so nothing ran.
    NoTarget(CandidateReport),
    /// No node returned a success: all failed, or had not replied by the deadline. Some may have
    /// run the method: see their entries.
    NoSuccess(Replies<T, E>),
}

impl<T, E: fmt::Display> fmt::Display for FirstError<T, E> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::NoTarget(why) => why.fmt(f),
            Self::NoSuccess(replies) => {
                f.write_str("no successful reply: ")?;
                write_outcome(replies, f)
            }
        }
    }
}

impl<T, E: fmt::Debug> fmt::Debug for FirstError<T, E> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::NoTarget(why) => f.debug_tuple("NoTarget").field(why).finish(),
            Self::NoSuccess(replies) => {
                f.debug_tuple("NoSuccess").field(&without_values(replies)).finish()
            }
        }
    }
}

impl<T, E: fmt::Debug + fmt::Display> std::error::Error for FirstError<T, E> {}

/// Writes why a majority was rejected: one sentence naming a node per topology, and with `{:#}` one
/// line per node.
pub(crate) fn write_mismatch(
    ours: Option<TopologyHash>,
    theirs: &[(NodeRef, TopologyHash)],
    f: &mut fmt::Formatter<'_>,
) -> fmt::Result {
    f.write_str("majority rejected before any call was sent: ")?;
    match ours {
        Some(ours) => write!(f, "this node has topology {ours}, but ")?,
        None => f.write_str("the targeted nodes have different topologies: ")?,
    }
    let mut named: Vec<&(NodeRef, TopologyHash)> = Vec::new();
    for other in theirs {
        if named.len() < MAX_NAMES_IN_MESSAGE && named.iter().all(|(_, hash)| *hash != other.1) {
            named.push(other);
        }
    }
    for (index, (node, hash)) in named.iter().enumerate() {
        let comma = if index == 0 { "" } else { ", " };
        write!(f, "{comma}{node} has {hash}")?;
    }
    if let more @ 1.. = theirs.len().saturating_sub(named.len()) {
        let nodes = if more == 1 { "node" } else { "nodes" };
        write!(f, " ({more} more {nodes})")?;
    }
    f.write_str("; give all nodes the same topology, at startup or with `Node::reload_topology`")?;
    if f.alternate() {
        for (node, hash) in theirs {
            write!(f, "\n  {node}: {hash}")?;
        }
    }
    Ok(())
}

/// Shows replies without their values.
pub(crate) fn without_values<T, E: fmt::Debug>(replies: &Replies<T, E>) -> impl fmt::Debug {
    let results =
        || replies.iter().map(|entry| (&*entry.node.name, entry.result.as_ref().map(|_| ())));
    fmt::from_fn(move |f| f.debug_map().entries(results()).finish())
}

/// Writes `1 of 3 nodes succeeded; db@h2 (overloaded), db@h3 (timed out)`. With `{:#}`, adds one
/// line per node and attempt.
pub(crate) fn write_outcome<T, E: fmt::Display>(
    replies: &Replies<T, E>,
    f: &mut fmt::Formatter<'_>,
) -> fmt::Result {
    let answered = || replies.ok().count();
    let succeeded = replies.tally.map_or_else(answered, |tally| tally.successes);
    write!(f, "{succeeded} of {} nodes succeeded", replies.len())?;
    let failed = replies.failures().count();
    for (index, (node, error)) in replies.failures().take(MAX_NAMES_IN_MESSAGE).enumerate() {
        let separator = if index == 0 { "; " } else { ", " };
        write!(f, "{separator}{node} ({})", brief(error))?;
    }
    if let more @ 1.. = failed.saturating_sub(MAX_NAMES_IN_MESSAGE) {
        write!(f, " and {more} more")?;
    }
    if let rejected @ 1.. = answered().saturating_sub(succeeded) {
        write!(f, "; {rejected} replied, but did not count as a success")?;
    }
    if let Some(absences) = &replies.coverage.absences {
        write!(f, "; {absences}")?;
    }
    if f.alternate() { write_lines(replies, f) } else { Ok(()) }
}

fn write_lines<T, E: fmt::Display>(
    replies: &Replies<T, E>,
    f: &mut fmt::Formatter<'_>,
) -> fmt::Result {
    for Entry { node, result, elapsed, .. } in replies {
        match result {
            Ok(_) => write!(f, "\n  {node} after {elapsed:.1?}: replied")?,
            Err(error) => {
                write!(f, "\n  {node} after {elapsed:.1?}: {}", brief(error))?;
                for attempt in error.attempts() {
                    write!(f, "\n    {attempt}")?;
                }
            }
        }
    }
    Ok(())
}

/// Formats an error briefly, for use in a list.
pub(crate) fn brief<E: fmt::Display>(error: &CallError<E>) -> impl fmt::Display {
    fmt::from_fn(move |f| {
        f.write_str(match error {
            CallError::App(error) => return write!(f, "{error}"),
            CallError::Panicked { message, .. } => {
                return write!(f, "panicked: {}", Safe(message));
            }
            CallError::NoProvider(_) => "no eligible node",
            CallError::Deadline(_) => "timed out",
            CallError::Cancelled(log)
                if log.attempts().is_empty() && log.executed() == Executed::No =>
            {
                "not called"
            }
            CallError::Cancelled(_) => "cancelled",
            CallError::Disconnected(_) => "connection failed",
            CallError::Overloaded { .. } => "overloaded",
            CallError::Incompatible { .. } => "serves a different signature of the method",
            CallError::Denied(_) => "denied",
            CallError::TooLarge { .. } => "too large",
            CallError::Protocol(log) => match log.attempts().last().map(|last| &last.outcome) {
                Some(Outcome::Unwritable(_)) => "cannot send the call",
                Some(Outcome::Unreadable(_)) => "cannot decode the arguments",
                Some(Outcome::Untaken(_)) => "invalid arguments",
                Some(Outcome::ReplyUnwritable(_)) => "cannot encode the reply",
                _ => "invalid reply",
            },
        })
    })
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::call::error::attempt::Executed;
    use crate::call::error::attempt::tests::attempt;
    use crate::call::error::attempt_log::AttemptLog;
    use crate::call::reply::QuorumTally;
    use crate::call::reply::tests::node;

    struct NotDebug;

    fn replies(tally: Option<QuorumTally>) -> Replies<NotDebug, String> {
        let results = [
            Ok(NotDebug),
            Err(CallError::Deadline(AttemptLog::from(attempt("n2@h", Executed::Unknown)))),
            Ok(NotDebug),
            Err(CallError::App("read only".to_owned())),
        ];
        let entries = results.into_iter().zip(1..).map(|(result, number)| Entry {
            node: node(number),
            result,
            elapsed: Duration::from_millis(5),
        });
        Replies::new(entries.collect(), tally)
    }

    #[test]
    fn quorum_error_names_failed_nodes_and_lists_all_in_the_long_form() {
        let error =
            QuorumError::NotReached(replies(Some(QuorumTally { required: 3, successes: 1 })));
        let sentence = "a quorum of 3 was not reached: 1 of 4 nodes succeeded; n2@h (timed out), \
            n4@h (read only); 1 replied, but did not count as a success";
        assert_eq!(error.to_string(), sentence);
        assert_eq!(
            format!("{error:#}"),
            format!(
                "{sentence}\n  n1@h after 5.0ms: replied\n  n2@h after 5.0ms: timed out\n    \
                 n2@h (direct), run phase, after 12.0ms: timed out; may have run\n  n3@h \
                 after 5.0ms: replied\n  n4@h after 5.0ms: read only"
            )
        );
        let late = QuorumError::Deadline(replies(Some(QuorumTally { required: 3, successes: 2 })));
        assert_eq!(
            late.to_string(),
            "timed out before reaching a quorum of 3: 2 of 4 nodes succeeded; n2@h (timed out), \
             n4@h (read only)"
        );
    }

    #[test]
    fn first_error_names_failed_nodes_when_none_succeeded() {
        let error = FirstError::NoSuccess(replies(Some(QuorumTally { required: 1, successes: 0 })));
        assert_eq!(
            error.to_string(),
            "no successful reply: 0 of 4 nodes succeeded; n2@h (timed out), n4@h (read only); 2 \
             replied, but did not count as a success"
        );
        let why = CandidateReport::new("Users", "find");
        assert_eq!(FirstError::<NotDebug>::NoTarget(why.clone()).to_string(), why.to_string());
    }

    #[test]
    fn fan_out_errors_implement_debug_when_their_values_do_not() {
        let error = QuorumError::NotReached(replies(None));
        let text = format!("{error:?}");
        assert!(text.starts_with("NotReached({\"n1@h\": Ok(())"), "{text}");
        assert!(text.contains("read only"), "{text}");
        fn check<T: std::error::Error>(_: &T) {}
        check(&error);
        check(&FirstError::NoSuccess(replies(None)));
    }
}
