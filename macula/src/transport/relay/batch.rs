//! Splits a receive buffer into batches of QUIC packets and relay frames.

#![deny(clippy::disallowed_methods, clippy::disallowed_types)]
#![deny(clippy::unwrap_used, clippy::expect_used, clippy::indexing_slicing)]

use std::ops::Range;

use quinn::udp::RecvMeta;

use super::frame::{HEADER_BYTES, LinkToken, RelayFrame, is_frame};
use super::node_addr::NodeIdPrefix;

/// A run of consecutive packets in one buffer that are handled the same way.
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

/// Whether any datagram in the buffer is a relay frame.
#[inline]
pub(super) fn has_frames(buf: &[u8], info: &RecvMeta) -> bool {
    if info.len <= info.stride {
        return is_frame(buf);
    }
    let mut datagrams = buf.get(..info.len).unwrap_or_default().chunks(info.stride.max(1));
    datagrams.any(is_frame)
}

/// Splits a buffer into runs of packets that are handled the same way. The OS coalesces one
/// sender's packets into a buffer, but they may have different destinations.
pub(super) fn packet_batches(buf: &[u8], info: &RecvMeta) -> Vec<PacketBatch> {
    let mut runs: Vec<PacketBatch> = Vec::new();
    let mut start = 0;
    for datagram in buf.get(..info.len).unwrap_or_default().chunks(info.stride.max(1)) {
        let kind = PacketKind::classify(datagram);
        let end = start + datagram.len();
        match runs.last_mut() {
            Some(run) if run.kind == kind => run.range.end = end,
            _ => runs.push(PacketBatch { kind, range: start..end }),
        }
        start = end;
    }
    runs
}

/// Strips the relay headers and compacts the packets in place. Returns their total length.
pub(super) fn remove_headers(packets: &mut [u8], stride: usize) -> usize {
    let mut from = 0;
    let mut to = 0;
    while from < packets.len() {
        let end = (from + stride).min(packets.len());
        let packet = from + HEADER_BYTES..end;
        let length = packet.len();
        packets.copy_within(packet, to);
        from = end;
        to += length;
    }
    to
}

#[cfg(test)]
mod tests {
    use super::*;

    const LINK: LinkToken = [1; 8];

    /// Builds a coalesced receive buffer: datagrams of equal length, except that the last may be
    /// shorter.
    fn received(datagrams: &[Vec<u8>]) -> (Vec<u8>, RecvMeta) {
        let buf = datagrams.concat();
        let addr = ([10, 0, 0, 1], 7).into();
        let stride = datagrams[0].len();
        let info = RecvMeta { addr, len: buf.len(), stride, ecn: None, dst_ip: None };
        (buf, info)
    }

    #[test]
    fn packets_of_several_nodes_in_one_buffer_are_separated() {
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
    fn quic_packets_are_not_relay_frames() {
        let (buf, info) = received(&[vec![0x40; 30], vec![0xc3; 30], vec![0x7f; 9]]);
        assert!(!has_frames(&buf, &info));
        let runs = packet_batches(&buf, &info);
        assert_eq!((runs.len(), runs[0].kind), (1, PacketKind::Quic));
    }
}
