//! Chooses the order in which the candidates of a call to one node are tried.
//!
//! Promise: every candidate appears exactly once, suspect ones after all others. The same
//! candidates, turn and random numbers give the same order.

use std::fmt;
use std::hash::{Hash, Hasher};
use std::str::FromStr;
use std::time::Duration;

use macula::identity::NodeId;
use nebula_util::fnv::{FNV_OFFSET, fnv1a};
use rand::seq::SliceRandom;
use rand::{Rng, RngExt};

/// One of this many calls with [`Policy::Closest`] goes to a node whose round-trip time is unknown.
const EXPLORE: u32 = 16;

/// The order in which a call to one node tries the nodes that serve the method.
///
/// It can be set on a call, a client, an attribute of the method or its service, or the node, and
/// the most specific one applies: `users.find(1).policy(Policy::RoundRobin)`, `users.with(|o|
/// o.policy(..))`, `#[api(policy = "round_robin")]`, `#[service(policy = "round_robin")]`,
/// `Node::builder("web").policy(..)`. It orders nodes and excludes none: with every policy, a node
/// that does not respond or has recently failed two calls in a row comes last. Calls to several
/// nodes (`all`, `first`, `quorum`) go to all of them, so it has no effect there.
///
/// With `LocalFirst` and `LeastLoaded`, up to 64 concurrent calls of a method that runs for at most
/// 20 µs go to the same other node within a millisecond, because they share packets then.
///
/// Errors of the method and panics do not count as failures of the node. A node on which each call
/// fails at once therefore looks idle: `LeastLoaded` and `LocalFirst` prefer it, and of two nodes
/// it may get four of five calls. Shut such a node down, or use `RoundRobin` or `Random`, which
/// give it no more than its share.
///
/// In attributes and text, the names are those of the variants in `snake_case`.
#[derive(Clone, Copy, Debug, Default, Eq, Hash, PartialEq)]
#[non_exhaustive]
pub enum Policy {
    /// This node if it serves the method, then the less loaded of two random nodes, and so on.
    #[default]
    LocalFirst,
    /// Each node in turn, by name, including this one. All calls of a method from this node with
    /// the same selector share a counter, as do those without a selector. Calls that can go to one
    /// node only do not advance it. There are counters for 4096 pairs of method and selector;
    /// further selectors share the counter of the method.
    RoundRobin,
    /// A random order of all nodes, including this one.
    Random,
    /// The less loaded of two random nodes, and so on, including this node.
    LeastLoaded,
    /// The node to which a key is assigned: see [`Policy::sticky`].
    Sticky(StickyKey),
    /// This node if it serves the method, then by smoothed round-trip time. Nodes within 10 % plus
    /// half a millisecond of the closest one are ordered like by `LeastLoaded`. Nodes with an
    /// unknown time come last, but one call in 16 tries one of them first, to measure it.
    Closest,
    /// The node that has the object of a key. Calls get it with their key.
    #[doc(hidden)]
    Keyed(StickyKey),
}

impl Policy {
    /// Whether this node comes first if it serves the method.
    pub(crate) fn prefers_local(self) -> bool {
        matches!(self, Self::LocalFirst | Self::Closest)
    }

    pub(crate) fn is_keyed(self) -> bool {
        matches!(self, Self::Keyed(_))
    }

    /// Calls with the same key go to the same node, from all callers that know the same nodes.
    /// While that node is gone or fails, they go to the next one, which is also the same for all
    /// callers. Adding a node to n others moves about one key in n + 1, all of them to the new
    /// node.
    ///
    /// The hash of a key is the same on every machine and in every release: integers are hashed in
    /// little-endian order, and `usize` as `u64`. It depends on the `Hash` implementation of the
    /// key, so use strings, integers and tuples of them. Slices of integers wider than a byte are
    /// hashed as they are in memory, which differs between machines of different byte order.
    ///
    /// ```
    /// use nebula::Policy;
    /// assert_eq!(Policy::sticky(("cart", 42_u64)), Policy::sticky(("cart", 42_u64)));
    /// ```
    pub fn sticky(key: impl Hash) -> Self {
        Self::Sticky(StickyKey::of(&key))
    }

