//! A client connection: its byte stream and its timeouts.

use std::future::Future;
use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, ready};
use std::time::{Duration, Instant};

use hyper::body::{Body, Bytes, Frame, Incoming, SizeHint};
use hyper::rt::{Sleep, Timer};
use nebula::extend::util::Discard as _;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;

/// Timeout for a request head, from its first byte to its last.
const HEAD_TIMEOUT: Duration = Duration::from_secs(30);
/// Write timeout: how long a client may go without reading any of a pending response.
const WRITE_TIMEOUT: Duration = Duration::from_secs(60);
/// How long a closing connection discards the rest of a request, in total and without new data.
const DISCARD_TIMEOUT: Duration = Duration::from_secs(30);
const DISCARD_IDLE_TIMEOUT: Duration = Duration::from_secs(2);

/// Flags shared between the parts of a connection.
#[derive(Debug, Default)]
pub(super) struct ConnectionFlags {
    /// Data has arrived since the connection began waiting for a request.
    has_received: AtomicBool,
    resets_on_failure: AtomicBool,
    /// The client may still be sending a request.
    is_mid_request: AtomicBool,
    /// The connection carries another protocol, such as WebSocket.
    is_upgraded: AtomicBool,
}

impl ConnectionFlags {
    /// Sets whether the connection is reset if it ends mid-response. HTTP/1.0 has no other way to
    /// signal truncation, because closing the connection ends the response.
    pub(super) fn set_reset_on_failure(&self, resets: bool) {
        self.resets_on_failure.store(resets, Ordering::Relaxed);
    }

    /// Records that incoming data now belongs to the app, even after it has closed its own side.
    pub(super) fn set_upgraded(&self) {
        self.is_upgraded.store(true, Ordering::Relaxed);
    }
}

/// A request body that tells its connection whether it was read to the end.
pub(super) struct RequestBody {
    body: Incoming,
    connection: Arc<ConnectionFlags>,
}

impl RequestBody {
    pub(super) fn new(body: Incoming, connection: &Arc<ConnectionFlags>) -> Self {
        connection.is_mid_request.store(!body.is_end_stream(), Ordering::Relaxed);
        Self { body, connection: Arc::clone(connection) }
    }
}

impl Body for RequestBody {
    type Data = Bytes;
    type Error = hyper::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<hyper::Result<Frame<Bytes>>>> {
        let frame = ready!(Pin::new(&mut self.body).poll_frame(cx));
        if frame.is_none() || self.body.is_end_stream() {
            self.connection.is_mid_request.store(false, Ordering::Relaxed);
        }
        Poll::Ready(frame)
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

/// The byte stream of a connection.
#[derive(Debug)]
pub(super) struct ConnectionStream {
    stream: TcpStream,
    connection: Arc<ConnectionFlags>,
    /// Whether the stream was shut down cleanly, with no response left incomplete.
    is_shut_down: bool,
    /// Timer that runs while writes are blocked.
    write_timer: Option<Pin<Box<tokio::time::Sleep>>>,
    /// The idle timer and the deadline while the rest of a request is discarded.
    lingering_close: Option<(Pin<Box<tokio::time::Sleep>>, tokio::time::Instant)>,
}

impl ConnectionStream {
    pub(super) fn new(stream: TcpStream, connection: &Arc<ConnectionFlags>) -> Self {
        let connection = Arc::clone(connection);
        Self { stream, connection, is_shut_down: false, write_timer: None, lingering_close: None }
    }

    /// Reads and discards data until the client closes the connection (a lingering close, RFC 9112,
    /// section 9.6). Closing a socket with unread data resets the connection, and the client would
    /// see a broken pipe instead of an early response such as 413.
    fn poll_discard(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        let now = tokio::time::Instant::now;
        let (idle, deadline) = self.lingering_close.get_or_insert_with(|| {
            (Box::pin(tokio::time::sleep(DISCARD_IDLE_TIMEOUT)), now() + DISCARD_TIMEOUT)
        });
        let mut bytes = [0; 16 << 10];
        while now() < *deadline {
            let mut buffer = ReadBuf::new(&mut bytes);
            match Pin::new(&mut self.stream).poll_read(cx, &mut buffer) {
                Poll::Ready(Ok(())) if !buffer.filled().is_empty() => {
                    idle.as_mut().reset((*deadline).min(now() + DISCARD_IDLE_TIMEOUT));
                }
                // The client has closed or reset the connection.
                Poll::Ready(_) => break,
                Poll::Pending => return idle.as_mut().poll(cx),
            }
        }
        Poll::Ready(())
    }

    /// Fails a write that has been blocked for [`WRITE_TIMEOUT`].
    fn apply_write_timeout(
        &mut self,
        written: Poll<io::Result<usize>>,
        cx: &mut Context<'_>,
    ) -> Poll<io::Result<usize>> {
        if written.is_ready() {
            self.write_timer = None;
            return written;
        }
        let write_timer =
            self.write_timer.get_or_insert_with(|| Box::pin(tokio::time::sleep(WRITE_TIMEOUT)));
        write_timer.as_mut().poll(cx).map(|()| Err(io::ErrorKind::TimedOut.into()))
    }
}

impl Drop for ConnectionStream {
    fn drop(&mut self) {
        let resets = self.connection.resets_on_failure.load(Ordering::Relaxed);
        if resets && !self.is_shut_down {
            self.stream.set_zero_linger().discard("the peer has disconnected");
        }
    }
}

impl AsyncRead for ConnectionStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let before = buffer.filled().len();
        ready!(Pin::new(&mut self.stream).poll_read(cx, buffer))?;
        if buffer.filled().len() > before {
            self.connection.has_received.store(true, Ordering::Relaxed);
            self.connection.is_mid_request.store(true, Ordering::Relaxed);
        }
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for ConnectionStream {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let written = Pin::new(&mut self.stream).poll_write(cx, bytes);
        self.apply_write_timeout(written, cx)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffers: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let written = Pin::new(&mut self.stream).poll_write_vectored(cx, buffers);
        self.apply_write_timeout(written, cx)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.is_shut_down = true;
        if self.lingering_close.is_none() {
            ready!(Pin::new(&mut self.stream).poll_shutdown(cx))?;
            let ConnectionFlags { is_mid_request, is_upgraded, .. } = &*self.connection;
            if !is_mid_request.load(Ordering::Relaxed) || is_upgraded.load(Ordering::Relaxed) {
                return Poll::Ready(Ok(()));
            }
        }
        self.poll_discard(cx).map(Ok)
    }
}

/// Times out a connection that waits too long for a request. Once the first byte arrives, the
/// timeout is [`HEAD_TIMEOUT`].
pub(super) struct RequestTimer(Arc<ConnectionFlags>);

impl RequestTimer {
    pub(super) fn new(connection: &Arc<ConnectionFlags>) -> Self {
        Self(Arc::clone(connection))
    }
}

impl Timer for RequestTimer {
    fn sleep(&self, duration: Duration) -> Pin<Box<dyn Sleep>> {
        self.sleep_until(self.now() + duration)
    }

