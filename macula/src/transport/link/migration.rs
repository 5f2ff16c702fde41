//! Reads and writes the lane, on QUIC or on a [socket](crate::transport::socket).
//!
//! Each direction migrates on its own, marked on the QUIC stream: after `Switch`, the lane
//! continues on the socket, and after `Resume` on the QUIC stream again.

use std::future::poll_fn;
use std::pin::pin;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use quinn::{RecvStream, SendStream, WriteError};
use tokio::time::{Instant, sleep_until};

use super::fragments::PartialFrames;
use super::{LinkHandler, PeerLink, ProtocolViolation};
use crate::limits;
use crate::transport::lane::{LaneStop, LaneWriter};
use crate::transport::socket::{Socket, SocketReader};
use crate::util::wake_filter::WakeFilter;
use crate::wire::{FrameDecoder, LinkMessage, Message};

/// The number of messages from one read that share a timestamp. Most take less than a microsecond;
/// handlers that run inline refresh the timestamp.
const MESSAGES_PER_CLOCK_READ: u32 = 16;
/// After this many messages from QUIC, replies are written before reading continues.
const MESSAGES_PER_YIELD: u32 = 256;
/// After this many messages from a socket, replies are written before reading continues. The peer
/// then works on them while this node handles the next messages.
const MESSAGES_PER_HANDOFF: u32 = 32;
/// The number of turns after which the task yields to the runtime.
const HANDOFFS_PER_YIELD: u32 = 8;
/// Maximum number of reads from the socket after the QUIC stream has ended.
const MAX_FINAL_READS: usize = 64;

/// Alternates a lane's reader and writer within one poll of their task, because yielding to the
/// runtime would wake another worker thread.
#[derive(Debug, Default)]
pub(crate) struct ReadWriteHandoff(AtomicBool);

impl ReadWriteHandoff {
    /// Lets the other half run.
    pub(crate) async fn switch(&self) {
        let mut has_yielded = false;
        poll_fn(|_| {
            if std::mem::replace(&mut has_yielded, true) {
                return Poll::Ready(());
            }
            self.0.store(true, Relaxed);
            Poll::Pending
        })
        .await;
    }
}

/// The state of the peer's lane.
#[derive(Default)]
struct IncomingLane {
    /// The number of the socket to which the peer has switched.
    switched_socket_id: Option<u64>,
    socket: Option<Box<SocketReader>>,
    /// The number of retransmitted bytes that were already handled.
    duplicate_bytes: u64,
    partial: PartialFrames,
}

/// The timestamp of the messages of one read.
struct ReadClock {
    now: Instant,
    messages: u32,
}

impl ReadClock {
    fn new() -> Self {
        Self { now: Instant::now(), messages: 0 }
    }

    fn next(&mut self) -> &mut Instant {
        self.messages += 1;
        if self.messages.is_multiple_of(MESSAGES_PER_CLOCK_READ) {
            self.now = Instant::now();
        }
        &mut self.now
    }
}

impl PeerLink {
    /// Finishes the negotiation of a socket. If it succeeded, the lane migrates to the socket.
    pub(crate) fn attach(&self, socket: Option<Socket>) {
        let socket = socket.filter(|_| self.connection.close_reason().is_none());
        self.socket.end_negotiation(socket);
        self.lane.interrupt();
    }

    /// Reads and writes the lane until either direction ends.
    pub(super) async fn run_lane<R: LinkHandler>(
        &self,
        lane: super::LaneStream,
        handler: &R,
    ) -> Result<(), ProtocolViolation> {
        let (send, recv) = lane;
        let handoff = ReadWriteHandoff::default();
        let mut read = pin!(self.read_lane(recv, handler, &handoff));
        let mut write = pin!(self.write_lane(send, handler, &handoff));
        poll_fn(|cx| {
            for _ in 0..HANDOFFS_PER_YIELD {
                // The reader does not wake the writer, so the writer must be polled after it.
                if let Poll::Ready(read) = read.as_mut().poll(cx) {
                    return Poll::Ready(read);
                }
                if write.as_mut().poll(cx).is_ready() {
                    return Poll::Ready(Ok(()));
                }
                if !handoff.0.swap(false, Relaxed) {
                    return Poll::Pending;
                }
            }
            cx.waker().wake_by_ref();
            Poll::Pending
        })
        .await
    }

    async fn write_lane<R: LinkHandler>(
        &self,
        stream: SendStream,
        handler: &R,
        handoff: &ReadWriteHandoff,
    ) -> Result<(), WriteError> {
        let timer = pin!(sleep_until(self.since));
        let mut stream = LaneWriter::new(stream, &self.connection, &self.send_buffer, timer);
        let expects_more = || handler.is_busy();
        while self.lane.drive(&mut stream, expects_more).await? == LaneStop::Interrupted {
            let Some(mut writer) = self.socket.take_writer() else { continue };
            let socket = writer.socket_id();
            // Boxed, so that a connection without a socket has no memory for it.
            let on_socket = Box::pin(async {
                let switch = LinkMessage::Switch { socket }.frame(0);
                self.lane.write_chunks(&mut stream, &mut [switch].into()).await?;
                let close_reason =
                    writer.run(&self.lane, &self.connection, handoff, expects_more).await;
                self.socket.on_writer_left(socket, close_reason);
                self.lane.write_chunks(&mut stream, &mut writer.into_retransmission()).await
            });
            on_socket.await?;
        }
        Ok(())
    }

