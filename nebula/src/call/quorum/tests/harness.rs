//! The harness through which the exhaustive and table-driven tests drive a strategy.

use std::time::Duration;

use crate::call::error::CallError;
use crate::call::error::attempt::Executed;
use crate::call::error::attempt::tests::attempt;
use crate::call::error::attempt_log::AttemptLog;
use crate::call::error::candidate_report::{CandidateReport, NoTarget};
use crate::call::quorum::fanout::{FanoutDecision, FanoutMachine};
use crate::call::reply::fanout_error::{FirstError, QuorumError};
use crate::call::reply::tests::node;
use crate::call::reply::{Entry, NodeRef, Replies};

/// The result of a node that replies.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(super) enum ReplyKind {
    /// A value that the success predicate accepts.
    Success,
    /// An application error.
    App,
    /// A transport error.
    Transport,
    /// A value that the predicate rejects, or on which it panics.
    TurnedDown,
    /// The node reports a timeout before the caller's own timer fires.
    Late,
}

/// The offset that distinguishes a rejected value from an accepted one.
const REJECTED_OFFSET: usize = 100;
/// The step at which the whole call finishes, after all results.
const END: u32 = 99;

impl ReplyKind {
    /// The result of node `index`, and the result of the predicate, which wrongly accepts failures.
    fn result(self, index: usize) -> (Result<usize, CallError<usize>>, bool) {
        match self {
            Self::Success => (Ok(index), true),
            Self::App => (Err(CallError::App(index)), true),
            Self::Transport => (Err(CallError::Disconnected(AttemptLog::default())), true),
            Self::TurnedDown => (Ok(index + REJECTED_OFFSET), false),
            Self::Late => (Err(CallError::Deadline(AttemptLog::default())), true),
        }
    }
}

/// The final entry of one target.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(super) enum FinalResult {
    /// The reply, and the step at which it arrived.
    Received(ReplyKind, u32),
    /// No reply until the deadline.
    Silent,
    /// Cancelled, as the result was decided before the node replied.
    Cancelled,
}

/// The outcome of a multicast call. Nodes are identified by index.
#[derive(Clone, Debug, Eq, PartialEq)]
pub(super) enum End {
    /// The quorum's successes and the failures that preceded the quorum, each with its step, in
    /// arrival order.
    Votes { successes: Vec<(usize, u32)>, failures: Vec<(usize, u32)> },
    /// The first success, and its step.
    First(usize, u32),
    /// The result of every target, in target order.
    Listed(Kind, Vec<FinalResult>),
}

/// Which return value or error carries the per-target results.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(super) enum Kind {
    All,
    NoSuccess,
    NotReached,
    Deadline,
}

type Machine = FanoutMachine<usize, usize>;

/// A state machine, and the function that extracts its outcome.
#[derive(Clone, Debug)]
pub(super) struct Strategy(Machine, fn(Machine) -> End);

impl Strategy {
    pub(super) fn quorum(count: usize, required: usize) -> Result<Self, QuorumError<usize, usize>> {
        let too_few =
            |live| why().with_rejected_quorum(&format!("workers {live}, required {required}"));
        Ok(Self(Machine::quorum(nodes(count), required, too_few)?, end_of_quorum))
    }

    pub(super) fn first(count: usize) -> Result<Self, FirstError<usize, usize>> {
        Ok(Self(Machine::first(nodes(count), why)?, end_of_first))
    }

    pub(super) fn all(count: usize) -> Result<Self, NoTarget> {
        let end = |all: Machine| listed(Kind::All, &all.into_replies(unanswered_log));
        Ok(Self(Machine::all(nodes(count), why)?, end))
    }

    pub(super) fn on_result(
        &mut self,
        index: usize,
        reply: ReplyKind,
        step: u32,
    ) -> Option<FanoutDecision> {
        let (result, success) = reply.result(index);
        self.0.on_reply(index, result, after(step), success)
    }

    pub(super) fn deadline(&mut self) {
        self.0.on_deadline();
    }

