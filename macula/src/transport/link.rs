//! A connection to an admitted peer.
//!
//! A [`PeerLink`] wraps the QUIC connection once both nodes have authenticated. It carries:
//!
//! - small messages, in order, on one shared stream: the *lane*;
//! - each large message on a dedicated stream;
//! - the *items* of streaming calls, on streams of their own;
//! - datagrams.
//!
//! Any task may send. One task drives [`PeerLink::run`], which writes the lane, reads everything,
//! and passes messages and datagrams to a [`LinkHandler`].
//!
//! The lane of a busy connection may migrate from QUIC to a TCP or Unix [socket](super::socket).
//! It then also carries the large messages, in fragments. In the name `Message::Link`,
//! "link" means such a socket, and not the `PeerLink`.

mod fragments;
mod lane_budget;
mod liveness;
mod migration;
mod streams;
mod trust;

use std::future::poll_fn;
use std::io;
use std::net::SocketAddr;
use std::pin::pin;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use futures_util::FutureExt;
use nebula_util::discard::Discard as _;
use nebula_util::sync::Mutex;
use nebula_util::task;
use quinn::{Connection, RecvStream, SendStream};
use tokio::sync::Semaphore;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use self::lane_budget::LaneBudget;
use self::liveness::PendingPings;
pub(crate) use self::migration::ReadWriteHandoff;
use super::authentication::{AdmittedPeer, LinkTrust};
use super::endpoint::PortProber;
use super::items::ItemStreams;
use super::lane::{LaneClosed, LaneSender};
use super::relay::PeerAddr;
use super::relay::node_addr::NodeIdPrefix;
use super::send_buffer::SendBuffer;
use super::socket::SocketSlot;
use super::socket::policy::MAX_ROUND_TRIP;
use super::tunnel::is_tunnel;
use super::{CLOSE_DONE, CLOSE_VIOLATION};
use crate::identity::Member;
use crate::identity::tls::has_hidden_node;
use crate::limits;
use crate::util::wake_filter::WakeFilter;
use crate::wire::{FrameDecoder, Message, WireError};

/// The TLS exporter label from which both ends derive the link's token.
const TOKEN_LABEL: &[u8] = b"EXPORTER-macula-link";
/// Maximum number of concurrent *transfers* to a peer: large control messages that it has
/// requested, such as digests, member tables and batches of directory records. This is twice the
/// number needed to pull a maximum-size directory.
const MAX_TRANSFERS: usize = 32;

/// An admitted connection to a peer.
#[derive(Debug)]
pub(crate) struct PeerLink {
    pub(crate) peer: Member,
    /// The generation with which this node has introduced itself. See `Member::generation`.
    pub(crate) local_generation: u64,
    /// Whether this node initiated the connection.
    pub(crate) dialled: bool,
    /// A token that is equal at both ends and unique per connection. It is the tie-breaker between
    /// duplicate connections.
    pub(crate) token: [u8; 8],
    /// The time at which the link was created.
    pub(crate) since: Instant,
    /// The queue of outgoing messages for the lane.
    pub(crate) lane: LaneSender,
    /// Decides whether a medium-sized body may use the lane.
    lane_budget: LaneBudget,
    pub(super) send_buffer: SendBuffer,
    /// The TCP or Unix socket that carries the lane, if there is one.
    pub(crate) socket: SocketSlot,
    pub(crate) pings: PendingPings,
    /// The item streams of the streaming calls in both directions.
    pub(crate) items: ItemStreams,
    /// Permits for the in-flight transfers that the peer has requested.
    pub(crate) transfers: Arc<Semaphore>,
    /// Cancelled when the connection has closed and reading has finished.
    pub(crate) closed: CancellationToken,
    /// The state of `closed`, which can be read without a lock.
    is_closed: AtomicBool,
    connection: Connection,
    prober: Option<PortProber>,
    /// The packets go through a relay.
    pub(crate) is_relayed: bool,
    /// The packets go through a TCP tunnel.
    pub(crate) is_tunnelled: bool,
    /// One of the two nodes is hidden: it can call the cluster, but is not listed as a member.
    pub(crate) has_hidden_node: bool,
    /// The peer is a leaf: a device that may only call the services that are open to leaves.
    pub(crate) is_leaf: bool,
    /// What the two ends have proved to each other.
    pub(crate) trust: Mutex<LinkTrust>,
    /// Why the peer has closed the connection, if it no longer trusts this node.
    pub(crate) distrust: OnceLock<String>,
    /// Whether anything was received from the peer since the last check.
    has_received: AtomicBool,
    /// When `has_received` last became true, in milliseconds since the link was created.
    last_received_ms: AtomicU64,
    /// The number of large incoming messages in flight.
    incoming_bodies: AtomicUsize,
    /// The cached RTT in microseconds, because querying the connection takes its lock.
    rtt_micros: AtomicU64,
}

