//! A socket of the in-memory network, as quinn sees it.

use std::fmt;
use std::io::{self, IoSliceMut};
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use quinn::udp::{RecvMeta, Transmit};
use quinn::{AsyncUdpSocket, UdpPoller};

use super::MemoryNetwork;
use super::delivery::{Datagram, SocketInbox};

/// The number of datagrams that quinn may send in one call.
const TRANSMIT_SEGMENTS: usize = 10;

pub(super) struct MemorySocket {
    pub(super) network: MemoryNetwork,
    pub(super) inbox: Arc<SocketInbox>,
}

impl MemorySocket {
    fn addr(&self) -> SocketAddr {
        *self.inbox.addr.lock()
    }
}

impl fmt::Debug for MemorySocket {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("MemorySocket").field("addr", &self.addr()).finish_non_exhaustive()
    }
}

impl Drop for MemorySocket {
    fn drop(&mut self) {
        let mut state = self.network.state.lock();
        // An unplugged socket no longer owns its address, which another socket may have bound.
        if state.inboxes.get(&self.addr()).is_some_and(|inbox| Arc::ptr_eq(inbox, &self.inbox)) {
            state.inboxes.remove(&self.addr());
        }
    }
}

impl AsyncUdpSocket for MemorySocket {
    fn create_io_poller(self: Arc<Self>) -> Pin<Box<dyn UdpPoller>> {
        Box::pin(AlwaysWritablePoller)
    }

    fn try_send(&self, transmit: &Transmit<'_>) -> io::Result<()> {
        if self.inbox.is_paused() {
            return Ok(());
        }
        let size = transmit.segment_size.unwrap_or(transmit.contents.len());
        for content in transmit.contents.chunks(size.max(1)) {
            let route = self.network.state.lock().route(self.addr(), transmit.destination, content);
            let Some((from, inbox, [first, second])) = route else { continue };
            let ecn = transmit.ecn;
            for delay in first.into_iter().chain(second) {
                inbox.push(delay, Datagram { from, ecn, content: content.into() });
            }
        }
        Ok(())
    }

    fn poll_recv(
        &self,
        cx: &mut Context<'_>,
        bufs: &mut [IoSliceMut<'_>],
        meta: &mut [RecvMeta],
    ) -> Poll<io::Result<usize>> {
        let mut queue = self.inbox.lock();
        let mut received = 0;
        for (buf, meta) in bufs.iter_mut().zip(meta) {
            let datagram = if received == 0 {
                std::task::ready!(queue.poll_due(cx))
            } else if let Some(datagram) = queue.pop_due() {
                datagram
            } else {
                break;
            };
            // Longer datagrams are truncated, as by the kernel.
            let len = datagram.content.len().min(buf.len());
            buf[..len].copy_from_slice(&datagram.content[..len]);
            *meta = RecvMeta {
                addr: datagram.from,
                len,
                stride: len,
                ecn: datagram.ecn,
                dst_ip: Some(self.addr().ip()),
            };
            received += 1;
        }
        Poll::Ready(Ok(received))
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        Ok(self.addr())
    }

    fn max_transmit_segments(&self) -> usize {
        TRANSMIT_SEGMENTS
    }

    fn may_fragment(&self) -> bool {
        false
    }
}

/// Sending never blocks: datagrams that do not fit are dropped.
#[derive(Debug)]
struct AlwaysWritablePoller;

impl UdpPoller for AlwaysWritablePoller {
    fn poll_writable(self: Pin<&mut Self>, _cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }
}
