//! Decides when a multicast call completes, and with which result.
//!
//! Guarantee: a node counts once, however often it is a target and however many results arrive for
//! it; a failed call never counts as a success; every target ends up with an entry.
//!
//! A driver sends one call to each target, feeds in each result with the target's index, batching
//! simultaneous results, and stops at the first [`FanoutDecision`]. An expired attempt is a result
//! like any other, and only the driver's clock decides when an attempt expires.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use macula::rpc::Headers;

use crate::call::error::CallError;
use crate::call::error::attempt_log::AttemptLog;
use crate::call::error::candidate_report::{CandidateReport, NoTarget};
use crate::call::reply::fanout_error::{FirstError, QuorumError};
use crate::call::reply::{
    Coverage, Entry, NodeRef, QuorumTally, Replies, Reply, ReplyHeadersByNode, Votes,
};

/// What a multicast call waits for.
#[derive(Clone, Copy, Eq, PartialEq)]
pub(crate) enum FanoutKind {
    All,
    Rolling,
    First,
    Quorum(QuorumRule),
}

impl FanoutKind {
    /// The name in spans and for interceptors.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::All | Self::Rolling => "all",
            Self::First => "first",
            Self::Quorum(_) => "quorum",
        }
    }

    pub(crate) fn is_majority(self) -> bool {
        self == Self::Quorum(QuorumRule::Majority)
    }
}

/// A [threshold](super::threshold) without its type.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
#[allow(unnameable_types, reason = "the sealed part of `Threshold` returns it")]
pub enum QuorumRule {
    Majority,
    AvailableMajority,
    AtLeast(usize),
}

impl QuorumRule {
    /// The successes that are needed if `total` nodes should exist, and `live` of them are live.
    pub(crate) fn required(self, total: usize, live: usize) -> usize {
        match self {
            Self::Majority => total / 2 + 1,
            Self::AvailableMajority => live / 2 + 1,
            Self::AtLeast(successes) => successes,
        }
    }
}

/// The final outcome of a multicast call, which later replies cannot change.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum FanoutDecision {
    /// There are enough replies.
    Reached,
    /// The required number of replies can no longer be reached.
    CannotReach,
}

/// The result of the attempt on one target, as it arrives.
pub(crate) struct TargetResult<T, E = Infallible> {
    /// The index of the target.
    pub(crate) index: usize,
    pub(crate) result: Result<T, CallError<E>>,
    /// The time from the start of the whole call.
    pub(crate) elapsed: Duration,
    pub(crate) headers: Headers,
}

/// A subset of the targets that needs its own quorum. A call with such sets has a *joint* quorum:
/// it succeeds only if it has enough successes overall and in every set.
#[derive(Clone, Debug)]
struct QuorumSet {
    /// The sorted indices of the members.
    members: Vec<usize>,
    /// The successes that are still needed.
    needed: usize,
    /// The members without a result.
    outstanding: usize,
    /// The members whose result was a timeout.
    timed_out: usize,
}

#[derive(Clone, Copy, Debug)]
enum Position {
    Pending,
    /// An index into `successes`.
    Vote(usize),
    /// An index into `non_votes`.
    NonVote(usize),
}

/// The state of `.all()`, `.first()` or `.quorum(..)`.
#[derive(Debug)]
#[cfg_attr(test, derive(Clone))]
pub(crate) struct FanoutMachine<T, E> {
    targets: Arc<[NodeRef]>,
    /// The number of successes that complete the call. `None` waits for all targets.
    required: Option<usize>,
    /// Empty unless the quorum is joint.
    sets: Vec<QuorumSet>,
    /// The total and the missing nodes, which are only copied into the result.
    pub(crate) coverage: Coverage,
    /// Where the result of each target is, by index.
    positions: Vec<Position>,
    /// The number of targets without a result.
    outstanding: usize,
    /// The results that count towards `required`, in arrival order.
    successes: Vec<Reply<T>>,
    /// The other results, in the same order. `.all()` counts no votes, so all its results are here.
    non_votes: Vec<Entry<T, E>>,
    reply_headers: ReplyHeadersByNode,
    decision: Option<FanoutDecision>,
    /// Whether the deadline of the whole call has passed.
    is_expired: bool,
}

