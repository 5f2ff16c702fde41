//! The runtime of a QUIC endpoint, which bounds how long the endpoint outlives its node.
//!
//! A closed connection drains for three probe timeouts, and keeps the socket open meanwhile. That
//! takes minutes if a stall has inflated its RTT estimate.

use std::io;
use std::net::UdpSocket;
use std::pin::Pin;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use nebula_util::task::Process;
use quinn::{AsyncTimer, AsyncUdpSocket, Runtime};
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

use nebula_util::sync::Mutex;

/// Maximum time for which connections drain after their endpoint was released.
const MAX_DRAIN_TIME: Duration = Duration::from_secs(1);

/// Wraps a runtime, and aborts the endpoint's driver, with which the connections' drivers exit.
#[derive(Debug)]
pub(super) struct EndpointRuntime<R> {
    inner: R,
    process: Process,
    /// Taken for the first task that quinn spawns, which is the endpoint's driver.
    released: Mutex<Option<CancellationToken>>,
}

impl<R> EndpointRuntime<R> {
    pub(super) fn new(inner: R, released: CancellationToken) -> Self {
        Self { inner, process: Process::current(), released: Mutex::new(Some(released)) }
    }
}

impl<R: Runtime> Runtime for EndpointRuntime<R> {
    fn spawn(&self, future: BoxFuture<'static, ()>) {
        let mut driver = tokio::spawn(self.process.own(future));
        let Some(released) = self.released.lock().take() else { return };
        self.inner.spawn(Box::pin(async move {
            tokio::select! {
                _ = &mut driver => {}
                () = released.cancelled().then(|()| sleep(MAX_DRAIN_TIME)) => driver.abort(),
            }
        }));
    }

    fn new_timer(&self, at: Instant) -> Pin<Box<dyn AsyncTimer>> {
        self.inner.new_timer(at)
    }

    fn wrap_udp_socket(&self, socket: UdpSocket) -> io::Result<Arc<dyn AsyncUdpSocket>> {
        self.inner.wrap_udp_socket(socket)
    }

    fn now(&self) -> Instant {
        self.inner.now()
    }
}
