//! The QUIC streams of a link other than its *lane*, the stream that all small messages share.
//!
//! A large message has a dedicated unidirectional stream, so that it does not delay small messages
//! and can be rejected after its first bytes. While the lane is on a TCP or Unix socket, large
//! messages are instead sent on the lane, in fragments.
//!
//! An *item stream* carries the items of a streaming call. It is opened as a bidirectional stream,
//! which sets it apart from a large message, but only its opener writes. Its first message names
//! the call.

use std::mem::DropGuard;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use futures_util::FutureExt;
use nebula_util::discard::Discard as _;
use quinn::{RecvStream, SendStream, VarInt, WriteError};
use tokio::sync::SetOnce;
use tokio::time::{Instant, timeout};
use tokio_util::task::TaskTracker;

use super::{LinkHandler, PeerLink, ProtocolViolation};
use crate::limits;
use crate::transport::CLOSE_DONE;
use crate::transport::items::IncomingStream;
use crate::wire::{FrameDecoder, ItemStreamId, Message};

/// The size in bytes of a large message's head: its length, kind and id.
const HEAD_BYTES: usize = 15;

/// A large message that was sent: its stream, or `None` if it was sent in fragments.
pub(crate) struct Delivery(Option<SendStream>);

impl PeerLink {
    /// Decides whether a request or reply with a body of this length is sent on the lane. If so,
    /// the caller must push that message next.
    #[inline]
    pub(crate) fn reserve_lane(&self, length: usize) -> bool {
        // The load decides whether the lane moves to a socket.
        self.socket.record_load(length);
        if length <= limits::LANE_THRESHOLD {
            return true;
        }
        if length > limits::MAX_LANE_BODY_BYTES || !self.lane.has_capacity() {
            return false;
        }
        if self.socket.is_open() {
            return true;
        }

        // On QUIC, a medium-sized body may use the lane only if it can be sent immediately.
        let stats = self.connection.stats();
        self.lane_budget.try_reserve(length, stats.udp_tx.bytes, stats.path.cwnd, stats.path.rtt)
    }

    /// Sends a message on a dedicated stream, or in fragments if the lane is on a socket. `tail`
    /// continues its body.
    ///
    /// Resolves once the message is handed to the transport. Dropping the future before then
    /// cancels the message.
    pub(crate) async fn send_on_stream(
        &self,
        message: Message,
        tail: Vec<Bytes>,
    ) -> Result<Delivery, WriteError> {
        if self.socket.is_open() {
            self.send_fragments(message, tail).await.map_err(|_| WriteError::ClosedStream)?;
            return Ok(Delivery(None));
        }

        // If the write fails or is cancelled, quinn would finish the dropped stream, and the
        // truncated message would look complete.
        let mut stream = DropGuard::new(self.connection.open_uni().await?, |mut stream| {
            stream.reset(CLOSE_DONE).discard("the stream has already ended");
        });
        self.send_buffer.write_all(&mut stream, &mut message.into_chunks(tail)).await?;

        let mut stream = DropGuard::dismiss(stream);
        stream.finish().discard("the stream is still open");
        Ok(Delivery(Some(stream)))
    }

    /// Returns whether the peer has received the whole message.
    pub(crate) async fn confirm(&self, delivery: Delivery) -> bool {
        match delivery.0 {
            Some(stream) => matches!(stream.stopped().await, Ok(None)),
            None => self.confirm_fragments().await,
        }
    }

    /// Reads each large message in its own task, until a message violates the protocol.
    pub(super) async fn read_streams<R: LinkHandler>(
        self: &Arc<Self>,
        streams: &TaskTracker,
        handler: &Arc<R>,
    ) -> ProtocolViolation {
        // A channel would also work, but costs two kilobytes per peer.
        let first_violation = Arc::new(SetOnce::new());
        // QUIC reserves memory for each stream that it allows, so the limit starts low, and is
        // raised when the peer's first stream arrives.
        let mut higher_limit = Some(VarInt::from_u32(limits::MAX_BODY_STREAMS));
        loop {
            tokio::select! {
                violation = first_violation.wait() => return *violation,
                stream = self.connection.accept_uni() => {
                    // The connection has closed, which the reader of the lane reports.
                    let Ok(stream) = stream else { return std::future::pending().await };
                    if let Some(limit) = higher_limit.take() {
                        self.connection.set_max_concurrent_uni_streams(limit);
                    }

                    let link = self.clone();
                    let handler = handler.clone();
                    let first_violation = first_violation.clone();
                    streams.spawn(async move {
                        if let Err(violation) = link.read_stream(stream, &*handler).await {
                            first_violation.set(violation).discard("the first violation counts");
                        }
                    }.boxed());
                }
            }
        }
    }