    pub(super) fn end(self) -> End {
        self.1(self.0)
    }
}

/// The report that explains an empty target set.
pub(super) fn why() -> CandidateReport {
    CandidateReport::new("Users", "find")
}

fn end_of_quorum(quorum: Machine) -> End {
    match quorum.into_votes(unanswered_log) {
        Ok(votes) => {
            assert_eq!(votes.successes().len(), votes.required());
            let said = |(index, shown)| match shown {
                FinalResult::Received(reply, step) => (index, reply, step),
                other => panic!("unexpected vote from node {index}: {other:?}"),
            };
            let successes = votes.successes().iter().map(|reply| {
                let (index, reply, step) = said(shown(&Entry::from(reply.clone())));
                assert_eq!(reply, ReplyKind::Success);
                (index, step)
            });
            let failures = votes.failures().iter().map(|entry| {
                let (index, reply, step) = said(shown(entry));
                assert_ne!(reply, ReplyKind::Success);
                (index, step)
            });
            End::Votes { successes: successes.collect(), failures: failures.collect() }
        }
        Err(QuorumError::NotReached(replies)) => listed(Kind::NotReached, &replies),
        Err(QuorumError::Deadline(replies)) => listed(Kind::Deadline, &replies),
        Err(other) => panic!("{other:?} after calls were made"),
    }
}

fn end_of_first(first: Machine) -> End {
    match first.into_first(unanswered_log) {
        Ok(reply) => match shown(&Entry::from(reply)) {
            (index, FinalResult::Received(ReplyKind::Success, step)) => End::First(index, step),
            other => panic!("unexpected first success: {other:?}"),
        },
        Err(FirstError::NoSuccess(replies)) => listed(Kind::NoSuccess, &replies),
        Err(other) => panic!("{other:?} after calls were made"),
    }
}

/// Returns `count` nodes, each with its index as its id.
fn nodes(count: usize) -> Vec<NodeRef> {
    (0..count).map(|index| node(u8::try_from(index).expect("too many nodes"))).collect()
}

fn after(step: u32) -> Duration {
    Duration::from_millis(step.into())
}

/// Returns an attempt log that is unique to this node.
fn unanswered_log(index: usize, node: &NodeRef) -> (Duration, AttemptLog) {
    assert_eq!(usize::from(node.id.as_bytes()[0]), index);
    (after(END), AttemptLog::from(attempt(&node.name, Executed::Unknown)))
}

/// Returns the node of an entry, and its result.
fn shown(entry: &Entry<usize, usize>) -> (usize, FinalResult) {
    let index = usize::from(entry.node.id.as_bytes()[0]);
    let step = entry.elapsed.as_millis() as u32;
    let its_own = |log: &AttemptLog| {
        assert_eq!((log.last_node_name(), step), (Some(&*entry.node.name), END), "{entry:?}");
    };
    let reply = match &entry.result {
        Ok(value) if *value == index => ReplyKind::Success,
        Ok(value) if *value == index + REJECTED_OFFSET => ReplyKind::TurnedDown,
        Err(CallError::App(error)) if *error == index => ReplyKind::App,
        Err(CallError::Disconnected(_)) => ReplyKind::Transport,
        Err(CallError::Deadline(log)) if log.attempts().is_empty() => ReplyKind::Late,
        Err(CallError::Deadline(log)) => {
            its_own(log);
            return (index, FinalResult::Silent);
        }
        Err(CallError::Cancelled(log)) => {
            its_own(log);
            return (index, FinalResult::Cancelled);
        }
        other => panic!("node {index} never replied with {other:?}"),
    };
    (index, FinalResult::Received(reply, step))
}

fn listed(kind: Kind, replies: &Replies<usize, usize>) -> End {
    let listed = replies.iter().enumerate().map(|(position, entry)| {
        let (index, shown) = shown(entry);
        assert_eq!(index, position, "each target must be listed once, in target order");
        shown
    });
    End::Listed(kind, listed.collect())
}
