//! Compares every strategy for up to seven nodes with a simple model, for each order of arrival.
//!
//! The event tree is walked depth first, and the state machine is cloned at each branch. In each
//! undecided state the deadline may expire (so every set of unresponsive nodes occurs), and each
//! outstanding node may be the next to reply, with each of its results. After each decision every
//! node sends another result, which must be ignored.
//!
//! For up to [`ALL_KINDS`] nodes, every node returns every [`ReplyKind`] at every position. With
//! more nodes, a node returns a success or a single kind of failure, derived from the node and the
//! step, so each kind occurs at each position but not every combination does. There is no other
//! pruning, and no symmetry reduction. The number of visited states is checked against a
//! combinatorial formula.

use std::assert_matches;
use std::fmt::Debug;

use crate::call::error::candidate_report::NoTarget;
use crate::call::quorum::fanout::FanoutDecision;
use crate::call::quorum::tests::harness::{End, FinalResult, Kind, ReplyKind, Strategy, why};
use crate::call::reply::fanout_error::{FirstError, QuorumError};

/// The maximum number of nodes.
const NODES: usize = 7;
/// The maximum node count at which every node is tested with every kind of failure.
const ALL_KINDS: usize = 4;
const FAILURES: [ReplyKind; 4] =
    [ReplyKind::App, ReplyKind::Transport, ReplyKind::TurnedDown, ReplyKind::Late];

/// The results so far, in the order of arrival.
type Arrivals = [(usize, ReplyKind)];

/// The expected behaviour of a strategy, recomputed from scratch each time.
trait Model: Copy + Debug {
    fn decides(self, nodes: usize, arrived: &Arrivals) -> Option<FanoutDecision>;
    /// The expected outcome after these results. Only the last result may have decided the call.
    fn end(self, nodes: usize, arrived: &Arrivals) -> End;
}

#[derive(Clone, Copy, Debug)]
struct QuorumModel(usize);

#[derive(Clone, Copy, Debug)]
struct FirstModel;

#[derive(Clone, Copy, Debug)]
struct AllModel;

impl Model for QuorumModel {
    fn decides(self, nodes: usize, arrived: &Arrivals) -> Option<FanoutDecision> {
        let (successes, failures) = tally(arrived);
        let silent = nodes - successes - failures;
        match self.0 {
            required if successes == required => Some(FanoutDecision::Reached),
            required if successes + silent < required => Some(FanoutDecision::CannotReach),
            _ => None,
        }
    }

    fn end(self, nodes: usize, arrived: &Arrivals) -> End {
        let (_, failures) = tally(arrived);
        let late = arrived.iter().filter(|(_, reply)| *reply == ReplyKind::Late).count();
        let rest = match self.decides(nodes, arrived) {
            Some(FanoutDecision::Reached) => {
                let that = |success| {
                    let said = (1..).zip(arrived);
                    said.filter(move |(_, (_, reply))| (*reply == ReplyKind::Success) == success)
                        .map(|(step, (index, _))| (*index, step))
                        .collect()
                };
                return End::Votes { successes: that(true), failures: that(false) };
            }
            Some(FanoutDecision::CannotReach) => FinalResult::Cancelled,
            None => FinalResult::Silent,
        };
        // A node that timed out, on either side's timer, could have succeeded.
        let kind =
            if nodes - (failures - late) >= self.0 { Kind::Deadline } else { Kind::NotReached };
        list_all(kind, nodes, arrived, rest)
    }
}

impl Model for FirstModel {
    fn decides(self, nodes: usize, arrived: &Arrivals) -> Option<FanoutDecision> {
        match tally(arrived) {
            (0, failures) if failures == nodes => Some(FanoutDecision::CannotReach),
            (0, _) => None,
            _ => Some(FanoutDecision::Reached),
        }
    }

    fn end(self, nodes: usize, arrived: &Arrivals) -> End {
        match (1..).zip(arrived).find(|(_, (_, reply))| *reply == ReplyKind::Success) {
            Some((step, (index, _))) => End::First(*index, step),
            None => list_all(Kind::NoSuccess, nodes, arrived, FinalResult::Silent),
        }
    }
}

impl Model for AllModel {
    fn decides(self, nodes: usize, arrived: &Arrivals) -> Option<FanoutDecision> {
        (arrived.len() == nodes).then_some(FanoutDecision::Reached)
    }

    fn end(self, nodes: usize, arrived: &Arrivals) -> End {
        list_all(Kind::All, nodes, arrived, FinalResult::Silent)
    }
}

/// Returns the number of successes, and of failures.
fn tally(arrived: &Arrivals) -> (usize, usize) {
    let successes = arrived.iter().filter(|(_, reply)| *reply == ReplyKind::Success).count();
    (successes, arrived.len() - successes)
}

fn list_all(kind: Kind, nodes: usize, arrived: &Arrivals, rest: FinalResult) -> End {
    let shown = |index| {
        let said = (1..).zip(arrived).find(|(_, (said, _))| *said == index);
        said.map_or(rest, |(step, (_, reply))| FinalResult::Received(*reply, step))
    };
    End::Listed(kind, (0..nodes).map(shown).collect())
}

/// The number of states in an event tree.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
struct Points {
    /// Undecided states, in which the deadline may expire.
    open: usize,
    /// States in which the result is decided.
    decided: usize,
}

struct Walk<M> {
    model: M,
    nodes: usize,
    arrived: Vec<(usize, ReplyKind)>,
    seen: Points,
}

