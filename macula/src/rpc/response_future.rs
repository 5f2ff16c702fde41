//! The caller's side of one request: sends it, waits for the reply, and cancels it when dropped.
//!
//! A request is first *registered* in its channel's table of pending calls, where the reply, the
//! deadline or a disconnect completes it. It is then sent in one of two ways:
//!
//! - On the *fast path*, the channel is open and the body goes on the *lane*, the stream that all
//!   small messages of a connection share. The future then only polls the table.
//! - On the *slow path*, a boxed future waits for a connection or for capacity on the lane, or
//!   uploads a large body on a dedicated stream. That future hides the request's channel and id, so
//!   it shares them through a `RequestSlot`, for `progress` and `deadline`.

use std::fmt;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker, ready};
use std::time::Duration;

use bytes::Bytes;
use futures_util::FutureExt;
use futures_util::future::{BoxFuture, poll_fn};
use tokio::time::Instant;

use super::channel::{Channel, CompletedCall, PendingCall, Recipient, unpaced_cost};
use super::client::{ChannelProvider, ready_channel};
use super::request_progress::RequestSlot;
use super::streaming_call::{ReplyItems, StartInput, open};
use super::{DeadlineBudget, Headers, Phase, Progress, Request, Response, RpcError};
use crate::identity::NodeId;
use crate::wire::{ItemStreamId, Message, total_len};

// Hand-written to keep the future small: if the channel is open and the body fits on the lane (the
// connection's shared stream), the future only waits for the reply.
/// The response to a request to one node. The request is sent on the first poll, and cancelled if
/// the future is dropped before the reply arrives.
///
/// # Cancel safety
///
/// Dropping the future cancels the call. The method may have run, completely or in part.
#[must_use = "futures do nothing unless they are awaited"]
pub struct ResponseFuture(ResponseStage);

/// A request, and the chunks that continue its body.
pub(crate) struct VectoredRequest {
    pub(crate) request: Request,
    pub(crate) tail: Vec<Bytes>,
}

impl VectoredRequest {
    #[inline]
    pub(super) fn body_len(&self) -> usize {
        self.request.body.len() + total_len(&self.tail)
    }
}

/// A request's message, and the chunks that continue its body.
pub(super) type VectoredMessage = (Message, Vec<Bytes>);

