//! Unix sockets in Linux's abstract namespace, between processes of one user.
//!
//! An abstract name leaves no file behind, and is visible only within one network namespace.

use std::io::{self, ErrorKind, IoSlice};
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use nebula_util::discard::Discard as _;
use socket2::{Domain, SockAddr, SockRef, Socket, Type};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::unix::pipe;
use tokio::net::{UnixListener, UnixStream};

use crate::transport::no_sigpipe::send_vectored;

/// Requested size of the kernel's send buffer, in bytes; the OS may grant less.
const SEND_BUFFER: usize = 1 << 20;

pub(super) fn listen(name: &str) -> io::Result<UnixListener> {
    let listener = net::UnixListener::bind_addr(&net::SocketAddr::from_abstract_name(name)?)?;
    listener.set_nonblocking(true)?;
    UnixListener::from_std(listener)
}

/// Connects without blocking: a Unix socket connects immediately or fails.
pub(super) fn connect(name: &str) -> io::Result<UnixStream> {
    let socket = Socket::new(Domain::UNIX, Type::STREAM, None)?;
    socket.set_nonblocking(true)?;
    socket.connect(&SockAddr::unix(format!("\0{name}"))?)?;
    UnixStream::from_std(socket.into())
}

/// A Unix stream that watches for writability only while it is full.
///
/// Otherwise each read by the peer would wake this process, which adds more than one context
/// switch to a call. Tokio's pipe ends register a descriptor for one direction only.
pub(crate) struct UnixSocket {
    reader: pipe::Receiver,
    writer: net::UnixStream,
    writable_watcher: Option<pipe::Sender>,
}

impl UnixSocket {
    /// Fails unless the peer's process has the same effective user as this one.
    pub(crate) fn from_same_user(stream: UnixStream) -> io::Result<Self> {
        let local_uid = UnixStream::pair()?.0.peer_cred()?.uid();
        if stream.peer_cred()?.uid() != local_uid {
            return Err(io::Error::new(ErrorKind::PermissionDenied, "peer runs as another user"));
        }
        let writer = stream.into_std()?;
        SockRef::from(&writer)
            .set_send_buffer_size(SEND_BUFFER)
            .discard("only affects performance");
        let reader = pipe::Receiver::from_owned_fd_unchecked(writer.try_clone()?.into())?;
        Ok(Self { reader, writer, writable_watcher: None })
    }
}

impl AsyncRead for UnixSocket {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        // A short read has drained the socket. Since tokio 1.55, a pipe would read again to find out.
        let capacity = buf.remaining();
        loop {
            ready!(self.reader.poll_read_ready(cx))?;
            let read = self.reader.try_io(|| match self.reader.try_read_buf(buf)? {
                // This error makes `try_io` clear the readiness that it saw before the read.
                length if 0 < length && length < capacity => Err(ErrorKind::WouldBlock.into()),
                _ => Ok(()),
            });
            if buf.remaining() < capacity {
                return Poll::Ready(Ok(()));
            }
            if !read.as_ref().is_err_and(|error| error.kind() == ErrorKind::WouldBlock) {
                return Poll::Ready(read);
            }
        }
    }
}

impl AsyncWrite for UnixSocket {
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
        loop {
            let send = || send_vectored(&SockRef::from(&self.writer), bufs);
            let written = match &self.writable_watcher {
                Some(writable_watcher) => {
                    ready!(writable_watcher.poll_write_ready(cx))?;
                    writable_watcher.try_io(send)
                }
                None => send(),
            };
            match written {
                Err(error) if error.kind() == ErrorKind::WouldBlock => {
                    if self.writable_watcher.is_none() {
                        let descriptor = self.writer.try_clone()?.into();
                        self.writable_watcher =
                            Some(pipe::Sender::from_owned_fd_unchecked(descriptor)?);
                    }
                }
                written => return Poll::Ready(written),
            }
        }
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(mut self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.writable_watcher = None;
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(self.as_mut().poll_flush(cx))?;
        Poll::Ready(self.writer.shutdown(std::net::Shutdown::Write))
    }
}