impl<M: Model> Walk<M> {
    /// Walks the whole tree, and returns its size.
    fn all(machine: &Strategy, model: M, nodes: usize) -> Points {
        let mut walk = Self { model, nodes, arrived: Vec::new(), seen: Points::default() };
        walk.on(machine);
        walk.seen
    }

    fn on(&mut self, machine: &Strategy) {
        self.seen.open += 1;
        let mut over = machine.clone();
        over.deadline();
        self.check_results(over);
        let step = self.arrived.len() as u32 + 1;
        for index in 0..self.nodes {
            if self.arrived.iter().any(|(arrived, _)| *arrived == index) {
                continue;
            }
            for reply in self.possible_replies(index) {
                let mut next = machine.clone();
                let decision = next.on_result(index, reply, step);
                self.arrived.push((index, reply));
                assert_eq!(decision, self.model.decides(self.nodes, &self.arrived), "{self:?}");
                let opposite =
                    if reply == ReplyKind::Success { ReplyKind::App } else { ReplyKind::Success };
                assert_eq!(
                    next.on_result(index, opposite, step),
                    None,
                    "duplicate reply counted: {self:?}"
                );
                assert_eq!(next.on_result(self.nodes, ReplyKind::Success, step), None, "{self:?}");
                if decision.is_none() {
                    self.on(&next);
                } else {
                    self.seen.decided += 1;
                    // For every second decision, also fire the deadline afterwards.
                    if self.seen.decided.is_multiple_of(2) {
                        next.deadline();
                    }
                    self.check_results(next);
                }
                self.arrived.pop();
            }
        }
    }

    /// Checks that later results are ignored, and that the outcome is as expected.
    fn check_results(&self, mut over: Strategy) {
        for index in 0..self.nodes {
            assert_eq!(over.on_result(index, ReplyKind::Success, 50), None, "{self:?}");
        }
        assert_eq!(over.end(), self.model.end(self.nodes, &self.arrived), "{self:?}");
    }

    fn possible_replies(&self, index: usize) -> impl Iterator<Item = ReplyKind> + use<M> {
        let turn = (index + self.arrived.len()) % FAILURES.len();
        let all = self.nodes <= ALL_KINDS;
        let failures = FAILURES.into_iter().enumerate();
        let failures =
            failures.filter(move |(kind, _)| all || *kind == turn).map(|(_, reply)| reply);
        [ReplyKind::Success].into_iter().chain(failures)
    }
}

impl<M: Debug> Debug for Walk<M> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{:?} of {} after {:?}", self.model, self.nodes, self.arrived)
    }
}

/// Returns the expected number of states. A state is undecided while fewer than `successes` nodes
/// have succeeded, and at most `failures` have failed.
fn points(nodes: usize, successes: usize, failures: usize) -> Points {
    let kinds = if nodes <= ALL_KINDS { FAILURES.len() } else { 1 };
    let (mut open, mut branches) = (0, 0);
    for (yes, no) in (0..successes).flat_map(|yes| (0..=failures).map(move |no| (yes, no))) {
        let arrived = yes + no;
        if arrived < nodes {
            let orders: usize = (nodes - arrived + 1..=nodes).product();
            let places = (1..=yes).fold(1, |places, n| places * (no + n) / n);
            let points = orders * places * kinds.pow(no as u32);
            open += points;
            branches += points * (nodes - arrived) * (kinds + 1);
        }
    }
    // Each branch leads to a decided state, or to an undecided state other than the root.
    Points { open, decided: branches - (open - 1) }
}

#[test]
#[ignore = "slow"]
fn quorum_matches_the_model_for_up_to_seven_nodes() {
    let mut total = 0;
    for count in 0..=NODES {
        for required in 0..=count + 1 {
            match Strategy::quorum(count, required) {
                Ok(machine) => {
                    assert!((1..=count).contains(&required));
                    let seen = Walk::all(&machine, QuorumModel(required), count);
                    assert_eq!(seen, points(count, required, count - required));
                    total += seen.open + seen.decided;
                }
                Err(QuorumError::NoTarget(why)) => {
                    assert_eq!(why.to_string(), format!("workers {count}, required {required}"));
                    assert!(required == 0 || required > count, "{required} of {count}");
                }
                Err(other) => panic!("{required} of {count}: {other:?}"),
            }
        }
    }
    println!(
        "| 15 | a quorum never lies | reached ⇔ enough distinct nodes succeeded, reported at the \
         first deciding event | 0 deviations from a naive count | all {total} points of quorums of 1 \
         to 7 nodes |"
    );
}

#[test]
fn first_matches_the_model_for_up_to_seven_nodes() {
    let empty = Strategy::first(0);
    assert_matches!(empty, Err(FirstError::NoTarget(given)) if given == why());
    for count in 1..=NODES {
        let machine = Strategy::first(count).unwrap();
        let seen = Walk::all(&machine, FirstModel, count);
        assert_eq!(seen, points(count, 1, count - 1));
    }
}

#[test]
#[ignore = "slow"]
fn all_matches_the_model_for_up_to_seven_nodes() {
    let empty = Strategy::all(0);
    assert_eq!(empty.unwrap_err(), NoTarget(why()));
    for count in 1..=NODES {
        let machine = Strategy::all(count).unwrap();
        let seen = Walk::all(&machine, AllModel, count);
        // Only the last result decides.
        assert_eq!(seen, points(count, count + 1, count));
    }
}
