use std::fmt;

/// A hash of the nodes and tags of a [`Topology`](crate::Topology).
///
/// `Display` and `Debug` are 16 hexadecimal digits. Topologies with the same nodes and tags have
/// the same hash, independent of the order of declaration, the release and the machine. It detects
/// accidental differences, but is not secure against deliberate collisions.
#[derive(Clone, Copy, Eq, Hash, Ord, PartialEq, PartialOrd)]
pub struct TopologyHash([u8; 8]);

impl TopologyHash {
    /// Makes a hash of these bytes, as they are in
    /// [`NodeRecord::topology`](macula::directory::NodeRecord::topology).
    pub const fn from_bytes(bytes: [u8; 8]) -> Self {
        Self(bytes)
    }

    /// Its bytes, in the order in which they are printed.
    pub const fn to_bytes(self) -> [u8; 8] {
        self.0
    }
}

impl fmt::Display for TopologyHash {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", u64::from_be_bytes(self.0))
    }
}

impl fmt::Debug for TopologyHash {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn topology_hash_is_printed_as_sixteen_digits() {
        let hash = TopologyHash::from_bytes([0, 1, 2, 3, 0xab, 0xcd, 0xef, 0xff]);
        assert_eq!(hash.to_string(), "00010203abcdefff");
        assert_eq!(format!("{hash:?}"), "00010203abcdefff");
        assert_eq!(TopologyHash::from_bytes(hash.to_bytes()), hash);
    }
}