enum ResponseStage {
    /// The future has not been polled, so nothing has been sent.
    Start(Box<(Arc<dyn ChannelProvider>, NodeId, VectoredRequest)>),
    /// The request is on the lane, and its reply is awaited.
    Waiting(SentRequest),
    /// A connection must be opened first, or the body is sent on a dedicated stream. There is no
    /// slot if the future comes from `from_future`.
    SlowPath(BoxFuture<'static, Response>, Option<RequestSlot>),
    /// A streaming call, until its reply arrives or its response stream starts.
    Opening(BoxFuture<'static, (Response, Option<ReplyItems>)>, RequestSlot),
    /// The handler has started streaming its response.
    Items(Box<ReplyItems>),
    /// The request could not be sent, or its response is already known.
    Ready(Box<Response>),
    /// The call has completed. Contains the arrival time of the reply, if there was one.
    Completed(Option<Instant>),
}

impl ResponseFuture {
    pub(crate) fn new(
        connector: Arc<dyn ChannelProvider>,
        node: NodeId,
        request: VectoredRequest,
    ) -> Self {
        Self(ResponseStage::Start(Box::new((connector, node, request))))
    }

    /// Wraps the response to a request that is not sent by itself, but as part of a batch.
    pub(crate) fn from_future(response: BoxFuture<'static, Response>) -> Self {
        Self(ResponseStage::SlowPath(response, None))
    }

    #[inline]
    pub(super) fn waiting(sent: SentRequest) -> Self {
        Self(ResponseStage::Waiting(sent))
    }

    fn ready(response: Response) -> Self {
        Self(ResponseStage::Ready(Box::new(response)))
    }

    /// Creates the future of a streaming call.
    pub(crate) fn opening(
        connector: Arc<dyn ChannelProvider>,
        node: NodeId,
        request: VectoredRequest,
        input: Option<StartInput>,
    ) -> Self {
        let slot = RequestSlot::default();
        Self(ResponseStage::Opening(
            Box::pin(open(connector, node, request, input, slot.clone())),
            slot,
        ))
    }

    /// Takes the response stream, if the future has resolved and the handler is streaming its
    /// response.
    #[inline]
    pub fn take_items(&mut self) -> Option<Box<ReplyItems>> {
        if !matches!(self.0, ResponseStage::Items(_)) {
            return None;
        }
        match std::mem::replace(&mut self.0, ResponseStage::Completed(None)) {
            ResponseStage::Items(items) => Some(items),
            _ => None,
        }
    }

    /// Takes the body of the reply and the time of its arrival, if the reply is a result without
    /// headers or fields. Otherwise changes nothing. This is cheaper than a poll.
    #[inline]
    pub fn take_plain_reply(&mut self) -> Option<(Bytes, Instant)> {
        let ResponseStage::Waiting(sent) = &mut self.0 else { return None };
        let (body, replied) = sent.channel.calls().take_if(sent.id, |call| match call {
            CompletedCall { response: Response { result: Ok(body), headers, .. }, replied }
                if headers.is_blank() =>
            {
                replied.map(|replied| (std::mem::take(body), replied))
            }
            _ => None,
        })?;

        sent.completed = true;
        self.0 = ResponseStage::Completed(Some(replied));
        Some((body, replied))
    }

    /// Whether the request has been sent and its waker registered. The future then needs no polling
    /// until the waker is woken on completion.
    pub fn is_sent(&self) -> bool {
        matches!(self.0, ResponseStage::Waiting(_))
    }

    /// The progress of the request until its reply. The task is woken when the request stalls, but
    /// not when its connection recovers.
    #[inline]
    pub fn progress(&self) -> Progress {
        match &self.0 {
            ResponseStage::Waiting(sent) => sent.channel.progress(sent.id),
            ResponseStage::SlowPath(_, Some(slot)) | ResponseStage::Opening(_, slot) => {
                slot.progress()
            }
            ResponseStage::Start(..) => Progress::Unsent,
            _ => Progress::Sent,
        }
    }

    /// The current deadline, which the handler may have extended. `None` if the request has not
    /// been sent or has completed.
    pub fn deadline(&self) -> Option<Instant> {
        match &self.0 {
            ResponseStage::Waiting(sent) => sent.deadline(),
            ResponseStage::SlowPath(_, Some(slot)) | ResponseStage::Opening(_, slot) => {
                slot.deadline()
            }
            _ => None,
        }
    }

    /// The arrival time of the reply, once the future has returned it. `None` if there was no
    /// reply, or if it came on a dedicated stream.
    pub fn replied(&self) -> Option<Instant> {
        match self.0 {
            ResponseStage::Completed(replied) => replied,
            _ => None,
        }
    }

    /// Creates a call and sends it immediately if possible. `now` is the current time. `waker` is
    /// woken when the call must be polled.
    #[inline]
    pub(crate) fn sent<C: ChannelProvider + ?Sized>(
        connector: &Arc<C>,
        node: NodeId,
        request: VectoredRequest,
        now: Instant,
        waker: &Waker,
    ) -> Self {
        let budget = request.request.term;
        let started = try_send(connector, node, request, now, waker);
        started.map_or_else(|error| Self::ready(error_response(error, budget)), Self)
    }
}

/// A future without a request, which never resolves.
impl Default for ResponseFuture {
    fn default() -> Self {
        Self(ResponseStage::Completed(None))
    }
}

impl fmt::Debug for ResponseFuture {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ResponseFuture").field("is_sent", &self.is_sent()).finish_non_exhaustive()
    }
}

impl Future for ResponseFuture {
    type Output = Response;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Response> {
        loop {
            let (response, replied) = match &mut self.0 {
                ResponseStage::Waiting(sent) => {
                    let CompletedCall { response, replied } = ready!(sent.poll(cx));
                    (response, replied)
                }
                ResponseStage::SlowPath(slow_path, _) => (ready!(slow_path.poll_unpin(cx)), None),
                ResponseStage::Opening(opening, _) => {
                    let (response, items) = ready!(opening.poll_unpin(cx));
                    if let Some(items) = items {
                        self.0 = ResponseStage::Items(Box::new(items));
                        return Poll::Ready(response);
                    }
                    (response, None)
                }
                ResponseStage::Completed(_) | ResponseStage::Items(_) => {
                    return Poll::Pending;
                }
                // These stages are consumed by value, so they are moved out and matched again.
                ResponseStage::Start(..) | ResponseStage::Ready(_) => {
                    match std::mem::replace(&mut self.0, ResponseStage::Completed(None)) {
                        ResponseStage::Ready(response) => return Poll::Ready(*response),
                        ResponseStage::Start(start) => {
                            let (connector, node, request) = *start;
                            let now = Instant::now();
                            *self = Self::sent(&connector, node, request, now, cx.waker());
                        }
                        _ => {}
                    }
                    // Sending has registered the waker, so another poll would find nothing.
                    if self.is_sent() {
                        return Poll::Pending;
                    }
                    continue;
                }
            };

            self.0 = ResponseStage::Completed(replied);
            return Poll::Ready(response);
        }
    }
}

pub(crate) fn error_response(error: RpcError, budget: DeadlineBudget) -> Response {
    Response { result: Err(error), headers: Headers::new(), load: None, term: budget }
}

/// Sends the request if that is possible without waiting, and otherwise returns the slow path.
#[inline(always)]
fn try_send<C: ChannelProvider + ?Sized>(
    connector: &Arc<C>,
    node: NodeId,
    request: VectoredRequest,
    now: Instant,
    waker: &Waker,
) -> Result<ResponseStage, RpcError> {
    let limit = connector.max_body();
    if request.body_len() > limit {
        return Err(RpcError::RequestTooLarge { limit });
    }

    if let Some(channel) =
        connector.channel(&node).filter(|channel| channel.link.lane.has_capacity())
    {
        let outer_slot = None;
        return send(channel, request, now, waker, outer_slot);
    }

    // The request must wait for a connection, or for capacity on the lane.
    let connector = connector.clone();
    let slot = RequestSlot::default();
    let outer_slot = slot.clone();
    let response = Box::pin(async move {
        let budget = request.request.term;
        let channel = ready_channel(connector, node, budget, request.body_len()).await;
        // No waker is needed yet, because the result is awaited next, which registers this task's.
        let send_on = |channel| send(channel, request, Instant::now(), Waker::noop(), Some(&slot));
        match channel.and_then(send_on) {
            Ok(sent) => ResponseFuture(sent).await,
            Err(error) => error_response(error, budget),
        }
    });
    Ok(ResponseStage::SlowPath(response, Some(outer_slot)))
}

/// Registers the request and sends it on this channel. `outer_slot` belongs to the slow path that
/// has waited for the channel, if there is one, and receives the request's channel and id.
#[inline(always)]
fn send(
    channel: Arc<Channel>,
    request: VectoredRequest,
    now: Instant,
    waker: &Waker,
    outer_slot: Option<&RequestSlot>,
) -> Result<ResponseStage, RpcError> {
    let (mut request, (message, tail)) = register(channel, request, now, waker)?;
    outer_slot.inspect(|slot| slot.set(&request.channel, request.id));

    // `register` has reserved no space on the lane, so the body gets a dedicated stream.
    if !request.may_have_arrived {
        let slot = RequestSlot::default();
        slot.set(&request.channel, request.id);
        return Ok(ResponseStage::SlowPath(
            Box::pin(request.send_and_wait(message, tail)),
            Some(slot),
        ));
    }

    if request.channel.link.lane.push_vectored(&message, tail).is_err() {
        request.may_have_arrived = false;
        return Err(connection_closed());
    }
    Ok(ResponseStage::Waiting(request))
}

pub(super) fn connection_closed() -> RpcError {
    RpcError::Unreachable("connection just closed".into())
}

/// Registers a request as pending on this channel. The request must be sent next: on the lane if
/// `may_have_arrived` is set, otherwise on a dedicated stream.
#[inline(always)]
pub(super) fn register(
    channel: Arc<Channel>,
    request: VectoredRequest,
    now: Instant,
    waker: &Waker,
) -> Result<(SentRequest, VectoredMessage), RpcError> {
    let length = request.body_len();
    let VectoredRequest { mut request, tail } = request;
    let budget = request.term;
    let remaining = budget.deadline().saturating_duration_since(now);
    if remaining.is_zero() {
        return Err(RpcError::Deadline { phase: Phase::Dial });
    }

    let call = PendingCall {
        fails_if_unresponsive: request.leave_if_silent,
        is_stalled: false,
        budget,
        extension: request.moved.take(),
    };

    let needs_stream = !channel.link.reserve_lane(length);
    let cost = unpaced_cost(request.is_paced, length);
    let id = channel
        .add_call(call, needs_stream, Recipient::Task(waker.clone()), budget.deadline(), cost)
        .ok_or_else(connection_closed)?;
    if let Some(sent) = &request.sent {
        sent.set();
    }

    let message = request_message(id, request, remaining);
    // A request on the lane is pushed as a whole. One on a stream counts only after its upload.
    let may_have_arrived = !needs_stream;
    Ok((SentRequest::new(channel, id, budget, may_have_arrived), (message, tail)))
}

#[inline]
pub(super) fn request_message(id: u64, request: Request, remaining: Duration) -> Message {
    let Request { method, key, body, headers, term, .. } = request;
    let extension_budget = term.room();
    let extensions = term.extensions();
    Message::Request { id, method, key, remaining, extension_budget, extensions, headers, body }
}

/// A request that was sent. Dropping it cancels the request unless its reply has arrived.
pub(super) struct SentRequest {
    pub(super) channel: Arc<Channel>,
    pub(super) id: u64,
    /// The budget at the time the request was sent.
    pub(super) budget: DeadlineBudget,
    /// The peer may have received the request. A request that was not sent completely is dropped
    /// with its stream, and there is nothing to cancel.
    pub(super) may_have_arrived: bool,
    /// The reply has been returned.
    pub(super) completed: bool,
    /// The call may have item streams, which close with it.
    pub(super) has_streams: bool,
}

impl SentRequest {
    pub(super) fn new(
        channel: Arc<Channel>,
        id: u64,
        budget: DeadlineBudget,
        may_have_arrived: bool,
    ) -> Self {
        Self { channel, id, budget, may_have_arrived, completed: false, has_streams: false }
    }

