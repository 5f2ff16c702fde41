//! [`RelayFrame`]: non-QUIC datagrams that share the socket with QUIC.
//!
//! The second bit of a QUIC packet (the fixed bit) is 1 unless an endpoint negotiates greasing (RFC
//! 9287), which this crate does not. The first byte of a frame is its kind, a small number.

#![deny(clippy::disallowed_methods, clippy::disallowed_types)]
#![deny(clippy::unwrap_used, clippy::expect_used, clippy::indexing_slicing)]

use std::net::{Ipv6Addr, SocketAddr};

use super::node_addr::NodeIdPrefix;

/// Identifies the connection between two nodes. Both derive the token from the TLS session, so a
/// third party can use it only after observing one of the connection's frames.
pub(crate) type LinkToken = [u8; 8];

const TO_RELAY: u8 = 1;
const FROM_RELAY: u8 = 2;
const NO_ROUTE: u8 = 3;
const PROBE: u8 = 4;
const PROBE_REPLY: u8 = 5;
const ADDR_REQUEST: u8 = 6;
const ADDR_REPLY: u8 = 7;

/// The fixed bit of a QUIC packet.
const QUIC_BIT: u8 = 0x40;
/// The header size of a relayed packet.
pub(crate) const HEADER_BYTES: usize = 1 + size_of::<LinkToken>() + NodeIdPrefix::BYTES;
/// The length of an address request. It equals the length of the reply, to prevent amplification
/// attacks.
const ADDR_BYTES: usize = 1 + size_of::<LinkToken>() + 16 + 2;

