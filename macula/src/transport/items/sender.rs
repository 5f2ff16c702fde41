use std::fmt;
use std::future::poll_fn;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use nebula_util::discard::Discard as _;
use quinn::SendStream;

use super::credit::SendCredit;
use super::{ItemBuffer, ItemsError};
use crate::limits::{ITEM_WINDOW, MAX_FRAGMENT_BYTES};
use crate::transport::lane::DequeueSignal;
use crate::transport::link::PeerLink;
use crate::wire::{
    Headers, ITEMS_MOVED, ItemStreamId, LinkMessage, Message, StreamReplyState, put_frame,
};

/// The number of chunks per write.
const CHUNKS_PER_WRITE: usize = 8;

/// Sends the items of a call to a peer sequentially, within the credit that the reader has granted.
///
/// The first items of a response are sent inline in its opening message, so many responses need no
/// stream at all. Dropping the writer before [`finish`](Self::finish) closes the stream without the
/// end marker, and the reader then gets the reason from the call's result.
pub struct ItemWriter {
    link: Arc<PeerLink>,
    id: ItemStreamId,
    credit: Arc<SendCredit>,
    /// The number of bytes sent.
    sent: u64,
    /// All items so far are written completely.
    is_flushed: bool,
    /// The QUIC stream has ended with [`ITEMS_MOVED`].
    has_migrated_to_lane: bool,
    state: ItemWriterState,
}

