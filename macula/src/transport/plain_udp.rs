//! A plain UDP socket, as a fallback if the OS rejects quinn's socket options, as Wine and some
//! sandboxes do.
//!
//! The fallback sends and receives one packet at a time, without ECN or MTU discovery. The OS
//! chooses the source address.

use std::fmt;
use std::io::{self, ErrorKind, IoSliceMut};
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use quinn::udp::{RecvMeta, Transmit};
use quinn::{AsyncUdpSocket, UdpPoller};
use tokio::net::UdpSocket;

use nebula_util::sync::Mutex;

/// Returns the fastest socket that the OS supports. Must be called within a runtime.
pub(super) fn wrap(socket: std::net::UdpSocket) -> io::Result<Arc<dyn AsyncUdpSocket>> {
    match quinn::udp::UdpSocketState::new((&socket).into()) {
        #[cfg(target_os = "linux")]
        Ok(_) => Ok(Arc::new(super::udp::LinuxSocket::new(socket)?)),
        #[cfg(not(target_os = "linux"))]
        Ok(_) => quinn::Runtime::wrap_udp_socket(&quinn::TokioRuntime, socket),
        Err(error) => {
            tracing::info!(
                target: "macula::transport::plain_udp",
                %error,
                "OS rejected a UDP socket option; large messages will be slower"
            );
            Ok(Arc::new(PlainSocket::new(socket)?))
        }
    }
}

#[derive(Debug)]
struct PlainSocket(UdpSocket);

impl PlainSocket {
    fn new(socket: std::net::UdpSocket) -> io::Result<Self> {
        socket.set_nonblocking(true)?;
        UdpSocket::from_std(socket).map(Self)
    }
}

impl AsyncUdpSocket for PlainSocket {
    fn create_io_poller(self: Arc<Self>) -> Pin<Box<dyn UdpPoller>> {
        Box::pin(WritablePoller { socket: self, waiting: Mutex::default() })
    }

    fn try_send(&self, transmit: &Transmit<'_>) -> io::Result<()> {
        match self.0.try_send_to(transmit.contents, transmit.destination) {
            Err(error) if error.kind() == ErrorKind::WouldBlock => Err(error),
            // Any other error drops the packet, which QUIC detects as loss.
            _ => Ok(()),
        }
    }

    fn poll_recv(
        &self,
        cx: &mut Context<'_>,
        bufs: &mut [IoSliceMut<'_>],
        meta: &mut [RecvMeta],
    ) -> Poll<io::Result<usize>> {
        let ([buf, ..], [meta, ..]) = (bufs, meta) else { return Poll::Ready(Ok(0)) };
        loop {
            ready!(self.0.poll_recv_ready(cx))?;
            // Ignore errors: each concerns one packet, and returning it would shut down the
            // endpoint.
            if let Ok((len, addr)) = self.0.try_recv_from(buf) {
                *meta = RecvMeta { addr, len, stride: len, ecn: None, dst_ip: None };
                return Poll::Ready(Ok(1));
            }
        }
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        self.0.local_addr()
    }
}

/// Per-connection wait for the socket to become writable. `poll_send_ready` would wake only the
/// most recent waiter.
struct WritablePoller {
    socket: Arc<PlainSocket>,
    /// The mutex makes the poller `Sync`.
    waiting: Mutex<Option<BoxFuture<'static, io::Result<()>>>>,
}

impl UdpPoller for WritablePoller {
    fn poll_writable(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let mut waiting = self.waiting.lock();
        let writable = waiting.get_or_insert_with(|| {
            let socket = Arc::clone(&self.socket);
            async move { socket.0.writable().await }.boxed()
        });
        let result = ready!(writable.poll_unpin(cx));
        *waiting = None;
        Poll::Ready(result)
    }
}

impl fmt::Debug for WritablePoller {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("WritablePoller").finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use std::future::poll_fn;

    use super::*;

    fn bind() -> Arc<PlainSocket> {
        Arc::new(PlainSocket::new(std::net::UdpSocket::bind("127.0.0.1:0").unwrap()).unwrap())
    }

    #[tokio::test]
    async fn packet_arrives_with_its_sender_after_one_that_could_not_be_sent() {
        let (sender, receiver) = (bind(), bind());
        let destination = receiver.local_addr().unwrap();
        let mut poller = Arc::clone(&sender).create_io_poller();
        for contents in [&vec![0; 70_000][..], b"packet"] {
            poll_fn(|cx| poller.as_mut().poll_writable(cx)).await.unwrap();
            let transmit =
                Transmit { destination, ecn: None, contents, segment_size: None, src_ip: None };
            sender.try_send(&transmit).unwrap();
        }
        let (mut buf, mut meta) = ([0; 16], [RecvMeta::default()]);
        let read =
            poll_fn(|cx| receiver.poll_recv(cx, &mut [IoSliceMut::new(&mut buf)], &mut meta));
        assert_eq!(read.await.unwrap(), 1);
        assert_eq!(&buf[..meta[0].len], b"packet");
        assert_eq!(meta[0].addr, sender.local_addr().unwrap());
    }
}
