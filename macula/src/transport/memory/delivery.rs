//! Timed datagram delivery: a socket's receive queue, and the clock for its connections.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use quinn::udp::EcnCodepoint;
use quinn::{AsyncTimer, AsyncUdpSocket, Runtime, TokioRuntime};
use tokio::time::{Instant, Sleep};

use nebula_util::sync::{Mutex, MutexGuard};

/// Capacity of a socket's queue, in datagrams.
pub(super) const QUEUE_LIMIT: usize = 4096;

#[derive(Clone)]
pub(super) struct Datagram {
    pub(super) from: SocketAddr,
    pub(super) ecn: Option<EcnCodepoint>,
    pub(super) content: Box<[u8]>,
}

pub(super) struct SocketInbox {
    pub(super) addr: Mutex<SocketAddr>,
    queue: Mutex<DatagramQueue>,
}

#[derive(Default)]
pub(super) struct DatagramQueue {
    /// Ordered by due time, then by send order. A time of `None` means due immediately.
    datagrams: BTreeMap<(Option<Instant>, u64), Datagram>,
    next_sequence: u64,
    /// Delivery is suspended, even for overdue datagrams.
    paused: bool,
    timer: Option<Pin<Box<Sleep>>>,
    waker: Option<Waker>,
}

impl SocketInbox {
    pub(super) fn new(addr: SocketAddr) -> Self {
        Self { addr: Mutex::new(addr), queue: Mutex::default() }
    }

    pub(super) fn push(&self, delay: Duration, datagram: Datagram) {
        let mut queue = self.lock();
        if queue.datagrams.len() >= QUEUE_LIMIT {
            return;
        }
        let due = match delay {
            Duration::ZERO => None,
            // If the due time overflows, the datagram is never delivered.
            delay => match Instant::now().checked_add(delay) {
                None => return,
                due => due,
            },
        };
        let sequence = queue.next_sequence;
        queue.next_sequence += 1;
        queue.datagrams.insert((due, sequence), datagram);
        Self::wake(queue);
    }

    /// Holds all datagrams back while `paused` is true.
    pub(super) fn set_paused(&self, paused: bool) {
        let mut queue = self.lock();
        queue.paused = paused;
        Self::wake(queue);
    }

    pub(super) fn is_paused(&self) -> bool {
        self.lock().paused
    }

    fn wake(mut queue: MutexGuard<'_, DatagramQueue>) {
        let waker = queue.waker.take();
        drop(queue);
        if let Some(waker) = waker {
            waker.wake();
        }
    }

    pub(super) fn lock(&self) -> MutexGuard<'_, DatagramQueue> {
        self.queue.lock()
    }
}

impl DatagramQueue {
    pub(super) fn pop_due(&mut self) -> Option<Datagram> {
        if self.paused {
            return None;
        }
        let first = self.datagrams.first_entry()?;
        let due = first.key().0.is_none_or(|due| due <= Instant::now());
        due.then(|| first.remove())
    }

    /// Polls for the next due datagram. If there is none, the task is woken when one may be due.
    pub(super) fn poll_due(&mut self, cx: &mut Context<'_>) -> Poll<Datagram> {
        loop {
            if let Some(datagram) = self.pop_due() {
                return Poll::Ready(datagram);
            }
            self.waker = Some(cx.waker().clone());
            let first = self.datagrams.keys().next().filter(|_| !self.paused);
            let Some((Some(due), _)) = first.copied() else {
                self.timer = None;
                return Poll::Pending;
            };
            let timer = self.timer.get_or_insert_with(|| Box::pin(tokio::time::sleep_until(due)));
            if timer.deadline() != due {
                timer.as_mut().reset(due);
            }
            if Future::poll(timer.as_mut(), cx).is_pending() {
                return Poll::Pending;
            }
            self.timer = None;
        }
    }
}

/// The Tokio runtime, with a clock that advances on every read.
///
/// With zero latency, a connection may wait less than a nanosecond between two datagrams. On a
/// paused clock, that wait would never finish.
#[derive(Debug, Default)]
pub(crate) struct MemoryNetworkRuntime {
    last: Mutex<Option<std::time::Instant>>,
}

impl Runtime for MemoryNetworkRuntime {
    fn new_timer(&self, at: std::time::Instant) -> Pin<Box<dyn AsyncTimer>> {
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

    fn now(&self) -> std::time::Instant {
        let mut last = self.last.lock();
        let now = TokioRuntime.now();
        let now = last.map_or(now, |last| now.max(last + Duration::from_nanos(1)));
        *last = Some(now);
        now
    }
}
