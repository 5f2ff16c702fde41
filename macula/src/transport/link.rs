//! A connection to an admitted peer: a lane for short messages, streams for long ones, and
//! datagrams. A [`LinkHandler`] handles the messages.

mod lane_budget;
mod liveness;
mod streams;

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

use bytes::Bytes;
use futures_util::FutureExt;
use quinn::{Connection, RecvStream, SendStream};
use tokio::sync::Semaphore;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use self::lane_budget::LaneBudget;
use self::liveness::PendingPings;
use super::admission::AdmittedPeer;
use super::items::ItemStreams;
use super::lane::{LaneClosed, LaneSender};
use super::relay::PeerAddr;
use super::relay::node_addr::NodeIdPrefix;
use super::tunnel::is_tunnel;
use super::{CLOSE_DONE, CLOSE_VIOLATION};
use crate::identity::Member;
use crate::identity::tls::has_hidden_node;
use crate::limits;
use crate::wire::{
    FrameDecoder, Headers, LONG_HEADERS_VERSION, Message, UNKNOWN_OUTCOME_VERSION, WireError,
};

/// The label under which both ends derive the token of a link.
const TOKEN_LABEL: &[u8] = b"EXPORTER-macula-link";
/// The priority of the lane. Streams with long bodies have priority 0.
const LANE_PRIORITY: i32 = 1;
/// The number of digests, tables and batches of records that a peer may request at once: twice as
/// many as are needed to pull a directory of the greatest size.
const MAX_TRANSFERS: usize = 32;
/// The number of messages of one read that share one reading of the clock. Most take less than a
/// microsecond; handlers that run in place read it again.
const MESSAGES_PER_CLOCK_READ: u32 = 16;
/// After so many messages, replies are written before more is read.
const MESSAGES_PER_YIELD: u32 = 256;

/// An admitted connection to a peer.
#[derive(Debug)]
pub(crate) struct PeerLink {
    pub(crate) peer: Member,
    /// This node dialled; otherwise the peer did.
    pub(crate) dialled: bool,
    /// A token that is equal at both ends and different for each connection. It decides which of
    /// two connections is kept.
    pub(crate) token: [u8; 8],
    /// The time at which the link was created.
    pub(crate) since: Instant,
    pub(crate) lane: LaneSender,
    lane_budget: LaneBudget,
    pub(crate) pings: PendingPings,
    pub(crate) items: ItemStreams,
    /// The transfers that the peer has requested and that are in progress.
    pub(crate) transfers: Arc<Semaphore>,
    /// Cancelled when the connection has ended and nothing more is read from it.
    pub(crate) closed: CancellationToken,
    /// The state of `closed`, which can be read without a lock.
    is_closed: AtomicBool,
    connection: Connection,
    /// The connection uses UDP, and not a network in memory.
    is_udp: bool,
    /// The packets go through a relay.
    pub(crate) is_relayed: bool,
    /// One of the two nodes is a relay, which the other one reaches over TCP.
    pub(crate) is_tunnelled: bool,
    /// One of the two nodes is hidden.
    pub(crate) has_hidden_node: bool,
    /// The version of the protocol that both nodes speak.
    version: u16,
    /// Something was received from the peer since the last check.
    heard: AtomicBool,
    /// The time at which that was last noticed, in milliseconds since the link was created.
    heard_at: AtomicU64,
    /// Long messages of the peer that are on their way.
    arriving: AtomicUsize,
    /// The last round trip that was looked up, in microseconds: asking the connection takes its
    /// lock.
    trip_us: AtomicU64,
}

/// The two halves of the stream that carries the lane of a link.
pub(crate) type LaneStream = (SendStream, RecvStream);

/// Receives the messages of a link. Its methods must not block: each delays the rest of the lane.
pub(crate) trait LinkHandler: Send + Sync + 'static {
    /// Handles a message. `now` is the current time, for this message and those that arrived with
    /// it.
    fn message(&self, message: Message, now: &mut Instant) -> Result<(), ProtocolViolation>;
    /// Handles a datagram.
    fn datagram(&self, datagram: Bytes);
    /// The longest frame that is accepted on a stream of its own, in bytes.
    fn max_frame(&self) -> usize;
    /// Handles the head of a long message. Returns true if the message is rejected: the rest of it
    /// is not read then.
    fn rejects(&self, head: &mut FrameDecoder) -> Result<bool, ProtocolViolation>;
    /// Whether other tasks are likely to push messages at this moment, so that it pays to let them
    /// run before the lane is written.
    fn is_busy(&self) -> bool;
    /// Whether the peer has announced that it sends nothing more. Data that has arrived on streams
    /// when the connection ends is then read to its end.
    fn is_complete(&self) -> bool;
}