    async fn read_lane<R: LinkHandler>(
        &self,
        mut stream: RecvStream,
        handler: &R,
        handoff: &ReadWriteHandoff,
    ) -> Result<(), ProtocolViolation> {
        let mut frames = FrameDecoder::new(limits::MAX_LANE_FRAME_BYTES);
        let mut lane = IncomingLane::default();
        let mut since_yield = 0;
        let mut quic_filter = WakeFilter::default();
        loop {
            let read = poll_fn(|cx| {
                match quic_filter.poll(cx, |cx| pin!(stream.read_chunk(64 << 10, true)).poll(cx)) {
                    Poll::Ready(chunk) => Poll::Ready(Some(chunk)),
                    Poll::Pending => self.poll_socket(&mut lane, cx).map(|()| None),
                }
            });
            let chunk = match read.await {
                Some(Ok(Some(chunk))) => chunk,
                Some(_) => break,
                None => {
                    while self.handle_socket_frames(&mut lane, handler)? {
                        handoff.switch().await;
                    }
                    handoff.switch().await;
                    continue;
                }
            };
            self.begin_read();
            frames.push(chunk.bytes);
            let mut clock = ReadClock::new();
            while let Some(frame) = frames.next_frame()? {
                self.handle_quic_frame(frame, &mut lane, handler, clock.next())?;
            }
            since_yield += clock.messages;
            if since_yield >= MESSAGES_PER_YIELD {
                // Yield, so that continuous reads cannot starve the writing of replies.
                since_yield = 0;
                tokio::task::yield_now().await;
            }
        }
        // The peer's last messages may have arrived together with the close.
        for _ in 0..MAX_FINAL_READS {
            if poll_fn(|cx| Poll::Ready(self.poll_socket(&mut lane, cx))).await.is_pending() {
                break;
            }
            while self.handle_socket_frames(&mut lane, handler)? {}
        }
        Ok(())
    }

    fn begin_read(&self) {
        self.mark_received();
        // This task also writes the lane, so pushes need not wake the writer.
        self.lane.clear_writer_waker();
    }

    /// Resolves when bytes have arrived on the socket to which the peer has switched.
    fn poll_socket(&self, lane: &mut IncomingLane, cx: &mut Context<'_>) -> Poll<()> {
        let Some(socket_id) = lane.switched_socket_id else { return Poll::Pending };
        let socket = match &mut lane.socket {
            Some(socket) => socket,
            empty_slot => empty_slot.insert(ready!(self.socket.poll_reader(socket_id, cx))),
        };
        lane.partial.poll_read(socket, cx)
    }

    /// Handles the messages of one turn. Returns whether more may be buffered.
    fn handle_socket_frames<R: LinkHandler>(
        &self,
        lane: &mut IncomingLane,
        handler: &R,
    ) -> Result<bool, ProtocolViolation> {
        let Some(socket) = &mut lane.socket else { return Ok(false) };
        self.begin_read();
        self.finish_direct_read(socket, &mut lane.partial, handler)?;
        let mut clock = ReadClock::new();
        while let Some(frame) = socket.next_frame()? {
            let length = frame.len();
            match Message::decode(frame)? {
                Message::Link(LinkMessage::Ack { offset }) => socket.on_ack(offset),
                message => {
                    socket.count(length);
                    self.dispatch_lane(message, &mut lane.partial, handler, clock.next())?;
                }
            }
            if clock.messages == MESSAGES_PER_HANDOFF {
                return Ok(true);
            }
        }
        lane.partial.begin_direct_read(socket);
        Ok(false)
    }

    fn handle_quic_frame<R: LinkHandler>(
        &self,
        frame: Bytes,
        lane: &mut IncomingLane,
        handler: &R,
        now: &mut Instant,
    ) -> Result<(), ProtocolViolation> {
        let bad_offset = ProtocolViolation::Unexpected("lane resumes at an invalid offset");
        if lane.duplicate_bytes > 0 {
            let rest = lane.duplicate_bytes.checked_sub(4 + frame.len() as u64);
            lane.duplicate_bytes = rest.ok_or(bad_offset)?;
            return Ok(());
        }
        match (Message::decode(frame)?, lane.switched_socket_id) {
            (Message::Link(LinkMessage::Switch { socket }), None) => {
                lane.switched_socket_id = Some(socket)
            }
            (Message::Link(LinkMessage::Resume { offset }), Some(socket)) => {
                let received = lane.socket.take().map_or(0, |socket| socket.received());
                lane.duplicate_bytes = received.checked_sub(offset).ok_or(bad_offset)?;
                lane.switched_socket_id = None;
                lane.partial.cancel_direct_read();
                self.socket.on_resume(socket);
            }
            (_, Some(_)) => {
                return Err(ProtocolViolation::Unexpected("message on QUIC after a switch"));
            }
            (message, None) => self.dispatch_lane(message, &mut lane.partial, handler, now)?,
        }
        Ok(())
    }
}