    /// Reads the single message of a stream. A truncated or stalled stream is discarded, because
    /// its sender has cancelled or disconnected.
    async fn read_stream<R: LinkHandler>(
        &self,
        mut stream: RecvStream,
        handler: &R,
    ) -> Result<(), ProtocolViolation> {
        self.incoming_bodies.fetch_add(1, Ordering::SeqCst);
        let _in_flight =
            DropGuard::new((), |()| _ = self.incoming_bodies.fetch_sub(1, Ordering::SeqCst));

        let mut frames = FrameDecoder::new(handler.max_frame());
        loop {
            let read = stream.read_chunk(usize::MAX, true);
            let Ok(Ok(Some(chunk))) = timeout(handler.body_timeout(), read).await else {
                return Ok(());
            };

            self.mark_received();
            frames.push(chunk.bytes);
            if frames.len() < HEAD_BYTES {
                continue;
            }

            if handler.rejects(&mut frames)? {
                stream.stop(CLOSE_DONE).discard("the stream has already ended");
                return Ok(());
            }
            if let Some(frame) = frames.next_frame()? {
                self.socket.record_load(frame.len());
                return self.dispatch(Message::decode(frame)?, handler, &mut Instant::now());
            }
        }
    }
}

/// Maximum size of the first message of an item stream, in bytes.
const MAX_FIRST_MESSAGE_BYTES: usize = 16;

impl PeerLink {
    /// Registers an item stream that the peer is expected to open.
    pub(crate) fn expect_items(&self, id: ItemStreamId) {
        // The closure runs only if the peer must be allowed more streams than before.
        self.items.expect(id, |streams| {
            let window = VarInt::from_u64(crate::transport::items::receive_window(streams));
            self.connection.set_receive_window(window.unwrap_or(VarInt::MAX));
            self.connection.set_max_concurrent_bi_streams(VarInt::from_u32(streams));
            // The item size limit is announced only now, because most connections never carry an
            // item stream.
            if let Some(limit) = self.items.item_limit() {
                self.lane.push_if_open(&Message::ItemLimit(limit));
            }
        });
    }

    /// Opens an item stream. Waits while the peer's stream limit is reached.
    pub(crate) async fn open_items(&self) -> Result<SendStream, quinn::ConnectionError> {
        let (stream, _) = self.connection.open_bi().await?;
        Ok(stream)
    }

    /// Accepts the peer's item streams until the connection closes. Each has `max_wait` for its first
    /// message, which identifies the call.
    pub(super) async fn accept_items(self: &Arc<Self>, streams: &TaskTracker, max_wait: Duration) {
        while let Ok((_, stream)) = self.connection.accept_bi().await {
            let link = Arc::clone(self);
            streams.spawn(
                async move {
                    let accepted = timeout(max_wait, link.accept(stream)).await;
                    if accepted != Ok(true) {
                        // The stream's call may have just finished.
                        tracing::debug!(
                            target: "macula::transport::link::streams",
                            peer = ?link.peer.id,
                            "received unexpected item stream"
                        );
                    }
                }
                .boxed(),
            );
        }
        std::future::pending().await
    }

    /// Reads the first message of a stream, and hands the stream to the call that expects it.
    /// Returns `false` if there is no such call.
    async fn accept(&self, mut stream: RecvStream) -> bool {
        let mut frames = FrameDecoder::new(MAX_FIRST_MESSAGE_BYTES);
        let first = loop {
            match frames.next_frame() {
                Ok(Some(first)) => break first,
                Ok(None) => {}
                Err(_) => return false,
            }
            let Ok(Some(chunk)) = stream.read_chunk(usize::MAX, true).await else { return false };
            self.mark_received();
            frames.push(chunk.bytes);
        };

        let Ok(Message::Items(id)) = Message::decode(first) else { return false };
        self.items.open(id, IncomingStream { stream, frames })
    }
}
