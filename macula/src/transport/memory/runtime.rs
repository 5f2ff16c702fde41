//! The runtime of connections in a network in memory: [`MemoryNetworkRuntime`].

use std::pin::Pin;
use std::sync::Arc;
use std::time::{Duration, Instant};

use quinn::{AsyncTimer, AsyncUdpSocket, Runtime, TokioRuntime};

use crate::sync::Mutex;

/// Tokio, with a clock that moves whenever it is read.
///
/// If datagrams arrive at once, a connection may pause for less than a nanosecond between two of them. By a clock that is
/// paused, this pause would never be over.
#[derive(Debug, Default)]
pub(crate) struct MemoryNetworkRuntime {
    last: Mutex<Option<Instant>>,
}

impl Runtime for MemoryNetworkRuntime {
    fn new_timer(&self, at: Instant) -> Pin<Box<dyn AsyncTimer>> {
        TokioRuntime.new_timer(at)
    }

    fn spawn(&self, future: Pin<Box<dyn Future<Output = ()> + Send>>) {
        TokioRuntime.spawn(future);
    }

    fn wrap_udp_socket(
        &self,
        socket: std::net::UdpSocket,
    ) -> std::io::Result<Arc<dyn AsyncUdpSocket>> {
        TokioRuntime.wrap_udp_socket(socket)
    }

    fn now(&self) -> Instant {
        let mut last = self.last.lock();
        let now = TokioRuntime.now();
        let now = last.map_or(now, |last| now.max(last + Duration::from_nanos(1)));
        *last = Some(now);
        now
    }
}
