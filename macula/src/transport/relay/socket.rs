//! [`RelaySocket`], a socket that can also reach nodes without a reachable address.
//!
//! It sits between QUIC and the UDP socket. A packet to a node's [virtual
//! address](super::node_addr) is wrapped in a [`RelayFrame`] and sent to a relay, which forwards
//! it. The receiving socket presents the packet as coming from the sender's virtual address. So the
//! relay sees only encrypted packets, and relaying is transparent to the layers above. All other
//! packets pass through unchanged.

use std::collections::VecDeque;
use std::io::{self, IoSliceMut};
use std::net::{SocketAddr, SocketAddrV4, SocketAddrV6};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, ready};

use nebula_util::discard::Discard as _;
use nebula_util::sync::Mutex;
use quinn::udp::{RecvMeta, Transmit};
use quinn::{AsyncUdpSocket, UdpPoller};
use tokio::sync::{Notify, oneshot};
use tokio::time::Instant;

use super::batch::{PacketBatch, PacketKind, has_frames, packet_batches, remove_headers};
use super::frame::{self, HEADER_BYTES, LinkToken, RelayFrame};
use super::node_addr::NodeIdPrefix;
use super::table::{Forwarding, PeerAddr, PendingProbes, RelayTable};
use crate::reports::{TrafficCount, TrafficCounter};

/// Maximum number of socket reads before yielding, when all received packets are for other nodes.
const MAX_READS: usize = 32;

/// A UDP socket that can send through relays, and can act as a relay.
#[derive(Debug)]
pub(crate) struct RelaySocket {
    udp: Arc<dyn AsyncUdpSocket>,
    local_prefix: NodeIdPrefix,
    /// The UDP socket is IPv4-only. QUIC sees IPv4-mapped IPv6 addresses, because virtual addresses
    /// are IPv6.
    is_v4: bool,
    /// The per-node forwarding rate limit in bytes per second, if this node is a relay.
    bytes_per_second: Option<u64>,
    pub(crate) table: Mutex<RelayTable>,
    pub(crate) probes: Mutex<PendingProbes>,
    received: ReceivedPacketQueue,
    forwarded: TrafficCounter,
    /// Notified when a node's source address changes, or when packets arrive for an unconnected
    /// node.
    pub(crate) table_changed: Notify,
}

impl RelaySocket {
    /// Wraps a UDP socket. `bytes_per_second` is the per-node forwarding rate limit, if this node
    /// is a relay.
    pub(crate) fn new(
        udp: Arc<dyn AsyncUdpSocket>,
        local_prefix: NodeIdPrefix,
        bytes_per_second: Option<u64>,
    ) -> io::Result<Self> {
        Ok(Self {
            is_v4: udp.local_addr()?.is_ipv4(),
            udp,
            local_prefix,
            bytes_per_second,
            table: Mutex::default(),
            probes: Mutex::default(),
            received: ReceivedPacketQueue::default(),
            forwarded: TrafficCounter::default(),
            table_changed: Notify::new(),
        })
    }

    /// The forwarded traffic.
    pub(crate) fn traffic(&self) -> TrafficCount {
        self.forwarded.total()
    }

    /// Requests this node's externally observed address from the node at `relay`. Only relays
    /// answer.
    pub(crate) fn request_addr(&self, relay: SocketAddr) -> oneshot::Receiver<SocketAddr> {
        let token = rand::random();
        let observed = self.probes.lock().request_addr(token);
        self.send_frame(relay.into(), &RelayFrame::AddrRequest { token });
        observed
    }

    /// Sends a hole-punching probe to `addr`, if a search is active for `link` and its probe limit
    /// is not reached.
    pub(crate) fn probe(&self, link: LinkToken, addr: impl Into<PeerAddr>) {
        if self.probes.lock().try_consume_probe(link) {
            self.send_frame(addr.into(), &RelayFrame::Probe { link, from: self.local_prefix });
        }
    }

    fn send_frame(&self, to: PeerAddr, frame: &RelayFrame<'_>) {
        self.send(to, &frame.encode(), None, None).discard("any datagram may be lost");
    }

    fn send(
        &self,
        to: PeerAddr,
        contents: &[u8],
        segment_size: Option<usize>,
        ecn: Option<quinn::udp::EcnCodepoint>,
    ) -> io::Result<()> {
        let destination = self.udp_addr(to.remote);
        let src_ip = to.local;
        self.udp.try_send(&Transmit { destination, ecn, contents, segment_size, src_ip })
    }

    /// Converts an address to the UDP socket's address family.
    fn udp_addr(&self, addr: SocketAddr) -> SocketAddr {
        match (self.is_v4, addr) {
            (true, SocketAddr::V6(_)) => SocketAddr::new(addr.ip().to_canonical(), addr.port()),
            (false, SocketAddr::V4(v4)) => mapped(v4),
            _ => addr,
        }
    }

