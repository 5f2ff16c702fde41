//! Calls with streams: of input, or of items as the result.
//!
//! Protocol: the request is an ordinary one. The caller sends input once the other node has granted
//! credit for it, which proves that the handler reads it. A handler that replies with items sends the
//! first ones in a message of their own, and the others on a stream. Their end is the end of the call.
//! If the items stop without it, an ordinary reply has the reason. So a node of a release without
//! streams is never sent anything but a request, which it refuses.

use std::fmt;
use std::future::poll_fn;
use std::pin::pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker, ready};
use std::time::Duration;

use bytes::Bytes;
use tokio::time::Instant;

use super::channel::Channel;
use super::client::{ChannelProvider, ready_channel};
use super::response_future::{SentRequest, failed, gone, register};
use super::{Request, Response, RpcError};
use crate::identity::NodeId;
use crate::transport::items::{ItemReader, ItemWriter, ItemsError};
use crate::wire::{ItemStreamId, Message};

/// The retry delay for a node to which there are too many streams.
const STREAM_LIMIT_RETRY_AFTER: Duration = Duration::from_millis(50);

/// Is given the input of a call once its request is sent.
pub type StartInput = Box<dyn FnOnce(CallInput) + Send>;

/// Sends a request whose reply may be items. Resolves when the handler replies or begins to send
/// items. Dropping the future cancels the call.
pub(super) async fn open(
    connector: Arc<dyn ChannelProvider>,
    node: NodeId,
    request: Request,
    input: Option<StartInput>,
) -> (Response, Option<ReplyItems>) {
    let term = request.term;
    let (mut call, message) = match begin(connector, node, request).await {
        Ok(begun) => begun,
        Err(failure) => return (failed(failure, term), None),
    };
    if let Some(input) = input {
        let writer = ItemWriter::of_input(Arc::clone(&call.channel.link), call.id);
        input(CallInput { writer, channel: Arc::clone(&call.channel), call: call.id });
    }
    let (response, reader) = send(&mut call, message).await;
    (response, reader.map(|reader| ReplyItems { reader, call }))
}

/// Registers the request.
async fn begin(
    connector: Arc<dyn ChannelProvider>,
    node: NodeId,
    request: Request,
) -> Result<(SentRequest, Message), RpcError> {
    let limit = connector.max_body();
    if request.body.len() > limit {
        return Err(RpcError::RequestTooLarge { limit });
    }
    let channel = ready_channel(connector, node, request.term).await?;
    if channel.link.items.is_full() {
        return Err(RpcError::Overloaded { retry_after: STREAM_LIMIT_RETRY_AFTER });
    }
    let (mut call, message) = register(channel, request, Instant::now(), Waker::noop())?;
    call.channel.link.expect_items(ItemStreamId { call: call.id, is_input: false });
    call.has_items = true;
    Ok((call, message))
}

/// Sends the request, and waits until the handler replies or begins to send items.
async fn send(call: &mut SentRequest, message: Message) -> (Response, Option<Box<ItemReader>>) {
    let link = Arc::clone(&call.channel.link);
    if !call.handed_over {
        let mut upload = pin!(link.send_on_stream(message));
        tokio::select! {
            biased;
            ended = poll_fn(|cx| call.poll_opened(cx)) => return ended,
            // A peer that rejects the body sends a reply; a lost connection ends the wait.
            _ = &mut upload => {}
        }
        call.handed_over = true;
    } else if link.lane.push(&message).is_err() {
        call.handed_over = false;
        return (failed(gone(), call.term), None);
    }
    poll_fn(|cx| call.poll_opened(cx)).await
}

impl SentRequest {
    /// Resolves when the handler has replied, or has begun to send items.
    fn poll_opened(&mut self, cx: &Context<'_>) -> Poll<(Response, Option<Box<ItemReader>>)> {
        let (id, items) = (self.id, &self.channel.link.items);
        let stream = ItemStreamId { call: id, is_input: false };
        // If the connection is lost, the call has ended, too.
        if let Poll::Ready(Ok(mut first)) = items.poll_first(stream, cx) {
            let mut term = self.term;
            if let Some(call) = self.channel.calls().find(id) {
                call.term.lift();
                call.leaves_if_silent = false;
                term = call.term;
            }
            let headers = std::mem::take(&mut first.headers);
            let response = Response { result: Ok(Bytes::new()), headers, load: None, term };
            let link = Arc::clone(&self.channel.link);
            return Poll::Ready(match ItemReader::of_reply(link, id, first) {
                Ok(reader) => (response, Some(Box::new(reader))),
                Err(_) => (failed(RpcError::Disconnected, term), None),
            });
        }
        self.poll(cx).map(|ended| (ended.response, None))
    }
}

/// The items with which a handler on another node replies. Dropping it cancels the call.
pub struct ReplyItems {
    reader: Box<ItemReader>,
    call: SentRequest,
}

impl ReplyItems {
    /// The next item; none once the handler has sent all of them.
    ///
    /// # Errors
    ///
    /// The call has failed.
    pub fn poll_next(&mut self, cx: &mut Context<'_>) -> Poll<Result<Option<Bytes>, RpcError>> {
        match ready!(self.reader.poll_next(cx)) {
            Ok(None) => {
                self.call.forget();
                Poll::Ready(Ok(None))
            }
            Ok(item) => Poll::Ready(Ok(item)),
            Err(ItemsError::TooLarge { limit }) => {
                Poll::Ready(Err(RpcError::ReplyTooLarge { limit }))
            }
            Err(_) => {
                let ended = ready!(self.call.poll(cx)).response.result;
                Poll::Ready(Err(ended.err().unwrap_or(RpcError::Disconnected)))
            }
        }
    }
}

impl fmt::Debug for ReplyItems {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("ReplyItems").field(&self.reader).finish()
    }
}

/// The input of a call to another node, which is sent as a stream.
#[derive(Debug)]
pub struct CallInput {
    /// Writes the items. It is [wanted](ItemWriter::poll_wanted) when the handler reads them.
    pub writer: ItemWriter,
    channel: Arc<Channel>,
    call: u64,
}

impl CallInput {
    /// Lifts the deadline of the call, since the handler reads what is sent.
    pub fn begin(&self) {
        if let Some(call) = self.channel.calls().find(self.call) {
            call.term.lift();
        }
    }

    /// Whether the handler has neither replied nor begun to send items.
    pub fn awaits_reply(&self) -> bool {
        self.channel.link.items.is_awaited(ItemStreamId { call: self.call, is_input: false })
    }

    /// Sets the time for the reply, once the handler has read the end of the input or reads no more. It
    /// does not hold for a handler that has begun to send items.
    pub fn limit_reply(&self, timeout: Duration) {
        if !self.awaits_reply() {
            return;
        }
        let deadline = Instant::now() + timeout;
        if let Some(call) = self.channel.calls().find(self.call) {
            call.term.limit(deadline);
        }
        self.channel.end_calls_at(deadline);
    }

    /// Ends the call with this error.
    pub fn fail(self, failure: RpcError) {
        let waker = self.channel.calls().complete(self.call, |call| call.end(Err(failure)));
        if let Some(waker) = waker {
            // On a closed link there is nothing left to cancel.
            let _ = self.channel.link.lane.push(&Message::Cancel { id: self.call });
            waker.wake();
        }
    }
}
