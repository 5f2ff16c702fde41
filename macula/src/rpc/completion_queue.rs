//! A completion queue for the requests of one multicast call, which wakes the caller once for a
//! batch of replies.
//!
//! A result stays in the slot of its request. The queue only says which requests to poll.
//!
//! Guarantee: a request that is not dropped completes exactly once, by its deadline. A failure
//! wakes the caller immediately, and so does any reply from [`MAX_BATCH_DELAY`] after the start.

use std::collections::VecDeque;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use nebula_util::sync::Mutex;
use tokio::time::Instant;

use super::channel::{Channel, PendingCall, Recipient, unpaced_cost};
use super::response_future::{SentRequest, request_message};
use super::{DeadlineBudget, Request, ResponseFuture};
use crate::limits::LANE_THRESHOLD;
use crate::wire::Message;

/// An unread reply keeps its read buffer alive, and counts as in flight for load balancing. So it
/// must not wait for a slow node.
const MAX_BATCH_DELAY: Duration = Duration::from_millis(15);

/// Receives the indices of requests in the order of their completion.
#[derive(Debug)]
pub struct CompletionQueue(Mutex<QueueState>);

#[derive(Debug, Default)]
struct QueueState {
    ready: VecDeque<usize>,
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

    /// Takes the oldest index. Without one, the task sleeps until there are `batch` replies.
    #[inline]
    pub fn poll_next(&self, cx: &Context<'_>, batch: usize) -> Poll<usize> {
        let mut state = self.0.lock();
        if let Some(index) = state.ready.pop_front() {
            return Poll::Ready(index);
        }

        state.batch = batch;
        state.caller = Some(cx.waker().clone());
        Poll::Pending
    }

    /// Queues an index, and wakes the caller immediately.
    pub fn notify(&self, index: usize) {
        let is_urgent = true;
        self.push(index, is_urgent).into_iter().for_each(Waker::wake);
    }

    /// Queues an index, and returns the task to wake, if any.
    #[inline]
    pub(super) fn push(&self, index: usize, is_urgent: bool) -> Option<Waker> {
        let state = &mut *self.0.lock();
        state.ready.push_back(index);
        state.caller.take_if(|_| is_urgent || state.is_flushed || state.ready.len() >= state.batch)
    }

    /// Stops holding results back for a batch, and returns the task to wake, if any.
    pub(super) fn flush(&self) -> Option<Waker> {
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
    #[inline]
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
    ) -> Option<ResponseFuture> {
        let Message::Request { id, body, .. } = &mut self.message else { return None };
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
        let recipient = Recipient::Queue(Arc::clone(queue), index);
        let cost = unpaced_cost(false, body.len());
        *id = channel.add_call(call, false, recipient, self.check_at, cost)?;

        let sent = SentRequest::new(channel, *id, self.budget, true);
        sent.channel.link.lane.push(&self.message).ok()?;
        Some(ResponseFuture::waiting(sent))
    }
}
