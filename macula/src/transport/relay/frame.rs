//! Datagrams that are no packets of QUIC: [`RelayFrame`].
//!
//! The second bit of a QUIC packet is 1, as long as nobody offers to accept others (RFC 9287), which this crate does not.
//! The first byte of a frame is its kind, a small number.

#![deny(clippy::disallowed_methods, clippy::disallowed_types)]
#![deny(clippy::unwrap_used, clippy::expect_used, clippy::indexing_slicing)]

use std::net::{IpAddr, Ipv6Addr, SocketAddr};
use std::ops::Range;

use quinn::udp::RecvMeta;

use crate::identity::NodeId;

/// Names the connection between two nodes. Both derive it from the TLS session, so nobody else can use it who has not
/// seen one of its frames.
pub(crate) type LinkToken = [u8; 8];

const TO_RELAY: u8 = 1;
const FROM_RELAY: u8 = 2;
const NO_ROUTE: u8 = 3;
const PROBE: u8 = 4;
const PROBE_REPLY: u8 = 5;
const ADDR_REQUEST: u8 = 6;
const ADDR_REPLY: u8 = 7;

/// The second bit of a QUIC packet.
const QUIC_BIT: u8 = 0x40;
/// The bytes before a packet that goes through a relay.
pub(crate) const HEADER_BYTES: usize = 1 + size_of::<LinkToken>() + NodeIdPrefix::BYTES;
/// The length of a request for an address. It is that of the reply, so that nobody can use this node to send more
/// to a victim than he sends himself.
const ADDR_BYTES: usize = 1 + size_of::<LinkToken>() + 16 + 2;

