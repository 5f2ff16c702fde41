mod quorum;

use super::*;
use crate::call::error::attempt::Executed;
use crate::call::error::attempt::tests::attempt;
use crate::call::quorum::tests::{NodeResult, each_order};
use crate::call::reply::tests::node;

const MS: Duration = Duration::from_millis(1);

impl<T, E> FanoutMachine<T, E> {
    pub(crate) fn on_reply(
        &mut self,
        index: usize,
        result: Result<T, CallError<E>>,
        elapsed: Duration,
        success: bool,
    ) -> Option<FanoutDecision> {
        self.on_replies([(
            TargetResult { index, result, elapsed, headers: Headers::new() },
            success,
        )])
    }
}

#[test]
fn quorum_counts_a_repeated_target_once() {
    let targets = vec![node(1), node(2), node(1)];
    let fanout = FanoutMachine::<u8, ()>::quorum(targets, 2, |_| unreachable!()).unwrap();
    assert_eq!((fanout.targets.to_vec(), fanout.outstanding), (vec![node(1), node(2)], 2));
}

#[test]
fn fanout_ignores_a_second_reply_of_a_node() {
    let mut fanout = FanoutMachine::<u8, ()>::new([node(1), node(2)].into(), Some(1));
    let denied = Err(CallError::Denied(AttemptLog::default()));
    assert_eq!(fanout.on_reply(1, denied, MS, true), None);
    assert_eq!(fanout.on_reply(1, Ok(1), MS, true), None, "duplicate reply");
    assert_eq!(fanout.on_reply(2, Ok(1), MS, true), None, "not a target");
    assert_eq!((fanout.outstanding, fanout.successes.len()), (1, 0));
}

#[test]
fn fan_out_returns_one_entry_for_each_target_in_their_order() {
    let silent = |required| {
        let mut fanout = FanoutMachine::<u8, ()>::new([node(1), node(2), node(3)].into(), required);
        fanout.on_reply(2, Ok(3), MS, true);
        fanout.on_reply(0, Ok(1), MS, false);
        let log = |_, node: &NodeRef| AttemptLog::from(attempt(&node.name, Executed::Unknown));
        let replies = fanout.into_replies(|index, node| (9 * MS, log(index, node)));
        assert_eq!(replies.ok().collect::<Vec<_>>(), [&1, &3]);
        let silent = replies.get("n2@h").unwrap().clone();
        assert_eq!(silent.elapsed, 9 * MS);
        silent.result.unwrap_err()
    };
    let log = || AttemptLog::from(attempt("n2@h", Executed::Unknown));
    assert_eq!(silent(Some(2)), CallError::Deadline(log()));
    assert_eq!(silent(Some(3)), CallError::Cancelled(log()));
}

fn all_of(nodes: u8) -> FanoutMachine<u8, ()> {
    FanoutMachine::all((1..=nodes).map(node).collect::<Vec<_>>(), || unreachable!()).unwrap()
}

fn no_log(_: usize, _: &NodeRef) -> (Duration, AttemptLog) {
    (MS, AttemptLog::default())
}

#[test]
fn all_without_a_target_is_an_error() {
    let why = || CandidateReport::new("Users", "find");
    assert_eq!(FanoutMachine::<(), ()>::all(vec![], why).unwrap_err(), NoTarget(why()));
}

#[test]
fn all_is_decided_by_the_last_reply() {
    let mut all = all_of(2);
    assert_eq!(all.on_reply(1, Ok(2), MS, true), None);
    assert_eq!(all.on_reply(1, Ok(9), MS, true), None);
    assert_eq!(all.on_reply(0, Err(CallError::App(())), MS, true), Some(FanoutDecision::Reached));
    let replies = all.into_replies(no_log);
    assert_eq!(replies.ok().collect::<Vec<_>>(), [&2]);
    assert_eq!((replies.len(), replies.failures().count()), (2, 1));
}

#[test]
fn all_lists_unresponsive_nodes_after_the_deadline() {
    let mut all = all_of(3);
    assert_eq!(all.on_reply(1, Ok(2), MS, true), None);
    all.on_deadline();
    assert_eq!(all.on_reply(0, Ok(1), MS, true), None, "too late");
    let replies = all.into_replies(no_log);
    let silent: Vec<_> = replies.failures().map(|(node, error)| (node, error.clone())).collect();
    let deadline = || CallError::Deadline(AttemptLog::default());
    assert_eq!(silent, [(&node(1), deadline()), (&node(3), deadline())]);
}

#[test]
fn first_without_a_target_is_an_error() {
    let why = || CandidateReport::new("Users", "find");
    match FanoutMachine::<(), ()>::first(vec![], why).unwrap_err() {
        FirstError::NoTarget(given) => assert_eq!(given, why()),
        other => panic!("{other:?}"),
    }
}

/// Checks every combination of results from up to five nodes, in every arrival order, against the
/// expected decision.
#[test]
fn first_success_wins_and_the_last_failure_decides() {
    each_order(5, |said, order| {
        let targets: Vec<_> = (0..said.len() as u8).map(node).collect();
        let mut first = FanoutMachine::first(targets, || unreachable!()).unwrap();
        let winner = order.iter().position(|index| said[*index] == NodeResult::Success);
        for (step, index) in order.iter().enumerate() {
            let (result, success) = said[*index].result(*index);
            let expected = match winner {
                Some(winner) if step == winner => Some(FanoutDecision::Reached),
                None if step + 1 == said.len() => Some(FanoutDecision::CannotReach),
                _ => None,
            };
            assert_eq!(first.on_reply(*index, result, MS, success), expected);
            assert_eq!(first.on_reply(*index, Ok(99), MS, true), None, "duplicate");
        }
        first.on_deadline();
        match (winner, first.into_first(no_log)) {
            (Some(winner), Ok(reply)) => {
                assert_eq!(reply.node, node(order[winner] as u8));
                assert_eq!(reply.value, order[winner]);
            }
            (None, Err(FirstError::NoSuccess(replies))) => {
                let expected: Vec<_> = said.iter().enumerate().map(NodeResult::entry).collect();
                assert!(replies.into_iter().map(|entry| entry.result).eq(expected));
            }
            (winner, other) => panic!("{said:?} in {order:?}: {winner:?}, {other:?}"),
        }
    });
}

#[test]
fn first_ignores_results_after_the_deadline() {
    let mut first = FanoutMachine::<u8, ()>::first([node(1)], || unreachable!()).unwrap();
    first.on_deadline();
    assert_eq!(first.on_reply(0, Ok(1), MS, true), None);
    assert!(first.into_first(no_log).is_err());
}