    /// The order of attempts, as indexes of `candidates`, each exactly once. `turn` is the
    /// round-robin counter of the call.
    pub(crate) fn order<R: Rng>(
        self,
        candidates: &[Candidate],
        turn: u64,
        rng: &mut R,
    ) -> Vec<usize> {
        let (suspects, sound): (Vec<_>, Vec<_>) =
            (0..candidates.len()).partition(|at| candidates[*at].suspect);
        let mut order = self.arrange(candidates, sound, turn, rng);
        if !suspects.is_empty() {
            order.extend(self.arrange(candidates, suspects, turn, rng));
        }
        order
    }

    /// The order of the candidates in `part`.
    fn arrange<R: Rng>(
        self,
        candidates: &[Candidate],
        mut part: Vec<usize>,
        turn: u64,
        rng: &mut R,
    ) -> Vec<usize> {
        let load = |at: usize| candidates[at].load;
        match self {
            Self::LocalFirst => {
                let itself = part.iter().position(|at| candidates[*at].itself);
                let itself = itself.map(|at| part.remove(at));
                itself.into_iter().chain(two_choices(part, load, rng)).collect()
            }
            Self::RoundRobin => {
                if let Some(by) = turn.checked_rem(part.len() as u64) {
                    part.rotate_left(by as usize);
                }
                part
            }
            Self::Random => {
                part.shuffle(rng);
                part
            }
            Self::LeastLoaded => two_choices(part, load, rng),
            Self::Sticky(key) | Self::Keyed(key) => {
                // The highest weight comes first, and the lower id if two are equal.
                part.sort_by_cached_key(|at| {
                    let node = candidates[*at].node;
                    (std::cmp::Reverse(key.weight(&node)), node)
                });
                part
            }
            Self::Closest => closest(candidates, part, rng),
        }
    }
}

fn closest<R: Rng>(candidates: &[Candidate], part: Vec<usize>, rng: &mut R) -> Vec<usize> {
    let load = |at: usize| candidates[at].load;
    let mut order = Vec::with_capacity(part.len());
    let mut unmeasured = Vec::new();
    let mut measured = Vec::new();
    for at in part {
        match candidates[at].trip {
            _ if candidates[at].itself => order.push(at),
            Some(trip) => measured.push((trip, at)),
            None => unmeasured.push(at),
        }
    }
    measured.sort_unstable();
    let mut unmeasured = two_choices(unmeasured, load, rng).into_iter();
    // If this node serves the method, no call is used to measure others.
    let explores = order.is_empty() && !measured.is_empty() && unmeasured.len() > 0;
    if explores && rng.random_ratio(1, EXPLORE) {
        order.extend(unmeasured.next());
    }
    while let Some(&(nearest, _)) = measured.first() {
        let near = nearest + nearest / 10 + Duration::from_micros(500);
        let ties = measured.partition_point(|(trip, _)| *trip <= near);
        let ties = measured.drain(..ties).map(|(_, at)| at).collect();
        order.extend(two_choices(ties, load, rng));
    }
    order.extend(unmeasured);
    order
}

/// A node that a call may go to.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) struct Candidate {
    /// Its id.
    pub(crate) node: NodeId,
    /// Whether it is the local node.
    pub(crate) itself: bool,
    /// The load that it last reported for other callers, plus the calls in flight from this node,
    /// which are always current.
    pub(crate) load: u32,
    /// The smoothed round-trip time, if it is known.
    pub(crate) trip: Option<Duration>,
    /// Whether it does not respond or has failed recently. It is tried after all others.
    pub(crate) suspect: bool,
}

const NAMED: [(&str, Policy); 5] = [
    ("local_first", Policy::LocalFirst),
    ("round_robin", Policy::RoundRobin),
    ("random", Policy::Random),
    ("least_loaded", Policy::LeastLoaded),
    ("closest", Policy::Closest),
];

impl fmt::Display for Policy {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let named = NAMED.iter().find(|(_, policy)| policy == self);
        f.pad(named.map_or("sticky", |(name, _)| name))
    }
}

impl FromStr for Policy {
    type Err = UnknownPolicy;

    fn from_str(text: &str) -> Result<Self, UnknownPolicy> {
        match NAMED.iter().find(|(name, _)| *name == text) {
            Some((_, policy)) => Ok(*policy),
            None if text == "sticky" => Err(UnknownPolicy::LacksKey),
            None => Err(UnknownPolicy::Name(text.chars().take(64).collect())),
        }
    }
}

/// The text is not a [`Policy`].
#[derive(Clone, Debug, Eq, PartialEq, thiserror::Error)]
#[non_exhaustive]
pub enum UnknownPolicy {
    /// There is no policy with this name.
    #[error(
        "there is no policy `{0}`; known are local_first, round_robin, random, least_loaded, \
         closest and, in code, `Policy::sticky(key)`"
    )]
    Name(Box<str>),
    /// `sticky` needs a key, which text cannot contain.
    #[error("`sticky` needs a key, which a text cannot give: use `Policy::sticky(key)`")]
    LacksKey,
}

