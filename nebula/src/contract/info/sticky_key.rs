//! Assigns keys to nodes by rendezvous hashing.
//!
//! Guarantee: callers that know the same nodes rank them identically for a key, on every machine
//! and in every release. When a node leaves, only its keys move, each to the next node of its
//! ranking. A node that joins takes a fair share of the keys and moves no others.
//!
//! Source: D. Thaler and C. Ravishankar, "Using name-based mappings to increase hit rates" (1998).
//! The hashes are FNV-1a with the finalizer of SplitMix64. They are not secure against attackers
//! who choose keys or node ids.

use std::cmp::Reverse;
use std::hash::{Hash, Hasher};

use macula::identity::NodeId;
use nebula_util::fnv::{FNV_OFFSET, fnv1a};

/// The hash of a key for [`Policy::sticky`](crate::nodes::Policy::sticky).
#[derive(Clone, Copy, Debug, Eq, Hash, PartialEq)]
pub struct StickyKey(u64);

impl StickyKey {
    /// The hash of a key, as for [`Policy::sticky`](crate::nodes::Policy::sticky).
    pub(crate) fn of(key: &(impl Hash + ?Sized)) -> Self {
        let mut hasher = StableHasher(FNV_OFFSET);
        key.hash(&mut hasher);
        Self(hasher.finish())
    }

    /// The hash.
    pub(crate) fn as_u64(self) -> u64 {
        self.0
    }

    pub(crate) fn from_u64(hash: u64) -> Self {
        Self(hash)
    }

    /// Sorts the node that is assigned this key first.
    pub(crate) fn rank(self, node: &NodeId) -> (Reverse<u64>, NodeId) {
        (Reverse(self.weight(node)), *node)
    }

    /// Like [`rank`](Self::rank), for the hash of a node's name.
    pub(crate) fn rank_name(self, name_hash: u64) -> Reverse<u64> {
        Reverse(mix(self.0 ^ name_hash))
    }

    /// The weight of a node for this key. The key is assigned to the node with the highest weight,
    /// and ties go to the lower id.
    pub(crate) fn weight(self, node: &NodeId) -> u64 {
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
/// width on all platforms. `Hasher` writes signed integers as unsigned integers of the same width.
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
mod tests {
    use proptest::prelude::*;

    use super::*;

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

        /// A node that joins takes about one key in n and moves no others; a node that leaves loses
        /// only its own keys.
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
            // Six standard deviations, assuming uniform assignment.
            let slack = 6.0 * (share as f64).sqrt();
            prop_assert!((moved as f64 - share as f64).abs() < slack + 1.0, "{moved} of {share}");
        }
    }
}
