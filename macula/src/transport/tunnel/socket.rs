//! [`TunnelSocket`], which sends some datagrams through tunnels. It sits between the relay socket
//! and UDP.

use std::collections::BTreeMap;
use std::io::{self, IoSliceMut};
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU32};
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::{Buf, Bytes};
use nebula_util::sync::Mutex;
use quinn::udp::{RecvMeta, Transmit};
use quinn::{AsyncUdpSocket, UdpPoller};
use tokio::sync::{Notify, mpsc, watch};
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;

use super::framing::{first_datagram, put_datagram};
use super::{ProxyFailure, TunnelId, is_tunnel};
use crate::limits::{
    Limits, MAX_QUEUED_TUNNEL_READS, SHORT_TUNNEL_QUEUE_BYTES, TUNNEL_QUEUE_BYTES,
};
use crate::transport::MemoryNetwork;

/// Grace period for the packets with which QUIC closes a connection.
const CLOSE_GRACE_PERIOD: Duration = Duration::from_millis(200);

/// A tunnel's address, and complete length-prefixed datagrams received through it.
type ReceivedBatch = (SocketAddr, Bytes);

/// A UDP socket that also sends and receives through tunnels.
#[derive(Debug)]
pub(crate) struct TunnelSocket {
    udp: Arc<dyn AsyncUdpSocket>,
    /// The in-memory network for streams, or `None` for real TCP.
    pub(super) memory: Option<MemoryNetwork>,
    pub(super) limits: Limits,
    /// Multiplies the timeouts of outgoing tunnels.
    pub(crate) timeout_factor: AtomicU32,
    tunnels: Mutex<BTreeMap<SocketAddr, Arc<Tunnel>>>,
    pub(super) inbox_sender: mpsc::Sender<ReceivedBatch>,
    inbox: Mutex<Inbox>,
    /// The latest failure of a proxy.
    pub(crate) proxy_failure: watch::Sender<Option<ProxyFailure>>,
}

#[derive(Debug)]
struct Inbox {
    arrivals: mpsc::Receiver<ReceivedBatch>,
    /// The unread remainder of the last received batch.
    rest: Option<ReceivedBatch>,
    /// Set after a read from tunnels, so that the next read polls UDP first for fairness.
    polls_udp_first: bool,
}

/// One end of a tunnel.
#[derive(Debug)]
pub(super) struct Tunnel {
    pub(super) addr: SocketAddr,
    /// The other end of the TCP connection, which may be a proxy.
    peer: SocketAddr,
    /// Length-prefixed datagrams waiting to be written to the connection.
    unsent: Mutex<Vec<u8>>,
    has_unsent: Notify,
    /// A node of the realm has authenticated through this tunnel.
    is_admitted: AtomicBool,
    /// The TCP connection cannot keep up with outgoing data.
    pub(super) is_congested: AtomicBool,
    /// The inner QUIC connection has closed.
    ended: CancellationToken,
    /// A new connection has arrived with the same id.
    replaced: CancellationToken,
}

/// Keeps a tunnel registered in its socket.
#[derive(Debug)]
pub(super) struct OpenTunnel {
    pub(super) socket: Arc<TunnelSocket>,
    pub(super) tunnel: Arc<Tunnel>,
}

impl TunnelSocket {
    pub(crate) fn new(
        udp: Arc<dyn AsyncUdpSocket>,
        memory: Option<MemoryNetwork>,
        limits: Limits,
    ) -> Self {
        let (inbox_sender, arrivals) = mpsc::channel(MAX_QUEUED_TUNNEL_READS);
        let inbox = Mutex::new(Inbox { arrivals, rest: None, polls_udp_first: false });
        let proxy_failure = watch::Sender::new(None);
        let timeout_factor = AtomicU32::new(1);
        Self {
            udp,
            memory,
            limits,
            timeout_factor,
            tunnels: Mutex::default(),
            inbox_sender,
            inbox,
            proxy_failure,
        }
    }

    /// Adds a tunnel. If a tunnel with the same id exists, the new one replaces it and inherits its
    /// queued datagrams.
    pub(super) fn open(self: &Arc<Self>, id: TunnelId, peer: SocketAddr) -> OpenTunnel {
        let mut tunnel = Tunnel {
            addr: id.addr(),
            peer,
            unsent: Mutex::default(),
            has_unsent: Notify::new(),
            is_admitted: AtomicBool::new(false),
            is_congested: AtomicBool::new(false),
            ended: CancellationToken::new(),
            replaced: CancellationToken::new(),
        };
        let mut tunnels = self.tunnels.lock();
        if let Some(previous) = tunnels.get(&tunnel.addr) {
            previous.replaced.cancel();
            tunnel.is_admitted = AtomicBool::new(previous.is_admitted());
            tunnel.ended = previous.ended.clone();
            tunnel.unsent = Mutex::new(std::mem::take(&mut *previous.unsent.lock()));
        }
        let tunnel = Arc::new(tunnel);
        tunnels.insert(tunnel.addr, Arc::clone(&tunnel));
        OpenTunnel { socket: Arc::clone(self), tunnel }
    }

    /// Keeps the tunnel at this address open until [`end`](Self::end), because its peer has
    /// authenticated as a node of the realm.
    pub(crate) fn admit(&self, addr: SocketAddr) {
        if let Some(tunnel) = self.tunnels.lock().get(&addr) {
            tunnel.is_admitted.store(true, Relaxed);
        }
    }

