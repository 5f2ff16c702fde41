//! The input of the routing engine: the nodes that can serve a call.
//!
//! The *driver*, which runs the call's attempts, lists them through `Providers`. The engine sorts
//! the resulting `Candidate`s by reachability, share, health and preference, and then balances load
//! among those that are tied.

use std::time::Duration;

use macula::identity::NodeId;
use tokio::time::Instant;

use super::random::RoundRobinKey;
use super::router::Router;
use super::slow_nodes::Workload;
use crate::contract::info::policy::Policy;

/// The eligible nodes of one call, by index. The engine asks only for what it needs, so a call
/// without a choice reads neither the clock nor the state of a peer.
pub(crate) trait Providers {
    fn router(&self) -> &Router;
    fn policy(&self) -> Policy;
    fn now(&self) -> Instant;
    fn count(&self) -> usize;
    fn id(&self, index: usize) -> NodeId;
    /// Everything that the driver knows about a node. The engine adds its health.
    fn describe(&self, index: usize) -> Candidate;
    /// Whether the nodes may differ in share or preference, so that all must be compared.
    fn has_rules(&self) -> bool;

    fn has_score(&self) -> bool {
        false
    }

    /// `None` if latencies must not choose the node.
    fn workload(&self) -> Option<Workload> {
        Some(Workload::default())
    }

    /// Whether a proxy has listed the nodes, so that this node cannot ping them.
    fn is_proxied(&self) -> bool {
        false
    }

    /// Since when the node has offered its services to the caller, if that is known.
    fn serving_since(&self, _index: usize) -> Option<Instant> {
        None
    }

    /// The index of the local node.
    fn local(&self) -> Option<usize> {
        None
    }

    /// Whether the node is responsive and has calls in flight, with which a call can be batched.
    fn can_batch(&self, _index: usize) -> bool {
        false
    }

    fn round_robin_key(&self) -> Option<RoundRobinKey> {
        None
    }
}

/// A node that a call may go to.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) struct Candidate {
    /// The index among the [`Providers`].
    pub(crate) index: usize,
    pub(crate) node: NodeId,
    /// The hash of the node's name. Set only for a sticky call.
    pub(crate) name_hash: u64,
    pub(crate) is_local: bool,
    /// Whether the node is unresponsive, or its last dials have failed.
    pub(crate) is_unreachable: bool,
    /// Whether the node is limited to a share of the calls, as a canary is, and this call is
    /// outside that share.
    pub(crate) exceeds_share: bool,
    pub(crate) health: Health,
    /// The distance from the call's preference; 0 if the node is preferred.
    pub(crate) preference: u8,
    /// Running and queued calls.
    pub(crate) load: u32,
    /// Whether the method falls behind on this node.
    pub(crate) is_congested: bool,
    /// The smoothed round-trip time, if there is a connection.
    pub(crate) round_trip: Option<Duration>,
    /// Higher is better.
    pub(crate) score: Option<f64>,
}

#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub(crate) enum Health {
    Good,
    /// The node should get this call only if the good nodes cannot take it.
    Deferred,
    /// The node's circuit breaker is open, so the node is tried after the deferred ones.
    Ejected,
}

impl Candidate {
    /// Creates an idle, healthy remote node.
    pub(crate) fn new(index: usize, node: NodeId) -> Self {
        Self {
            index,
            node,
            name_hash: 0,
            is_local: false,
            is_unreachable: false,
            exceeds_share: false,
            health: Health::Good,
            preference: 0,
            load: 0,
            is_congested: false,
            round_trip: None,
            score: None,
        }
    }

    /// The first four stages of the [precedence](super). The lowest level is tried first.
    pub(super) fn level(&self) -> (bool, bool, Health, u8) {
        (self.is_unreachable, self.exceeds_share, self.health, self.preference)
    }

    /// Whether the node is reachable, and no share keeps this call from it.
    pub(crate) fn is_reachable_within_share(&self) -> bool {
        !self.is_unreachable && !self.exceeds_share
    }

    /// Whether the node is also in good health, so that only preference and balancing rank it.
    pub(crate) fn is_available(&self) -> bool {
        self.is_reachable_within_share() && self.health == Health::Good
    }

    pub(super) fn is_failing(&self) -> bool {
        self.is_unreachable || self.health == Health::Ejected
    }

    pub(super) fn defer_if(&mut self, is_deferred: bool) {
        if is_deferred {
            self.health = self.health.max(Health::Deferred);
        }
    }
}
