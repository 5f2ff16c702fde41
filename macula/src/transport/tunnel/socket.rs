//! A socket that sends some datagrams through tunnels: [`TunnelSocket`]. It lies between the relay socket and UDP.

use std::io::{self, IoSliceMut};
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::{Buf, Bytes};
use quinn::udp::{RecvMeta, Transmit};
use quinn::{AsyncUdpSocket, UdpPoller};
use tokio::sync::{Notify, mpsc};
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

use super::stream::{first_datagram, put_datagram};
use super::{TunnelId, is_tunnel};
use crate::limits::{Limits, TUNNEL_QUEUE, TUNNEL_READS, UNADMITTED_WINDOW};
use crate::sorted::SortedMap;
use crate::sync::Mutex;
use crate::transport::MemoryNetwork;

/// Whole datagrams with their lengths, and the tunnel through which they came.
type Arrival = (SocketAddr, Bytes);

/// A UDP socket that also has tunnels.
#[derive(Debug)]
pub(crate) struct TunnelSocket {
    udp: Arc<dyn AsyncUdpSocket>,
    /// The network of the streams, if it is not the real one.
    pub(super) memory: Option<MemoryNetwork>,
    pub(super) limits: Limits,
    tunnels: Mutex<SortedMap<SocketAddr, Arc<Tunnel>>>,
    pub(super) arrivals: mpsc::Sender<Arrival>,
    inbox: Mutex<Inbox>,
}

#[derive(Debug)]
struct Inbox {
    arrivals: mpsc::Receiver<Arrival>,
    /// What is left of the last arrival.
    rest: Option<Arrival>,
    /// The last read was from tunnels, so UDP is read first.
    is_turn_of_udp: bool,
}

/// One end of a tunnel.
#[derive(Debug)]
pub(super) struct Tunnel {
    pub(super) addr: SocketAddr,
    /// The other end of the TCP connection, which may be a proxy.
    peer: SocketAddr,
    /// Datagrams with their lengths, which wait for the connection.
    unsent: Mutex<Vec<u8>>,
    has_unsent: Notify,
    /// A node of the realm has proved itself through it.
    is_admitted: AtomicBool,
    /// Something was sent since the last look.
    is_used: AtomicBool,
    /// Another connection has come with the same id.
    replaced: CancellationToken,
}

/// Keeps a tunnel in its socket.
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
        let (sender, arrivals) = mpsc::channel(TUNNEL_READS);
        let inbox = Mutex::new(Inbox { arrivals, rest: None, is_turn_of_udp: false });
        Self { udp, memory, limits, tunnels: Mutex::default(), arrivals: sender, inbox }
    }

    /// Adds a tunnel. It takes the place and the waiting datagrams of one with the same id.
    pub(super) fn open(self: &Arc<Self>, id: TunnelId, peer: SocketAddr) -> OpenTunnel {
        let tunnel = Arc::new(Tunnel {
            addr: id.addr(),
            peer,
            unsent: Mutex::default(),
            has_unsent: Notify::new(),
            is_admitted: AtomicBool::new(false),
            is_used: AtomicBool::new(true),
            replaced: CancellationToken::new(),
        });
        let mut tunnels = self.tunnels.lock();
        if let Some(former) = tunnels.insert(tunnel.addr, Arc::clone(&tunnel)) {
            former.replaced.cancel();
            tunnel.is_admitted.store(former.is_admitted(), Relaxed);
            *tunnel.unsent.lock() = std::mem::take(&mut *former.unsent.lock());
        }
        OpenTunnel { socket: Arc::clone(self), tunnel }
    }

    /// Keeps the tunnel at this address as long as it is used, since a node of the realm is at its other end.
    pub(crate) fn admit(&self, addr: SocketAddr) {
        if let Some(tunnel) = self.tunnels.lock().get(&addr) {
            tunnel.is_admitted.store(true, Relaxed);
        }
    }

    /// The other end of the TCP connection, if the address stands for an open tunnel.
    pub(crate) fn peer_at(&self, addr: SocketAddr) -> Option<SocketAddr> {
        self.tunnels.lock().get(&addr).map(|tunnel| tunnel.peer)
    }
}

impl Tunnel {
    pub(super) fn is_admitted(&self) -> bool {
        self.is_admitted.load(Relaxed)
    }

    /// Queues datagrams. Those without room are lost, as at a router, so that QUIC sends more slowly.
    fn send(&self, transmit: &Transmit<'_>) {
        let room = if self.is_admitted() { TUNNEL_QUEUE } else { UNADMITTED_WINDOW as usize };
        let size = transmit.segment_size.unwrap_or(transmit.contents.len()).max(1);
        let mut unsent = self.unsent.lock();
        for datagram in transmit.contents.chunks(size) {
            if unsent.len() + datagram.len() <= room {
                put_datagram(&mut unsent, datagram);
            }
        }
        self.is_used.store(true, Relaxed);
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
    /// Resolves when nobody needs the tunnel: no peer was admitted within `time_to_admit`, QUIC sends nothing any more, or it was
    /// replaced.
    pub(super) async fn unneeded(&self, time_to_admit: Duration) {
        let unused = async {
            sleep(time_to_admit).await;
            while self.tunnel.is_admitted() && self.tunnel.is_used.swap(false, Relaxed) {
                sleep(self.socket.limits.idle_timeout).await;
            }
        };
        self.tunnel.replaced.run_until_cancelled(unused).await;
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
    /// Fills buffers with what has come through tunnels, and returns how many.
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

/// Moves the first datagram into the buffer, and those behind it that are equally long and fit. Returns the length of
/// all and of one. The first one is cut if it does not fit, as by the kernel.
fn fill(buf: &mut [u8], datagrams: &mut Bytes) -> (usize, usize) {
    let (mut len, mut stride) = (0, 0);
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
        let is_turn_of_udp = std::mem::take(&mut inbox.is_turn_of_udp);
        if is_turn_of_udp && let ready @ Poll::Ready(_) = self.udp.poll_recv(cx, bufs, meta) {
            return ready;
        }
        match inbox.read(cx, bufs, meta) {
            0 if is_turn_of_udp => Poll::Pending,
            0 => self.udp.poll_recv(cx, bufs, meta),
            count => {
                inbox.is_turn_of_udp = true;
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