    pub(super) fn deadline(&self) -> Option<Instant> {
        self.channel.calls().peek(self.id).map(|call| call.budget.deadline())
    }

    /// Resolves when the request completes, which the channel guarantees by the deadline.
    #[inline]
    pub(super) fn poll(&mut self, cx: &Context<'_>) -> Poll<CompletedCall> {
        let completed = ready!(self.channel.calls().poll(self.id, cx.waker()));
        self.completed = true;
        let disconnected = || CompletedCall {
            response: error_response(RpcError::Disconnected, self.budget),
            replied: None,
        };
        Poll::Ready(completed.unwrap_or_else(disconnected))
    }

    /// Uploads the request on a dedicated stream, and waits for its outcome. The call may complete
    /// during the upload, for example at its deadline.
    async fn send_and_wait(mut self, message: Message, tail: Vec<Bytes>) -> Response {
        let link = self.channel.link.clone();
        let upload = link.send_on_stream(message, tail);
        tokio::pin!(upload);
        tokio::select! {
            biased;
            completed = poll_fn(|cx| self.poll(cx)) => return completed.response,
            // A failed upload needs no handling. A peer that rejects the body sends a reply, and a
            // lost connection fails the call, so the wait below ends either way.
            _ = &mut upload => {}
        }

        self.may_have_arrived = true;
        poll_fn(|cx| self.poll(cx)).await.response
    }

    /// Unregisters a request that will get no reply.
    pub(super) fn unregister(&mut self) {
        if !std::mem::replace(&mut self.completed, true) {
            self.channel.calls().forget(self.id);
        }
    }

    /// Cancels the request on the peer, if the peer may have received it.
    fn cancel(&self) {
        if self.may_have_arrived {
            self.channel.link.lane.push_if_open(&Message::Cancel { id: self.id });
        }
    }
}

impl Drop for SentRequest {
    fn drop(&mut self) {
        // The table is unlocked before the cancellation is sent.
        let was_pending = !self.completed && self.channel.calls().forget(self.id);
        if was_pending {
            self.cancel();
        }
        if self.has_streams {
            let items = &self.channel.link.items;
            items.forget(ItemStreamId { call: self.id, is_input: false });
            items.stop_sending(ItemStreamId { call: self.id, is_input: true });
        }
    }
}

#[cfg(test)]
mod tests;