/// A peer broke the protocol; its connection is closed.
#[derive(Clone, Copy, Debug, thiserror::Error)]
pub(crate) enum ProtocolViolation {
    #[error("{0}")]
    Wire(#[from] WireError),
    /// A [`LinkHandler`] found a message that is not allowed in this state.
    #[error("{0}")]
    Unexpected(&'static str),
    #[error("it does not read what it is sent")]
    NotReading,
}

impl PeerLink {
    /// Takes over an admitted connection, over UDP or over a network in memory. Nothing is read or
    /// written until [`run`](Self::run) is called with the stream.
    pub(crate) fn new(
        connection: Connection,
        admitted: AdmittedPeer,
        dialled: bool,
        is_udp: bool,
    ) -> (Arc<Self>, LaneStream) {
        let mut token = [0; 8];
        // The connection is established, so there is keying material; if not, the token settles
        // nothing.
        let _ = connection.export_keying_material(&mut token, TOKEN_LABEL, b"");
        // Short messages go before whatever is waiting of long ones. The stream is not closed.
        let _ = admitted.lane.0.set_priority(LANE_PRIORITY);
        let link = Arc::new(Self {
            peer: admitted.introduction.member,
            dialled,
            token,
            since: Instant::now(),
            lane: LaneSender::with_initial_bytes(admitted.first),
            lane_budget: LaneBudget::default(),
            pings: PendingPings::default(),
            items: ItemStreams::default(),
            transfers: Arc::new(Semaphore::new(MAX_TRANSFERS)),
            closed: CancellationToken::new(),
            is_closed: AtomicBool::new(false),
            heard: AtomicBool::new(true),
            heard_at: AtomicU64::new(0),
            arriving: AtomicUsize::new(0),
            trip_us: AtomicU64::new(micros(connection.rtt())),
            is_relayed: NodeIdPrefix::at(&connection.remote_address()).is_some(),
            is_tunnelled: is_tunnel(&connection.remote_address()),
            has_hidden_node: has_hidden_node(&connection),
            version: admitted.version,
            connection,
            is_udp,
        });
        (link, admitted.lane)
    }

    /// Reads and writes until the connection ends. Returns what the peer did wrong, if that ended
    /// it.
    pub(crate) async fn run<R: LinkHandler>(
        self: &Arc<Self>,
        lane: LaneStream,
        receiver: &Arc<R>,
    ) -> Option<ProtocolViolation> {
        let (send, recv) = lane;
        self.items.set_limit(receiver.max_frame());
        let streams = TaskTracker::new();
        let violation = tokio::select! {
            // The end of the connection is noticed on the lane, and only after what has arrived:
            // the last messages of a peer that leaves may come together with it.
            biased;
            violation = self.read_streams(&streams, receiver) => Some(violation),
            () = self.read_datagrams(&**receiver) => None,
            () = self.accept_items(&streams) => None,
            read = self.read_lane(recv, &**receiver) => read.err(),
            _ = self.lane.drive(send, || receiver.is_busy()) => None,
        };
        if violation.is_some() {
            self.connection.close(CLOSE_VIOLATION, b"");
        }
        self.lane.close();
        self.connection.close(CLOSE_DONE, b"");
        if receiver.is_complete() {
            // The long messages of the peer arrived before its announcement that there are no more.
            let _ = self.read_streams(&streams, receiver).now_or_never();
        }
        self.items.close();
        // Nothing more arrives, so the streams end at once, with the data that is there.
        streams.close();
        streams.wait().await;
        self.is_closed.store(true, Ordering::SeqCst);
        self.closed.cancel();
        violation
    }

    /// The time to the peer and back, as measured.
    pub(crate) fn round_trip(&self) -> Duration {
        let trip = self.connection.rtt();
        self.trip_us.store(micros(trip), Ordering::Relaxed);
        trip
    }

    /// The round trip as it was when it was last measured. Takes no lock.
    pub(crate) fn last_round_trip(&self) -> Duration {
        Duration::from_micros(self.trip_us.load(Ordering::Relaxed))
    }

    /// The number of packets that have come, mere acknowledgements included.
    pub(crate) fn packets_received(&self) -> u64 {
        self.connection.stats().udp_rx.datagrams
    }

    /// Where the packets of the peer come from. If they come through a relay, it is the address of the node.
    pub(crate) fn remote_addr(&self) -> SocketAddr {
        self.connection.remote_address()
    }

    /// The address of the peer, and the one of this node that the peer knows.
    pub(crate) fn peer_addr(&self) -> PeerAddr {
        PeerAddr { remote: self.remote_addr(), local: self.connection.local_ip() }
    }

    /// Whether the peer takes [long](Headers::is_long) headers. Others close the connection at them.
    pub(crate) fn takes_long_headers(&self) -> bool {
        self.version >= LONG_HEADERS_VERSION || cfg!(mutant = "long_headers_for_old_nodes")
    }

    /// Whether the peer knows the status of an unknown outcome. Others close the connection at it.
    pub(crate) fn takes_unknown_outcome(&self) -> bool {
        self.version >= UNKNOWN_OUTCOME_VERSION
    }

    /// Whether these headers may be sent to the peer.
    pub(crate) fn takes(&self, headers: &Headers) -> bool {
        self.takes_long_headers() || !headers.is_long()
    }

    /// Whether a probe of the peer's port can show that its process has ended: the packets come over UDP, and no relay
    /// or NAT is in between.
    pub(crate) fn accepts_port_probes(&self) -> bool {
        self.is_udp
            && !self.is_relayed
            && !self.is_tunnelled
            && NodeIdPrefix::at(&self.peer.addr).is_none()
    }

    /// Pushes an answer. It is dropped without an error if this node has closed the lane itself.
    pub(crate) fn answer(&self, message: &Message) -> Result<(), ProtocolViolation> {
        match self.lane.push(message) {
            Err(LaneClosed) if self.lane.overflowed() => Err(ProtocolViolation::NotReading),
            _ => Ok(()),
        }
    }

    /// Sends a message: on the lane if it is short, else on a stream of its own. Of long ones only
    /// so many are under way at once; what comes on top is not sent, and is asked for again.
    pub(crate) fn send(self: &Arc<Self>, message: Message) -> Result<(), LaneClosed> {
        if message.body_len() <= limits::LANE_THRESHOLD || matches!(message, Message::Record(_)) {
            return self.lane.push(&message);
        }
        if self.is_closed() {
            return Err(LaneClosed);
        }
        let Ok(transfer) = self.transfers.clone().try_acquire_owned() else { return Ok(()) };
        let link = self.clone();
        tokio::spawn(
            async move {
                if let Err(error) = link.send_on_stream(message).await {
                    tracing::debug!(
                        target: "macula::transport::link",
                        peer = ?link.peer.id,
                        %error,
                        "a large message was not sent"
                    );
                }
                drop(transfer);
            }
            .boxed(),
        );
        Ok(())
    }

    /// Sends a datagram; lost if the connection cannot take it.
    pub(crate) fn send_datagram(&self, datagram: Bytes) {
        if let Err(error) = self.connection.send_datagram(datagram) {
            tracing::trace!(
                target: "macula::transport::link",
                peer = ?self.peer.id,
                %error,
                "a datagram was not sent"
            );
        }
    }

    /// Whether the connection has ended, and nothing more is read from it.
    pub(crate) fn is_closed(&self) -> bool {
        self.is_closed.load(Ordering::SeqCst)
    }

    /// Ends the connection.
    pub(crate) fn close(&self) {
        self.connection.close(CLOSE_DONE, b"");
    }

    /// Ends the connection with a peer that broke the protocol.
    pub(crate) fn close_violated(&self) {
        self.connection.close(CLOSE_VIOLATION, b"");
    }

    async fn read_lane<R: LinkHandler>(
        &self,
        mut stream: RecvStream,
        receiver: &R,
    ) -> Result<(), ProtocolViolation> {
        let mut frames = FrameDecoder::new(limits::LANE_FRAME);
        let mut since_yield = 0;
        while let Ok(Some(chunk)) = stream.read_chunk(64 << 10, true).await {
            self.heard.store(true, Ordering::Relaxed);
            // The lane is written by the same task.
            self.lane.writes_next();
            frames.push(chunk.bytes);
            let (mut now, mut since_clock_read) = (Instant::now(), 0);
            while let Some(frame) = frames.next_frame()? {
                if since_clock_read == MESSAGES_PER_CLOCK_READ {
                    (now, since_clock_read) = (Instant::now(), 0);
                }
                since_clock_read += 1;
                since_yield += 1;
                self.dispatch(frame, receiver, &mut now)?;
            }
            if since_yield >= MESSAGES_PER_YIELD {
                // Replies are written first, however much there is to read.
                since_yield = 0;
                tokio::task::yield_now().await;
            }
        }
        Ok(())
    }

    /// Answers pings, and passes every other message to the receiver.
    fn dispatch<R: LinkHandler>(
        &self,
        frame: Bytes,
        receiver: &R,
        now: &mut Instant,
    ) -> Result<(), ProtocolViolation> {
        let message = Message::decode(frame)?;
        if !self.takes_long_headers() && message.headers().is_some_and(Headers::is_long) {
            return Err(WireError::BadField.into());
        }
        match message {
            Message::Ping(number) => self.answer(&Message::Pong(number)),
            Message::Credit { id, bytes } => {
                self.items.add_credit(id, bytes);
                Ok(())
            }
            Message::StreamReply { call, state, headers, items } => {
                // The bytes are copied, so that a slow reader does not keep the receive buffer.
                self.items.begin(call, state, headers, Bytes::copy_from_slice(&items));
                Ok(())
            }
            // An answer to a ping that asked for any sign of life.
            Message::Pong(0) => Ok(()),
            Message::Pong(number) => {
                self.pings.answer(number);
                Ok(())
            }
            _ => receiver.message(message, now),
        }
    }

    async fn read_datagrams<R: LinkHandler>(&self, receiver: &R) {
        while let Ok(datagram) = self.connection.read_datagram().await {
            self.heard.store(true, Ordering::Relaxed);
            receiver.datagram(datagram);
        }
        std::future::pending().await
    }
}

fn micros(time: Duration) -> u64 {
    u64::try_from(time.as_micros()).unwrap_or(u64::MAX)
}
