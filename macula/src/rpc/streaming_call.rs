//! The calling side of streaming calls: client streaming (*input*) and server streaming (*items*).
//!
//! 1. `open` sends an ordinary request.
//! 2. If the call has input, the caller writes it to a [`CallInput`] once the server has granted
//!    *credit*, the number of bytes that may be sent. Credit proves that the handler is reading.
//! 3. The handler either sends an ordinary reply, or starts streaming: it sends its first items in
//!    a separate message, and the rest on a stream. The caller reads them from [`ReplyItems`].
//! 4. The end-of-stream marker completes the call. If the stream stops without that marker, an
//!    ordinary reply carries the reason.

// Why credit: QUIC streams share the connection's flow control window, so two stalled readers would
// block every call, and small per-stream windows would limit throughput on high-latency paths. So a
// stream's credit starts at 16 KiB and doubles while its reader keeps reading, and total credit is
// capped so that a third of the window remains for other messages. Input is not sent until credit
// is granted, so the call can still fail over to another node.
//
// Why an ordinary request: it reuses the call driver, admission control and rejections, and needs
// no new protocol version. Fetching the next items with repeated calls would cost a round trip
// each, and would leak state when a caller disappears.

use std::fmt;
use std::future::poll_fn;
use std::pin::pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker, ready};
use std::time::Duration;

use bytes::Bytes;
use nebula_util::wait::deadline_after;
use tokio::time::Instant;

use super::channel::Channel;
use super::client::{ChannelProvider, ready_channel};
use super::request_progress::RequestSlot;
use super::response_future::{
    SentRequest, VectoredMessage, VectoredRequest, connection_closed, error_response, register,
};
use super::{DeadlineBudget, Response, RpcError};
use crate::identity::NodeId;
use crate::transport::items::{ItemReader, ItemWriter, ItemsError, MethodLimit};
use crate::wire::{ItemStreamId, Message};
use crate::wire_keys::StreamLimit;

/// The retry delay when the stream limit for a node is reached.
const STREAM_LIMIT_RETRY_AFTER: Duration = Duration::from_millis(50);

/// Callback that receives a call's input stream once the request is sent.
pub type StartInput = Box<dyn FnOnce(CallInput) + Send>;

/// Sends a request whose response may be streamed. Resolves when the handler replies or starts
/// streaming. Dropping the future cancels the call.
///
/// The items are `Some` only if the handler has started streaming; the response then has its
/// headers and an empty body. `slot` lets the caller observe the request while this future runs.
pub(super) async fn open(
    connector: Arc<dyn ChannelProvider>,
    node: NodeId,
    request: VectoredRequest,
    input: Option<StartInput>,
    slot: RequestSlot,
) -> (Response, Option<ReplyItems>) {
    let budget = request.request.term;
    let (mut call, message) = match register_streaming(connector, node, request).await {
        Ok(started) => started,
        Err(failure) => return (error_response(failure, budget), None),
    };

    slot.set(&call.channel, call.id);
    if let Some(input) = input {
        let writer = ItemWriter::for_input(Arc::clone(&call.channel.link), call.id);
        input(CallInput { writer, channel: Arc::clone(&call.channel), call: call.id });
    }

    let (response, reader) = send(&mut call, message).await;
    (response, reader.map(|reader| ReplyItems { reader, call }))
}

/// Waits for a connection to `node`, and registers the call and its response stream there. Returns
/// the message that must be passed to `send` next.
async fn register_streaming(
    connector: Arc<dyn ChannelProvider>,
    node: NodeId,
    request: VectoredRequest,
) -> Result<(SentRequest, VectoredMessage), RpcError> {
    let limit = connector.max_body();
    if request.body_len() > limit {
        return Err(RpcError::RequestTooLarge { limit });
    }

    let channel = ready_channel(connector, node, request.request.term, request.body_len()).await?;

    // The streaming calls to one peer are limited. A method may declare a higher limit in a field.
    let method = super::signed::limit_group(&request.request);
    let declared = request.request.headers.field().map_or(0, |StreamLimit(limit)| limit);
    let method_limit = MethodLimit { method, declared };
    if channel.link.items.is_full(method_limit) {
        return Err(RpcError::Overloaded { retry_after: STREAM_LIMIT_RETRY_AFTER });
    }

    let (mut call, message) = register(channel, request, Instant::now(), Waker::noop())?;
    call.channel.link.expect_items(ItemStreamId { call: call.id, is_input: false });
    call.channel.link.items.count_call(call.id, method_limit);
    call.has_streams = true;
    Ok((call, message))
}

