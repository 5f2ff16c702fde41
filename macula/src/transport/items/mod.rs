//! Item streams for streaming calls, with credit-based flow control.
//!
//! QUIC's flow control is not enough: all streams of a connection share one window, so a few
//! stalled readers would block every call to that peer. Instead, the reader grants *credit*, the
//! number of bytes that the sender may send, and the total credit of all streams leaves capacity
//! for other messages.
//!
//! Items travel on a QUIC stream of their own. Once the lane is on a socket, they continue as
//! fragments on the lane, and stay there.

mod buffer;
mod credit;
mod fragments;
mod receiver;
mod sender;
mod slots;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::{Context, Poll, Waker};

use bytes::Bytes;
use nebula_util::sync::Mutex;
use quinn::RecvStream;

pub use self::buffer::ItemBuffer;
use self::credit::{SendCredit, WindowBudget};
use self::fragments::ItemFragments;
pub use self::receiver::ItemReader;
pub use self::sender::ItemWriter;
use self::slots::CallSlots;
pub(crate) use self::slots::MethodLimit;
use super::link::ProtocolViolation;
use crate::limits::{ADMITTED_WINDOW, ITEM_WINDOW, MAX_DECLARED_STREAMING_CALLS};
use crate::wire::{FrameDecoder, Headers, ItemStreamId, StreamReplyState};

/// An error that terminates an item stream, in either direction.
#[derive(Clone, Copy, Debug, Eq, PartialEq, thiserror::Error)]
#[non_exhaustive]
pub enum ItemsError {
    /// The peer closed the stream. If the call is still pending, its result carries the reason.
    #[error("stream closed prematurely")]
    Lost,
    /// An item is longer than this node accepts.
    #[error("stream item exceeds the limit of {limit} bytes")]
    TooLarge {
        /// The limit, in bytes.
        limit: usize,
    },
}

/// The start of a streamed response.
#[derive(Debug, Default)]
pub(crate) struct FirstItems {
    pub(crate) headers: Headers,
    items: Bytes,
}

/// A stream that the peer has opened, with the data read so far.
#[derive(Debug)]
pub(crate) struct IncomingStream {
    pub(super) stream: RecvStream,
    pub(super) frames: FrameDecoder,
}

/// Where the next items of a stream are.
enum ItemSource {
    Stream(Box<IncomingStream>),
    Lane,
}

/// The minimum concurrent stream limit for a peer that is allowed to open streams. Each stream slot
/// costs memory, so the limit grows only with peak concurrent use.
///
/// With a limit of 4,096 streams, quinn would reserve 425 KiB per connection.
const MIN_STREAMS_ALLOWED: u32 = 16;

/// The stream limit up to which [`ADMITTED_WINDOW`] covers every stream's initial credit.
const STREAMS_IN_ADMITTED_WINDOW: u32 = 1024;

/// The receive window, in bytes, of a connection with this stream limit. Stalled streams never fill
/// it, however many there are.
pub(super) fn receive_window(stream_limit: u32) -> u64 {
    let further = stream_limit.saturating_sub(STREAMS_IN_ADMITTED_WINDOW);
    u64::from(ADMITTED_WINDOW) + u64::from(further) * ITEM_WINDOW
}

/// The item streams of one connection, in both directions.
#[derive(Debug, Default)]
pub(crate) struct ItemStreams {
    state: Mutex<OpenItemStreams>,
    budget: WindowBudget,
    /// Maximum accepted item size in bytes.
    max_item_bytes: AtomicUsize,
    /// The number of concurrent streams that the peer may open.
    stream_limit: Mutex<u32>,
}

#[derive(Debug, Default)]
struct OpenItemStreams {
    sending: BTreeMap<ItemStreamId, Arc<SendCredit>>,
    receiving: BTreeMap<ItemStreamId, ExpectedItems>,
    /// Allocated on first use, so that connections without streams stay small.
    calls: Option<Box<CallSlots>>,
    /// The length above which the peer rejects an item, once it has stated that.
    peer_item_limit: Option<u32>,
    /// The bytes of all queued fragments.
    fragment_bytes: usize,
    /// The connection has closed.
    is_closed: bool,
}

/// An item stream that the peer may send.
#[derive(Debug)]
struct ExpectedItems {
    reader: Waker,
    /// The start of a streamed response, until it is taken.
    first: Option<FirstItems>,
    has_started: bool,
    /// The stream with the items, until it is taken.
    stream: Option<Box<IncomingStream>>,
    fragments: Option<Box<ItemFragments>>,
    /// The stream was aborted, and will never be opened.
    is_aborted: bool,
}