    /// Sends packets to a node through its relay.
    fn send_to_node(&self, node: NodeIdPrefix, transmit: &Transmit<'_>) -> io::Result<()> {
        // Without a route the packets are dropped, and the connection is soon abandoned.
        let Some((relay, link)) = self.table.lock().next_hop(node) else { return Ok(()) };
        let header = frame::to_relay(link, node);
        let size = transmit.segment_size.unwrap_or(transmit.contents.len()).max(1);
        let packets = transmit.contents.chunks(size);
        let mut frames = Vec::with_capacity(transmit.contents.len() + packets.len() * HEADER_BYTES);
        for packet in packets {
            frames.extend_from_slice(&header);
            frames.extend_from_slice(packet);
        }
        let segment_size = transmit.segment_size.map(|size| size + HEADER_BYTES);
        self.send(relay, &frames, segment_size, transmit.ecn)
    }

    /// Handles the relay frames in the received buffers. Moves the buffers that hold QUIC packets
    /// to the front, and returns their count.
    fn handle_frames(
        &self,
        bufs: &mut [IoSliceMut<'_>],
        meta: &mut [RecvMeta],
        received: usize,
    ) -> usize {
        let mut quic_buffers = 0;
        for index in 0..received {
            let (Some(buf), Some(info)) = (bufs.get_mut(index), meta.get_mut(index)) else { break };
            if let SocketAddr::V4(addr) = info.addr {
                info.addr = mapped(addr);
            }
            if !has_frames(buf, info) || self.handle_buffer(buf, info) {
                if quic_buffers < index {
                    bufs.swap(quic_buffers, index);
                    meta.swap(quic_buffers, index);
                }
                quic_buffers += 1;
            }
        }
        quic_buffers
    }

    /// Handles a buffer with frames. Returns whether it has packets for QUIC.
    fn handle_buffer(&self, buf: &mut [u8], info: &mut RecvMeta) -> bool {
        let batches = packet_batches(buf, info);
        let is_single_batch = batches.len() == 1;
        for PacketBatch { kind, range } in batches {
            let Some(packets) = buf.get_mut(range) else { continue };
            match kind {
                PacketKind::ToRelay(link, to) => self.forward(packets, info, link, to),
                PacketKind::Control => {
                    for datagram in packets.chunks(info.stride.max(1)) {
                        self.handle_control(datagram, sender_addr(info));
                    }
                }
                PacketKind::Quic => self.received.push(*info, info.stride, packets),
                PacketKind::FromRelay(relay, from) => {
                    if !self.table.lock().learn_return_route(relay, info.addr, from) {
                        continue;
                    }
                    let length = remove_headers(packets, info.stride);
                    let stride = info.stride - HEADER_BYTES;
                    let addr = from.addr();
                    if is_single_batch {
                        *info = RecvMeta { addr, len: length, stride, dst_ip: None, ..*info };
                        return true;
                    }
                    let node_meta = RecvMeta { addr, dst_ip: None, ..*info };
                    self.received.push(
                        node_meta,
                        stride,
                        packets.get(..length).unwrap_or_default(),
                    );
                }
            }
        }
        false
    }

    /// Forwards packets to another node.
    fn forward(&self, packets: &mut [u8], info: &RecvMeta, link: LinkToken, to: NodeIdPrefix) {
        let Some(bytes_per_second) = self.bytes_per_second else { return };
        let stride = info.stride.max(1);
        let forwarding = {
            let mut table = self.table.lock();
            if table.flag_if_rebound(link, info.addr) {
                self.table_changed.notify_one();
            }
            table.forward(link, to, packets.len(), bytes_per_second, Instant::now())
        };
        let (addr, header) = match forwarding {
            Forwarding::To { addr, link, from } => (addr, frame::from_relay(link, from)),
            Forwarding::NoRoute => {
                self.table_changed.notify_one();
                return self.send_frame(sender_addr(info), &RelayFrame::NoRoute { link, to });
            }
            Forwarding::Drop => return,
        };
        for packet in packets.chunks_mut(stride) {
            packet.iter_mut().zip(header).for_each(|(to, from)| *to = from);
        }
        for batch in packets.chunks(stride * self.udp.max_transmit_segments().max(1)) {
            let segment_size = (batch.len() > stride).then_some(stride);
            // If the OS send buffer is full, the batch is lost.
            if self.send(addr, batch, segment_size, info.ecn).is_ok() {
                batch.chunks(stride).for_each(|packet| self.forwarded.add(packet.len()));
            }
        }
    }

    fn handle_control(&self, datagram: &[u8], from_addr: PeerAddr) {
        let addr = from_addr.remote;
        match RelayFrame::decode(datagram) {
            Some(RelayFrame::NoRoute { link, to }) => self.table.lock().on_no_route(link, to),
            Some(RelayFrame::AddrRequest { token }) if self.bytes_per_second.is_some() => {
                self.send_frame(from_addr, &RelayFrame::AddrReply { token, addr });
            }
            Some(RelayFrame::AddrReply { token, addr }) => {
                self.probes.lock().on_addr_reply(token, addr);
            }
            Some(RelayFrame::Probe { link, from }) => {
                let Some(is_found) = self.probes.lock().is_found(link, from) else { return };
                self.send_frame(
                    from_addr,
                    &RelayFrame::ProbeReply { link, from: self.local_prefix },
                );
                // Probe back, because the peer may stop probing before this node has found the
                // path.
                if !is_found {
                    self.probe(link, from_addr);
                }
            }
            Some(RelayFrame::ProbeReply { link, from }) => {
                self.probes.lock().record_path(link, from, addr)
            }
            _ => tracing::trace!(
                target: "macula::transport::relay::socket",
                %addr,
                "received datagram of unknown kind"
            ),
        }
    }
}

/// The sender of a datagram, and the address of this node to which it was sent.
fn sender_addr(info: &RecvMeta) -> PeerAddr {
    PeerAddr { remote: info.addr, local: info.dst_ip }
}

/// Converts an IPv4 address to an IPv4-mapped IPv6 address.
fn mapped(addr: SocketAddrV4) -> SocketAddr {
    SocketAddrV6::new(addr.ip().to_ipv6_mapped(), addr.port(), 0, 0).into()
}

impl AsyncUdpSocket for RelaySocket {
    fn create_io_poller(self: Arc<Self>) -> Pin<Box<dyn UdpPoller>> {
        Arc::clone(&self.udp).create_io_poller()
    }

