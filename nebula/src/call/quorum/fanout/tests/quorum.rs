use std::assert_matches;

use proptest::prelude::*;

use super::*;

fn machine(nodes: usize, required: usize) -> FanoutMachine<usize, ()> {
    let targets = Vec::from_iter((0..nodes as u8).map(node));
    FanoutMachine::quorum(targets, required, too_few).unwrap()
}

fn too_few(live: usize) -> CandidateReport {
    CandidateReport::new("Users", "find").with_rejected_quorum(&format!("{live} live"))
}

/// Counts the nodes of `order` with this result.
fn count(said: &[NodeResult], order: &[usize], what: NodeResult) -> usize {
    order.iter().filter(|index| said[**index] == what).count()
}

/// Reference implementation: computes the decision directly from the results that have arrived.
fn naive(said: &[NodeResult], arrived: &[usize], required: usize) -> Option<FanoutDecision> {
    if count(said, arrived, NodeResult::Success) >= required {
        Some(FanoutDecision::Reached)
    } else if said.len() - count(said, arrived, NodeResult::Failure) < required {
        Some(FanoutDecision::CannotReach)
    } else {
        None
    }
}

/// Runs one schedule to completion, and compares each step with the reference implementation.
fn check(said: &[NodeResult], order: &[usize], required: usize) {
    let mut quorum = machine(said.len(), required);
    let mut decided = None;
    for step in 1..=order.len() {
        let index = order[step - 1];
        let (result, success) = said[index].result(index);
        let expected = match decided {
            None => naive(said, &order[..step], required),
            Some(_) => None,
        };
        assert_eq!(quorum.on_reply(index, result, step as u32 * MS, success), expected);
        assert_eq!(quorum.on_reply(index, Ok(99), MS, true), None, "a node voted twice");
        decided = decided.or(expected.map(|decision| (decision, step)));
    }
    quorum.on_deadline();
    match (decided, quorum.into_votes(no_log)) {
        (Some((FanoutDecision::Reached, step)), Ok(votes)) => {
            let arrived = &order[..step];
            let of = |what| arrived.iter().copied().filter(move |index| said[*index] == what);
            let values = votes.successes().iter().map(|reply| reply.value);
            assert!(values.eq(of(NodeResult::Success)));
            assert_eq!((votes.successes().len(), votes.required()), (required, required));
            let failed = votes.failures().iter().map(|entry| entry.node.clone());
            assert!(failed.eq(of(NodeResult::Failure).map(|index| node(index as u8))));
            assert_eq!(votes.successes().len() + votes.failures().len(), step);
            let (first, rest) = (of(NodeResult::Success), of(NodeResult::Failure));
            let listed = votes.into_iter().map(|entry| entry.node);
            assert!(listed.eq(first.chain(rest).map(|index| node(index as u8))));
        }
        (Some((FanoutDecision::CannotReach, step)), Err(QuorumError::NotReached(replies))) => {
            for (index, entry) in replies.iter().enumerate() {
                assert_eq!(entry.node, node(index as u8));
                let expected = if order[..step].contains(&index) {
                    said[index].result(index).0
                } else {
                    Err(CallError::Cancelled(AttemptLog::default()))
                };
                assert_eq!(entry.result, expected);
            }
            assert_eq!(replies.len(), said.len());
        }
        (None, Err(QuorumError::Deadline(replies))) => {
            let nodes = replies.iter().map(|entry| entry.node.clone());
            assert!(nodes.eq((0..said.len()).map(|index| node(index as u8))));
            let results = replies.into_iter().map(|entry| entry.result);
            assert!(results.eq(said.iter().enumerate().map(NodeResult::entry)));
        }
        (decided, other) => panic!("{said:?} in {order:?} of {required}: {decided:?}, {other:?}"),
    }
}

/// Includes QUO-17: the successes come first, then the failures that arrived by then.
#[test]
fn quorum_matches_the_definition_for_up_to_five_nodes_in_every_order() {
    each_order(5, |said, order| {
        for required in 1..=said.len() {
            check(said, order, required);
        }
    });
}

/// QUO-10
#[test]
fn unreachable_quorum_is_rejected_before_any_call() {
    for (nodes, required) in [(0, 1), (0, 2), (1, 2), (2, 3), (3, 0), (0, 0)] {
        let targets: Vec<_> = (0..nodes).map(node).collect();
        match FanoutMachine::<(), ()>::quorum(targets, required, too_few).unwrap_err() {
            QuorumError::NoTarget(why) => assert_eq!(why, too_few(nodes as usize)),
            other => panic!("{other:?}"),
        }
    }
}

