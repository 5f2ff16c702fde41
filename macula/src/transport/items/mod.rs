//! The items of streaming calls.
//!
//! The flow control of QUIC does not suffice: all streams of a connection share one window, so a few
//! readers that stand still would stop every call to that peer. So the reader grants *credit*, the
//! number of bytes that the sender may send, and the credit of all streams together leaves room for
//! other messages.

mod buffer;
mod credit;
mod receiver;
mod sender;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::{Context, Poll, Waker};

use bytes::Bytes;
use quinn::RecvStream;

pub use self::buffer::ItemBuffer;
use self::credit::{SendCredit, WindowBudget};
pub use self::receiver::ItemReader;
pub use self::sender::ItemWriter;
use crate::limits::STREAMING_CALLS;
use crate::sync::Mutex;
use crate::wire::{FrameDecoder, Headers, ItemStreamId, StreamReplyState};

/// The reason why items can no longer be sent or received.
#[derive(Clone, Copy, Debug, Eq, PartialEq, thiserror::Error)]
#[non_exhaustive]
pub enum ItemsError {
    /// The other side has ended the stream. If the call is not over, its result has the reason.
    #[error("the stream has ended early")]
    Lost,
    /// An item is longer than this node accepts.
    #[error("an item is longer than the limit of {limit} bytes")]
    TooLarge {
        /// The limit, in bytes.
        limit: usize,
    },
}

/// The beginning of a result.
#[derive(Debug, Default)]
pub(crate) struct FirstItems {
    pub(crate) headers: Headers,
    items: Bytes,
}

/// A stream that the peer has opened, with what has been read of it.
#[derive(Debug)]
pub(crate) struct ArrivedStream {
    pub(super) stream: RecvStream,
    pub(super) frames: FrameDecoder,
}

/// The number of streams that a peer may open at least, once it may open any. Each place takes some
/// memory, so there are no more of them than were needed at once.
const MIN_STREAMS_ALLOWED: u32 = 16;

/// The items of one connection, in both directions.
#[derive(Debug, Default)]
pub(crate) struct ItemStreams {
    state: Mutex<OpenItemStreams>,
    budget: WindowBudget,
    /// The longest item that is accepted, in bytes.
    limit: AtomicUsize,
    /// The number of streams that the peer may open at once.
    allowed: Mutex<u32>,
}

#[derive(Debug, Default)]
struct OpenItemStreams {
    sending: BTreeMap<ItemStreamId, Arc<SendCredit>>,
    receiving: BTreeMap<ItemStreamId, ExpectedItems>,
    /// The number of calls of this node whose results may come.
    calls: usize,
    /// The connection has ended.
    is_closed: bool,
}

/// Items that the peer may send.
#[derive(Debug)]
struct ExpectedItems {
    reader: Waker,
    /// The beginning of a result, until it is taken.
    first: Option<FirstItems>,
    has_begun: bool,
    /// The stream with the items, until it is taken.
    stream: Option<Box<ArrivedStream>>,
    /// There is no stream, and none will come.
    is_aborted: bool,
}

impl ItemStreams {
    /// Sets the longest item that is accepted, in bytes.
    pub(super) fn set_limit(&self, limit: usize) {
        self.limit.store(limit, Ordering::Relaxed);
    }

    /// Expects these items of the peer. Others are refused. `allow` is told the number of streams
    /// that the peer must be allowed to open for that, if it has grown.
    pub(super) fn expect(&self, id: ItemStreamId, allow: impl FnOnce(u32)) {
        let mut state = self.state.lock();
        let reader = Waker::noop().clone();
        let (first, has_begun, stream, is_aborted) = (None, false, None, false);
        let expected = ExpectedItems { reader, first, has_begun, stream, is_aborted };
        if state.receiving.insert(id, expected).is_none() {
            state.calls += usize::from(!id.is_input);
        }
        let expected = u32::try_from(state.receiving.len()).unwrap_or(u32::MAX);
        drop(state);
        // The results of this node's calls, and the input of the peer's.
        let expected = expected.min(2 * STREAMING_CALLS);
        // QUIC announces places that have become free only when they are an eighth of all.
        let needed = expected * 8 / 7 + 2;
        let mut allowed = self.allowed.lock();
        if needed > *allowed {
            *allowed = needed.next_power_of_two().max(MIN_STREAMS_ALLOWED);
            allow(*allowed);
        }
    }

