//! Shared helpers for the tests of the state machines: enumerates every combination of results from a few nodes,
//! in every arrival order.

mod exhaustive;
mod harness;
mod tables;

use crate::call::error::CallError;
use crate::call::error::attempt_log::AttemptLog;

/// The result of one node.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum NodeResult {
    /// A value that the predicate accepts.
    Success,
    /// A failure. For nodes with an even index it is a value that the predicate rejects, and for
    /// the others it is a failed call for which the predicate wrongly returns true.
    Failure,
    /// No reply before the deadline.
    Nothing,
}

impl NodeResult {
    /// The result of node `index`, and the result of the predicate.
    pub(crate) fn result(self, index: usize) -> (Result<usize, CallError<()>>, bool) {
        match self {
            Self::Success => (Ok(index), true),
            Self::Failure if index.is_multiple_of(2) => (Ok(index), false),
            Self::Failure => (Err(CallError::Denied(AttemptLog::default())), true),
            Self::Nothing => (Err(CallError::Deadline(AttemptLog::default())), false),
        }
    }

    /// The final entry of node `index`.
    pub(crate) fn entry((index, said): (usize, &Self)) -> Result<usize, CallError<()>> {
        said.result(index).0
    }
}

/// Calls `check` with each combination of results of 1 to `nodes` nodes, and each order in which
/// the results arrive.
pub(crate) fn each_order(nodes: u32, mut check: impl FnMut(&[NodeResult], &[usize])) {
    for nodes in 1..=nodes {
        for set in 0..3_usize.pow(nodes) {
            let said: Vec<_> = (0..nodes)
                .map(|node| match set / 3_usize.pow(node) % 3 {
                    0 => NodeResult::Success,
                    1 => NodeResult::Failure,
                    _ => NodeResult::Nothing,
                })
                .collect();
            let arrived =
                (0..said.len()).filter(|index| said[*index] != NodeResult::Nothing).collect();
            permute(arrived, 0, &mut |order| check(&said, order));
        }
    }
}

fn permute(mut order: Vec<usize>, fixed: usize, check: &mut impl FnMut(&[usize])) {
    if fixed >= order.len() {
        return check(&order);
    }
    for swapped in fixed..order.len() {
        order.swap(fixed, swapped);
        permute(order.clone(), fixed + 1, check);
        order.swap(fixed, swapped);
    }
}

#[test]
fn each_order_covers_every_set_of_results_in_every_order() {
    let mut seen = std::collections::BTreeSet::new();
    each_order(3, |said, order| assert!(seen.insert(format!("{said:?}{order:?}"))));
    // For n nodes of which k reply: C(n, k) * 2^k sets in k! orders each.
    assert_eq!(seen.len(), (1 + 2) + (1 + 4 + 8) + (1 + 6 + 24 + 48));
}