enum ItemWriterState {
    /// A response that has not started yet, with its headers.
    Unannounced(Headers),
    /// There is no stream yet.
    Unopened,
    Opening(BoxFuture<'static, Result<SendStream, ItemsError>>),
    Open(SendStream),
    /// The stream is blocked, and a write is pending.
    Writing(BoxFuture<'static, Result<SendStream, ItemsError>>),
    /// The items are sent as fragments, after the lane has taken an earlier one if it is full.
    OnLane(Option<DequeueSignal>),
    /// The stream is closed, and the future tells whether the peer has received all of it.
    Finishing(BoxFuture<'static, bool>),
    Finished,
    Failed(ItemsError),
}

impl ItemWriter {
    /// Creates the writer for a call's response, which starts with these headers.
    pub(crate) fn for_reply(link: Arc<PeerLink>, call: u64, headers: Headers) -> Self {
        let id = ItemStreamId { call, is_input: false };
        // By expecting the items, the caller implicitly grants the initial credit.
        Self::new(link, id, ITEM_WINDOW, ItemWriterState::Unannounced(headers))
    }

    /// Creates the writer for a call's input. Nothing is sent until the peer starts reading.
    pub(crate) fn for_input(link: Arc<PeerLink>, call: u64) -> Self {
        let id = ItemStreamId { call, is_input: true };
        Self::new(link, id, 0, ItemWriterState::Unopened)
    }

    fn new(link: Arc<PeerLink>, id: ItemStreamId, credit: u64, state: ItemWriterState) -> Self {
        let credit = link.items.register_outgoing(id, credit);
        Self { link, id, credit, sent: 0, is_flushed: false, has_migrated_to_lane: false, state }
    }

    /// Resolves when the reader has granted the first credit.
    pub fn poll_wanted(&mut self, cx: &Context<'_>) -> Poll<Result<(), ItemsError>> {
        self.credit.poll(0, cx).map_ok(|_| ())
    }

    /// Resolves when the reader of an input stream has read its end or stopped reading. Fails if
    /// the call has terminated.
    pub fn poll_done(&mut self, cx: &Context<'_>) -> Poll<Result<(), ItemsError>> {
        self.credit.poll_done(cx)
    }

    /// Creates a buffer that knows the receiver's limit.
    pub fn new_buffer(&self) -> ItemBuffer {
        self.link.items.new_buffer()
    }

    /// Whether any item was sent.
    pub fn has_sent(&self) -> bool {
        self.sent > 0
    }

    /// A counter that increases whenever data is sent or the reader consumes more.
    ///
    /// While the writer [finishes](Self::finish), each packet of the peer counts too, because a whole
    /// window may still be in flight, and the reader gets none of it until a loss is repaired.
    pub fn progress(&self) -> u64 {
        let is_finishing = matches!(self.state, ItemWriterState::Finishing(_));
        let packets = if is_finishing { self.link.packets_received() } else { 0 };
        self.sent.wrapping_add(self.credit.granted()).wrapping_add(packets)
    }

    /// Writes buffered items as credit allows. Resolves when everything is written.
    pub fn poll_flush(
        &mut self,
        items: &mut ItemBuffer,
        cx: &mut Context<'_>,
    ) -> Poll<Result<(), ItemsError>> {
        loop {
            match &mut self.state {
                ItemWriterState::Opening(pending_write)
                | ItemWriterState::Writing(pending_write) => {
                    self.state = match ready!(pending_write.poll_unpin(cx)) {
                        Ok(_) if self.has_migrated_to_lane => ItemWriterState::OnLane(None),
                        Ok(stream) => ItemWriterState::Open(stream),
                        Err(error) => ItemWriterState::Failed(error),
                    };
                }
                ItemWriterState::Failed(error) => return Poll::Ready(Err(*error)),
                ItemWriterState::Unannounced(headers) => {
                    let headers = std::mem::take(headers);
                    self.announce(headers, items);
                }
                _ if items.is_empty() => {
                    self.is_flushed = true;
                    return Poll::Ready(Ok(()));
                }
                ItemWriterState::OnLane(Some(dequeued)) => {
                    self.state = match ready!(dequeued.poll_unpin(cx)) {
                        Ok(()) => ItemWriterState::OnLane(None),
                        Err(_) => ItemWriterState::Failed(ItemsError::Lost),
                    };
                }
                ItemWriterState::OnLane(None) => {
                    let credit = ready!(self.credit.poll(self.sent, cx))?;
                    let mut chunks: [Bytes; CHUNKS_PER_WRITE] = Default::default();
                    let taken =
                        items.take(credit.min(MAX_FRAGMENT_BYTES as u64) as usize, &mut chunks);
                    self.push_fragment(chunks.get(..taken).unwrap_or_default());
                }
                ItemWriterState::Unopened => {
                    ready!(self.credit.poll(self.sent, cx))?;
                    if self.link.socket.is_open() {
                        self.state = ItemWriterState::OnLane(None);
                        continue;
                    }
                    let stream = open(Arc::clone(&self.link), self.id);
                    self.state = ItemWriterState::Opening(Box::pin(stream));
                }
                ItemWriterState::Open(_) => {
                    let credit = ready!(self.credit.poll(self.sent, cx))?;
                    let is_between_items = std::mem::take(&mut self.is_flushed);
                    if is_between_items && credit >= 4 && self.link.socket.is_open() {
                        self.move_to_lane();
                    } else {
                        self.write(items, usize::try_from(credit).unwrap_or(usize::MAX));
                    }
                }
                ItemWriterState::Finishing(_) | ItemWriterState::Finished => {
                    return Poll::Ready(Err(ItemsError::Lost));
                }
            }
        }
    }

    /// Closes the stream after the [end marker](ItemBuffer::push_end) was written. Resolves when
    /// the peer has received everything.
    ///
    /// # Cancel safety
    ///
    /// The stream is closed even if the future is dropped, and a second call continues to wait.
    pub async fn finish(&mut self) -> Result<(), ItemsError> {
        poll_fn(|cx| self.poll_finish(cx)).await
    }

    /// Like [`finish`](Self::finish), for a caller that watches the [`progress`](Self::progress)
    /// meanwhile.
    pub fn poll_finish(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), ItemsError>> {
        let mut is_received = match std::mem::replace(&mut self.state, ItemWriterState::Finished) {
            // The opening message contains the end marker. The lane (the connection's shared
            // message stream) delivers it before the connection closes.
            ItemWriterState::Unopened => return Poll::Ready(Ok(())),
            ItemWriterState::Open(mut stream) => {
                stream.finish().discard("the stream is still open");
                async move { matches!(stream.stopped().await, Ok(None)) }.boxed()
            }
            ItemWriterState::OnLane(_) => {
                let link = Arc::clone(&self.link);
                async move { link.confirm_fragments().await }.boxed()
            }
            ItemWriterState::Finishing(is_received) => is_received,
            unfinished => {
                self.state = unfinished;
                return Poll::Ready(Err(ItemsError::Lost));
            }
        };
        let polled = is_received.poll_unpin(cx);
        if polled.is_pending() {
            self.state = ItemWriterState::Finishing(is_received);
        }
        polled.map(|is_received| is_received.then_some(()).ok_or(ItemsError::Lost))
    }

    /// Sends the response's opening message, with the first items inline if they are small.
    fn announce(&mut self, headers: Headers, items: &mut ItemBuffer) {
        let can_inline = items.len() as u64 <= ITEM_WINDOW;
        let first = if can_inline { items.take_all() } else { Bytes::new() };
        self.sent += first.len() as u64;
        self.state = if self.reply(StreamReplyState::Open, headers, first) {
            ItemWriterState::Unopened
        } else {
            ItemWriterState::Failed(ItemsError::Lost)
        };
    }

    /// Returns `false` if the connection has closed.
    fn reply(&self, state: StreamReplyState, headers: Headers, items: Bytes) -> bool {
        let reply = Message::StreamReply { call: self.id.call, state, headers, items };
        self.link.lane.push(&reply).is_ok()
    }

    /// Ends the QUIC stream with the marker that the items continue on the lane.
    fn move_to_lane(&mut self) {
        let lost = ItemWriterState::Failed(ItemsError::Lost);
        let ItemWriterState::Open(stream) = std::mem::replace(&mut self.state, lost) else {
            return;
        };
        let marker = Bytes::copy_from_slice(&ITEMS_MOVED.to_le_bytes());
        self.sent += marker.len() as u64;
        self.has_migrated_to_lane = true;
        self.state =
            ItemWriterState::Writing(write(Arc::clone(&self.link), stream, marker).boxed());
    }

    /// Queues these chunks on the lane as one fragment.
    fn push_fragment(&mut self, chunks: &[Bytes]) {
        let length = chunks.iter().map(Bytes::len).sum();
        let id = self.id;
        let follows_stream = self.has_migrated_to_lane;
        let head = LinkMessage::ItemFragment { id, follows_stream, bytes: Bytes::new() };
        let frame = std::iter::once(head.frame(length)).chain(chunks.iter().cloned()).collect();
        self.sent += length as u64;
        self.link.socket.record_load(length);
        self.state = match self.link.lane.with_bulk(|bulk| bulk.push_items(frame)) {
            Ok(dequeued) => ItemWriterState::OnLane(dequeued),
            Err(_) => ItemWriterState::Failed(ItemsError::Lost),
        };
    }

    /// Writes up to `max_bytes` bytes.
    fn write(&mut self, items: &mut ItemBuffer, max_bytes: usize) {
        let lost = ItemWriterState::Failed(ItemsError::Lost);
        let ItemWriterState::Open(mut stream) = std::mem::replace(&mut self.state, lost) else {
            return;
        };
        let mut chunks: [Bytes; CHUNKS_PER_WRITE] = Default::default();
        let taken = items.take(max_bytes, &mut chunks);
        let bytes = |chunks: &[Bytes]| chunks.iter().map(Bytes::len).sum::<usize>();
        let chunks = chunks.get_mut(..taken).unwrap_or_default();
        let before = bytes(chunks);
        self.link.socket.record_load(before);
        // The stream removes the written bytes from `chunks`. Usually it accepts everything without
        // waiting.
        let written = stream.write_chunks(chunks).now_or_never();
        self.sent += (before - bytes(chunks)) as u64;
        for chunk in chunks.iter_mut().rev() {
            items.put_back(std::mem::take(chunk));
        }
        self.state = match written {
            Some(Ok(_)) => ItemWriterState::Open(stream),
            Some(Err(_)) => ItemWriterState::Failed(ItemsError::Lost),
            None => {
                // The stream is blocked: write the next bytes when it has capacity.
                let mut first = [Bytes::new()];
                items.take(max_bytes, &mut first);
                let [first] = first;
                self.sent += first.len() as u64;
                ItemWriterState::Writing(write(Arc::clone(&self.link), stream, first).boxed())
            }
        };
    }
}

/// Opens a stream for the items of a call.
async fn open(link: Arc<PeerLink>, id: ItemStreamId) -> Result<SendStream, ItemsError> {
    let mut frame = Vec::new();
    put_frame(&mut frame, |out| Message::Items(id).encode(out));
    let stream = link.open_items().await.map_err(|_| ItemsError::Lost)?;
    write(link, stream, frame.into()).await
}

async fn write(
    link: Arc<PeerLink>,
    mut stream: SendStream,
    chunk: Bytes,
) -> Result<SendStream, ItemsError> {
    link.send_buffer.write_all(&mut stream, &mut [chunk]).await.map_err(|_| ItemsError::Lost)?;
    Ok(stream)
}

impl Drop for ItemWriter {
    fn drop(&mut self) {
        if let ItemWriterState::Unopened | ItemWriterState::Opening(_) = self.state
            && !self.id.is_input
        {
            // No stream was opened, so signal the abort explicitly. If the link is closed, the
            // caller sees the disconnect instead.
            self.reply(StreamReplyState::Aborted, Headers::new(), Bytes::new());
        }
        if let ItemWriterState::OnLane(_) = self.state {
            // An empty fragment truncates the stream.
            self.push_fragment(&[]);
        }
        self.link.items.stop_sending(self.id);
    }
}

impl fmt::Debug for ItemWriter {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ItemWriter").field("id", &self.id).finish_non_exhaustive()
    }
}
