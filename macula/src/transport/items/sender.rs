use std::fmt;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use quinn::SendStream;

use super::credit::SendCredit;
use super::{ItemBuffer, ItemsError};
use crate::limits::ITEM_WINDOW;
use crate::transport::link::PeerLink;
use crate::wire::{Headers, ItemStreamId, Message, StreamReplyState, put_frame};

/// The number of chunks per write.
const CHUNKS: usize = 8;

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
        let credit = link.items.send(id, credit);
        Self { link, id, credit, sent: 0, state }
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

    /// Whether any item was sent.
    pub fn has_sent(&self) -> bool {
        self.sent > 0
    }

    /// A counter that increases whenever data is sent or the reader consumes more.
    pub fn progress(&self) -> u64 {
        self.sent.wrapping_add(self.credit.granted())
    }

    /// Writes buffered items as credit allows. Resolves when everything is written.
    pub fn poll_flush(
        &mut self,
        items: &mut ItemBuffer,
        cx: &mut Context<'_>,
    ) -> Poll<Result<(), ItemsError>> {
        loop {
            match &mut self.state {
                ItemWriterState::Opening(busy) | ItemWriterState::Writing(busy) => {
                    self.state = match ready!(busy.poll_unpin(cx)) {
                        Ok(stream) => ItemWriterState::Open(stream),
                        Err(error) => ItemWriterState::Failed(error),
                    };
                }
                ItemWriterState::Failed(error) => return Poll::Ready(Err(*error)),
                ItemWriterState::Unannounced(headers) => {
                    let headers = std::mem::take(headers);
                    self.announce(headers, items);
                }
                _ if items.is_empty() => return Poll::Ready(Ok(())),
                ItemWriterState::Unopened => {
                    ready!(self.credit.poll(self.sent, cx))?;
                    let stream = open(Arc::clone(&self.link), self.id);
                    self.state = ItemWriterState::Opening(Box::pin(stream));
                }
                ItemWriterState::Open(_) => {
                    let credit = ready!(self.credit.poll(self.sent, cx))?;
                    self.write(items, usize::try_from(credit).unwrap_or(usize::MAX));
                }
                ItemWriterState::Finished => return Poll::Ready(Err(ItemsError::Lost)),
            }
        }
    }

    /// Closes the stream after the [end marker](ItemBuffer::push_end) was written. Resolves when
    /// the peer has received everything.
    pub async fn finish(&mut self) -> Result<(), ItemsError> {
        match std::mem::replace(&mut self.state, ItemWriterState::Finished) {
            // The opening message contains the end marker. The lane (the connection's shared
            // message stream) delivers it before the connection closes.
            ItemWriterState::Unopened => Ok(()),
            ItemWriterState::Open(mut stream) => {
                // The stream has not been finished or reset yet.
                let _ = stream.finish();
                match stream.stopped().await {
                    Ok(None) => Ok(()),
                    Ok(Some(_)) | Err(_) => Err(ItemsError::Lost),
                }
            }
            unfinished => {
                self.state = unfinished;
                Err(ItemsError::Lost)
            }
        }
    }

    /// Sends the response's opening message, with the first items inline if they are small.
    fn announce(&mut self, headers: Headers, items: &mut ItemBuffer) {
        let fits = items.len() as u64 <= ITEM_WINDOW;
        let first = if fits { items.take_all() } else { Bytes::new() };
        self.sent += first.len() as u64;
        self.state = match self.reply(StreamReplyState::Open, headers, first) {
            true => ItemWriterState::Unopened,
            false => ItemWriterState::Failed(ItemsError::Lost),
        };
    }

    /// Returns `false` if the connection has closed.
    fn reply(&self, state: StreamReplyState, headers: Headers, items: Bytes) -> bool {
        let reply = Message::StreamReply { call: self.id.call, state, headers, items };
        self.link.lane.push(&reply).is_ok()
    }

    /// Writes up to `most` bytes.
    fn write(&mut self, items: &mut ItemBuffer, most: usize) {
        let lost = ItemWriterState::Failed(ItemsError::Lost);
        let ItemWriterState::Open(mut stream) = std::mem::replace(&mut self.state, lost) else {
            return;
        };
        let mut chunks: [Bytes; CHUNKS] = Default::default();
        let taken = items.take(most, &mut chunks);
        let bytes = |chunks: &[Bytes]| chunks.iter().map(Bytes::len).sum::<usize>();
        let chunks = chunks.get_mut(..taken).unwrap_or_default();
        let before = bytes(chunks);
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
                items.take(most, &mut first);
                let [first] = first;
                self.sent += first.len() as u64;
                ItemWriterState::Writing(Box::pin(async move {
                    stream.write_chunk(first).await.map_err(|_| ItemsError::Lost)?;
                    Ok(stream)
                }))
            }
        };
    }
}

/// Opens a stream for the items of a call.
async fn open(link: Arc<PeerLink>, id: ItemStreamId) -> Result<SendStream, ItemsError> {
    let mut frame = Vec::new();
    put_frame(&mut frame, |out| Message::Items(id).encode(out));
    let mut stream = link.open_items().await.map_err(|_| ItemsError::Lost)?;
    stream.write_chunk(frame.into()).await.map_err(|_| ItemsError::Lost)?;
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
        self.link.items.stop_sending(self.id);
    }
}

impl fmt::Debug for ItemWriter {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ItemWriter").field("id", &self.id).finish_non_exhaustive()
    }
}