/// A non-QUIC datagram of the relay protocol.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum RelayFrame<'a> {
    /// A packet for a relay to forward. `link` is the sender's connection to the relay.
    ToRelay { link: LinkToken, to: NodeIdPrefix, packet: &'a [u8] },
    /// A packet forwarded by a relay.
    FromRelay { link: LinkToken, from: NodeIdPrefix, packet: &'a [u8] },
    /// The relay has no connection to this node.
    NoRoute { link: LinkToken, to: NodeIdPrefix },
    /// Tests the path that this frame takes, for the connection `link` between the two nodes.
    Probe { link: LinkToken, from: NodeIdPrefix },
    /// Acknowledges a probe.
    ProbeReply { link: LinkToken, from: NodeIdPrefix },
    /// Requests the source address of this frame, as the receiver observes it.
    AddrRequest { token: [u8; 8] },
    /// A relay's reply with the observed address.
    AddrReply { token: [u8; 8], addr: SocketAddr },
}

/// Whether a datagram is a relay frame rather than a QUIC packet.
pub(crate) fn is_frame(datagram: &[u8]) -> bool {
    datagram.first().is_some_and(|first| first & (QUIC_BIT | 0x80) == 0)
}

impl<'a> RelayFrame<'a> {
    pub(crate) fn decode(datagram: &'a [u8]) -> Option<Self> {
        let (kind, rest) = datagram.split_first()?;
        let (link, rest) = rest.split_first_chunk::<8>()?;
        let link = *link;
        Some(match *kind {
            ADDR_REQUEST if datagram.len() == ADDR_BYTES => Self::AddrRequest { token: link },
            ADDR_REPLY if datagram.len() == ADDR_BYTES => {
                let (ip, port) = rest.split_first_chunk::<16>()?;
                let ip = Ipv6Addr::from(*ip).to_canonical();
                let port = u16::from_le_bytes(*port.first_chunk()?);
                Self::AddrReply { token: link, addr: SocketAddr::new(ip, port) }
            }
            kind => {
                let (node, packet) = rest.split_first_chunk()?;
                let node = NodeIdPrefix(*node);
                match (kind, packet.is_empty()) {
                    (TO_RELAY, false) => Self::ToRelay { link, to: node, packet },
                    (FROM_RELAY, false) => Self::FromRelay { link, from: node, packet },
                    (NO_ROUTE, true) => Self::NoRoute { link, to: node },
                    (PROBE, true) => Self::Probe { link, from: node },
                    (PROBE_REPLY, true) => Self::ProbeReply { link, from: node },
                    _ => return None,
                }
            }
        })
    }

    pub(crate) fn encode(&self) -> Vec<u8> {
        let with_node = |kind, link: &LinkToken, node: &NodeIdPrefix, packet: &[u8]| {
            [&header(kind, *link, *node)[..], packet].concat()
        };
        match self {
            Self::ToRelay { link, to, packet } => with_node(TO_RELAY, link, to, packet),
            Self::FromRelay { link, from, packet } => with_node(FROM_RELAY, link, from, packet),
            Self::NoRoute { link, to } => with_node(NO_ROUTE, link, to, &[]),
            Self::Probe { link, from } => with_node(PROBE, link, from, &[]),
            Self::ProbeReply { link, from } => with_node(PROBE_REPLY, link, from, &[]),
            Self::AddrRequest { token } => {
                let mut bytes = [&[ADDR_REQUEST], &token[..]].concat();
                bytes.resize(ADDR_BYTES, 0);
                bytes
            }
            Self::AddrReply { token, addr } => {
                let ip = match addr.ip() {
                    std::net::IpAddr::V4(ip) => ip.to_ipv6_mapped(),
                    std::net::IpAddr::V6(ip) => ip,
                };
                let ip = ip.octets();
                let port = addr.port().to_le_bytes();
                [&[ADDR_REPLY], &token[..], &ip, &port].concat()
            }
        }
    }
}

fn header(kind: u8, link: LinkToken, node: NodeIdPrefix) -> [u8; HEADER_BYTES] {
    let mut header = [kind; HEADER_BYTES];
    let content = link.iter().chain(&node.0);
    header.iter_mut().skip(1).zip(content).for_each(|(to, from)| *to = *from);
    header
}

/// The header of a packet sent to a relay.
pub(crate) fn to_relay(link: LinkToken, to: NodeIdPrefix) -> [u8; HEADER_BYTES] {
    header(TO_RELAY, link, to)
}

/// The header that replaces the [`to_relay`] header when the relay forwards the packet.
pub(crate) fn from_relay(link: LinkToken, from: NodeIdPrefix) -> [u8; HEADER_BYTES] {
    header(FROM_RELAY, link, from)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const LINK: LinkToken = [1, 2, 3, 4, 5, 6, 7, 8];
    const NODE: NodeIdPrefix = NodeIdPrefix([9; NodeIdPrefix::BYTES]);

    #[test]
    fn frames_round_trip_and_are_not_quic_packets() {
        let addr = |text: &str| text.parse().unwrap();
        let reply = |text| RelayFrame::AddrReply { token: LINK, addr: addr(text) };
        let frames = [
            RelayFrame::ToRelay { link: LINK, to: NODE, packet: b"packet" },
            RelayFrame::FromRelay { link: LINK, from: NODE, packet: b"packet" },
            RelayFrame::NoRoute { link: LINK, to: NODE },
            RelayFrame::Probe { link: LINK, from: NODE },
            RelayFrame::ProbeReply { link: LINK, from: NODE },
            RelayFrame::AddrRequest { token: LINK },
            reply("10.0.0.1:7"),
            reply("[2001:db8::1]:65535"),
        ];
        for frame in frames {
            let bytes = frame.encode();
            assert!(is_frame(&bytes));
            assert_eq!(RelayFrame::decode(&bytes), Some(frame));
        }
        assert_eq!(to_relay(LINK, NODE)[..], frames[0].encode()[..HEADER_BYTES]);
        assert_eq!(from_relay(LINK, NODE)[..], frames[1].encode()[..HEADER_BYTES]);
        assert_eq!(frames[5].encode().len(), frames[7].encode().len());
    }

    proptest! {
        #[test]
        fn arbitrary_bytes_are_decoded_or_rejected(
            bytes in proptest::collection::vec(any::<u8>(), 0..64),
        ) {
            if let Some(frame) = RelayFrame::decode(&bytes) {
                let encoded = frame.encode();
                prop_assert_eq!(RelayFrame::decode(&encoded), Some(frame));
            }
        }
    }
}
