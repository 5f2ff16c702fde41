//! Virtual addresses that represent nodes.
//!
//! A node behind a NAT has no reachable address, but membership and QUIC need one. So it gets a
//! virtual IPv6 address derived from its id, and a [`RelaySocket`](super::socket::RelaySocket)
//! sends packets for that address through a relay. The prefix `fd6d::/16` is in the unique local
//! range (RFC 4193), and is never routed.

#![deny(clippy::disallowed_methods, clippy::disallowed_types)]
#![deny(clippy::unwrap_used, clippy::expect_used, clippy::indexing_slicing)]

use std::net::{IpAddr, Ipv6Addr, SocketAddr};

use crate::identity::NodeId;

const PREFIX: [u8; 2] = [0xfd, 0x6d];
/// The port of a node's virtual address.
const NODE_PORT: u16 = 1;
/// The port of a virtual address that identifies a relay. A node's record lists one such address
/// per relay, and a relay's record lists its own.
const RELAY_PORT: u16 = 2;

/// A prefix of a node id that fits into an IPv6 address.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub(crate) struct NodeIdPrefix(pub(super) [u8; NodeIdPrefix::BYTES]);

impl NodeIdPrefix {
    pub(super) const BYTES: usize = 14;

    pub(crate) fn new(node: &NodeId) -> Self {
        let mut prefix = [0; Self::BYTES];
        prefix.iter_mut().zip(node.as_bytes()).for_each(|(to, from)| *to = *from);
        Self(prefix)
    }

    /// The smallest id with this prefix.
    pub(crate) fn first_id(self) -> NodeId {
        let mut id = [0; 32];
        id.iter_mut().zip(self.0).for_each(|(to, from)| *to = from);
        NodeId::from_bytes(id)
    }

    /// The node's virtual address.
    pub(crate) fn addr(self) -> SocketAddr {
        self.with_port(NODE_PORT)
    }

    /// The virtual address that identifies the node as a relay.
    pub(crate) fn relay_addr(self) -> SocketAddr {
        self.with_port(RELAY_PORT)
    }

    fn with_port(self, port: u16) -> SocketAddr {
        let mut ip = [0; 16];
        ip.iter_mut().zip(PREFIX.iter().chain(&self.0)).for_each(|(to, from)| *to = *from);
        SocketAddr::new(IpAddr::V6(Ipv6Addr::from(ip)), port)
    }

    /// The node that a virtual address represents, or `None` for any other address.
    pub(crate) fn from_addr(addr: &SocketAddr) -> Option<Self> {
        Self::from_addr_with_port(addr, NODE_PORT)
    }

    /// The relay that a virtual address identifies, or `None` for any other address.
    pub(crate) fn from_relay_addr(addr: &SocketAddr) -> Option<Self> {
        Self::from_addr_with_port(addr, RELAY_PORT)
    }

    fn from_addr_with_port(addr: &SocketAddr, port: u16) -> Option<Self> {
        // Fast path: this runs for every outgoing packet, and most packets go to other ports.
        if addr.port() != port {
            return None;
        }
        let SocketAddr::V6(addr) = addr else { return None };
        let octets = addr.ip().octets();
        let (start, prefix) = octets.split_first_chunk()?;
        let prefix = prefix.first_chunk()?;
        (*start == PREFIX).then_some(Self(*prefix))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn node_address_is_read_back_and_differs_from_that_of_a_relay() {
        let prefix = NodeIdPrefix([7; NodeIdPrefix::BYTES]);
        let (node, relay) = (prefix.addr(), prefix.relay_addr());
        assert_eq!(node.to_string(), "[fd6d:707:707:707:707:707:707:707]:1");
        assert_eq!(
            (NodeIdPrefix::from_addr(&node), NodeIdPrefix::from_relay_addr(&node)),
            (Some(prefix), None)
        );
        assert_eq!(
            (NodeIdPrefix::from_addr(&relay), NodeIdPrefix::from_relay_addr(&relay)),
            (None, Some(prefix))
        );
        for other in ["10.0.0.1:1", "[fd6e::1]:1", "[::1]:1"] {
            assert_eq!(NodeIdPrefix::from_addr(&other.parse().unwrap()), None, "{other}");
        }
    }
}
