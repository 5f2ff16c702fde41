//! Quorum thresholds: the number of successes that make a quorum.
//!
//! Typestate markers track the source of a call's targets, because the targets are set
//! once, and some thresholds apply only to some sources.

use super::fanout::QuorumRule;

/// More than half of the nodes that should exist, live or not.
///
/// The first of these cases that applies defines those nodes:
///
/// 1. With a [replica set](crate::Call::among), they are its members.
/// 2. With a [`Topology`](crate::Topology) on this node or else on the providers, they are its
///    matching nodes, and the nodes that the selector names. No other live node is called.
/// 3. Otherwise they are the nodes that the selector names, and the matching members of the
///    service's [roster](crate::guide::multicast#the-roster). The total is at least their
///    [replica count](crate::NodeBuilder::replicas).
///
/// For a majority of only some of the counted replicas, such as one zone, use names, a topology or
/// a [replica group](crate::NodeBuilder::replica_group). A count gives no majority while the caller
/// is [isolated](macula::Mesh::is_isolated).
///
/// # When concurrent majorities overlap
///
/// - With names or a topology: always, provided that no two live processes have the same name. Give
///   replicas an [`identity`](crate::NodeBuilder::identity), and never start a replica twice.
/// - With a replica count: while no more replicas run than the smallest count, including those that
///   are partitioned. One more may run, as in a rollout, if one of the two callers counts them all.
/// - If nothing defines the total, they need not overlap, so the call is rejected with
///   [`QuorumError::NoTarget`](crate::call::QuorumError::NoTarget). A short name such as `@db` for
///   `db@h1` defines none.
///
/// The quorum is rejected with
/// [`QuorumError::TopologyMismatch`](crate::call::QuorumError::TopologyMismatch) if the topology of a
/// matching provider [differs](crate::Node::reload_topology) by more than one node. It is also
/// rejected while no provider sends its topology. [`at_least`] and [`available_majority`] are not
/// rejected.
///
/// For 1, 2, 3, 4, 5, 6, 7 configured nodes it needs 1, 2, 2, 3, 3, 4, 4 successes.
pub const fn majority() -> Majority {
    Majority(())
}

/// More than half of the nodes that are *live* now. Both sides of a partition can reach this quorum
/// concurrently, so it proves nothing about unreachable nodes.
pub const fn available_majority() -> AvailableMajority {
    AvailableMajority(())
}

/// At least `successes` nodes, regardless of the number of targets.
///
/// A quorum of 0 would prove nothing, so it is rejected before any call, as
/// [`QuorumError::NoTarget`](crate::call::QuorumError::NoTarget).
pub const fn at_least(successes: usize) -> AtLeast {
    AtLeast(successes)
}

/// See [`majority`].
#[derive(Clone, Copy, Debug)]
pub struct Majority(());

/// See [`available_majority`].
#[derive(Clone, Copy, Debug)]
pub struct AvailableMajority(());

/// See [`at_least`].
#[derive(Clone, Copy, Debug)]
pub struct AtLeast(usize);

/// The number of successes that make a quorum: [`majority`], [`available_majority`] or
/// [`at_least`].
///
/// `Targets` records where the targets come from: [`AnyTarget`], [`Configured`] or
/// [`PickedTarget`](crate::call::PickedTarget). The trait is sealed. A majority of the configured
/// nodes is not available for targets that a closure picked:
///
/// ```compile_fail,E0277
/// use nebula::call::{PickedTarget, Threshold, majority};
///
/// fn quorum_of_picked(_: impl Threshold<PickedTarget>) {}
/// quorum_of_picked(majority());
/// ```
#[diagnostic::on_unimplemented(
    message = "`{Self}` is not a valid quorum for these targets",
    label = "expected `majority()`, `available_majority()` or `at_least(n)`",
    note = "`majority()` counts configured nodes; for targets picked by a closure, use \
     `available_majority()` or `at_least(n)`, or select the targets with `.on(selector)`"
)]
pub trait Threshold<Targets>: sealed::Required + Copy + Send + Sync + 'static {}

impl Threshold<AnyTarget> for Majority {}
impl Threshold<Configured> for Majority {}
impl<Targets> Threshold<Targets> for AvailableMajority {}
impl<Targets> Threshold<Targets> for AtLeast {}

pub(crate) mod sealed {
    use super::QuorumRule;

    #[allow(unnameable_types, reason = "seals the public trait")]
    pub trait Required {
        fn rule(self) -> QuorumRule;
    }

    impl Required for super::Majority {
        fn rule(self) -> QuorumRule {
            QuorumRule::Majority
        }
    }

    impl Required for super::AvailableMajority {
        fn rule(self) -> QuorumRule {
            QuorumRule::AvailableMajority
        }
    }

    impl Required for super::AtLeast {
        fn rule(self) -> QuorumRule {
            QuorumRule::AtLeast(self.0)
        }
    }
}

/// The call sets no targets itself, so the targets of the client or the attributes apply. Without
/// those, any node that serves the method is a target.
#[derive(Clone, Copy, Debug)]
pub struct AnyTarget;

/// The targets are determined by configuration: tags, names, or a node's id. Their expected number
/// is known regardless of liveness.
#[derive(Clone, Copy, Debug)]
pub struct Configured;

/// A closure chose the targets among the live nodes: there is no configured number to compare with.
#[derive(Clone, Copy, Debug)]
pub struct PickedTarget;

/// Marks the target typestates in which the caller may choose the nodes.
#[diagnostic::on_unimplemented(
    message = "a keyed call always goes to the node that hosts its actor",
    label = "cannot choose nodes for a keyed call",
    note = "await the call directly; to call several actors, make one call with `.key(..)` for each"
)]
pub trait ChoosesNodes {}

impl ChoosesNodes for AnyTarget {}
impl ChoosesNodes for Configured {}
impl ChoosesNodes for PickedTarget {}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::call::quorum::threshold::sealed::Required;

    /// QUO-18
    #[test]
    fn majority_is_more_than_half_of_one_to_seven_nodes() {
        for (nodes, expected) in (1..=7).zip([1, 2, 2, 3, 3, 4, 4]) {
            assert_eq!(majority().rule().required(nodes, 0), expected, "{nodes} configured");
            assert_eq!(available_majority().rule().required(99, nodes), expected, "{nodes} live");
        }
        // Without configured nodes one success is still needed, so such a quorum is unreachable.
        assert_eq!(majority().rule().required(0, 0), 1);
        assert_eq!(available_majority().rule().required(5, 0), 1);
    }

    #[test]
    fn at_least_requires_exactly_its_number() {
        for successes in 0..5 {
            assert_eq!(at_least(successes).rule().required(3, 2), successes);
        }
    }

    #[test]
    fn available_majority_and_at_least_accept_picked_targets() {
        fn check<Targets>(_: impl Threshold<Targets>) {}
        check::<Configured>(majority());
        check::<Configured>(available_majority());
        check::<Configured>(at_least(1));
        check::<PickedTarget>(available_majority());
        check::<PickedTarget>(at_least(1));
    }
}