impl ItemStreams {
    /// Sets the maximum accepted item size in bytes.
    pub(crate) fn set_max_item_bytes(&self, max_item_bytes: usize) {
        self.max_item_bytes.store(max_item_bytes, Ordering::Relaxed);
    }

    /// The maximum accepted item size, unless no frame can exceed it.
    pub(super) fn item_limit(&self) -> Option<u32> {
        self.max_item_bytes.load(Ordering::Relaxed).try_into().ok()
    }

    pub(super) fn set_peer_item_limit(&self, bytes: u32) {
        self.state.lock().peer_item_limit = Some(bytes);
    }

    /// Creates a buffer for items to the peer.
    pub(crate) fn new_buffer(&self) -> ItemBuffer {
        ItemBuffer::new(self.state.lock().peer_item_limit)
    }

    /// Registers an expected incoming stream; unexpected streams are rejected. If the peer's stream
    /// limit must grow, `set_stream_limit` is called with the new limit.
    pub(super) fn expect(&self, id: ItemStreamId, set_stream_limit: impl FnOnce(u32)) {
        let mut state = self.state.lock();
        let reader = Waker::noop().clone();
        let expected = ExpectedItems {
            reader,
            first: None,
            has_started: false,
            stream: None,
            fragments: None,
            is_aborted: false,
        };
        if let Some(previous) = state.receiving.insert(id, expected) {
            state.fragment_bytes -= previous.fragments.map_or(0, |fragments| fragments.len());
        }
        let expected = u32::try_from(state.receiving.len()).unwrap_or(u32::MAX);
        drop(state);
        let expected = expected.min(MAX_DECLARED_STREAMING_CALLS * 3 / 2);
        // QUIC announces freed stream slots only once they reach an eighth of the limit.
        let needed = expected * 8 / 7 + 2;
        let mut stream_limit = self.stream_limit.lock();
        if needed > *stream_limit {
            *stream_limit = needed.next_power_of_two().max(MIN_STREAMS_ALLOWED);
            set_stream_limit(*stream_limit);
        }
    }

    /// Whether the limit on outgoing streaming calls to the peer is reached for this method.
    pub(crate) fn is_full(&self, method: MethodLimit) -> bool {
        self.state.lock().calls.as_ref().is_some_and(|calls| calls.is_full(method))
    }

    /// Counts an outgoing call against that limit, until its response is forgotten.
    pub(crate) fn count_call(&self, call: u64, method: MethodLimit) {
        self.state.lock().calls.get_or_insert_default().insert(call, method);
    }

    /// Whether an outgoing streaming call has a method that `is_wanted` accepts.
    pub(crate) fn has_call(&self, is_wanted: impl Fn(u64) -> bool) -> bool {
        self.state.lock().calls.as_ref().is_some_and(|calls| calls.methods().any(is_wanted))
    }

    /// Unregisters an expected stream, so that its items are rejected from now on.
    pub(crate) fn forget(&self, id: ItemStreamId) {
        let mut state = self.state.lock();
        let removed = state.receiving.remove(&id);
        if let Some(removed) = &removed {
            state.fragment_bytes -=
                removed.fragments.as_ref().map_or(0, |fragments| fragments.len());
        }
        if !id.is_input
            && let Some(calls) = &mut state.calls
        {
            calls.remove(id.call);
        }
        drop(state);
        // Dropped after unlocking, because dropping a stream takes another lock.
        drop(removed);
    }

    /// Whether this response is still expected and has not started.
    pub(crate) fn is_awaited(&self, id: ItemStreamId) -> bool {
        self.state.lock().receiving.get(&id).is_some_and(|expected| !expected.has_started)
    }

    /// Resolves when the peer has started streaming a response.
    pub(crate) fn poll_first(
        &self,
        id: ItemStreamId,
        cx: &Context<'_>,
    ) -> Poll<Result<FirstItems, ItemsError>> {
        self.poll_expected(id, cx, |expected| expected.first.take())
    }

    /// Resolves when the peer has opened the stream for these items, or sent them on the lane.
    fn poll_source(
        &self,
        id: ItemStreamId,
        cx: &Context<'_>,
    ) -> Poll<Result<ItemSource, ItemsError>> {
        self.poll_expected(id, cx, |expected| {
            let is_on_lane =
                expected.fragments.as_ref().is_some_and(|fragments| !fragments.follows_stream);
            let stream = expected.stream.take().map(ItemSource::Stream);
            stream.or(is_on_lane.then_some(ItemSource::Lane))
        })
    }

