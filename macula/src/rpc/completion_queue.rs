//! A completion queue for the requests of one multicast call, which wakes the caller once for a
//! batch of replies.
//!
//! Guarantee: a request that is not dropped completes exactly once, by its deadline. A failure
//! wakes the caller immediately, and so does any reply from [`MAX_BATCH_DELAY`] after the start.

use std::collections::VecDeque;
use std::fmt;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use nebula_util::sync::Mutex;
use tokio::time::Instant;

use super::channel::{Channel, CompletedCall, PendingCall, Recipient, ResultSink, unpaced_cost};
use super::response_future::{SentRequest, request_message};
use super::{DeadlineBudget, Request, ResponseFuture};
use crate::limits::LANE_THRESHOLD;
use crate::wire::Message;

/// An unread reply keeps its read buffer alive, and counts as in flight for load balancing. So it
/// must not wait for a slow node.
const MAX_BATCH_DELAY: Duration = Duration::from_millis(15);

/// The index of a request with its result, or an index from [`CompletionQueue::notify`].
type Completion = (usize, Option<CompletedCall>);

/// Receives the results of [`QueuedRequest`]s in the order of their arrival.
#[derive(Debug)]
pub struct CompletionQueue(Mutex<QueueState>);

#[derive(Debug, Default)]
struct QueueState {
    ready: VecDeque<Completion>,
    /// The number of replies that wake the caller.
    batch: usize,
    is_flushed: bool,
    caller: Option<Waker>,
}

impl CompletionQueue {
    /// Creates a queue with space for `capacity` completions.
    pub fn new(capacity: usize) -> Arc<Self> {
        let ready = VecDeque::with_capacity(capacity);
        Arc::new(Self(Mutex::new(QueueState { ready, ..QueueState::default() })))
    }

    /// Takes the oldest completion. Without one, the task sleeps until there are `batch` replies.
    #[inline]
    pub fn poll_next(&self, cx: &Context<'_>, batch: usize) -> Poll<Completion> {
        let mut state = self.0.lock();
        if let Some(completion) = state.ready.pop_front() {
            return Poll::Ready(completion);
        }
        state.batch = batch;
        state.caller = Some(cx.waker().clone());
        Poll::Pending
    }

    /// Queues an index without a result, and wakes the caller.
    pub fn notify(&self, index: usize) {
        let mut state = self.0.lock();
        state.ready.push_back((index, None));
        let caller = state.caller.take();
        drop(state);
        caller.into_iter().for_each(Waker::wake);
    }
}

impl ResultSink<CompletedCall> for CompletionQueue {
    fn push(&self, index: usize, call: CompletedCall) -> Option<Waker> {
        let state = &mut *self.0.lock();
        let is_urgent = call.response.result.is_err() || state.is_flushed;
        state.ready.push_back((index, Some(call)));
        state.caller.take_if(|_| is_urgent || state.ready.len() >= state.batch)
    }

    fn flush(&self) -> Option<Waker> {
        let state = &mut *self.0.lock();
        state.is_flushed = true;
        state.caller.take_if(|_| !state.ready.is_empty())
    }
}

/// A small request that is built once, and sent to many nodes.
#[derive(Debug)]
pub struct RequestTemplate {
    message: Message,
    budget: DeadlineBudget,
    check_at: Instant,
}

impl RequestTemplate {
    /// Returns `None` if the request has expired, or is too large for the lane or for `max_body`.
    /// Its `moved`, `sent`, `leave_if_silent` and `is_paced` are ignored.
    pub fn new(request: Request, now: Instant, max_body: usize) -> Option<Self> {
        let budget = request.term;
        let remaining = budget.deadline().saturating_duration_since(now);
        (request.body.len() <= LANE_THRESHOLD.min(max_body) && !remaining.is_zero()).then(|| Self {
            message: request_message(0, request, remaining),
            budget,
            check_at: now + remaining.min(MAX_BATCH_DELAY),
        })
    }

    /// Returns `None` if nothing was sent, because the channel cannot take the request now.
    #[inline]
    pub(crate) fn send(
        &mut self,
        channel: Arc<Channel>,
        queue: &Arc<CompletionQueue>,
        index: usize,
    ) -> Option<QueuedRequest> {
        let Message::Request { id, body, .. } = &mut self.message else {
            return None;
        };
        let link = &channel.link;
        if !(link.lane.has_capacity() && link.reserve_lane(body.len())) {
            return None;
        }
        let call = PendingCall {
            fails_if_unresponsive: false,
            is_stalled: false,
            budget: self.budget,
            extension: None,
        };
        let recipient = Recipient::Sink(Arc::clone(queue) as _, index);
        let cost = unpaced_cost(false, body.len());
        *id = channel.add_call(call, false, recipient, self.check_at, cost)?;
        let sent = SentRequest::new(channel, *id, self.budget, true);
        sent.channel.link.lane.push(&self.message).ok()?;
        Some(QueuedRequest(sent))
    }
}

/// A request whose result goes to a [`CompletionQueue`]. Dropping it cancels the request.
pub struct QueuedRequest(SentRequest);

impl QueuedRequest {
    /// The deadline with its extensions, or `None` once the result is in the queue.
    pub fn deadline(&self) -> Option<Instant> {
        self.0.deadline()
    }

    /// Drops a request whose result has arrived.
    #[inline]
    pub fn finish(mut self) {
        self.0.completed = true;
    }

    /// Continues as an ordinary request, with the result from the queue if there was one.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future cancels the call, which may have run.
    pub fn into_response(self, result: Option<CompletedCall>) -> ResponseFuture {
        ResponseFuture::resume(self.0, result)
    }
}

impl fmt::Debug for QueuedRequest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("QueuedRequest").field(&self.0.id).finish()
    }
}
