//! Vectored writes that do not raise SIGPIPE.
//!
//! The standard library uses `writev`, which raises the signal on Linux if the peer has closed the
//! socket. That kills a program that has restored the default action, as command-line tools do.
//! Sockets on Apple's systems have `SO_NOSIGPIPE`, and Windows has no such signal.

use std::io::{self, ErrorKind, IoSlice};
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use socket2::SockRef;
use tokio::io::{AsyncRead, AsyncWrite, Interest, ReadBuf};
use tokio::net::TcpStream;

/// `MSG_NOSIGNAL`, which has this value on all architectures of Linux.
const FLAGS: i32 = if cfg!(any(target_os = "linux", target_os = "android")) { 0x4000 } else { 0 };
/// `IOV_MAX`. A send with more buffers fails.
const MAX_BUFFERS: usize = 1024;

pub(super) fn send_vectored(socket: &SockRef<'_>, bufs: &[IoSlice<'_>]) -> io::Result<usize> {
    socket.send_vectored_with_flags(&bufs[..bufs.len().min(MAX_BUFFERS)], FLAGS)
}

/// A TCP stream that writes with [`send_vectored`].
pub(super) struct NoSigpipe(pub(super) TcpStream);

impl AsyncRead for NoSigpipe {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_read(cx, buf)
    }
}

impl AsyncWrite for NoSigpipe {
    fn poll_write(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(cx, &[IoSlice::new(buf)])
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let stream = &self.0;
        loop {
            ready!(stream.poll_write_ready(cx))?;
            match stream.try_io(Interest::WRITABLE, || send_vectored(&stream.into(), bufs)) {
                Err(error) if error.kind() == ErrorKind::WouldBlock => {}
                written => return Poll::Ready(written),
            }
        }
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_shutdown(cx)
    }
}

#[cfg(test)]
#[cfg(target_os = "linux")]
mod tests {
    use std::time::Duration;

    use futures_util::FutureExt as _;
    use tokio::io::AsyncWriteExt as _;
    use tokio::net::{TcpListener, UnixStream};
    use tokio::signal::unix::{SignalKind, signal};
    use tokio::time::timeout;

    use super::*;
    use crate::transport::socket::unix::UnixSocket;

    async fn write_until_broken(mut stream: impl AsyncWrite + Unpin) {
        let is_broken = |error: io::Error| error.kind() == ErrorKind::BrokenPipe;
        while !stream.write_vectored(&[IoSlice::new(b"x")]).await.is_err_and(is_broken) {}
    }

    #[tokio::test]
    async fn write_to_a_closed_socket_raises_no_signal() {
        let mut signals = signal(SignalKind::pipe()).unwrap();
        for is_full in [false, true] {
            let (local, remote) = UnixStream::pair().unwrap();
            let mut local = UnixSocket::from_same_user(local).unwrap();
            while is_full && local.write(&[0; 4096]).now_or_never().is_some() {}
            drop(remote);
            write_until_broken(local).await;
        }
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let local = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        drop(listener.accept().await.unwrap());
        write_until_broken(NoSigpipe(local)).await;
        assert!(timeout(Duration::from_millis(20), signals.recv()).await.is_err());
    }
}