// Load balancing by the power of two choices.
//
// Of two random nodes, the less loaded one goes first. This keeps callers with the same outdated
// load figures from choosing the same node.
//
// Source: M. Mitzenmacher, "The power of two choices in randomized load balancing" (2001).

/// Returns the indexes in `open` in the order in which they are tried, each exactly once.
pub(crate) fn two_choices<R: Rng>(
    mut open: Vec<usize>,
    load: impl Fn(usize) -> u32,
    rng: &mut R,
) -> Vec<usize> {
    let mut order = Vec::with_capacity(open.len());
    while open.len() > 1 {
        let first = rng.random_range(0..open.len());
        let other = (first + rng.random_range(1..open.len())) % open.len();
        let other_is = (load(open[other]) < load(open[first])) != cfg!(mutant = "heavier_of_two");
        let lighter = if other_is { other } else { first };
        order.push(open.swap_remove(lighter));
    }
    order.extend(open);
    order
}

// Assigns keys to nodes by rendezvous hashing.
//
// Promise: callers that know the same nodes rank them equally for a key, on every machine and in
// every release. When a node leaves, only its keys move, each to the next node of its ranking. A
// node that joins takes a fair share of the keys and moves no others.
//
// Source: D. Thaler and C. Ravishankar, "Using name-based mappings to increase hit rates" (1998).
// The hashes are FNV-1a with the finalizer of SplitMix64. They are not secure against attackers
// who choose keys or node ids.

/// The hash of a key for [`Policy::sticky`](crate::cluster::Policy::sticky).
#[derive(Clone, Copy, Debug, Eq, Hash, PartialEq)]
pub struct StickyKey(u64);

impl StickyKey {
    /// The number of parts into which an [exclusive](crate::Service::exclusive) service divides its keys.
    pub const PARTS: usize = 64;

    /// The hash of a key, as for [`Policy::sticky`].
    pub fn of(key: &(impl Hash + ?Sized)) -> Self {
        let mut hasher = StableHasher(FNV_OFFSET);
        key.hash(&mut hasher);
        Self(hasher.finish())
    }

    /// The hash.
    pub(crate) fn number(self) -> u64 {
        self.0
    }

    /// The number of its part, below [`PARTS`](Self::PARTS).
    pub fn part(self) -> usize {
        (self.0 % Self::PARTS as u64) as usize
    }

    /// The hash that all keys of its part share.
    #[must_use]
    pub fn of_part(self) -> Self {
        Self(mix(self.part() as u64))
    }

    /// The weight of a node for this key. The key is assigned to the node with the highest weight, and to the lower id if
    /// two are equal.
    pub fn weight(self, node: &NodeId) -> u64 {
        let (words, _) = node.as_bytes().as_chunks::<8>();
        words.iter().fold(self.0, |hash, word| mix(hash ^ u64::from_le_bytes(*word)))
    }
}

