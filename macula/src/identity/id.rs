use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

/// The id of a node: its Ed25519 public key. No other node can use it.
///
/// Written as 64 lower-case hexadecimal digits by `Display`, and as the first ten of them by
/// `Debug`. On the wire it is 32 bytes.
#[derive(Clone, Copy, Deserialize, Eq, Hash, Ord, PartialEq, PartialOrd, Serialize)]
pub struct NodeId([u8; 32]);

impl NodeId {
    /// Creates an id from 32 bytes without a check. Whether they are a valid key is checked when a
    /// peer proves that it has the secret key.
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

/// The text is not 64 hexadecimal digits.
#[derive(Clone, Debug, Eq, PartialEq, thiserror::Error)]
#[error("`{text}` is not a node id: 64 hexadecimal digits are expected")]
pub struct ParseNodeIdError {
    text: String,
}

impl FromStr for NodeId {
    type Err = ParseNodeIdError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let mut bytes = [0; 32];
        let refuse = || ParseNodeIdError { text: text.chars().take(80).collect() };
        parse_hex(text.as_bytes(), &mut bytes).ok_or_else(refuse)?;
        Ok(Self(bytes))
    }
}

/// Reads 64 hexadecimal digits into the caller's memory, so that no copy of a secret is left behind.
pub(super) fn parse_hex(digits: &[u8], bytes: &mut [u8; 32]) -> Option<()> {
    if digits.len() != 64 {
        return None;
    }
    for (byte, pair) in bytes.iter_mut().zip(digits.chunks_exact(2)) {
        for digit in pair {
            *byte = *byte << 4 | char::from(*digit).to_digit(16)? as u8;
        }
    }
    Some(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn node_id_text_round_trips() {
        let id = NodeId::from_bytes(std::array::from_fn(|i| (i * 7) as u8));
        assert_eq!(id.to_string().parse(), Ok(id));
        assert_eq!(id.short(), &id.to_string()[..10]);
    }

    #[test]
    fn malformed_node_id_text_is_refused() {
        for text in ["", "00", &"g".repeat(64), &"é".repeat(32), &"0".repeat(65)] {
            assert!(text.parse::<NodeId>().is_err(), "{text}");
        }
    }
}
