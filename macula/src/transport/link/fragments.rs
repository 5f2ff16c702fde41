//! Sends large messages as fragments on the lane, and reassembles them.
//!
//! The first fragment allocates the message's buffer. Later ones are read from the socket directly
//! into that buffer.

#![deny(clippy::unwrap_used, clippy::expect_used, clippy::indexing_slicing)]

use std::mem::DropGuard;
use std::ops::Range;
use std::sync::atomic::Ordering;
use std::task::{Context, Poll};

use bytes::{Buf, Bytes};
use rand::RngExt;
use tokio::time::Instant;

use super::{LinkHandler, PeerLink, ProtocolViolation};
use crate::limits::BODY_SLOTS;
use crate::transport::lane::LaneClosed;
use crate::transport::socket::SocketReader;
use crate::wire::{FrameDecoder, LinkMessage, Message, WireError, put_frame};

/// Limit on the capacity reserved for a frame, as a multiple of the bytes received so far.
const MAX_RESERVE_FACTOR: usize = 64;

/// The large frames of which some fragments have arrived.
#[derive(Debug, Default)]
pub(super) struct PartialFrames {
    frames: Vec<PartialFrame>,
    direct: Option<Box<DirectRead>>,
}

/// A fragment that is being read into the buffer of its frame.
#[derive(Debug)]
struct DirectRead {
    /// The frame as it was before this fragment, without its content.
    frame: PartialFrame,
    content: Vec<u8>,
    /// The position of the fragment in `content`.
    range: Range<usize>,
}

impl PartialFrames {
    /// Takes over the socket's incomplete frame if it is a fragment that fits its buffer.
    pub(super) fn begin_direct_read(&mut self, socket: &mut SocketReader) {
        let Some((slot, length)) = socket.incomplete_fragment() else { return };
        let has_capacity = |frame: &PartialFrame| {
            let spare =
                frame.content.as_ref().map_or(0, |content| content.capacity() - content.len());
            frame.slot == slot && length <= spare.min(frame.remaining_bytes)
        };
        let Some(index) = self.frames.iter().position(has_capacity) else { return };
        let mut frame = self.frames.swap_remove(index);
        let mut content = frame.content.take().unwrap_or_default();
        let range = content.len()..content.len() + length;
        socket.take_incomplete_fragment(&mut content);
        self.direct = Some(Box::new(DirectRead { frame, content, range }));
    }

    /// Resolves when bytes have arrived on the socket.
    pub(super) fn poll_read(
        &mut self,
        socket: &mut SocketReader,
        cx: &mut Context<'_>,
    ) -> Poll<()> {
        match &mut self.direct {
            Some(read) => socket.poll_read_into(&mut read.content, read.range.end, cx),
            None => socket.poll_read(cx),
        }
    }

    /// Discards a partially read fragment, which the peer retransmits whole.
    pub(super) fn cancel_direct_read(&mut self) {
        if let Some(read) = self.direct.take() {
            let DirectRead { frame, mut content, range } = *read;
            content.truncate(range.start);
            self.frames.push(PartialFrame { content: Some(content), ..frame });
        }
    }
}

#[derive(Debug)]
struct PartialFrame {
    slot: u8,
    remaining_bytes: usize,
    /// `None` if the message was rejected, so that its fragments are discarded.
    content: Option<Vec<u8>>,
}

impl PartialFrame {
    /// Starts a frame, and removes the length prefix from its first fragment.
    fn begin<R: LinkHandler>(
        slot: u8,
        first: &mut Bytes,
        handler: &R,
    ) -> Result<Self, ProtocolViolation> {
        if slot >= BODY_SLOTS {
            return Err(WireError::BadField.into());
        }
        let limit = handler.max_frame();
        let mut head = FrameDecoder::new(limit);
        head.push(first.clone());
        let length = first.try_get_u32_le().map_err(|_| WireError::Truncated)? as usize;
        let is_rejected = handler.rejects(&mut head)?;
        if length > limit && !is_rejected {
            return Err(WireError::FrameTooLong { length, limit }.into());
        }
        Ok(Self { slot, remaining_bytes: length, content: (!is_rejected).then(Vec::new) })
    }

    fn append(&mut self, bytes: &[u8]) -> Result<(), WireError> {
        let remaining_bytes =
            self.remaining_bytes.checked_sub(bytes.len()).ok_or(WireError::Trailing)?;
        if let Some(content) = &mut self.content {
            if content.capacity() - content.len() < bytes.len() {
                let max_reserve = (content.len() + bytes.len()).saturating_mul(MAX_RESERVE_FACTOR);
                content.reserve_exact(self.remaining_bytes.min(max_reserve));
            }
            content.extend_from_slice(bytes);
        }
        self.remaining_bytes = remaining_bytes;
        Ok(())
    }
}