/// Sends the request, and waits until the handler replies or starts streaming.
async fn send(
    call: &mut SentRequest,
    vectored: VectoredMessage,
) -> (Response, Option<Box<ItemReader>>) {
    let (message, tail) = vectored;
    let link = Arc::clone(&call.channel.link);

    // `register` sets `may_have_arrived` in advance if it has reserved space on the lane, the
    // link's shared stream. Otherwise the body gets a dedicated stream. Both branches keep the flag
    // accurate, because it decides whether dropping the call must cancel it on the peer.
    let needs_dedicated_stream = !call.may_have_arrived;
    if needs_dedicated_stream {
        let mut upload = pin!(link.send_on_stream(message, tail));
        tokio::select! {
            biased;
            completed = poll_fn(|cx| call.poll_opened(cx)) => return completed,
            // A peer that rejects the body sends a reply; a lost connection ends the wait.
            _ = &mut upload => {}
        }
        call.may_have_arrived = true;
    } else if link.lane.push_vectored(&message, tail).is_err() {
        call.may_have_arrived = false;
        return (error_response(connection_closed(), call.budget), None);
    }

    poll_fn(|cx| call.poll_opened(cx)).await
}

impl SentRequest {
    /// Resolves when the handler has replied, or with a reader when it has started streaming.
    fn poll_opened(&mut self, cx: &Context<'_>) -> Poll<(Response, Option<Box<ItemReader>>)> {
        let id = self.id;
        let items = &self.channel.link.items;
        let stream = ItemStreamId { call: id, is_input: false };

        // An error here can be ignored: a lost connection also completes the call, which is polled
        // below.
        if let Poll::Ready(Ok(mut first)) = items.poll_first(stream, cx) {
            // Once items flow, neither the deadline nor an unresponsive peer fails the call here.
            let mut budget = self.budget;
            if let Some(call) = self.channel.calls().find(id) {
                call.budget.lift();
                call.fails_if_unresponsive = false;
                budget = call.budget;
            }

            let headers = std::mem::take(&mut first.headers);
            let response = Response { result: Ok(Bytes::new()), headers, load: None, term: budget };
            let link = Arc::clone(&self.channel.link);
            return Poll::Ready(match ItemReader::for_reply(link, id, first) {
                Ok(reader) => (response, Some(Box::new(reader))),
                Err(_) => (error_response(RpcError::Disconnected, budget), None),
            });
        }

        self.poll(cx).map(|completed| (completed.response, None))
    }
}

/// The response stream of a remote handler. Dropping it cancels the call.
pub struct ReplyItems {
    reader: Box<ItemReader>,
    call: SentRequest,
}

impl ReplyItems {
    /// Polls for the next item. Returns `None` at the end of the stream.
    ///
    /// # Errors
    ///
    /// Returns an error if the call has failed.
    pub fn poll_next(&mut self, cx: &mut Context<'_>) -> Poll<Result<Option<Bytes>, RpcError>> {
        match ready!(self.reader.poll_next(cx)) {
            Ok(None) => {
                self.call.unregister();
                Poll::Ready(Ok(None))
            }
            Ok(item) => Poll::Ready(Ok(item)),
            Err(ItemsError::TooLarge { limit }) => {
                Poll::Ready(Err(RpcError::ReplyTooLarge { limit }))
            }
            // The stream has stopped without its end marker, so the reply carries the reason.
            Err(_) => {
                let completed = ready!(self.call.poll(cx)).response.result;
                Poll::Ready(Err(completed.err().unwrap_or(RpcError::Disconnected)))
            }
        }
    }
}

impl fmt::Debug for ReplyItems {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("ReplyItems").field(&self.reader).finish()
    }
}

/// The input stream of a call to another node.
#[derive(Debug)]
pub struct CallInput {
    /// The item writer. [`poll_wanted`](ItemWriter::poll_wanted) resolves when the handler starts
    /// reading.
    pub writer: ItemWriter,
    channel: Arc<Channel>,
    /// The id of the call on `channel`.
    call: u64,
}

impl CallInput {
    /// Removes the call's deadline, because the handler is reading the input.
    pub fn begin(&self) {
        if let Some(call) = self.channel.calls().find(self.call) {
            call.budget.lift();
        }
    }

    /// Whether the call has neither completed nor failed.
    pub fn is_pending(&self) -> bool {
        self.channel.calls().peek(self.call).is_some()
    }

    /// Whether the handler has neither replied nor started streaming.
    pub fn awaits_reply(&self) -> bool {
        self.channel.link.items.is_awaited(ItemStreamId { call: self.call, is_input: false })
    }

    /// Sets the reply timeout, once the handler has read all input or stopped reading. Has no
    /// effect if the handler has started streaming.
    pub fn limit_reply(&self, timeout: Duration) {
        if !self.awaits_reply() {
            return;
        }
        let deadline = deadline_after(timeout);
        if let Some(call) = self.channel.calls().find(self.call) {
            call.budget = DeadlineBudget::fixed(deadline);
        }
        self.channel.schedule_expiry(deadline);
    }

    /// Fails the call with this error.
    pub fn fail(self, failure: RpcError) {
        let waker = self.channel.calls().complete(self.call, |call| call.end(Err(failure)));
        if let Some(waker) = waker {
            self.channel.link.lane.push_if_open(&Message::Cancel { id: self.call });
            waker.wake();
        }
    }
}