    fn sleep_until(&self, deadline: Instant) -> Pin<Box<dyn Sleep>> {
        self.0.has_received.store(false, Ordering::Relaxed);
        let sleep = Box::pin(tokio::time::sleep_until(deadline.into()));
        Box::pin(RequestTimeout { sleep, connection: Arc::clone(&self.0), has_first_byte: false })
    }

    fn now(&self) -> Instant {
        tokio::time::Instant::now().into_std()
    }

    fn reset(&self, sleep: &mut Pin<Box<dyn Sleep>>, deadline: Instant) {
        match sleep.as_mut().downcast_mut_pin::<RequestTimeout>() {
            Some(timeout) => {
                let timeout = timeout.get_mut();
                self.0.has_received.store(false, Ordering::Relaxed);
                timeout.has_first_byte = false;
                timeout.sleep.as_mut().reset(deadline.into());
            }
            None => *sleep = self.sleep_until(deadline),
        }
    }
}

struct RequestTimeout {
    sleep: Pin<Box<tokio::time::Sleep>>,
    connection: Arc<ConnectionFlags>,
    /// The first byte of the request has arrived.
    has_first_byte: bool,
}

impl Sleep for RequestTimeout {}

impl Future for RequestTimeout {
    type Output = ();

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<()> {
        if !self.has_first_byte && self.connection.has_received.load(Ordering::Relaxed) {
            self.has_first_byte = true;
            self.sleep.as_mut().reset(tokio::time::Instant::now() + HEAD_TIMEOUT);
        }
        self.sleep.as_mut().poll(cx)
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
    use tokio::net::TcpListener;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn only_an_unfinished_request_delays_the_close_and_only_while_it_arrives() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        for (is_upgraded, delay) in [(false, DISCARD_IDLE_TIMEOUT), (true, Duration::ZERO)] {
            let mut client = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
            let flags = Arc::<ConnectionFlags>::default();
            let mut stream = ConnectionStream::new(listener.accept().await.unwrap().0, &flags);
            flags.is_upgraded.store(is_upgraded, Ordering::Relaxed);
            client.write_u8(1).await.unwrap();
            stream.read_u8().await.unwrap();
            let began = tokio::time::Instant::now();
            stream.shutdown().await.unwrap();
            assert_eq!(began.elapsed(), delay);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn head_timeout_applies_after_the_first_byte() {
        let connection = Arc::<ConnectionFlags>::default();
        let timer = RequestTimer::new(&connection);
        let began = tokio::time::Instant::now();
        let idle = Duration::from_secs(120);
        let mut timeout = timer.sleep(idle);
        timeout.as_mut().await;
        assert_eq!(began.elapsed(), idle);
        for received_after in [0, 7, 119].map(Duration::from_secs) {
            timer.reset(&mut timeout, timer.now() + idle);
            let began = tokio::time::Instant::now();
            let waited = tokio::time::timeout(received_after, timeout.as_mut()).await;
            assert!(waited.is_err(), "{received_after:?}");
            connection.has_received.store(true, Ordering::Relaxed);
            timeout.as_mut().await;
            assert_eq!(began.elapsed(), received_after + HEAD_TIMEOUT);
        }
    }
}