impl<T, E> FanoutMachine<T, E> {
    fn new(targets: Arc<[NodeRef]>, required: Option<usize>) -> Self {
        let capacity = required.unwrap_or(0).min(targets.len());
        Self {
            positions: vec![Position::Pending; targets.len()],
            outstanding: targets.len(),
            non_votes: Vec::with_capacity(if required.is_none() { targets.len() } else { 0 }),
            targets,
            required,
            sets: Vec::new(),
            coverage: Coverage::default(),
            successes: Vec::with_capacity(capacity),
            reply_headers: ReplyHeadersByNode::default(),
            decision: None,
            is_expired: false,
        }
    }

    /// Waits for every target. Fails with `why` if there is none.
    pub(crate) fn all(
        targets: impl Into<Arc<[NodeRef]>>,
        why: impl FnOnce() -> CandidateReport,
    ) -> Result<Self, NoTarget> {
        let targets = targets.into();
        if targets.is_empty() { Err(NoTarget(why())) } else { Ok(Self::new(targets, None)) }
    }

    /// Waits for one success. Fails with `why` if there is no target.
    pub(crate) fn first(
        targets: impl Into<Arc<[NodeRef]>>,
        why: impl FnOnce() -> CandidateReport,
    ) -> Result<Self, FirstError<T, E>> {
        let targets = targets.into();
        if targets.is_empty() {
            Err(FirstError::NoTarget(why()))
        } else {
            Ok(Self::new(targets, Some(1)))
        }
    }

    /// Waits for `required` successes. Fails if that is 0, or more than there are distinct targets,
    /// whose number `why` receives. Targets are compared by id and name, so a bridge counts once for
    /// each cluster that it leads to.
    pub(crate) fn quorum(
        targets: impl Into<Arc<[NodeRef]>>,
        required: usize,
        why: impl FnOnce(usize) -> CandidateReport,
    ) -> Result<Self, QuorumError<T, E>> {
        // Providers are usually sorted, which proves them distinct.
        let mut targets = targets.into();
        if !targets.is_sorted_by(|a, b| a.id < b.id)
            && !targets.is_sorted_by(|a, b| a.name < b.name)
        {
            let mut seen = std::collections::BTreeSet::new();
            targets = targets.iter().filter(|node| seen.insert(*node)).cloned().collect();
        }

        let machine = Self::new(targets, Some(required));
        if (1..=machine.outstanding).contains(&required) {
            Ok(machine)
        } else {
            Err(QuorumError::NoTarget(why(machine.outstanding)))
        }
    }

    /// Also requires this many successes among `members`, which are sorted indices of targets.
    pub(crate) fn require_among(&mut self, members: Vec<usize>, required: usize) {
        let outstanding = members.len();
        self.sets.push(QuorumSet { members, needed: required, outstanding, timed_out: 0 });
    }

    /// The least number of further results that can complete the call.
    pub(crate) fn needed(&self) -> usize {
        let Some(required) = self.required else { return self.outstanding };
        let needed = required.saturating_sub(self.successes.len());
        self.sets.iter().map(|set| set.needed).fold(needed, usize::max)
    }

    /// The least number of further results that can decide the call, either way.
    pub(crate) fn results_until_decision(&self) -> usize {
        let needed = self.needed();
        let sets = self.sets.iter().map(|set| (set.outstanding, set.needed));
        let quorums = sets.chain(self.required.map(|_| (self.outstanding, needed)));
        quorums
            // A quorum fails at the first failure that it cannot spare.
            .map(|(outstanding, needed)| outstanding.saturating_sub(needed) + 1)
            .fold(needed, usize::min)
    }

    /// Processes a batch of simultaneous results, each paired with whether the caller accepts its
    /// value. The call is decided as soon as there are enough successes, whereas failures are
    /// evaluated as a batch. Later results from the same target are ignored, as are all results
    /// after the decision or the deadline.
    ///
    /// Returns the decision if this batch has made it.
    pub(crate) fn on_replies(
        &mut self,
        results: impl IntoIterator<Item = (TargetResult<T, E>, bool)>,
    ) -> Option<FanoutDecision> {
        if self.decision.is_some() || self.is_expired {
            return None;
        }

        let mut is_threshold_met = false;
        for (target_result, is_accepted) in results {
            self.record_result(target_result, is_accepted);
            if self.needed() == 0 {
                is_threshold_met = true;
                break;
            }
        }
        let can_meet_threshold = self.outstanding >= self.needed()
            && self.sets.iter().all(|set| set.outstanding >= set.needed);

        self.decision = if is_threshold_met {
            Some(FanoutDecision::Reached)
        } else {
            (!can_meet_threshold).then_some(FanoutDecision::CannotReach)
        };
        self.decision
    }