    /// Closes the tunnel at this address, after a grace period for its last packets.
    pub(crate) fn end(&self, addr: SocketAddr) {
        if let Some(tunnel) = self.tunnels.lock().get(&addr) {
            tunnel.ended.cancel();
        }
    }

    /// The remote address of the TCP connection, if `addr` belongs to an open tunnel.
    pub(crate) fn peer_at(&self, addr: SocketAddr) -> Option<SocketAddr> {
        self.tunnels.lock().get(&addr).map(|tunnel| tunnel.peer)
    }
}

impl Tunnel {
    pub(super) fn is_admitted(&self) -> bool {
        self.is_admitted.load(Relaxed)
    }

    /// Queues datagrams. A full queue drops them, like a router, so that QUIC slows down.
    fn send(&self, transmit: &Transmit<'_>) {
        let is_congested = self.is_congested.load(Relaxed);
        let capacity = if self.is_admitted() && !is_congested {
            TUNNEL_QUEUE_BYTES
        } else {
            SHORT_TUNNEL_QUEUE_BYTES
        };
        let size = transmit.segment_size.unwrap_or(transmit.contents.len()).max(1);
        let mut unsent = self.unsent.lock();
        for datagram in transmit.contents.chunks(size) {
            if unsent.len() + datagram.len() <= capacity {
                put_datagram(&mut unsent, datagram);
            }
        }
        self.has_unsent.notify_one();
    }

    /// Waits for datagrams, and takes all of them.
    pub(super) async fn take_unsent(&self) -> Vec<u8> {
        loop {
            let unsent = std::mem::take(&mut *self.unsent.lock());
            if !unsent.is_empty() {
                return unsent;
            }
            self.has_unsent.notified().await;
        }
    }
}

impl OpenTunnel {
    /// Resolves when no peer was admitted within `admission_timeout`, or the tunnel was closed or
    /// replaced.
    pub(super) async fn until_unneeded(&self, admission_timeout: Duration) {
        let tunnel = &self.tunnel;
        let unneeded = async {
            let has_ended = timeout(admission_timeout, tunnel.ended.cancelled()).await.is_ok();
            if has_ended || tunnel.is_admitted() {
                tunnel.ended.cancelled().await;
                sleep(CLOSE_GRACE_PERIOD).await;
            }
        };
        tunnel.replaced.run_until_cancelled(unneeded).await;
    }
}

impl Drop for OpenTunnel {
    fn drop(&mut self) {
        let mut tunnels = self.socket.tunnels.lock();
        if !self.tunnel.replaced.is_cancelled() {
            tunnels.remove(&self.tunnel.addr);
        }
    }
}

impl Inbox {
    /// Fills `bufs` with datagrams from tunnels, and returns the number filled.
    fn read(
        &mut self,
        cx: &mut Context<'_>,
        bufs: &mut [IoSliceMut<'_>],
        meta: &mut [RecvMeta],
    ) -> usize {
        let mut count = 0;
        for (buf, meta) in bufs.iter_mut().zip(meta) {
            let (addr, mut datagrams) = match self.rest.take() {
                Some(rest) => rest,
                None => match self.arrivals.poll_recv(cx) {
                    Poll::Ready(Some(arrival)) => arrival,
                    _ => break,
                },
            };
            let (len, stride) = fill(buf, &mut datagrams);
            *meta = RecvMeta { addr, len, stride, ecn: None, dst_ip: None };
            self.rest = (!datagrams.is_empty()).then_some((addr, datagrams));
            count += 1;
        }
        count
    }
}

/// Moves the first datagram into `buf`, followed by any of equal length that fit. Returns the total
/// length and the stride. An oversized first datagram is truncated, as by the kernel.
fn fill(buf: &mut [u8], datagrams: &mut Bytes) -> (usize, usize) {
    let mut len = 0;
    let mut stride = 0;
    while let Some((datagram, rest)) = first_datagram(datagrams) {
        if len == 0 {
            stride = datagram.len().min(buf.len());
        } else if datagram.len() != stride || len + stride > buf.len() {
            break;
        }
        buf[len..len + stride].copy_from_slice(&datagram[..stride]);
        len += stride;
        datagrams.advance(datagrams.len() - rest.len());
    }
    (len, stride)
}

impl AsyncUdpSocket for TunnelSocket {
    fn create_io_poller(self: Arc<Self>) -> Pin<Box<dyn UdpPoller>> {
        Arc::clone(&self.udp).create_io_poller()
    }

    fn try_send(&self, transmit: &Transmit<'_>) -> io::Result<()> {
        if !is_tunnel(&transmit.destination) {
            return self.udp.try_send(transmit);
        }
        if let Some(tunnel) = self.tunnels.lock().get(&transmit.destination) {
            tunnel.send(transmit);
        }
        Ok(())
    }

    fn poll_recv(
        &self,
        cx: &mut Context<'_>,
        bufs: &mut [IoSliceMut<'_>],
        meta: &mut [RecvMeta],
    ) -> Poll<io::Result<usize>> {
        let mut inbox = self.inbox.lock();
        let polls_udp_first = std::mem::take(&mut inbox.polls_udp_first);
        if polls_udp_first && let ready @ Poll::Ready(_) = self.udp.poll_recv(cx, bufs, meta) {
            return ready;
        }
        match inbox.read(cx, bufs, meta) {
            0 if polls_udp_first => Poll::Pending,
            0 => self.udp.poll_recv(cx, bufs, meta),
            count => {
                inbox.polls_udp_first = true;
                Poll::Ready(Ok(count))
            }
        }
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        self.udp.local_addr()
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

#[cfg(test)]
mod tests;