#[test]
fn quorum_counts_a_repeated_node_once() {
    let quorum =
        FanoutMachine::<(), ()>::quorum(vec![node(1), node(2), node(1)], 2, too_few).unwrap();
    assert_eq!(*quorum.targets, [node(1), node(2)]);
    let refused = FanoutMachine::<(), ()>::quorum(vec![node(1), node(1), node(1)], 2, too_few);
    assert_matches!(refused.unwrap_err(), QuorumError::NoTarget(why) if why == too_few(1));
}

/// QUO-13: of five configured nodes three are live and all answer.
#[test]
fn quorum_is_reached_when_all_live_nodes_are_needed_and_succeed() {
    let mut quorum = machine(3, 3);
    assert_eq!(quorum.on_reply(2, Ok(2), MS, true), None);
    assert_eq!(quorum.on_reply(0, Ok(0), MS, true), None);
    assert_eq!(quorum.on_reply(1, Ok(1), MS, true), Some(FanoutDecision::Reached));
    let votes = quorum.into_votes(no_log).unwrap();
    assert_eq!(votes.successes().iter().map(|reply| reply.value).collect::<Vec<_>>(), [2, 0, 1]);
}

/// The error kind must not depend on whether the caller's or the server's timer fired first.
#[test]
fn quorum_error_is_deadline_when_nodes_report_it_before_the_caller_does() {
    let late = || Err(CallError::Deadline(AttemptLog::default()));
    let mut quorum = machine(3, 2);
    assert_eq!(quorum.on_reply(0, late(), MS, false), None);
    assert_eq!(quorum.on_reply(1, late(), MS, false), Some(FanoutDecision::CannotReach));
    assert_matches!(quorum.into_votes(no_log), Err(QuorumError::Deadline(_)));

    let denied = || Err(CallError::Denied(AttemptLog::default()));
    let mut quorum = machine(3, 2);
    assert_eq!(quorum.on_reply(0, denied(), MS, false), None);
    assert_eq!(quorum.on_reply(1, denied(), MS, false), Some(FanoutDecision::CannotReach));
    assert_matches!(quorum.into_votes(no_log), Err(QuorumError::NotReached(_)));
}

#[test]
fn quorum_ignores_results_after_the_deadline() {
    let mut quorum = machine(1, 1);
    quorum.on_deadline();
    assert_eq!(quorum.on_reply(0, Ok(0), MS, true), None);
    assert_matches!(quorum.into_votes(no_log), Err(QuorumError::Deadline(_)));
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(256))]

    /// Compares the state machine with the reference implementation, for clusters too large to test
    /// exhaustively.
    #[test]
    fn quorum_matches_the_definition_for_many_nodes(
        said in proptest::collection::vec(
            prop_oneof![
                Just(NodeResult::Success),
                Just(NodeResult::Failure),
                Just(NodeResult::Nothing),
            ],
            1..40,
        ),
        keys in proptest::collection::vec(any::<u32>(), 40),
        required in any::<prop::sample::Index>(),
    ) {
        let mut order: Vec<usize> =
            (0..said.len()).filter(|index| said[*index] != NodeResult::Nothing).collect();
        order.sort_by_key(|index| keys[*index]);
        check(&said, &order, required.index(said.len()) + 1);
    }
}

#[test]
fn joint_quorum_needs_a_quorum_of_each_set() {
    let finish = |result, success| {
        let mut quorum = machine(5, 3);
        quorum.coverage.total = 6;
        quorum.require_among(vec![2, 3], 2);
        for index in 0..3 {
            assert_eq!(quorum.on_reply(index, Ok(index), MS, true), None);
        }
        assert!(quorum.on_reply(3, result, MS, success).is_some(), "node 4 cannot matter");
        quorum.into_votes(no_log)
    };
    assert_eq!(finish(Ok(3), true).unwrap().total(), 6);
    assert_matches!(finish(Ok(3), false), Err(QuorumError::NotReached(_)));
    let timeout = Err(CallError::Deadline(AttemptLog::default()));
    assert_matches!(finish(timeout, true), Err(QuorumError::Deadline(_)));
}