    fn try_send(&self, transmit: &Transmit<'_>) -> io::Result<()> {
        match NodeIdPrefix::from_addr(&transmit.destination) {
            Some(node) => self.send_to_node(node, transmit),
            None if self.is_v4 => self.udp.try_send(&Transmit {
                destination: self.udp_addr(transmit.destination),
                ecn: transmit.ecn,
                contents: transmit.contents,
                segment_size: transmit.segment_size,
                src_ip: transmit.src_ip,
            }),
            None => self.udp.try_send(transmit),
        }
    }

    fn poll_recv(
        &self,
        cx: &mut Context<'_>,
        bufs: &mut [IoSliceMut<'_>],
        meta: &mut [RecvMeta],
    ) -> Poll<io::Result<usize>> {
        for _ in 0..MAX_READS {
            if self.received.has_packets() {
                return Poll::Ready(Ok(self.received.pop(bufs, meta)));
            }
            let received = ready!(self.udp.poll_recv(cx, bufs, meta))?;
            let quic_buffers = self.handle_frames(bufs, meta, received);
            if quic_buffers > 0 {
                return Poll::Ready(Ok(quic_buffers));
            }
        }
        cx.waker().wake_by_ref();
        Poll::Pending
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        Ok(match self.udp.local_addr()? {
            SocketAddr::V4(addr) => mapped(addr),
            addr => addr,
        })
    }

    fn max_transmit_segments(&self) -> usize {
        self.udp.max_transmit_segments()
    }

    fn max_receive_segments(&self) -> usize {
        self.udp.max_receive_segments()
    }

    fn may_fragment(&self) -> bool {
        self.udp.may_fragment()
    }
}

/// QUIC packets that arrived in a buffer shared with other kinds of packets.
#[derive(Debug, Default)]
pub(super) struct ReceivedPacketQueue {
    queue: Mutex<VecDeque<(RecvMeta, Vec<u8>)>>,
    /// Read without the lock, because the queue is usually empty.
    has_packets: AtomicBool,
}

impl ReceivedPacketQueue {
    /// Adds packets of `stride` bytes, of which the last one may be shorter.
    pub(super) fn push(&self, info: RecvMeta, stride: usize, packets: &[u8]) {
        let info = RecvMeta { len: packets.len(), stride, ..info };
        self.queue.lock().push_back((info, packets.to_vec()));
        self.has_packets.store(true, Ordering::Release);
    }

    /// Whether any packets are queued. There is a single consumer task.
    #[inline]
    pub(super) fn has_packets(&self) -> bool {
        self.has_packets.load(Ordering::Acquire)
    }

    /// Fills `bufs` and returns the number filled. The packets fit, because they arrived in buffers
    /// of the same size.
    pub(super) fn pop(&self, bufs: &mut [IoSliceMut<'_>], meta: &mut [RecvMeta]) -> usize {
        let mut queue = self.queue.lock();
        let mut count = 0;
        for (buf, info) in bufs.iter_mut().zip(meta) {
            let Some((queued_info, packets)) = queue.pop_front() else { break };
            buf.iter_mut().zip(&packets).for_each(|(to, from)| *to = *from);
            *info = queued_info;
            count += 1;
        }
        self.has_packets.store(!queue.is_empty(), Ordering::Release);
        count
    }
}