/// Mixes all bits of a number: the finalizer of SplitMix64.
pub(crate) fn mix(number: u64) -> u64 {
    let number = number.wrapping_add(0x9e37_79b9_7f4a_7c15);
    let number = (number ^ (number >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    let number = (number ^ (number >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    number ^ (number >> 31)
}

/// FNV-1a over the bytes of a key. Integers are hashed in little-endian order and with the same
/// width on all platforms. `Hasher` writes signed ones as the unsigned ones of their width.
struct StableHasher(u64);

impl Hasher for StableHasher {
    fn finish(&self) -> u64 {
        mix(self.0)
    }

    fn write(&mut self, bytes: &[u8]) {
        self.0 = fnv1a(self.0, bytes);
    }

    fn write_u16(&mut self, number: u16) {
        self.write(&number.to_le_bytes());
    }

    fn write_u32(&mut self, number: u32) {
        self.write(&number.to_le_bytes());
    }

    fn write_u64(&mut self, number: u64) {
        self.write(&number.to_le_bytes());
    }

    fn write_u128(&mut self, number: u128) {
        self.write(&number.to_le_bytes());
    }

    fn write_usize(&mut self, number: usize) {
        self.write_u64(number as u64);
    }

    fn write_isize(&mut self, number: isize) {
        self.write_i64(number as i64);
    }
}

#[cfg(test)]
mod tests;

#[cfg(test)]
mod ordering_tests {
    use proptest::prelude::*;
    use rand::SeedableRng;
    use rand::rngs::StdRng;

    use super::*;

    /// Counts how often each node comes first in `rounds` orders.
    fn firsts(loads: &[u32], rounds: u64) -> Vec<u32> {
        let mut rng = StdRng::seed_from_u64(7);
        let mut counts = vec![0; loads.len()];
        for _ in 0..rounds {
            let all = (0..loads.len()).collect();
            counts[two_choices(all, |at| loads[at], &mut rng)[0]] += 1;
        }
        counts
    }

    #[test]
    fn two_choices_puts_the_less_loaded_of_two_first() {
        assert_eq!(firsts(&[9, 3], 100), [0, 100]);
    }

    #[test]
    fn two_choices_prefers_less_loaded_nodes() {
        let counts = firsts(&[40, 0, 10, 30], 6000);
        // Of the six pairs, the least loaded node wins three, the next one two, the third one.
        assert_eq!(counts[0], 0);
        for (count, expected) in [(counts[1], 3000), (counts[2], 2000), (counts[3], 1000)] {
            assert!(count.abs_diff(expected) < 150, "{counts:?}");
        }
    }

    #[test]
    fn two_choices_spreads_equal_loads_evenly() {
        let counts = firsts(&[5; 4], 8000);
        assert!(counts.iter().all(|count| count.abs_diff(2000) < 200), "{counts:?}");
    }

    fn id(number: u64) -> NodeId {
        let mut bytes = [0; 32];
        bytes[..8].copy_from_slice(&mix(number).to_le_bytes());
        bytes[8..16].copy_from_slice(&number.to_le_bytes());
        NodeId::from_bytes(bytes)
    }

    fn owner(key: u64, nodes: &[NodeId]) -> NodeId {
        let key = StickyKey::of(&key);
        *nodes.iter().max_by_key(|node| key.weight(node)).unwrap()
    }

    #[test]
    fn sticky_key_hashes_never_change() {
        // A change of these hashes would move all keys to other nodes.
        assert_eq!(StickyKey::of("ada").0, PINNED[0]);
        assert_eq!(StickyKey::of(&7_u64).0, PINNED[1]);
        assert_eq!(StickyKey::of(&(7_u32, "ada", -1_i16, true, 'x')).0, PINNED[2]);
        assert_eq!(StickyKey::of(&7_u64).weight(&id(1)), PINNED[3]);
        assert_eq!(StickyKey::of(&7_usize).0, StickyKey::of(&7_u64).0);
        assert_eq!(StickyKey::of("ada").0, StickyKey::of(&String::from("ada")).0);
        // The published first output of SplitMix64 seeded with 0.
        assert_eq!(mix(0), 0xe220_a839_7b1d_cdaf);
    }

    /// Computed independently of this code.
    const PINNED: [u64; 4] = [
        0xc07d_dc8c_1780_ce3a,
        0xfe79_3e3c_e142_343a,
        0x19bc_8333_074a_605d,
        0x88a6_ffe2_36e1_8efc,
    ];

    #[test]
    fn sticky_keys_spread_evenly() {
        let nodes: Vec<_> = (0..5).map(id).collect();
        let mut counts = [0_u32; 5];
        for key in 0..10_000 {
            let owner = owner(key, &nodes);
            counts[nodes.iter().position(|node| *node == owner).unwrap()] += 1;
        }
        assert!(counts.iter().all(|count| count.abs_diff(2000) < 200), "{counts:?}");
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(256))]

        /// A node that joins takes about one key of n and moves no others; one that leaves gives up
        /// only its own.
        #[test]
        fn sticky_keys_move_only_to_a_new_node(count in 1_u64..12, first: u64) {
            let all: Vec<_> = (0..=count).map(|number| id(first.wrapping_add(number))).collect();
            let (newcomer, before) = all.split_last().unwrap();
            let keys = 1000_u64;
            let mut moved = 0;
            for key in 0..keys {
                let (old, new) = (owner(key, before), owner(key, &all));
                if old != new {
                    prop_assert_eq!(new, *newcomer);
                    moved += 1;
                }
            }
            let share = keys / (count + 1);
            // Six standard deviations of a fair draw.
            let slack = 6.0 * (share as f64).sqrt();
            prop_assert!((moved as f64 - share as f64).abs() < slack + 1.0, "{moved} of {share}");
        }
    }
}