/// The two halves of the stream that carries the lane of a link.
pub(crate) type LaneStream = (SendStream, RecvStream);

/// Handles the messages of a link. Its methods must not block, because that stalls the lane.
pub(crate) trait LinkHandler: Send + Sync + 'static {
    /// Handles a message. `now` is the current time, for this message and those that arrived with
    /// it.
    fn message(&self, message: Message, now: &mut Instant) -> Result<(), ProtocolViolation>;
    /// Handles a datagram.
    fn datagram(&self, datagram: Bytes);
    /// The time without progress after which a message on a dedicated stream is discarded.
    fn body_timeout(&self) -> Duration {
        crate::limits::BODY_TIMEOUT
    }
    /// Maximum accepted frame size on a dedicated stream, in bytes.
    fn max_frame(&self) -> usize;
    /// Inspects the head of a large message. Returns `true` to reject the message without reading
    /// the rest.
    fn rejects(&self, head: &mut FrameDecoder) -> Result<bool, ProtocolViolation>;
    /// Whether other tasks are about to push messages. If so, the lane's writer yields first, in
    /// order to batch them.
    fn is_busy(&self) -> bool;
    /// Whether the peer has announced that it will send nothing more. If so, stream data that has
    /// already arrived is drained when the connection closes.
    fn has_peer_finished_sending(&self) -> bool;
}

