//! TCP and Unix links: a kernel socket that carries the lane of a busy QUIC connection.
//!
//! User-space QUIC costs several times the CPU of a kernel socket. So while two nearby nodes
//! exchange many calls, their lane migrates to TLS over TCP, or to a Unix socket on one machine.
//! The QUIC connection stays open, keeps the datagrams, and alone decides whether the peer is lost.
//!
//! Guarantee: the lane remains one ordered stream in which each message arrives exactly once. The
//! sender retains what it wrote to the socket until the peer acknowledges it. When the socket
//! fails, stalls or is no longer needed, the sender retransmits the retained bytes over QUIC, and
//! the receiver skips those that it has already handled. The layers above never see a migration.

// Control flow: `policy.rs` decides when a connection gets a TCP or Unix link, `mesh/peers/links.rs`
// negotiates it, and `handshake.rs` authenticates it. `writer.rs` retains unacknowledged bytes for
// QUIC. `buffers.rs` pools the read buffers. `lane/bulk.rs` cuts large messages into fragments, and
// `link/fragments.rs` reads them directly into the body.

mod buffers;
pub(crate) mod handshake;
pub(crate) mod policy;
mod reader;
#[cfg(target_os = "linux")]
pub(super) mod unix;
mod writer;

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::task::{Context, Poll, Waker};

use nebula_util::discard::Discard as _;
use nebula_util::sync::Mutex;
use tokio::sync::oneshot;

use self::policy::{SocketAction, SocketPolicy, SocketState};
pub(super) use self::reader::SocketReader;
pub(super) use self::writer::{SocketCloseReason, SocketWriter};
use super::tunnel::ByteStream;

/// What carries the calls between two nodes.
#[derive(Clone, Copy, Debug, Eq, Hash, Ord, PartialEq, PartialOrd)]
#[non_exhaustive]
pub enum Transport {
    /// The QUIC connection.
    Quic,
    /// A [TCP link](crate::Settings::tcp_links), encrypted with TLS 1.3.
    Tcp,
    /// A [Unix link](crate::Settings::unix_links), which is not encrypted.
    Unix,
}

impl Transport {
    /// Returns `quic`, `tcp` or `unix`.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Quic => "quic",
            Self::Tcp => "tcp",
            Self::Unix => "unix",
        }
    }
}

impl fmt::Display for Transport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

/// A socket whose peer has proved that it is the other end of the QUIC connection.
pub(crate) struct Socket {
    pub(crate) socket_id: u64,
    pub(crate) transport: Transport,
    stream: Box<dyn ByteStream>,
}

/// What the reader and the writer of one socket share. Both run in the link's task.
#[derive(Debug)]
pub(super) struct SocketProgress {
    socket_id: u64,
    transport: Transport,
    /// The bytes of the peer's lane that this node has handled.
    received: AtomicU64,
    /// The bytes of this node's lane that the peer has handled.
    acked: AtomicU64,
    /// Why the writer must return to QUIC.
    close_reason: std::sync::OnceLock<SocketCloseReason>,
}

impl SocketProgress {
    /// Makes the writer return to QUIC when it is next polled. The first reason counts.
    fn request_close(&self, reason: SocketCloseReason) {
        self.close_reason.set(reason).discard("the first reason counts");
    }
}

/// The socket of a link, if it has one, and the load that decides whether it should.
#[derive(Debug, Default)]
pub(crate) struct SocketSlot {
    /// The load since the last tick, in the unit of [`policy`].
    load: AtomicU64,
    /// Whether `current` is set, without the lock.
    is_open: AtomicBool,
    state: Mutex<SlotState>,
}

#[derive(Debug, Default)]
struct SlotState {
    policy: SocketPolicy,
    is_negotiating: bool,
    /// The number of the last offer, and where to report that the peer has declined it.
    offer: (u64, Option<oneshot::Sender<()>>),
    current: Option<Arc<SocketProgress>>,
    /// The halves of a new socket, until the link's task takes them.
    reader: Option<Box<SocketReader>>,
    writer: Option<Box<SocketWriter>>,
    waiting_reader: Option<Waker>,
    /// Why the last socket closed, until that is reported.
    close_reason: Option<SocketCloseReason>,
}

impl SocketSlot {
    pub(crate) fn is_open(&self) -> bool {
        self.is_open.load(Relaxed)
    }

    pub(crate) fn transport(&self) -> Transport {
        self.state.lock().current.as_ref().map_or(Transport::Quic, |socket| socket.transport)
    }