impl PeerLink {
    /// Sends a message in fragments. Resolves when the lane's writer has taken the last one.
    /// Dropping the future before then cancels the message.
    pub(super) async fn send_fragments(
        &self,
        message: Message,
        tail: Vec<Bytes>,
    ) -> Result<(), LaneClosed> {
        let request = if let Message::Request { id, .. } = message { Some(id) } else { None };
        let chunks = message.into_chunks(tail);
        let dequeued = self.lane.with_bulk(|bulk| bulk.push_frame(chunks))?;
        // The writer may have taken the last fragment since this future was last polled.
        let cancel =
            DropGuard::new((), |()| _ = request.map(|id| self.lane.push(&Message::Cancel { id })));
        let dequeued = dequeued.await;
        DropGuard::dismiss(cancel);
        dequeued.map_err(|_| LaneClosed)
    }

    /// Returns whether the peer has received all item fragments that were queued, and all messages
    /// that the writer has taken.
    pub(crate) async fn confirm_fragments(&self) -> bool {
        let nonce = rand::rng().random_range(1..=u64::MAX);
        let ping = self.pings.register(nonce);
        let mut frame = Vec::new();
        put_frame(&mut frame, |out| Message::Ping(nonce).encode(out));
        self.lane.with_bulk(|bulk| bulk.push_items(vec![frame.into()])).is_ok()
            && tokio::select! {
                biased;
                () = ping.answered() => true,
                () = self.closed.cancelled() => false,
            }
    }

    /// Handles a message of the lane, which may be a fragment.
    #[inline]
    pub(super) fn dispatch_lane<R: LinkHandler>(
        &self,
        message: Message,
        partial: &mut PartialFrames,
        handler: &R,
        now: &mut Instant,
    ) -> Result<(), ProtocolViolation> {
        let Message::Link(message) = message else { return self.dispatch(message, handler, now) };
        match message {
            LinkMessage::BodyFragment { slot, bytes } => {
                self.socket.record_load(bytes.len());
                self.on_fragment(slot, bytes, partial, handler)
            }
            LinkMessage::ItemFragment { id, follows_stream, bytes } => {
                self.items.on_fragment(id, follows_stream, bytes)
            }
            LinkMessage::Decline { socket } => {
                self.socket.on_decline(socket);
                Ok(())
            }
            LinkMessage::Offer(_) => handler.message(Message::Link(message), now),
            LinkMessage::Switch { .. } | LinkMessage::Resume { .. } | LinkMessage::Ack { .. } => {
                Err(ProtocolViolation::Unexpected("link message out of place"))
            }
        }
    }

    fn on_fragment<R: LinkHandler>(
        &self,
        slot: u8,
        mut bytes: Bytes,
        partial: &mut PartialFrames,
        handler: &R,
    ) -> Result<(), ProtocolViolation> {
        let is_abandoned = bytes.is_empty();
        let mut frame = match partial.frames.iter().position(|frame| frame.slot == slot) {
            Some(index) => partial.frames.swap_remove(index),
            None => {
                let frame = PartialFrame::begin(slot, &mut bytes, handler)?;
                self.incoming_bodies.fetch_add(1, Ordering::SeqCst);
                frame
            }
        };
        frame.append(&bytes)?;
        if is_abandoned {
            frame.remaining_bytes = 0;
            frame.content = None;
        }
        self.keep_or_dispatch(frame, partial, handler)
    }

    /// Handles the fragment that is read directly, if it is complete.
    #[inline]
    pub(super) fn finish_direct_read<R: LinkHandler>(
        &self,
        socket: &SocketReader,
        partial: &mut PartialFrames,
        handler: &R,
    ) -> Result<(), ProtocolViolation> {
        let is_complete = |read: &mut Box<DirectRead>| read.content.len() == read.range.end;
        let Some(read) = partial.direct.take_if(is_complete) else { return Ok(()) };
        let DirectRead { frame, content, range } = *read;
        socket.count_fragment(range.len());
        self.socket.record_load(range.len());
        let remaining_bytes = frame.remaining_bytes - range.len();
        let frame = PartialFrame { remaining_bytes, content: Some(content), ..frame };
        self.keep_or_dispatch(frame, partial, handler)
    }

    fn keep_or_dispatch<R: LinkHandler>(
        &self,
        frame: PartialFrame,
        partial: &mut PartialFrames,
        handler: &R,
    ) -> Result<(), ProtocolViolation> {
        if frame.remaining_bytes > 0 {
            partial.frames.push(frame);
            return Ok(());
        }
        // A request is counted as running before it stops being counted as arriving.
        let _in_flight =
            DropGuard::new((), |()| _ = self.incoming_bodies.fetch_sub(1, Ordering::SeqCst));
        match frame.content {
            Some(content) => {
                self.dispatch(Message::decode(content.into())?, handler, &mut Instant::now())
            }
            None => Ok(()),
        }
    }
}