    fn record_result(&mut self, target_result: TargetResult<T, E>, is_accepted: bool) {
        let TargetResult { index, result, elapsed, headers } = target_result;
        let (Some(position @ Position::Pending), Some(node)) =
            (self.positions.get_mut(index), self.targets.get(index))
        else {
            return;
        };

        for set in self.sets.iter_mut().filter(|set| set.members.binary_search(&index).is_ok()) {
            set.outstanding -= 1;
            set.needed = set.needed.saturating_sub(usize::from(is_accepted && result.is_ok()));
            set.timed_out += usize::from(matches!(result, Err(CallError::Deadline(_))));
        }

        let node = node.clone();
        self.reply_headers.put(node.id, headers);
        match result {
            Ok(value) if is_accepted && self.required.is_some() => {
                *position = Position::Vote(self.successes.len());
                self.successes.push(Reply { node, value, elapsed });
            }
            result => {
                *position = Position::NonVote(self.non_votes.len());
                self.non_votes.push(Entry { node, result, elapsed });
            }
        }
        self.outstanding -= 1;
    }

    /// The deadline of the whole call has passed. An existing decision stands.
    pub(crate) fn on_deadline(&mut self) {
        self.is_expired = true;
    }

    /// Returns one entry for each target, in target order. A target that has not replied gets
    /// `Deadline`, or `Cancelled` if the decision came first, with its time and its attempts from
    /// `unanswered`.
    pub(crate) fn into_replies(
        self,
        mut unanswered: impl FnMut(usize, &NodeRef) -> (Duration, AttemptLog),
    ) -> Replies<T, E> {
        let successes = self.successes.len();
        let tally = self.required.map(|required| QuorumTally { required, successes });
        let unanswered_error =
            if self.decision.is_some() { CallError::Cancelled } else { CallError::Deadline };

        let mut entries = self.non_votes;
        let first_vote = entries.len();
        entries.extend(self.successes.into_iter().map(Entry::from));

        // Swaps each entry into place. One that an earlier swap has moved is where that swap has
        // taken its own entry from.
        let mut positions = self.positions;
        for (index, node) in self.targets.iter().enumerate() {
            let mut at = match positions[index] {
                Position::NonVote(at) => at,
                Position::Vote(at) => first_vote + at,
                Position::Pending => {
                    let (elapsed, log) = unanswered(index, node);
                    entries.push(Entry {
                        node: node.clone(),
                        result: Err(unanswered_error(log)),
                        elapsed,
                    });
                    entries.len() - 1
                }
            };
            while let Some(&Position::NonVote(moved_to)) = positions[..index].get(at) {
                at = moved_to;
            }
            if at != index {
                entries.swap(index, at);
            }
            positions[index] = Position::NonVote(at);
        }

        let mut replies = Replies::new(entries, tally);
        replies.coverage = self.coverage;
        replies.reply_headers = self.reply_headers;
        replies
    }

    /// Returns the success of `first`, or else [the entries](Self::into_replies).
    pub(crate) fn into_first(
        mut self,
        unanswered: impl FnMut(usize, &NodeRef) -> (Duration, AttemptLog),
    ) -> Result<Reply<T>, FirstError<T, E>> {
        match self.successes.pop() {
            Some(reply) => Ok(reply),
            None => Err(FirstError::NoSuccess(self.into_replies(unanswered))),
        }
    }

    /// Returns the votes of a quorum, or else an error with [the entries](Self::into_replies). The
    /// error is `Deadline` if the nodes that timed out could have completed the quorum.
    pub(crate) fn into_votes(
        self,
        unanswered: impl FnMut(usize, &NodeRef) -> (Duration, AttemptLog),
    ) -> Result<Votes<T, E>, QuorumError<T, E>> {
        let required = self.required.unwrap_or(0);
        if self.decision == Some(FanoutDecision::Reached) {
            let Self { successes, non_votes: failures, coverage, reply_headers, .. } = self;
            let late = None;
            return Ok(Votes { successes, failures, required, coverage, late, reply_headers });
        }

        // A node whose timer fired before the caller's counts as timed out, not as failed.
        let results = self.non_votes.iter().map(|entry| &entry.result);
        let timeouts =
            results.filter(|result| matches!(result, Err(CallError::Deadline(_)))).count();
        let could_meet_threshold = self.successes.len() + self.outstanding + timeouts >= required
            && self.sets.iter().all(|set| set.outstanding + set.timed_out >= set.needed);
        let error =
            if could_meet_threshold { QuorumError::Deadline } else { QuorumError::NotReached };
        Err(error(self.into_replies(unanswered)))
    }
}

#[cfg(test)]
mod tests;