    /// Takes the next bytes that have arrived in fragments.
    fn poll_fragments(
        &self,
        id: ItemStreamId,
        starts_item: bool,
        cx: &Context<'_>,
    ) -> Poll<Result<Bytes, ItemsError>> {
        let taken = self.poll_expected(id, cx, |expected| {
            let fragments = expected.fragments.as_mut()?;
            expected.is_aborted |= fragments.is_truncated;
            fragments.take(starts_item)
        });
        if let Poll::Ready(Ok(bytes)) = &taken {
            self.state.lock().fragment_bytes -= bytes.len();
        }
        taken
    }

    /// Queues a fragment for its reader, which checks it against the stream's credit.
    pub(super) fn on_fragment(
        &self,
        id: ItemStreamId,
        follows_stream: bool,
        bytes: Bytes,
    ) -> Result<(), ProtocolViolation> {
        let window = receive_window(*self.stream_limit.lock());
        let mut guard = self.state.lock();
        let state = &mut *guard;
        // The call may have just finished.
        let Some(expected) = state.receiving.get_mut(&id) else { return Ok(()) };
        if (state.fragment_bytes + bytes.len()) as u64 > window {
            return Err(ProtocolViolation::Unexpected("items exceed their credit"));
        }
        state.fragment_bytes += bytes.len();
        let fragments = expected.fragments.get_or_insert_default();
        fragments.follows_stream = follows_stream;
        fragments.push(bytes);
        let reader = expected.reader.clone();
        drop(guard);
        reader.wake();
        Ok(())
    }

    fn poll_expected<T>(
        &self,
        id: ItemStreamId,
        cx: &Context<'_>,
        take: impl FnOnce(&mut ExpectedItems) -> Option<T>,
    ) -> Poll<Result<T, ItemsError>> {
        let mut state = self.state.lock();
        let is_closed = state.is_closed;
        let Some(expected) = state.receiving.get_mut(&id) else {
            return Poll::Ready(Err(ItemsError::Lost));
        };
        if let Some(taken) = take(expected) {
            return Poll::Ready(Ok(taken));
        }
        if is_closed || expected.is_aborted {
            return Poll::Ready(Err(ItemsError::Lost));
        }
        expected.reader.clone_from(cx.waker());
        Poll::Pending
    }

    /// Handles the start or the abort of a streamed response.
    pub(super) fn on_stream_reply(
        &self,
        call: u64,
        state: StreamReplyState,
        headers: Headers,
        items: Bytes,
    ) {
        self.deliver(ItemStreamId { call, is_input: false }, |expected| match state {
            StreamReplyState::Open if !expected.has_started => {
                expected.has_started = true;
                expected.first = Some(FirstItems { headers, items });
            }
            _ => expected.is_aborted = true,
        });
    }

    /// Handles a stream opened by the peer. Returns `false` if the stream is unexpected.
    pub(super) fn open(&self, id: ItemStreamId, stream: IncomingStream) -> bool {
        self.deliver(id, |expected| expected.stream = Some(Box::new(stream)))
    }

    fn deliver(&self, id: ItemStreamId, update: impl FnOnce(&mut ExpectedItems)) -> bool {
        let mut state = self.state.lock();
        let Some(expected) = state.receiving.get_mut(&id) else { return false };
        update(expected);
        let reader = expected.reader.clone();
        drop(state);
        reader.wake();
        true
    }

    /// Adds credit to an outgoing stream. Zero means that the peer has stopped reading.
    pub(super) fn add_credit(&self, id: ItemStreamId, bytes: u64) {
        let credit = self.state.lock().sending.get(&id).cloned();
        // The stream may have ended just before.
        match (credit, bytes) {
            (None, _) => {}
            (Some(credit), 0) => credit.set_done(),
            (Some(credit), _) => credit.add(bytes),
        }
    }

    /// Closes the outgoing stream, if any, because the call has terminated.
    pub(crate) fn stop_sending(&self, id: ItemStreamId) {
        let credit = self.state.lock().sending.remove(&id);
        if let Some(credit) = credit {
            credit.close();
        }
    }

    /// Called when the connection has closed.
    pub(super) fn close(&self) {
        let (sending, readers) = {
            let mut state = self.state.lock();
            state.is_closed = true;
            let readers = state.receiving.values().map(|expected| expected.reader.clone());
            let readers: Vec<_> = readers.collect();
            (std::mem::take(&mut state.sending), readers)
        };
        sending.into_values().for_each(|credit| credit.close());
        readers.into_iter().for_each(Waker::wake);
    }

    /// Registers an outgoing stream.
    fn register_outgoing(&self, id: ItemStreamId, credit: u64) -> Arc<SendCredit> {
        let credit = Arc::new(SendCredit::new(credit));
        let mut state = self.state.lock();
        if state.is_closed {
            drop(state);
            credit.close();
        } else {
            state.sending.insert(id, Arc::clone(&credit));
        }
        credit
    }
}
