//! Decides when a node may have missed a call to all nodes, for `NodeEvent::Rejoined`.
//!
//! This is a hint, unlike a [lease](crate::lease): the node learns of an outage only after it.

use std::time::Duration;

use macula::directory::View;
use macula::identity::NodeId;
use tokio::time::Instant;

/// A longer time between two observations is a stall. Peers need over 4 s to declare a node dead.
pub(crate) const STALL_LIMIT: Duration = Duration::from_secs(3);

#[derive(Debug)]
pub(crate) struct RejoinDetector {
    me: NodeId,
    stall_limit: Duration,
    observed_at: Instant,
    incarnation: Option<u64>,
    /// Whether the node has ever had a peer, and whether it has one now.
    has_had_peers: bool,
    has_peers: bool,
}

impl RejoinDetector {
    pub(crate) fn new(me: NodeId, stall_limit: Duration, now: Instant) -> Self {
        let (has_had_peers, has_peers) = (false, false);
        Self { me, stall_limit, observed_at: now, incarnation: None, has_had_peers, has_peers }
    }

    /// Call with each new view, and every second. Returns whether the node has stalled, has learned
    /// that it was declared dead, or has a peer again after it had lost all.
    pub(crate) fn observe(&mut self, view: &View, now: Instant) -> bool {
        let last_at = std::mem::replace(&mut self.observed_at, now);
        let has_stalled = now.saturating_duration_since(last_at) > self.stall_limit;

        let incarnation = view.node(&self.me).and_then(|me| Some(me.record.as_ref()?.incarnation));
        let previous = std::mem::replace(&mut self.incarnation, incarnation);
        let was_declared_dead = previous.is_some() && previous < incarnation;

        let has_peers = view.nodes().iter().any(|node| node.id != self.me);
        let has_reconnected = has_peers && self.has_had_peers && !self.has_peers;
        (self.has_peers, self.has_had_peers) = (has_peers, self.has_had_peers || has_peers);

        has_stalled || was_declared_dead || has_reconnected
    }
}
