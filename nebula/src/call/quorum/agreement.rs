//! Decides whether a quorum of nodes has returned equal values.
//!
//! Guarantee: the call is decided as soon as one value has a quorum, or none can reach it. Every
//! target appears exactly once in the result.
//!
//! Limits: each reply is compared with one reply of each group, since values need not be hashable.

use std::cmp::Reverse;
use std::convert::Infallible;
use std::fmt;
use std::time::Duration;

use crate::call::error::CallError;
use crate::call::reply::fanout_error::{QuorumError, brief};
use crate::call::reply::{Coverage, Entry, NodeRef, Reply};

/// The maximum number of groups, and of nodes per group, in a one-line message.
const MAX_NAMES_IN_MESSAGE: usize = 3;

/// Each node's answer in a call that needs [equal values](crate::Call::agreed).
#[derive(Clone, Debug)]
pub struct Answers<T, E = Infallible> {
    groups: Vec<Vec<Reply<T>>>,
    failures: Vec<Entry<T, E>>,
    required: usize,
    coverage: Coverage,
}

impl<T, E> Answers<T, E> {
    /// The replies, grouped by equal value, with the largest group first. No group is empty.
    pub fn groups(&self) -> &[Vec<Reply<T>>] {
        &self.groups
    }

    /// The other targets: failed calls, values that `.success(..)` rejected, and nodes that had not
    /// replied when the call was decided, which have [`CallError::Cancelled`].
    pub fn failures(&self) -> &[Entry<T, E>] {
        &self.failures
    }

    /// The nodes that should have been called but were not: see
    /// [`Replies::missing`](crate::call::Replies::missing).
    pub fn missing(&self) -> &[String] {
        &self.coverage.missing
    }

    /// The number of nodes that should exist: see [`Replies::total`](crate::call::Replies::total).
    pub fn total(&self) -> usize {
        self.coverage.total
    }
}

/// A value on which a quorum of nodes agrees: see [`Call::agreed`](crate::Call::agreed).
// Invariant: the first group exists, and holds the agreeing replies.
#[derive(Clone, Debug)]
pub struct Agreement<T, E = Infallible>(Answers<T, E>);

impl<T, E> Agreement<T, E> {
    /// The agreed value, as the first of the agreeing nodes returned it.
    pub fn value(&self) -> &T {
        &self.agreeing()[0].value
    }

    /// The replies with the agreed value, in arrival order.
    pub fn agreeing(&self) -> &[Reply<T>] {
        &self.0.groups[0]
    }

    /// The replies with another value that arrived before the quorum was reached.
    pub fn dissenting(&self) -> impl Iterator<Item = &Reply<T>> {
        self.0.groups.iter().skip(1).flatten()
    }

    /// The targets that are not known to have the agreed value: they dissented, failed, or had not
    /// replied yet. Nodes that were not called are [missing](Answers::missing) instead.
    ///
    /// Such a node may be healthy and have a newer value. Writing the agreed value to it can revert
    /// an acknowledged write, unless the node ignores older versions.
    pub fn unconfirmed(&self) -> impl Iterator<Item = &NodeRef> {
        let failed = self.0.failures.iter().map(|entry| &entry.node);
        self.dissenting().map(|reply| &reply.node).chain(failed)
    }

    /// The results of all targets.
    pub fn answers(&self) -> &Answers<T, E> {
        &self.0
    }
}

/// The reason why a call found no [agreed value](crate::Call::agreed).
#[derive(Clone)]
#[non_exhaustive]
pub enum AgreementError<T, E = Infallible> {
    /// The quorum was rejected before any call was sent, so nothing ran.
    NotSent(QuorumError<T, E>),
    /// No value can reach the quorum, because the nodes disagree, failed or timed out.
    NotReached(Answers<T, E>),
}

/// Names the nodes, but not the values, which belong to the application.
impl<T, E: fmt::Display> fmt::Display for AgreementError<T, E> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Answers { groups, failures, required, .. } = match self {
            Self::NotSent(error) => return error.fmt(f),
            Self::NotReached(answers) => answers,
        };
        let max_listed = if f.alternate() { usize::MAX } else { MAX_NAMES_IN_MESSAGE };
        let more = |count: usize| match count.saturating_sub(max_listed) {
            0 => String::new(),
            more => format!(" and {more} more"),
        };

        write!(f, "no {required} nodes returned the same value")?;
        for (number, group) in (1..).zip(groups).take(max_listed) {
            let listed = group.iter().take(max_listed);
            let names = Vec::from_iter(listed.map(|reply| reply.node.to_string()));
            write!(f, "; value {number}: {}{}", names.join(", "), more(group.len()))?;
        }
        f.write_str(&more(groups.len()))?;

        for Entry { node, result, .. } in failures.iter().take(max_listed) {
            match result {
                Ok(_) => write!(f, "; {node} (not a success)")?,
                Err(error) => write!(f, "; {node} ({})", brief(error))?,
            }
        }
        f.write_str(&more(failures.len()))
    }
}

impl<T, E: fmt::Debug> fmt::Debug for AgreementError<T, E> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::NotSent(error) => f.debug_tuple("NotSent").field(error).finish(),
            Self::NotReached(Answers { groups, failures, .. }) => {
                let groups = groups
                    .iter()
                    .map(|group| Vec::from_iter(group.iter().map(|reply| &reply.node.name)));
                let failures =
                    failures.iter().map(|entry| (&entry.node.name, entry.result.as_ref().err()));
                let groups = Vec::from_iter(groups);
                let failures = Vec::from_iter(failures);
                f.debug_tuple("NotReached").field(&groups).field(&failures).finish()
            }
        }
    }
}