/// A protocol violation by a peer, which closes its connection.
#[derive(Clone, Copy, Debug, thiserror::Error)]
pub(crate) enum ProtocolViolation {
    #[error("{0}")]
    Wire(#[from] WireError),
    /// A [`LinkHandler`] found a message that is not allowed in this state.
    #[error("{0}")]
    Unexpected(&'static str),
    #[error("peer is not reading its messages")]
    NotReading,
}

impl PeerLink {
    /// Takes ownership of an admitted UDP or in-memory connection. Nothing is read or written until
    /// [`run`](Self::run) is called with the stream.
    pub(crate) fn new(
        connection: Connection,
        admitted: AdmittedPeer,
        dialled: bool,
        prober: Option<&PortProber>,
    ) -> (Arc<Self>, LaneStream) {
        let mut token = [0; 8];
        connection
            .export_keying_material(&mut token, TOKEN_LABEL, b"")
            .discard("only a tie-breaker");
        let peer_addr = connection.remote_address();
        let prober =
            prober.filter(|_| is_advertised_port(&admitted.introduction.member, peer_addr));

        let link = Arc::new(Self {
            peer: admitted.introduction.member,
            local_generation: admitted.local_generation,
            dialled,
            token,
            since: Instant::now(),
            lane: LaneSender::with_initial_bytes(admitted.initial_bytes),
            lane_budget: LaneBudget::default(),
            send_buffer: SendBuffer::default(),
            socket: SocketSlot::default(),
            pings: PendingPings::default(),
            items: ItemStreams::default(),
            transfers: Arc::new(Semaphore::new(MAX_TRANSFERS)),
            closed: CancellationToken::new(),
            is_closed: AtomicBool::new(false),
            has_received: AtomicBool::new(true),
            last_received_ms: AtomicU64::new(0),
            incoming_bodies: AtomicUsize::new(0),
            rtt_micros: AtomicU64::new(micros(connection.rtt())),
            is_relayed: NodeIdPrefix::from_addr(&connection.remote_address()).is_some(),
            is_tunnelled: is_tunnel(&connection.remote_address()),
            has_hidden_node: has_hidden_node(&connection),
            is_leaf: admitted.trust.proofs.is_leaf(),
            trust: Mutex::new(admitted.trust),
            distrust: OnceLock::new(),
            connection,
            prober: prober.cloned(),
        });
        (link, admitted.lane)
    }

    /// Drives the link until the connection closes. Returns the peer's protocol violation, if that
    /// was the cause.
    pub(crate) async fn run<R: LinkHandler>(
        self: &Arc<Self>,
        lane: LaneStream,
        handler: &Arc<R>,
    ) -> Option<ProtocolViolation> {
        let streams = TaskTracker::new();
        let violation = {
            let mut streams_and_datagrams = pin!(async {
                tokio::select! {
                    biased;
                    violation = self.read_streams(&streams, handler) => Some(violation),
                    () = self.read_datagrams(&**handler) => None,
                    () = self.accept_items(&streams, handler.body_timeout()) => None,
                }
            });

            // The lane wakes this task far more often, so the other sources are polled only when
            // they have woken it themselves.
            let mut filter = WakeFilter::default();
            tokio::select! {
                // The close is detected on the lane, and only after received data is processed,
                // because a departing peer's last messages may arrive together with the close.
                biased;
                violation = poll_fn(|cx| filter.poll(cx, |cx| streams_and_datagrams.as_mut().poll(cx))) => violation,
                read = self.run_lane(lane, &**handler) => read.err(),
            }
        };

        self.record_distrust_reason();
        // The peer receives only the code of the first close, so a violation goes first.
        if violation.is_some() {
            self.connection.close(CLOSE_VIOLATION, b"");
        }
        self.lane.discard();
        self.connection.close(CLOSE_DONE, b"");
        self.socket.close();

        if handler.has_peer_finished_sending() {
            // The peer's large messages arrived before it announced that it had finished sending,
            // so one more poll starts a reader for each stream that has not been accepted yet.
            let _ = self.read_streams(&streams, handler).now_or_never();
        }
        self.items.close();
        // Nothing more arrives, so the streams finish immediately with their buffered data.
        streams.close();
        streams.wait().await;

        self.is_closed.store(true, Ordering::SeqCst);
        self.closed.cancel();
        violation
    }

    /// The current RTT estimate.
    pub(crate) fn round_trip(&self) -> Duration {
        let rtt = self.connection.rtt();
        self.rtt_micros.store(micros(rtt), Ordering::Relaxed);
        rtt
    }

    /// The cached RTT from the last lookup. Takes no lock.
    pub(crate) fn last_round_trip(&self) -> Duration {
        Duration::from_micros(self.rtt_micros.load(Ordering::Relaxed))
    }

    /// The number of packets received, including ACK-only packets.
    pub(crate) fn packets_received(&self) -> u64 {
        self.connection.stats().udp_rx.datagrams
    }

    /// The source address of the peer's packets. For a relayed link, this is the node's address
    /// rather than the relay's.
    pub(crate) fn remote_addr(&self) -> SocketAddr {
        self.connection.remote_address()
    }

    /// The peer's address, and the local address that the peer uses.
    pub(crate) fn peer_addr(&self) -> PeerAddr {
        PeerAddr { remote: self.remote_addr(), local: self.connection.local_ip() }
    }

    /// Whether the peer is a member on a short and direct path.
    pub(crate) fn is_eligible_for_socket(&self) -> bool {
        !(self.is_relayed || self.is_tunnelled || self.has_hidden_node)
            && self.connection.stats().path.min_rtt <= MAX_ROUND_TRIP
    }

    /// Derives a secret that only the two ends of this connection know.
    pub(super) fn export_secret(&self, label: &[u8], socket_id: u64) -> io::Result<blake3::Hash> {
        let mut secret = [0; 32];
        let exported =
            self.connection.export_keying_material(&mut secret, label, &socket_id.to_le_bytes());
        exported.map_err(|_| io::Error::other("cannot export keying material"))?;
        Ok(secret.into())
    }

    /// Set if a port probe can show that the peer's process has exited.
    pub(crate) fn prober(&self) -> Option<&PortProber> {
        self.prober.as_ref()
    }

    /// Queues a response. Silently drops it if the lane was closed locally, but fails if the lane
    /// has overflowed, because the peer then sends requests without reading the responses.
    pub(crate) fn answer(&self, message: &Message) -> Result<(), ProtocolViolation> {
        match self.lane.push(message) {
            Err(LaneClosed) if self.lane.overflowed() => Err(ProtocolViolation::NotReading),
            _ => Ok(()),
        }
    }

    /// Like [`send`](Self::send), but ignores a closed link. Meant for state whose loss is
    /// harmless, because a new connection or anti-entropy sends it again.
    pub(crate) fn send_if_open(self: &Arc<Self>, message: Message) {
        self.send(message).discard("the link is closing");
    }

    /// Sends a small message or a directory record on the lane, and any other on a dedicated
    /// stream.
    ///
    /// With [`MAX_TRANSFERS`] in flight, a large message is dropped although the result is `Ok`.
    /// The peer requests it again.
    pub(crate) fn send(self: &Arc<Self>, message: Message) -> Result<(), LaneClosed> {
        if message.body_len() <= limits::LANE_THRESHOLD || matches!(message, Message::Record(_)) {
            return self.lane.push(&message);
        }
        if self.is_closed() {
            return Err(LaneClosed);
        }

        let Ok(transfer) = self.transfers.clone().try_acquire_owned() else { return Ok(()) };
        let link = self.clone();
        task::spawn(
            async move {
                if let Err(error) = link.send_on_stream(message, Vec::new()).await {
                    tracing::debug!(
                        target: "macula::transport::link",
                        peer = ?link.peer.id,
                        %error,
                        "cannot send large message"
                    );
                }
                drop(transfer);
            }
            .boxed(),
        );
        Ok(())
    }

    /// Sends a datagram, or drops it if the connection cannot accept it.
    pub(crate) fn send_datagram(&self, datagram: Bytes) {
        if let Err(error) = self.connection.send_datagram(datagram) {
            tracing::trace!(
                target: "macula::transport::link",
                peer = ?self.peer.id,
                %error,
                "cannot send datagram"
            );
        }
    }

    /// Whether the connection has closed and reading has finished.
    pub(crate) fn is_closed(&self) -> bool {
        self.is_closed.load(Ordering::SeqCst)
    }

    /// Whether the peer has closed the connection, which a process that crashes does not do.
    pub(crate) fn was_closed_by_peer(&self) -> bool {
        matches!(self.connection.close_reason(), Some(quinn::ConnectionError::ApplicationClosed(_)))
    }

    /// Closes the connection.
    pub(crate) fn close(&self) {
        self.connection.close(CLOSE_DONE, b"");
    }

    /// Closes the connection because the peer violated the protocol.
    pub(crate) fn close_for_violation(&self) {
        self.connection.close(CLOSE_VIOLATION, b"");
    }

    /// Handles pings, pongs and the messages of item streams, and passes the rest to the handler.
    #[inline]
    fn dispatch<R: LinkHandler>(
        &self,
        message: Message,
        handler: &R,
        now: &mut Instant,
    ) -> Result<(), ProtocolViolation> {
        match message {
            Message::Ping(nonce) => self.answer(&Message::Pong(nonce)),
            Message::ItemLimit(bytes) => {
                self.items.set_peer_item_limit(bytes);
                Ok(())
            }
            Message::Credit { id, bytes } => {
                self.items.add_credit(id, bytes);
                Ok(())
            }
            Message::StreamReply { call, state, headers, items } => {
                // Copy the bytes, so that a slow reader does not pin the receive buffer.
                self.items.on_stream_reply(call, state, headers, Bytes::copy_from_slice(&items));
                Ok(())
            }
            // The response to a liveness ping. Any message proves liveness, so there is nothing to
            // do.
            Message::Pong(0) => Ok(()),
            Message::Pong(nonce) => {
                self.pings.answer(nonce);
                Ok(())
            }
            Message::Unknown => Ok(()),
            Message::Link(_) => Err(ProtocolViolation::Unexpected("link message outside the lane")),
            _ => handler.message(message, now),
        }
    }

    /// Passes datagrams to the handler. Never returns, so that the lane decides when `run` ends.
    async fn read_datagrams<R: LinkHandler>(&self, handler: &R) {
        while let Ok(datagram) = self.connection.read_datagram().await {
            // An empty datagram only probes the path, or keeps the connection alive.
            if datagram.is_empty() {
                continue;
            }
            self.mark_received();
            handler.datagram(datagram);
        }
        std::future::pending().await
    }
}

/// Whether a new flow to `remote` reaches the peer itself. Behind another address than the
/// advertised one, such as a virtual IP or a NAT, it may reach another process or none.
fn is_advertised_port(peer: &Member, remote: SocketAddr) -> bool {
    let ip = remote.ip().to_canonical();
    let is_advertised_ip = ip.is_loopback() || ip == peer.addr.ip().to_canonical();
    is_advertised_ip
        && remote.port() == peer.addr.port()
        && NodeIdPrefix::from_addr(&remote).is_none()
}

fn micros(time: Duration) -> u64 {
    u64::try_from(time.as_micros()).unwrap_or(u64::MAX)
}