    /// Whether this node has as many calls with streams to the peer as it may.
    pub(crate) fn is_full(&self) -> bool {
        self.state.lock().calls >= STREAMING_CALLS as usize
    }

    /// Refuses the items from now on.
    pub(crate) fn forget(&self, id: ItemStreamId) {
        let mut state = self.state.lock();
        let forgotten = state.receiving.remove(&id);
        if forgotten.is_some() {
            state.calls -= usize::from(!id.is_input);
        }
        drop(state);
        // Dropping a stream takes a lock of its own.
        drop(forgotten);
    }

    /// Whether the peer may still send this result, and has not begun to.
    pub(crate) fn is_awaited(&self, id: ItemStreamId) -> bool {
        self.state.lock().receiving.get(&id).is_some_and(|expected| !expected.has_begun)
    }

    /// Resolves when the peer has begun to send a result.
    pub(crate) fn poll_first(
        &self,
        id: ItemStreamId,
        cx: &Context<'_>,
    ) -> Poll<Result<FirstItems, ItemsError>> {
        self.poll_expected(id, cx, |expected| expected.first.take())
    }

    /// Resolves when the peer has opened the stream for these items.
    fn poll_stream(
        &self,
        id: ItemStreamId,
        cx: &Context<'_>,
    ) -> Poll<Result<Box<ArrivedStream>, ItemsError>> {
        self.poll_expected(id, cx, |expected| expected.stream.take())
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

    /// The peer has begun to send a result, or has no more of it.
    pub(super) fn begin(&self, call: u64, state: StreamReplyState, headers: Headers, items: Bytes) {
        self.arrive(ItemStreamId { call, is_input: false }, |expected| match state {
            StreamReplyState::Open if !expected.has_begun => {
                expected.has_begun = true;
                expected.first = Some(FirstItems { headers, items });
            }
            _ => expected.is_aborted = true,
        });
    }

    /// The peer has opened a stream. Returns false if nobody expects it.
    pub(super) fn open(&self, id: ItemStreamId, stream: ArrivedStream) -> bool {
        self.arrive(id, |expected| expected.stream = Some(Box::new(stream)))
    }

    fn arrive(&self, id: ItemStreamId, put: impl FnOnce(&mut ExpectedItems)) -> bool {
        let mut state = self.state.lock();
        let Some(expected) = state.receiving.get_mut(&id) else { return false };
        put(expected);
        let reader = expected.reader.clone();
        drop(state);
        reader.wake();
        true
    }

    /// The peer may receive so many more bytes on a stream of this node; zero if it reads no more.
    pub(super) fn add_credit(&self, id: ItemStreamId, bytes: u64) {
        let credit = self.state.lock().sending.get(&id).cloned();
        // The stream may have ended just before.
        match (credit, bytes) {
            (None, _) => {}
            (Some(credit), 0) => credit.set_done(),
            (Some(credit), _) => credit.add(bytes),
        }
    }

    /// Ends the stream that this node sends, if there is one: the call is over.
    pub(crate) fn stop_sending(&self, id: ItemStreamId) {
        let credit = self.state.lock().sending.remove(&id);
        if let Some(credit) = credit {
            credit.close();
        }
    }

    /// The connection has ended.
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

    /// Registers a stream that this node sends.
    fn send(&self, id: ItemStreamId, credit: u64) -> Arc<SendCredit> {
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