    /// Counts a message of a call, or a batch of items, with this many bytes.
    #[inline]
    pub(crate) fn record_load(&self, bytes: usize) {
        self.load.fetch_add(policy::MESSAGE_LOAD + bytes as u64, Relaxed);
    }

    /// Advances the policy by one tick, and closes an idle socket. Returns whether to offer one.
    pub(crate) fn tick(&self) -> bool {
        let mut state = self.state.lock();
        let socket = match (&state.current, state.is_negotiating) {
            (Some(_), _) => SocketState::Open,
            (None, true) => SocketState::Negotiating,
            (None, false) => SocketState::Closed,
        };
        let action = state.policy.tick(self.load.swap(0, Relaxed), socket);
        if let (Some(SocketAction::Close), Some(current)) = (action, &state.current) {
            current.request_close(SocketCloseReason::Idle);
        }
        action == Some(SocketAction::Offer)
    }

    /// Whether [`tick`](Self::tick) has work to do even without further load.
    pub(crate) fn needs_ticks(&self) -> bool {
        self.is_open() || self.state.lock().policy.needs_ticks()
    }

    /// Takes the reason why the last socket closed.
    pub(crate) fn take_close_reason(&self) -> Option<SocketCloseReason> {
        self.state.lock().close_reason.take()
    }

    /// Starts a negotiation. Returns `false` if one is in progress.
    pub(crate) fn begin_negotiation(&self) -> bool {
        !std::mem::replace(&mut self.state.lock().is_negotiating, true)
    }

    /// Returns the number for the next offer, and a future that resolves if the peer declines.
    pub(crate) fn next_offer(&self) -> (u64, oneshot::Receiver<()>) {
        let (sender, declined) = oneshot::channel();
        let mut state = self.state.lock();
        state.offer = (state.offer.0 + 1, Some(sender));
        (state.offer.0, declined)
    }

    pub(super) fn on_decline(&self, socket: u64) {
        let mut state = self.state.lock();
        if state.offer.0 == socket {
            // The offer may have timed out.
            let _ = state.offer.1.take().map(|declined| declined.send(()));
        }
    }

    /// Finishes a negotiation, and hands its socket to the link's task.
    pub(super) fn end_negotiation(&self, socket: Option<Socket>) {
        let mut state = self.state.lock();
        state.is_negotiating = false;
        state.offer.1 = None;
        let Some(Socket { socket_id, transport, stream }) = socket else { return };
        let (received, acked, close_reason) = Default::default();
        let progress =
            Arc::new(SocketProgress { socket_id, transport, received, acked, close_reason });
        let (reader, writer) = tokio::io::split(stream);
        state.reader = Some(Box::new(SocketReader::new(reader, Arc::clone(&progress))));
        state.writer = Some(Box::new(SocketWriter::new(writer, Arc::clone(&progress))));
        if let Some(previous) = state.current.replace(progress) {
            previous.request_close(SocketCloseReason::PeerLeft);
        }
        self.is_open.store(true, Relaxed);
        state.waiting_reader.take().inspect(|reader| reader.wake_by_ref());
    }

    pub(super) fn take_writer(&self) -> Option<Box<SocketWriter>> {
        self.state.lock().writer.take()
    }

    /// Resolves when the handshake of this socket has finished here too, which may be never.
    pub(super) fn poll_reader(&self, socket_id: u64, cx: &Context<'_>) -> Poll<Box<SocketReader>> {
        let mut state = self.state.lock();
        if let Some(reader) = state.reader.take_if(|reader| reader.progress.socket_id == socket_id)
        {
            return Poll::Ready(reader);
        }
        state.waiting_reader = Some(cx.waker().clone());
        Poll::Pending
    }

    /// Makes the writer leave this socket, because the peer has.
    pub(super) fn on_resume(&self, socket_id: u64) {
        if let Some(current) =
            self.state.lock().current.as_ref().filter(|socket| socket.socket_id == socket_id)
        {
            current.request_close(SocketCloseReason::PeerLeft);
        }
    }

    /// Records that the writer has left this socket.
    pub(super) fn on_writer_left(&self, socket_id: u64, reason: SocketCloseReason) {
        let mut state = self.state.lock();
        if state.current.take_if(|current| current.socket_id == socket_id).is_some() {
            state.reader = None;
            state.close_reason = Some(reason);
            self.is_open.store(false, Relaxed);
        }
    }

    /// Drops the socket, because the connection has closed.
    pub(super) fn close(&self) {
        *self.state.lock() = SlotState { is_negotiating: true, ..SlotState::default() };
        self.is_open.store(false, Relaxed);
    }
}