/// A datagram that is no packet of QUIC.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum RelayFrame<'a> {
    /// A packet for a relay to pass on, on the connection `link` to it.
    ToRelay { link: LinkToken, to: NodeIdPrefix, packet: &'a [u8] },
    /// A packet that a relay passes on.
    FromRelay { link: LinkToken, from: NodeIdPrefix, packet: &'a [u8] },
    /// The relay has no connection to this node.
    NoRoute { link: LinkToken, to: NodeIdPrefix },
    /// Tests whether packets arrive by the way that this one takes, for the connection `link` of both nodes.
    Probe { link: LinkToken, from: NodeIdPrefix },
    /// A probe has arrived.
    ProbeReply { link: LinkToken, from: NodeIdPrefix },
    /// Asks from which address this frame comes.
    AddrRequest { token: [u8; 8] },
    /// The answer of a relay.
    AddrReply { token: [u8; 8], addr: SocketAddr },
}

/// Whether a datagram is a frame. Otherwise it is for QUIC.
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
                let (ip, port) = (ip.octets(), addr.port().to_le_bytes());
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

/// The bytes before a packet for a relay.
pub(crate) fn to_relay(link: LinkToken, to: NodeIdPrefix) -> [u8; HEADER_BYTES] {
    header(TO_RELAY, link, to)
}

/// The bytes that replace those of [`to_relay`] when the relay passes the packet on.
pub(crate) fn from_relay(link: LinkToken, from: NodeIdPrefix) -> [u8; HEADER_BYTES] {
    header(FROM_RELAY, link, from)
}

// Addresses that stand for nodes.
//
// A node behind a NAT has no address at which others can reach it. Membership and QUIC need one all the same, so it
// has an IPv6 address that is made of its id. A [`RelaySocket`](super::socket::RelaySocket) sends packets to such an
// address through a relay. The prefix `fd6d::/16` is of the range for local use (RFC 4193), and is never routed.

const PREFIX: [u8; 2] = [0xfd, 0x6d];
/// The port of the address of a node.
const NODE_PORT: u16 = 1;
/// The port of an address that names a relay. The record of a node has one for each of its relays, and that of a relay
/// has one for itself.
const RELAY_PORT: u16 = 2;

/// The first bytes of the id of a node, which fit into an IPv6 address.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub(crate) struct NodeIdPrefix(pub(super) [u8; NodeIdPrefix::BYTES]);

impl NodeIdPrefix {
    pub(super) const BYTES: usize = 14;

    pub(crate) fn new(node: &NodeId) -> Self {
        let mut prefix = [0; Self::BYTES];
        prefix.iter_mut().zip(node.as_bytes()).for_each(|(to, from)| *to = *from);
        Self(prefix)
    }

    /// The smallest id that begins like this.
    pub(crate) fn first_id(self) -> NodeId {
        let mut id = [0; 32];
        id.iter_mut().zip(self.0).for_each(|(to, from)| *to = from);
        NodeId::from_bytes(id)
    }

    /// The address that stands for the node.
    pub(crate) fn addr(self) -> SocketAddr {
        self.with_port(NODE_PORT)
    }

    /// The address that names the node as a relay.
    pub(crate) fn relay_addr(self) -> SocketAddr {
        self.with_port(RELAY_PORT)
    }

    fn with_port(self, port: u16) -> SocketAddr {
        let mut ip = [0; 16];
        ip.iter_mut().zip(PREFIX.iter().chain(&self.0)).for_each(|(to, from)| *to = *from);
        SocketAddr::new(IpAddr::V6(Ipv6Addr::from(ip)), port)
    }

    /// The node for which the address stands, if it stands for one.
    pub(crate) fn at(addr: &SocketAddr) -> Option<Self> {
        Self::with(addr, NODE_PORT)
    }

    /// The relay that the address names, if it names one.
    pub(crate) fn relay_at(addr: &SocketAddr) -> Option<Self> {
        Self::with(addr, RELAY_PORT)
    }

    fn with(addr: &SocketAddr, port: u16) -> Option<Self> {
        // Each packet is sent after this, and hardly any has such a port.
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

/// Successive packets of one buffer that are treated alike.
#[derive(Debug)]
pub(super) struct PacketBatch {
    pub(super) kind: PacketKind,
    pub(super) range: Range<usize>,
}

#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(super) enum PacketKind {
    Quic,
    ToRelay(LinkToken, NodeIdPrefix),
    FromRelay(LinkToken, NodeIdPrefix),
    /// Any other frame.
    Control,
}

impl PacketKind {
    fn classify(datagram: &[u8]) -> Self {
        if !is_frame(datagram) {
            return Self::Quic;
        }
        match RelayFrame::decode(datagram) {
            Some(RelayFrame::ToRelay { link, to, .. }) => Self::ToRelay(link, to),
            Some(RelayFrame::FromRelay { link, from, .. }) => Self::FromRelay(link, from),
            _ => Self::Control,
        }
    }
}

/// Whether a buffer has a frame among its datagrams.
#[inline]
pub(super) fn has_frames(buf: &[u8], info: &RecvMeta) -> bool {
    if info.len <= info.stride {
        return is_frame(buf);
    }
    let mut datagrams = buf.get(..info.len).unwrap_or_default().chunks(info.stride.max(1));
    datagrams.any(is_frame)
}

/// The successive packets of a buffer that are treated alike. The system collects packets of one sender in a buffer, and
/// a sender may have several destinations.
pub(super) fn packet_batches(buf: &[u8], info: &RecvMeta) -> Vec<PacketBatch> {
    let mut runs: Vec<PacketBatch> = Vec::new();
    let mut start = 0;
    for datagram in buf.get(..info.len).unwrap_or_default().chunks(info.stride.max(1)) {
        let (kind, end) = (PacketKind::classify(datagram), start + datagram.len());
        match runs.last_mut() {
            Some(run) if run.kind == kind => run.range.end = end,
            _ => runs.push(PacketBatch { kind, range: start..end }),
        }
        start = end;
    }
    runs
}

/// Moves packets together so that nothing is between them. Returns their length.
pub(super) fn remove_headers(packets: &mut [u8], stride: usize) -> usize {
    let (mut from, mut to) = (0, 0);
    while from < packets.len() {
        let end = (from + stride).min(packets.len());
        let packet = from + HEADER_BYTES..end;
        let length = packet.len();
        packets.copy_within(packet, to);
        (from, to) = (end, to + length);
    }
    to
}

#[cfg(test)]
mod frame_tests {
    use proptest::prelude::*;

    use super::*;

    const LINK: LinkToken = [1, 2, 3, 4, 5, 6, 7, 8];
    const NODE: NodeIdPrefix = NodeIdPrefix([9; NodeIdPrefix::BYTES]);

    #[test]
    fn frames_are_read_back_and_are_no_packets() {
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
        fn frame_is_decoded_or_refused_whatever_arrives(
            bytes in proptest::collection::vec(any::<u8>(), 0..64),
        ) {
            if let Some(frame) = RelayFrame::decode(&bytes) {
                let encoded = frame.encode();
                prop_assert_eq!(RelayFrame::decode(&encoded), Some(frame));
            }
        }
    }
}

#[cfg(test)]
mod node_addr_tests {
    use super::*;

    #[test]
    fn node_address_is_read_back_and_differs_from_that_of_a_relay() {
        let prefix = NodeIdPrefix([7; NodeIdPrefix::BYTES]);
        let (node, relay) = (prefix.addr(), prefix.relay_addr());
        assert_eq!(node.to_string(), "[fd6d:707:707:707:707:707:707:707]:1");
        assert_eq!((NodeIdPrefix::at(&node), NodeIdPrefix::relay_at(&node)), (Some(prefix), None));
        assert_eq!(
            (NodeIdPrefix::at(&relay), NodeIdPrefix::relay_at(&relay)),
            (None, Some(prefix))
        );
        for other in ["10.0.0.1:1", "[fd6e::1]:1", "[::1]:1"] {
            assert_eq!(NodeIdPrefix::at(&other.parse().unwrap()), None, "{other}");
        }
    }
}

#[cfg(test)]
mod batches_tests {
    use super::*;

    const LINK: LinkToken = [1; 8];

    /// What the system has received at once: datagrams of one length, of which the last one may be shorter.
    fn received(datagrams: &[Vec<u8>]) -> (Vec<u8>, RecvMeta) {
        let buf = datagrams.concat();
        let addr = ([10, 0, 0, 1], 7).into();
        let stride = datagrams[0].len();
        let info = RecvMeta { addr, len: buf.len(), stride, ecn: None, dst_ip: None };
        (buf, info)
    }

    #[test]
    fn packets_of_several_nodes_in_one_buffer_are_told_apart() {
        let node = |number| NodeIdPrefix([number; NodeIdPrefix::BYTES]);
        let from =
            |number, packet| RelayFrame::FromRelay { link: LINK, from: node(number), packet };
        let frames = [from(1, b"one."), from(1, b"two."), from(2, b"thre"), from(2, b"e")];
        let datagrams: Vec<_> = frames.iter().map(RelayFrame::encode).collect();
        let (mut buf, info) = received(&datagrams);
        assert!(has_frames(&buf, &info));
        let runs = packet_batches(&buf, &info);
        let kinds: Vec<_> = runs.iter().map(|run| run.kind).collect();
        let expected = [1, 2].map(|number| PacketKind::FromRelay(LINK, node(number)));
        assert_eq!(kinds, expected);
        let packets = &mut buf[runs[0].range.clone()];
        let length = remove_headers(packets, info.stride);
        assert_eq!(&packets[..length], b"one.two.");
        let packets = &mut buf[runs[1].range.clone()];
        let length = remove_headers(packets, info.stride);
        assert_eq!(&packets[..length], b"three");
    }

    #[test]
    fn packets_of_quic_are_no_frames() {
        let (buf, info) = received(&[vec![0x40; 30], vec![0xc3; 30], vec![0x7f; 9]]);
        assert!(!has_frames(&buf, &info));
        let runs = packet_batches(&buf, &info);
        assert_eq!((runs.len(), runs[0].kind), (1, PacketKind::Quic));
    }
}
