//! Node ids, and the member identity of one generation of a node.

use std::cmp::Ordering;
use std::fmt;
use std::net::SocketAddr;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

/// A node's id: its Ed25519 public key, which no other node can impersonate.
///
/// `Display` prints 64 lower-case hexadecimal digits, and `Debug` the first ten. The wire format is
/// 32 bytes.
#[derive(Clone, Copy, Deserialize, Eq, Hash, PartialEq, Serialize)]
pub struct NodeId([u8; 32]);

impl NodeId {
    /// Creates an id from 32 bytes without validation. The key is validated when a peer proves
    /// possession of the secret key.
    pub const fn from_bytes(bytes: [u8; 32]) -> Self {
        Self(bytes)
    }

    /// Returns the 32 bytes of the public key.
    pub const fn as_bytes(&self) -> &[u8; 32] {
        &self.0
    }

    /// Returns the first ten hexadecimal digits, which are enough to distinguish nodes in a log
    /// line.
    pub fn short(&self) -> String {
        format!("{self:?}")
    }
}

// The same order as a derived `Ord`, but usually without a call of `memcmp`. This is a hot path,
// because each request looks its node up several times.
impl Ord for NodeId {
    #[inline]
    fn cmp(&self, other: &Self) -> Ordering {
        // Public keys nearly always differ in their first word.
        let first_word = |id: &Self| u64::from_be_bytes(id.0.as_chunks().0[0]);
        let rest = || if self == other { Ordering::Equal } else { self.0.cmp(&other.0) };
        first_word(self).cmp(&first_word(other)).then_with(rest)
    }
}

impl PartialOrd for NodeId {
    #[inline]
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl fmt::Display for NodeId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.iter().try_for_each(|byte| write!(f, "{byte:02x}"))
    }
}

impl fmt::Debug for NodeId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.iter().take(5).try_for_each(|byte| write!(f, "{byte:02x}"))
    }
}

/// The string is not 64 hexadecimal digits.
#[derive(Clone, Debug, Eq, PartialEq, thiserror::Error)]
#[error("invalid node id `{text}`: expected 64 hexadecimal digits")]
pub struct ParseNodeIdError {
    text: String,
}

impl FromStr for NodeId {
    type Err = ParseNodeIdError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let mut bytes = [0; 32];
        let parse_error = || ParseNodeIdError { text: text.chars().take(80).collect() };
        parse_hex(text.as_bytes(), &mut bytes).ok_or_else(parse_error)?;
        Ok(Self(bytes))
    }
}

/// Decodes 64 hexadecimal digits into the caller's buffer, so that no copy of a secret is left in
/// memory. Returns `None` for any other input.
pub(super) fn parse_hex(digits: &[u8], bytes: &mut [u8; 32]) -> Option<()> {
    if digits.len() != 64 {
        return None;
    }
    for (byte, pair) in bytes.iter_mut().zip(digits.as_chunks::<2>().0) {
        for digit in pair {
            *byte = *byte << 4 | char::from(*digit).to_digit(16)? as u8;
        }
    }
    Some(())
}

/// The membership identity of one generation of a node.
#[derive(Clone, Copy, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub(crate) struct Member {
    pub(crate) id: NodeId,
    /// The address at which the node can be dialled.
    pub(crate) addr: SocketAddr,
    /// Increases with every start, and whenever the node learns that it was declared dead.
    pub(crate) generation: u64,
}

// `foca` is the SWIM implementation. Its `Addr` is the part of an identity that stays the same when
// a node rejoins, which here is the node id and not the socket address. `foca` calls `renew` when
// this node was declared dead, and `win_addr_conflict` when two identities have the same id.
impl foca::Identity for Member {
    type Addr = NodeId;

    fn addr(&self) -> NodeId {
        self.id
    }

    fn renew(&self) -> Option<Self> {
        Some(Self { generation: self.generation.saturating_add(1), ..*self })
    }

    fn win_addr_conflict(&self, adversary: &Self) -> bool {
        self.generation > adversary.generation
    }
}

#[cfg(test)]
mod tests {
    use foca::Identity;

    use super::*;

    #[test]
    fn ids_are_ordered_like_their_bytes() {
        let with_byte = |(index, value): (usize, u8)| {
            let mut bytes = [1; 32];
            bytes[index] = value;
            bytes
        };
        let keys =
            Vec::from_iter((0..32).flat_map(|index| [(index, 0), (index, 255)]).map(with_byte));
        for (a, b) in keys.iter().flat_map(|a| keys.iter().map(move |b| (a, b))) {
            assert_eq!(NodeId(*a).cmp(&NodeId(*b)), a.cmp(b));
        }
    }

    #[test]
    fn node_id_text_round_trips() {
        let id = NodeId::from_bytes(std::array::from_fn(|i| (i * 7) as u8));
        assert_eq!(id.to_string().parse(), Ok(id));
        assert_eq!(id.short(), &id.to_string()[..10]);
    }

    #[test]
    fn malformed_node_id_is_rejected() {
        for text in ["", "00", &"g".repeat(64), &"é".repeat(32), &"0".repeat(65)] {
            assert!(text.parse::<NodeId>().is_err(), "{text}");
        }
    }

    #[test]
    fn member_with_the_higher_generation_wins() {
        let id = NodeId::from_bytes([1; 32]);
        let addr = SocketAddr::from(([10, 0, 0, 1], 1));
        let former = Member { id, addr, generation: 5 };
        let later = former.renew().unwrap();
        assert!(later.generation > former.generation);
        assert!(later.win_addr_conflict(&former));
        assert!(!former.win_addr_conflict(&later) && !former.win_addr_conflict(&former));
        let last = Member { generation: u64::MAX, ..former };
        assert_eq!(last.renew(), Some(last), "the generation saturates at its maximum");
    }
}
