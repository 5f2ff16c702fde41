//! A client connection: its byte stream and its timeouts.

use std::future::Future;
use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, ready};
use std::time::{Duration, Instant};

use hyper::rt::{Sleep, Timer};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;

/// Timeout for a request head, from its first byte to its last.
const HEAD_TIMEOUT: Duration = Duration::from_secs(30);
/// Write timeout: how long a client may go without reading any of a pending response.
const WRITE_TIMEOUT: Duration = Duration::from_secs(60);

/// Flags shared between the parts of a connection.
#[derive(Debug, Default)]
pub(super) struct ConnectionFlags {
    /// Data has arrived since the connection began waiting for a request.
    has_received: AtomicBool,
    resets_on_failure: AtomicBool,
}

impl ConnectionFlags {
    /// Sets whether the connection is reset if it ends mid-response. HTTP/1.0 has no other way to
    /// signal truncation, because closing the connection ends the response.
    pub(super) fn resets_on_failure(&self, resets: bool) {
        self.resets_on_failure.store(resets, Ordering::Relaxed);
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
    unread: Option<Pin<Box<tokio::time::Sleep>>>,
}

impl ConnectionStream {
    pub(super) fn new(stream: TcpStream) -> (Self, Arc<ConnectionFlags>) {
        let connection = Arc::<ConnectionFlags>::default();
        let shared = Arc::clone(&connection);
        (Self { stream, connection: shared, is_shut_down: false, unread: None }, connection)
    }

    /// Fails a write that has been blocked for [`WRITE_TIMEOUT`].
    fn limit(
        &mut self,
        written: Poll<io::Result<usize>>,
        task: &mut Context<'_>,
    ) -> Poll<io::Result<usize>> {
        if written.is_ready() {
            self.unread = None;
            return written;
        }
        let unread = self.unread.get_or_insert_with(|| Box::pin(tokio::time::sleep(WRITE_TIMEOUT)));
        unread.as_mut().poll(task).map(|()| Err(io::ErrorKind::TimedOut.into()))
    }
}

impl Drop for ConnectionStream {
    fn drop(&mut self) {
        let resets = self.connection.resets_on_failure.load(Ordering::Relaxed);
        if resets && !self.is_shut_down && !cfg!(mutant = "cut_response_ends_well") {
            let _ = self.stream.set_zero_linger();
        }
    }
}

impl AsyncRead for ConnectionStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        task: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let before = buffer.filled().len();
        ready!(Pin::new(&mut self.stream).poll_read(task, buffer))?;
        if buffer.filled().len() > before {
            self.connection.has_received.store(true, Ordering::Relaxed);
        }
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for ConnectionStream {
    fn poll_write(
        mut self: Pin<&mut Self>,
        task: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let written = Pin::new(&mut self.stream).poll_write(task, bytes);
        self.limit(written, task)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        task: &mut Context<'_>,
        parts: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let written = Pin::new(&mut self.stream).poll_write_vectored(task, parts);
        self.limit(written, task)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, task: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(task)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, task: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.is_shut_down = true;
        Pin::new(&mut self.stream).poll_shutdown(task)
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
        Box::pin(RequestTimeout { sleep, connection: Arc::clone(&self.0), has_begun: false })
    }

    fn now(&self) -> Instant {
        tokio::time::Instant::now().into_std()
    }

    fn reset(&self, sleep: &mut Pin<Box<dyn Sleep>>, deadline: Instant) {
        match sleep.as_mut().downcast_mut_pin::<RequestTimeout>() {
            Some(timeout) => {
                let timeout = timeout.get_mut();
                self.0.has_received.store(false, Ordering::Relaxed);
                timeout.has_begun = false;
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
    has_begun: bool,
}

impl Sleep for RequestTimeout {}

impl Future for RequestTimeout {
    type Output = ();

    fn poll(mut self: Pin<&mut Self>, task: &mut Context<'_>) -> Poll<()> {
        if !self.has_begun && self.connection.has_received.load(Ordering::Relaxed) {
            self.has_begun = true;
            self.sleep.as_mut().reset(tokio::time::Instant::now() + HEAD_TIMEOUT);
        }
        self.sleep.as_mut().poll(task)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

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
