//! Carries a tunnel's length-prefixed datagrams on a byte stream.

#![deny(clippy::unwrap_used, clippy::expect_used, clippy::indexing_slicing)]

use std::convert::Infallible;
use std::future::poll_fn;
use std::io::{self, ErrorKind};
use std::mem::MaybeUninit;
use std::pin::{Pin, pin};
use std::sync::atomic::Ordering::Relaxed;
use std::task::{Poll, ready};
use std::time::Duration;

use nebula_util::discard::Discard as _;
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt, ReadBuf};
use tokio::net::TcpStream;
use tokio::time::timeout;

use super::framing::complete_len;
use super::socket::OpenTunnel;
use crate::transport::no_sigpipe::NoSigpipe;

/// The maximum size of a TLS record.
const READ_BYTES: usize = 16 << 10;
/// A connection counts as congested when a write takes longer than this. TCP is lossless, so QUIC
/// would fill any queue in front of a slow link, and its pings would wait for seconds.
const CONGESTION_TIME: Duration = Duration::from_millis(50);
/// Limit on unsent bytes in the kernel, for the same reason.
#[cfg(target_os = "linux")]
const MAX_UNSENT_IN_KERNEL: u32 = 32 << 10;

/// A TCP connection, real or in-memory, or a layer on top of one.
pub(crate) trait ByteStream: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> ByteStream for T {}

/// Configures a TCP connection for datagrams. Errors are ignored: they mean that the peer has
/// disconnected, which the first read reports.
pub(super) fn for_datagrams(stream: TcpStream) -> Box<dyn ByteStream> {
    stream.set_nodelay(true).discard("only affects performance");
    #[cfg(target_os = "linux")]
    socket2::SockRef::from(&stream)
        .set_tcp_notsent_lowat(MAX_UNSENT_IN_KERNEL)
        .discard("only affects performance");
    Box::new(NoSigpipe(stream))
}

impl OpenTunnel {
    /// Forwards datagrams in both directions, and returns why the stream closed.
    pub(super) async fn forward_datagrams(&self, stream: Box<dyn ByteStream>) -> io::Error {
        let (reader, writer) = tokio::io::split(stream);
        let Err(error) = tokio::select! {
            biased;
            result = self.write(writer) => result,
            result = self.read(reader) => result,
        };
        error
    }

    async fn write(&self, mut writer: impl AsyncWrite + Unpin) -> io::Result<Infallible> {
        loop {
            let datagrams = self.tunnel.take_unsent().await;
            let mut write = pin!(async {
                writer.write_all(&datagrams).await?;
                writer.flush().await
            });
            let timed_write = timeout(CONGESTION_TIME, &mut write).await;
            self.tunnel.is_congested.store(timed_write.is_err(), Relaxed);
            match timed_write {
                Ok(written) => written?,
                Err(_) => write.await?,
            }
        }
    }

    async fn read(&self, mut reader: impl AsyncRead + Unpin) -> io::Result<Infallible> {
        let mut received = Vec::new();
        loop {
            // The buffer is on the stack, so that an idle tunnel holds no read buffer.
            let read = poll_fn(|cx| {
                let mut storage = [MaybeUninit::uninit(); READ_BYTES];
                let mut buf = ReadBuf::uninit(&mut storage);
                ready!(Pin::new(&mut reader).poll_read(cx, &mut buf))?;
                received.extend_from_slice(buf.filled());
                Poll::Ready(io::Result::Ok(buf.filled().len()))
            });
            if read.await? == 0 {
                return Err(ErrorKind::UnexpectedEof.into());
            }
            let complete = complete_len(&received).ok_or(ErrorKind::InvalidData)?;
            if complete > 0 {
                let rest = received.split_off(complete);
                let arrival = (self.tunnel.addr, std::mem::replace(&mut received, rest).into());
                self.socket.inbox_sender.send(arrival).await.or(Err(ErrorKind::BrokenPipe))?;
            }
        }
    }
}
