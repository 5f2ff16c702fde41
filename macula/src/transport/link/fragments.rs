//! Sends large messages as fragments on the lane, and reassembles them.

#![deny(clippy::unwrap_used, clippy::expect_used, clippy::indexing_slicing)]

use std::sync::atomic::Ordering;

use bytes::{Buf, Bytes};
use rand::RngExt;
use tokio::time::Instant;

use super::{LinkHandler, PeerLink, ProtocolViolation};
use crate::limits::BODY_SLOTS;
use crate::transport::lane::LaneClosed;
use crate::util::on_drop::OnDrop;
use crate::wire::{FrameDecoder, LinkMessage, Message, WireError, put_frame};

/// Limit on the capacity reserved for a frame, as a multiple of the bytes received so far.
const MAX_RESERVE_FACTOR: usize = 64;

/// The large frames of which some fragments have arrived.
#[derive(Debug, Default)]
pub(super) struct PartialFrames(Vec<PartialFrame>);

#[derive(Debug)]
struct PartialFrame {
    slot: u8,
    missing: usize,
    /// `None` if the message was rejected, so that its fragments are discarded.
    content: Option<Vec<u8>>,
}

impl PartialFrame {
    /// Starts a frame, and removes the length prefix from its first fragment.
    fn begin<R: LinkHandler>(
        slot: u8,
        first: &mut Bytes,
        receiver: &R,
    ) -> Result<Self, ProtocolViolation> {
        if slot >= BODY_SLOTS {
            return Err(WireError::BadField.into());
        }
        let limit = receiver.max_frame();
        let mut head = FrameDecoder::new(limit);
        head.push(first.clone());
        let length = first.try_get_u32_le().map_err(|_| WireError::Truncated)? as usize;
        let is_rejected = receiver.rejects(&mut head)?;
        if length > limit && !is_rejected {
            return Err(WireError::FrameTooLong { length, limit }.into());
        }
        Ok(Self { slot, missing: length, content: (!is_rejected).then(Vec::new) })
    }

    fn append(&mut self, bytes: &[u8]) -> Result<(), WireError> {
        let missing = self.missing.checked_sub(bytes.len()).ok_or(WireError::Trailing)?;
        if let Some(content) = &mut self.content {
            if content.capacity() - content.len() < bytes.len() {
                let most = (content.len() + bytes.len()).saturating_mul(MAX_RESERVE_FACTOR);
                content.reserve_exact(self.missing.min(most));
            }
            content.extend_from_slice(bytes);
        }
        self.missing = missing;
        Ok(())
    }
}

impl PeerLink {
    /// Sends a message in fragments. Resolves when the lane's writer has taken the last one.
    /// Dropping the future before then cancels the message.
    pub(super) async fn send_fragments(&self, message: Message) -> Result<(), LaneClosed> {
        let request = if let Message::Request { id, .. } = message { Some(id) } else { None };
        let (head, body) = message.split_frame();
        let taken = self.lane.with_bulk(|bulk| bulk.push_frame(head.into(), body))?;
        // The writer may have taken the last fragment since this future was last polled.
        let cancel = OnDrop::new(|| _ = request.map(|id| self.lane.push(&Message::Cancel { id })));
        let taken = taken.await;
        cancel.disarm();
        taken.map_err(|_| LaneClosed)
    }

    /// Returns whether the peer has received all item fragments that were queued, and all messages
    /// that the writer has taken.
    pub(crate) async fn confirm_fragments(&self) -> bool {
        let number = rand::rng().random_range(1..=u64::MAX);
        let ping = self.pings.open(number);
        let mut frame = Vec::new();
        put_frame(&mut frame, |out| Message::Ping(number).encode(out));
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
        receiver: &R,
        now: &mut Instant,
    ) -> Result<(), ProtocolViolation> {
        let Message::Link(message) = message else { return self.dispatch(message, receiver, now) };
        match message {
            LinkMessage::BodyFragment { slot, bytes } => {
                self.socket.note_load(bytes.len());
                self.on_fragment(slot, bytes, partial, receiver)
            }
            LinkMessage::ItemFragment { id, follows_stream, bytes } => {
                self.items.on_fragment(id, follows_stream, bytes)
            }
            LinkMessage::Decline { socket } => {
                self.socket.on_decline(socket);
                Ok(())
            }
            LinkMessage::Offer(_) => receiver.message(Message::Link(message), now),
            LinkMessage::Switch { .. } | LinkMessage::Resume { .. } | LinkMessage::Ack { .. } => {
                Err(ProtocolViolation::Unexpected("link message out of place"))
            }
        }
    }

    fn on_fragment<R: LinkHandler>(
        &self,
        slot: u8,
        mut bytes: Bytes,
        PartialFrames(partial): &mut PartialFrames,
        receiver: &R,
    ) -> Result<(), ProtocolViolation> {
        let is_abandoned = bytes.is_empty();
        let mut frame = match partial.iter().position(|frame| frame.slot == slot) {
            Some(at) => partial.swap_remove(at),
            None => {
                let frame = PartialFrame::begin(slot, &mut bytes, receiver)?;
                self.arriving.fetch_add(1, Ordering::SeqCst);
                frame
            }
        };
        frame.append(&bytes)?;
        if frame.missing > 0 && !is_abandoned {
            partial.push(frame);
            return Ok(());
        }
        // A request is counted as running before it stops being counted as arriving.
        let _arriving = OnDrop::new(|| _ = self.arriving.fetch_sub(1, Ordering::SeqCst));
        match frame.content.filter(|_| !is_abandoned) {
            Some(content) => {
                self.dispatch(self.decode(content.into())?, receiver, &mut Instant::now())
            }
            None => Ok(()),
        }
    }
}
