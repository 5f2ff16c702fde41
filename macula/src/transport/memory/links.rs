//! Simulated TCP links for the in-memory network.
//!
//! A link passes bytes immediately, so it works only on a path without [faults](super::Faults): it
//! is reset when the path gets one, and QUIC then shows the effect of the fault. If the path is
//! down during a write, that direction of the link becomes a black hole permanently.

use std::io::{self, ErrorKind, IoSlice};
use std::net::SocketAddr;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use futures_util::{Stream, stream};
use tokio::io::{AsyncRead, AsyncWrite, DuplexStream, ReadBuf, duplex};
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;

use super::{Faults, LinkDirection, MemoryNetwork};

/// The bytes in flight in each direction.
const BUFFER: usize = 256 << 10;

/// One end of a link.
#[derive(Debug)]
pub(crate) struct MemoryLink {
    network: MemoryNetwork,
    direction: LinkDirection,
    stream: DuplexStream,
    reset: CancellationToken,
    is_black_hole: bool,
}

impl MemoryNetwork {
    /// Silently drops what the node at `from` sends on [TCP links](crate::Settings::tcp_links),
    /// until [`heal`](Self::heal). A link that has lost data does not recover. Datagrams and the
    /// TCP connections to relays are unaffected.
    pub fn block_tcp_links(&self, from: SocketAddr) {
        self.state.lock().links_blocked.insert(from);
    }

    /// Accepts links at `addr` until the stream is dropped.
    pub(crate) fn listen_for_links(
        &self,
        addr: SocketAddr,
    ) -> io::Result<impl Stream<Item = MemoryLink> + use<>> {
        let mut state = self.state.lock();
        if state.listeners.get(&addr).is_some_and(|(listener, _)| !listener.is_closed()) {
            return Err(ErrorKind::AddrInUse.into());
        }
        let (sender, mut receiver) = mpsc::unbounded_channel();
        state.link_listeners.retain(|_, listener| !listener.is_closed());
        state.link_listeners.insert(addr, sender);
        Ok(stream::poll_fn(move |cx| receiver.poll_recv(cx)))
    }

    /// Connects the socket at `from` to the link listener at `to`.
    pub(crate) fn connect_link(&self, from: SocketAddr, to: SocketAddr) -> io::Result<MemoryLink> {
        let (listener, reset) = {
            let state = self.state.lock();
            (state.link_listeners.get(&to).cloned(), state.tcp_reset.clone())
        };
        let end = |direction, stream| MemoryLink {
            network: self.clone(),
            direction,
            stream,
            reset: reset.clone(),
            is_black_hole: false,
        };
        let (client, server) = duplex(BUFFER);
        let listener = listener.ok_or(ErrorKind::ConnectionRefused)?;
        listener.send(end((to, from), server)).or(Err(ErrorKind::ConnectionRefused))?;
        Ok(end((from, to), client))
    }

    /// Whether neither direction between two addresses has a fault.
    pub(crate) fn is_fault_free(&self, a: SocketAddr, b: SocketAddr) -> bool {
        let state = self.state.lock();
        [(a, b), (b, a)].iter().all(|direction| *state.faults_for(direction) == Faults::none())
    }
}

impl AsyncRead for MemoryLink {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if self.reset.is_cancelled() {
            return Poll::Ready(Err(ErrorKind::ConnectionReset.into()));
        }
        Pin::new(&mut self.stream).poll_read(cx, buf)
    }
}

impl AsyncWrite for MemoryLink {
    fn poll_write(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(cx, &[IoSlice::new(buf)])
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let (from, to) = self.direction;
        if self.reset.is_cancelled() || !self.network.is_fault_free(from, to) {
            return Poll::Ready(Err(ErrorKind::ConnectionReset.into()));
        }
        let is_blocked = self.network.state.lock().links_blocked.contains(&from);
        self.is_black_hole |= is_blocked || !self.network.is_open(from, to);
        let written = if self.is_black_hole {
            bufs.iter().map(|buf| buf.len()).sum()
        } else {
            ready!(Pin::new(&mut self.stream).poll_write_vectored(cx, bufs))?
        };
        let mut state = self.network.state.lock();
        state.sent.messages += 1;
        state.sent.bytes += written as u64;
        Poll::Ready(Ok(written))
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}