impl<T, E: fmt::Debug + fmt::Display> std::error::Error for AgreementError<T, E> {}

/// The state of `.agreed()`. The driver calls `add` with each result until `is_decided`, and then
/// `finish`.
pub(crate) struct AgreementMachine<T, E> {
    /// The targets by index. An entry becomes `None` when its result arrives.
    pending: Vec<Option<NodeRef>>,
    /// The number of targets without a result.
    outstanding: usize,
    /// The size of the largest group.
    largest_group_size: usize,
    answers: Answers<T, E>,
}

impl<T, E> AgreementMachine<T, E> {
    /// Waits for `required` equal values, which must be at least one.
    pub(crate) fn new(targets: Vec<NodeRef>, required: usize) -> Self {
        let coverage = Coverage::default();
        let answers = Answers { groups: Vec::new(), failures: Vec::new(), required, coverage };
        Self {
            outstanding: targets.len(),
            pending: targets.into_iter().map(Some).collect(),
            largest_group_size: 0,
            answers,
        }
    }

    pub(crate) fn with_coverage(mut self, coverage: Coverage) -> Self {
        self.answers.coverage = coverage;
        self
    }

    /// Adds a target's result, paired with whether it counts as a success. Later results from the
    /// same target are ignored.
    pub(crate) fn add(
        &mut self,
        index: usize,
        result: (Result<T, CallError<E>>, bool),
        elapsed: Duration,
        is_equal: impl Fn(&T, &T) -> bool,
    ) {
        let Some(node) = self.pending.get_mut(index).and_then(Option::take) else { return };
        let Answers { groups, failures, .. } = &mut self.answers;
        self.outstanding -= 1;

        match result {
            (Ok(value), true) => {
                let found = groups.iter().position(|group| is_equal(&group[0].value, &value));
                let group_index = found.unwrap_or(groups.len());
                if found.is_none() {
                    groups.push(Vec::new());
                }
                groups[group_index].push(Reply { node, value, elapsed });
                self.largest_group_size = self.largest_group_size.max(groups[group_index].len());
            }
            (result, _) => failures.push(Entry { node, result, elapsed }),
        }
    }

    /// Whether a value has a quorum, or none could get one even with all outstanding replies.
    pub(crate) fn is_decided(&self) -> bool {
        self.largest_group_size >= self.answers.required
            || self.largest_group_size + self.outstanding < self.answers.required
    }

    /// Returns the result. `unanswered` creates the entry of a target without a result.
    pub(crate) fn finish(
        self,
        unanswered: impl FnMut(NodeRef) -> Entry<T, E>,
    ) -> Result<Agreement<T, E>, AgreementError<T, E>> {
        let Self { pending, mut answers, largest_group_size, .. } = self;
        answers.failures.extend(pending.into_iter().flatten().map(unanswered));
        answers.groups.sort_by_key(|group| Reverse(group.len()));

        if largest_group_size >= answers.required.max(1) {
            Ok(Agreement(answers))
        } else {
            Err(AgreementError::NotReached(answers))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::call::error::attempt_log::AttemptLog;
    use crate::call::reply::tests::node;

    /// Tries every sequence of five results: one of three values, or a failure.
    #[test]
    fn agreement_is_decided_exactly_when_the_outcome_is_certain() {
        let failed = || Err(CallError::Deadline(AttemptLog::default()));
        for (code, required) in (0..4_usize.pow(5)).flat_map(|code| (1..=5).map(move |n| (code, n)))
        {
            let results = [0, 1, 2, 3, 4].map(|at| (code >> (2 * at)) & 3);
            let largest_group = |seen: &[usize]| {
                (0..3).map(|value| seen.iter().filter(|v| **v == value).count()).max()
            };
            let mut machine =
                AgreementMachine::<_, Infallible>::new((1..=5).map(node).collect(), required);
            for (at, value) in results.into_iter().enumerate() {
                for _ in 0..2 {
                    let result = if value == 3 { failed() } else { Ok(value) };
                    machine.add(at, (result, true), Duration::ZERO, usize::eq);
                }
                let largest_group = largest_group(&results[..=at]).unwrap();
                assert_eq!(
                    machine.is_decided(),
                    largest_group >= required || largest_group + 4 - at < required
                );
                if machine.is_decided() {
                    break;
                }
            }
            let outcome =
                machine.finish(|node| Entry { node, result: failed(), elapsed: Duration::ZERO });
            assert_eq!(
                outcome.is_ok(),
                largest_group(&results) >= Some(required),
                "{results:?}, {required}"
            );
            if let Ok(agreement) = outcome {
                assert!(agreement.agreeing().iter().all(|reply| reply.value == *agreement.value()));
                assert_eq!(agreement.agreeing().len(), required);
                assert_eq!(agreement.unconfirmed().count(), 5 - required);
            }
        }
    }

    #[test]
    fn failed_agreement_accounts_for_every_node() {
        let coverage = Coverage { total: 5, missing: ["lost".to_owned()].into(), absences: None };
        let mut machine = AgreementMachine::<u8, Infallible>::new((1..=4).map(node).collect(), 3)
            .with_coverage(coverage);
        for (index, value) in [7, 8, 8, 8].into_iter().enumerate() {
            machine.add(index, (Ok(value), index < 3), Duration::ZERO, u8::eq);
        }
        let Err(AgreementError::NotReached(answers)) = machine.finish(|_| unreachable!()) else {
            panic!("a rejected value was counted");
        };
        assert_eq!(Vec::from_iter(answers.groups().iter().map(Vec::len)), [2, 1]);
        assert_eq!((answers.failures().len(), answers.total()), (1, 5));
        assert_eq!(answers.missing(), ["lost"]);
    }
}
