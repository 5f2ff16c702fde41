//! The UDP socket of a node on Linux.
//!
//! quinn's socket is always registered for write readiness, which the kernel reports after every
//! sent packet, and it reads until `WouldBlock`. Each of these costs a system call per message.
//! This socket registers for write readiness only while it is full, and treats a read that does not
//! fill all buffers as having drained the socket.
//!
//! The trade-off is that downloads are about a fifth faster with quinn's registration if both
//! processes run two worker threads on the same two cores. With one thread each, they are not.

use std::io::{self, ErrorKind, IoSliceMut};
use std::net::{SocketAddr, UdpSocket};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use futures_util::FutureExt;
use quinn::udp::{BATCH_SIZE, RecvMeta, Transmit, UdpSocketState};
use quinn::{AsyncUdpSocket, UdpPoller};
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;
use tokio::runtime::Handle;
use tokio::sync::Notify;
use tokio::sync::futures::OwnedNotified;

/// Retry interval for a full socket that cannot be registered for write readiness.
const WRITE_RETRY_INTERVAL: Duration = Duration::from_millis(1);

#[derive(Debug)]
pub(super) struct LinuxSocket {
    io: AsyncFd<UdpSocket>,
    state: UdpSocketState,
    /// A send would have blocked, and a task is waiting for write readiness.
    is_full: Arc<AtomicBool>,
    became_writable: Arc<Notify>,
    runtime: Handle,
}

impl LinuxSocket {
    /// Must be called within a runtime.
    pub(super) fn new(socket: UdpSocket) -> io::Result<Self> {
        // This also makes the socket non-blocking.
        let state = UdpSocketState::new((&socket).into())?;
        #[expect(deprecated, reason = "unsound only for types that change their file descriptor")]
        let io = AsyncFd::with_interest(socket, Interest::READABLE)?;
        let (is_full, became_writable) = Default::default();
        Ok(Self { io, state, is_full, became_writable, runtime: Handle::current() })
    }

    /// Makes senders wait until the socket is writable again.
    fn pause_senders(&self) {
        if self.is_full.swap(true, Ordering::SeqCst) {
            return;
        }
        let is_full = Arc::clone(&self.is_full);
        let became_writable = Arc::clone(&self.became_writable);
        let cloned_socket = self.io.get_ref().try_clone();
        let wait = async move {
            let writable =
                async { tokio::net::UdpSocket::from_std(cloned_socket?)?.writable().await };
            if writable.await.is_err() {
                tokio::time::sleep(WRITE_RETRY_INTERVAL).await;
            }
            is_full.store(false, Ordering::SeqCst);
            became_writable.notify_waiters();
        };
        self.runtime.spawn(wait.boxed());
    }
}

impl AsyncUdpSocket for LinuxSocket {
    fn create_io_poller(self: Arc<Self>) -> Pin<Box<dyn UdpPoller>> {
        Box::pin(WritablePoller { socket: self, waiting: None })
    }

    fn try_send(&self, transmit: &Transmit<'_>) -> io::Result<()> {
        // The send fails only if it would block.
        self.state.send(self.io.get_ref().into(), transmit).inspect_err(|_| self.pause_senders())
    }

    fn poll_recv(
        &self,
        cx: &mut Context<'_>,
        bufs: &mut [IoSliceMut<'_>],
        meta: &mut [RecvMeta],
    ) -> Poll<io::Result<usize>> {
        loop {
            let mut readable = ready!(self.io.poll_read_ready(cx))?;
            match self.state.recv(self.io.get_ref().into(), bufs, meta) {
                Ok(read) => {
                    if read < bufs.len().min(BATCH_SIZE) {
                        // A packet that arrived since the read makes the socket readable again.
                        readable.clear_ready();
                    }
                    return Poll::Ready(Ok(read));
                }
                Err(error) if error.kind() == ErrorKind::WouldBlock => readable.clear_ready(),
                // Ignore errors: each concerns one packet, and returning it would shut down the
                // endpoint.
                Err(_) => {}
            }
        }
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        self.io.get_ref().local_addr()
    }

    fn max_transmit_segments(&self) -> usize {
        self.state.max_gso_segments()
    }

    fn max_receive_segments(&self) -> usize {
        self.state.gro_segments()
    }

    fn may_fragment(&self) -> bool {
        self.state.may_fragment()
    }
}

/// Per-connection wait for the socket to become writable.
#[derive(Debug)]
struct WritablePoller {
    socket: Arc<LinuxSocket>,
    waiting: Option<Pin<Box<OwnedNotified>>>,
}

impl UdpPoller for WritablePoller {
    fn poll_writable(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        while self.socket.is_full.load(Ordering::SeqCst) {
            match &mut self.waiting {
                // Check the flag again, because the notification may already have fired.
                None => {
                    self.waiting =
                        Some(Box::pin(self.socket.became_writable.clone().notified_owned()));
                }
                Some(waiting) => {
                    ready!(waiting.poll_unpin(cx));
                    self.waiting = None;
                }
            }
        }
        self.waiting = None;
        Poll::Ready(Ok(()))
    }
}

#[cfg(test)]
mod tests {
    use std::future::poll_fn;

    use tokio::time::timeout;

    use super::*;

    const TEST_TIMEOUT: Duration = Duration::from_secs(30);

    fn bind() -> Arc<LinuxSocket> {
        Arc::new(LinuxSocket::new(UdpSocket::bind("127.0.0.1:0").unwrap()).unwrap())
    }

    #[tokio::test]
    async fn socket_reads_all_packets_when_they_fill_its_buffers_or_not() {
        let (socket, sender) = (bind(), UdpSocket::bind("127.0.0.1:0").unwrap());
        let (mut room, mut meta) = ([[0; 8]; 4], [RecvMeta::default(); 4]);
        for count in [1, 3, 4, 5, 8, 1, 41] {
            for number in 0..count {
                sender.send_to(&[number], socket.local_addr().unwrap()).unwrap();
            }
            let mut numbers = Vec::new();
            while numbers.len() < count.into() {
                let mut bufs = room.each_mut().map(|room| IoSliceMut::new(room));
                let read = poll_fn(|cx| socket.poll_recv(cx, &mut bufs, &mut meta));
                let read = timeout(TEST_TIMEOUT, read).await.unwrap().unwrap();
                numbers.extend(bufs.iter().take(read).map(|buf| buf[0]));
            }
            numbers.sort_unstable();
            assert_eq!(numbers, Vec::from_iter(0..count));
        }
    }

    #[tokio::test]
    async fn all_senders_wait_while_the_socket_is_full_and_resume_when_it_is_writable() {
        let socket = bind();
        for _ in 0..2 {
            // Simulate a full socket, because a send on loopback never blocks.
            socket.pause_senders();
            let senders = [(); 3].map(|()| {
                let mut poller = socket.clone().create_io_poller();
                let mut writable = poll_fn(move |cx| poller.as_mut().poll_writable(cx));
                assert!((&mut writable).now_or_never().is_none());
                tokio::spawn(writable)
            });
            for sender in senders {
                timeout(TEST_TIMEOUT, sender).await.unwrap().unwrap().unwrap();
            }
        }
    }
}
