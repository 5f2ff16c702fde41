//! The load-balancing policy of a call.

use std::fmt;
use std::hash::Hash;

use super::sticky_key::StickyKey;

/// Load-balancing policy: the order in which a unicast call tries the providers of the method.
///
/// The policy can be set on a call, a client, an attribute of the method or its service, or the
/// node, and the most specific setting applies: `users.find(1).policy(Policy::RoundRobin)`,
/// `users.with(|o| o.policy(..))`, `#[api(policy = "round_robin")]`,
/// `#[service(policy = "round_robin")]`, `Node::builder("web").policy(..)`. A policy orders nodes
/// and excludes none: with every policy, a node that is unresponsive or has recently failed two
/// calls in a row comes last. Multicast calls (`all`, `first`, `quorum`) go to all of the nodes, so
/// the policy has no effect on them.
///
/// `LocalFirst` and `LeastLoaded` batch calls of methods that run for at most 20 µs: up to 64
/// concurrent calls that start within a millisecond go to the same remote node, so that they share
/// packets.
///
/// Health is tracked per service. A node whose rate of method errors is far above that
/// of its peers also comes last, and a node that has rejected a call comes after the others until
/// its `retry_after`. `Sticky` ignores both. See [Overload](crate::guide::overload).
///
/// In attributes, a policy is written as the variant name in `snake_case`.
///
/// # Outlier detection
///
/// - A method's errors count against a node only in calls that could have gone to any node.
/// - Timeouts and load count per method, so a long poll does not move the calls of other methods.
/// - A stream counts by how it ends. A hung stream therefore counts only if its `idle` timeout
///   fires, or if the handler that reads it times out.
/// - Timeouts caused by the caller's own freeze do not count against servers.
/// - If all nodes fail, only the worse half is ejected.
///
/// With `LocalFirst` and `LeastLoaded`, a new node gets its full share gradually (slow start).
///
/// # Latency
///
/// These two policies also weigh a remote node's load by its latency, once its last two replies of a
/// method have each taken twice as long as any of another node's last 16. A few calls keep probing it,
/// so it has its share again within 15 s of its recovery. Only successes count, and only among calls
/// that choose from the same nodes. A stream counts until it opens. A score replaces latency.
#[derive(Clone, Copy, Debug, Default, Eq, Hash, PartialEq)]
#[non_exhaustive]
pub enum Policy {
    /// The local node if it serves the method and is not overloaded, then the less loaded of two
    /// random nodes, and so on.
    #[default]
    LocalFirst,
    /// Each node in turn, by name, including this one. All calls of a method from this node with
    /// the same selector share a counter, as do those without a selector. Calls with a single
    /// candidate do not advance the counter. There are counters for 4096 pairs of method and
    /// selector; further selectors share the counter of the method. Calls spill over from an
    /// overloaded node.
    RoundRobin,
    /// A random order of all nodes, including this one. Calls spill over from an overloaded node.
    Random,
    /// Power of two choices: the less loaded of two random nodes, and so on, including the local
    /// node.
    LeastLoaded,
    /// The node to which a key is assigned: see [`Policy::sticky`].
    Sticky(StickyKey),
    /// The local node if it serves the method, then by smoothed round-trip time (RTT). Nodes within
    /// 10 % plus half a millisecond of the closest node are ordered as by `LeastLoaded`. Nodes with
    /// an unknown RTT come last, but one call in 16 tries one of them first, to measure it. Calls
    /// spill over from an overloaded node. For ten minutes after a method's timeouts ejected a
    /// provider, a remote node counts as overloaded for that method once its replies take a third
    /// of their timeout.
    Closest,
    /// The node that owns a key, whatever its health or load. The calls of one key keep their
    /// order. Set on a call together with its key.
    #[doc(hidden)]
    Pinned(StickyKey),
    /// Like `Sticky`, but a hot key spills over: see [`Policy::sticky_bounded`].
    StickyBounded(StickyKey),
}

impl Policy {
    /// The policy without a key that is displayed as `name`.
    pub(crate) fn from_name(name: &str) -> Option<Self> {
        POLICY_NAMES.iter().find(|(known, _)| *known == name).map(|(_, policy)| *policy)
    }

    /// Whether this node comes first if it serves the method.
    pub(crate) fn prefers_local(self) -> bool {
        matches!(self, Self::LocalFirst | Self::Closest)
    }

    pub(crate) fn is_pinned(self) -> bool {
        matches!(self, Self::Pinned(_))
    }

    /// Routes calls with the same key to the same node, by rendezvous hashing.
    ///
    /// This holds across all callers that know the same nodes. While that node is gone or failing,
    /// calls go to the next node, which is also the same for all callers. Adding a node to n others
    /// moves about one key in n + 1, all of them to the new node.
    ///
    /// Keys belong to the names of nodes, so a restart under the same name moves none. Nodes that share
    /// a name divide its keys.
    ///
    /// The hash of a key is the same on every machine and in every release: integers are hashed in
    /// little-endian order, and `usize` as `u64`. It depends on the `Hash` implementation of the
    /// key, so use strings, integers and tuples of them. Slices of integers wider than a byte are
    /// hashed as they are in memory, which differs between machines of different byte order.
    ///
    /// ```
    /// use nebula::nodes::Policy;
    /// assert_eq!(Policy::sticky(("cart", 42_u64)), Policy::sticky(("cart", 42_u64)));
    /// ```
    pub fn sticky(key: impl Hash) -> Self {
        Self::Sticky(StickyKey::of(&key))
    }

    /// Like [`sticky`](Self::sticky), with bounded load: a call spills over to the key's next node
    /// while the key's first node has recently rejected a call, or has 1.25 times the mean load
    /// plus two calls.
    ///
    /// Use it where affinity is only an optimization, as for a cache. Calls with the same key may
    /// then run on several nodes concurrently.
    ///
    /// ```
    /// use nebula::nodes::Policy;
    /// assert_ne!(Policy::sticky_bounded("video-7"), Policy::sticky("video-7"));
    /// ```
    pub fn sticky_bounded(key: impl Hash) -> Self {
        Self::StickyBounded(StickyKey::of(&key))
    }
}

const POLICY_NAMES: [(&str, Policy); 5] = [
    ("local_first", Policy::LocalFirst),
    ("round_robin", Policy::RoundRobin),
    ("random", Policy::Random),
    ("least_loaded", Policy::LeastLoaded),
    ("closest", Policy::Closest),
];

impl fmt::Display for Policy {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let named = POLICY_NAMES.iter().find(|(_, policy)| policy == self);
        f.pad(named.map_or("sticky", |(name, _)| name))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn policy_reads_back_as_printed() {
        assert_eq!(Policy::from_name("round-robin"), None);
        assert_eq!(Policy::from_name("sticky"), None);
        for (name, policy) in POLICY_NAMES {
            assert_eq!(Policy::from_name(name), Some(policy));
            assert_eq!(policy.to_string(), name);
        }
    }
}
