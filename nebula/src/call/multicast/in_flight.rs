//! The attempts of a multicast call that have no result yet, before and after the call is decided.
//!
//! Each target has a slot. The index of an attempt that must be polled arrives in one completion
//! queue: from its connection if the attempt has the call's shared request, and otherwise from a
//! waker of its own. `poll_results` reads the queue and appends to `results`, from which the call
//! takes them.
//!
//! Guarantee: each target gets one result, by its deadline. Targets whose deadlines have passed
//! expire together, so that no decision depends on their order.

use std::collections::VecDeque;
use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, Wake, Waker, ready};
use std::time::Duration;

use futures_util::FutureExt as _;
use macula::rpc::{CompletionQueue, Headers};
use tokio::task::coop::{has_budget_remaining, unconstrained};
use tokio::time::{Instant, Sleep, sleep_until};

use super::request::{Requests, StartedAttempt};
use super::{AttemptReply, split_headers};
use crate::call::attempt::RunningAttempt;
use crate::call::attempt::remote::RemoteAttempt;
use crate::call::attempt::remote::request::SharedRequest;
use crate::call::error::CallError;
use crate::call::error::attempt::{Attempt, Ending, Executed, Outcome, Phase};
use crate::call::error::attempt_log::AttemptLog;
use crate::call::quorum::fanout::TargetResult;
use crate::call::reply::NodeRef;
use crate::call::reply::late::EncodedReply;
use crate::cluster::logic::snapshot::Path;
use crate::contract::payload::values::CallPayload;

/// Limits the space that a call to a whole fleet reserves in advance.
const MAX_RESERVED_REPLIES: usize = 64;

/// The attempts in flight of one multicast call. Dropping it cancels them.
pub(super) struct InFlight {
    pub(super) nodes: Arc<[NodeRef]>,
    pub(super) requests: Requests,
    started: Instant,
    /// How long after the start the shared request was sent.
    pub(super) shared_after: Duration,
    /// By the index of the target. `None` before the target is called, and once it has a result.
    slots: Vec<Option<Slot>>,
    /// The number of occupied slots, and of those among them that have a waker.
    len: usize,
    with_waker: usize,
    queue: Arc<CompletionQueue>,
    /// An index from the queue that only a task can handle.
    deferred: Option<usize>,
    /// A used payload, into which the next reply is decoded to save an allocation.
    pub(super) spare_payload: Option<Box<dyn CallPayload>>,
    /// A lower bound of the deadlines, so that a result costs no pass over all slots.
    earliest: Option<Instant>,
    /// A connection expires the shared request, so only attempts with a waker need the timer.
    timer: Option<Pin<Box<Sleep>>>,
    /// The results that have not been taken yet.
    pub(super) results: VecDeque<TargetResult<Box<dyn CallPayload>>>,
}

struct Slot {
    attempt: RunningAttempt,
    /// `None` while the attempt waits for the response to the shared request.
    waker: Option<Arc<SlotWaker>>,
}

/// Wakes an attempt by putting its index into the completion queue, at most once per poll.
struct SlotWaker {
    queue: Arc<CompletionQueue>,
    index: usize,
    /// Whether the index has been queued since the attempt was last polled.
    is_queued: AtomicBool,
}

impl SlotWaker {
    fn new(queue: &Arc<CompletionQueue>, index: usize) -> Arc<Self> {
        Arc::new(Self { queue: Arc::clone(queue), index, is_queued: false.into() })
    }
}

impl Wake for SlotWaker {
    fn wake(self: Arc<Self>) {
        if !self.is_queued.swap(true, Ordering::AcqRel) {
            self.queue.notify(self.index);
        }
    }
}

impl InFlight {
    #[inline]
    pub(super) fn new(nodes: Arc<[NodeRef]>, requests: Requests, started: Instant) -> Self {
        Self {
            slots: nodes.iter().map(|_| None).collect(),
            queue: CompletionQueue::new(nodes.len().min(MAX_RESERVED_REPLIES)),
            nodes,
            requests,
            started,
            shared_after: Duration::ZERO,
            len: 0,
            with_waker: 0,
            deferred: None,
            spare_payload: None,
            earliest: None,
            timer: None,
            results: VecDeque::new(),
        }
    }

    pub(super) fn len(&self) -> usize {
        self.len
    }

    /// The size of the encoded arguments, if this target is in flight.
    pub(super) fn bytes(&self, index: usize) -> Option<usize> {
        self.slots[index].as_ref()?;
        Some(self.requests.get(index).ok()?.args.retained_bytes())
    }

    /// Sends the shared request to a target, and returns whether that was possible.
    #[inline]
    pub(super) fn send_shared(&mut self, index: usize, shared: &mut SharedRequest) -> bool {
        let Ok(request) = self.requests.get(index) else { return false };
        let Some(attempt) = RemoteAttempt::start_shared(
            &request.call,
            &self.nodes[index],
            shared,
            &self.queue,
            index,
        ) else {
            return false;
        };

        let deadline = request.call.time_budget.deadline();
        self.insert(
            index,
            Slot { attempt: RunningAttempt::Remote(attempt), waker: None },
            deadline,
        );
        true
    }

    /// Adds an attempt, which sends nothing before the next poll. If the attempt could not start,
    /// its error becomes the target's result.
    pub(super) fn add(&mut self, index: usize, started: StartedAttempt) {
        match started {
            Ok(attempt) => {
                self.with_waker += 1;
                let waker = SlotWaker::new(&self.queue, index);
                waker.wake_by_ref();
                let deadline = attempt.deadline();
                self.insert(index, Slot { attempt, waker: Some(waker) }, deadline);
            }
            Err(error) => self.push_result(index, Err(error)),
        }
    }

    /// Polls every attempt that is not sent yet, whereas `poll_results` stops at the first result.
    pub(super) fn send_attempts(&mut self) {
        for index in 0..self.slots.len() {
            if self.slots[index].as_ref().is_some_and(|slot| slot.waker.is_some()) {
                self.advance(index);
            }
        }
    }

    #[inline]
    fn insert(&mut self, index: usize, slot: Slot, deadline: Instant) {
        self.earliest = Some(self.earliest.unwrap_or(deadline).min(deadline));
        self.slots[index] = Some(slot);
        self.len += 1;
    }

    /// Drops an attempt, which cancels it unless it has finished.
    #[inline]
    fn remove(&mut self, index: usize) {
        if let Some(slot) = &self.slots[index] {
            self.len -= 1;
            self.with_waker -= usize::from(slot.waker.is_some());
            self.slots[index] = None;
        }
    }

    /// Waits until `results` has one result, or all those that expire at the same deadline.
    ///
    /// Resolves to false if `results` is empty and nothing is in flight. Otherwise resolves to
    /// true, which can also happen without a result: when a deadline was extended, or at `wake_at`.
    ///
    /// To save wakeups, replies to the shared request wake the task only once there are `batch`.
    pub(super) fn poll_results(
        &mut self,
        cx: &mut Context<'_>,
        batch: usize,
        wake_at: Option<Instant>,
    ) -> Poll<bool> {
        if !self.results.is_empty() || self.len == 0 {
            return Poll::Ready(!self.results.is_empty());
        }

        // Only the connection of a shared request limits how long a reply waits for its batch.
        while let Poll::Ready(index) = self.poll_index(cx, batch.min(self.len - self.with_waker)) {
            let must_yield = self.advance(index);
            if let Some(first) = self.results.front() {
                // The other targets with this deadline must expire before anything is decided.
                if matches!(first.result, Err(CallError::Deadline(_))) {
                    self.expire(cx);
                }
                return Poll::Ready(true);
            }
            if must_yield {
                cx.waker().wake_by_ref();
                break;
            }
        }

        // No result is ready. Sleep until an attempt may expire, or until `wake_at`.
        let deadline = self.earliest.filter(|_| self.with_waker > 0);
        let Some(due) = deadline.into_iter().chain(wake_at).min() else { return Poll::Pending };
        let timer = self.timer.get_or_insert_with(|| Box::pin(sleep_until(due)));
        if timer.deadline() != due {
            timer.as_mut().reset(due);
        }

        // A local handler may have exhausted the task's coop budget.
        ready!(unconstrained(timer.as_mut()).poll_unpin(cx));
        self.expire(cx);
        Poll::Ready(true)
    }

    #[inline]
    fn poll_index(&mut self, cx: &Context<'_>, batch: usize) -> Poll<usize> {
        match self.deferred.take() {
            Some(index) => Poll::Ready(index),
            None => self.queue.poll_next(cx, batch),
        }
    }

    /// Takes the next result if it is a success, without decoding it. Resolves to `None` if no
    /// target is left, or only [`poll_results`](Self::poll_results) can continue.
    pub(super) fn poll_encoded_success(
        &mut self,
        cx: &Context<'_>,
    ) -> Poll<Option<(usize, EncodedReply)>> {
        if self.len == 0 || self.with_waker > 0 {
            return Poll::Ready(None);
        }

        let index = ready!(self.poll_index(cx, 1));
        let (Some(slot), Ok(request)) = (&mut self.slots[index], self.requests.get(index)) else {
            return self.poll_encoded_success(cx);
        };
        let Some((body, elapsed)) = slot.attempt.take_success(&request.call) else {
            self.deferred = Some(index);
            return Poll::Ready(None);
        };

        let reply = EncodedReply {
            body,
            elapsed: self.shared_after + elapsed,
            is_idempotent: request.call.method.is_idempotent(),
            new_payload: request.new_reply_payload,
        };
        self.remove(index);
        Poll::Ready(Some((index, reply)))
    }

    /// Polls the attempt of a target. Returns whether the task must yield to other tasks.
    #[inline]
    fn advance(&mut self, index: usize) -> bool {
        let (Some(slot), Ok(request)) = (&mut self.slots[index], self.requests.get(index)) else {
            return false;
        };
        let mut payload = self.spare_payload.take().unwrap_or_else(request.new_reply_payload);
        let is_shared = slot.waker.is_none();
        let reply =
            if is_shared { request.take_reply(&mut slot.attempt, &mut *payload) } else { None };

        match reply {
            Some(Ok(elapsed)) => self.results.push_back(TargetResult {
                index,
                result: Ok(payload),
                elapsed: self.shared_after + elapsed,
                headers: Headers::new(),
            }),
            Some(Err(error)) => self.push_result(index, Err(error)),
            None => return self.poll_attempt(index, payload),
        }
        self.remove(index);
        false
    }

    /// Continues [`advance`](Self::advance) for an attempt that may have to wait again.
    #[inline(never)]
    fn poll_attempt(&mut self, index: usize, mut payload: Box<dyn CallPayload>) -> bool {
        let (Some(slot), Ok(request)) = (&mut self.slots[index], self.requests.get_mut(index))
        else {
            return false;
        };
        self.with_waker += usize::from(slot.waker.is_none());
        let slot_waker = slot.waker.get_or_insert_with(|| SlotWaker::new(&self.queue, index));
        slot_waker.is_queued.swap(false, Ordering::AcqRel);

        let waker = Waker::from(Arc::clone(slot_waker));
        let cx = &mut Context::from_waker(&waker);
        let Poll::Ready(result) = request.poll(&mut slot.attempt, &mut *payload, cx) else {
            self.spare_payload = Some(payload);

            // An attempt that has woken itself would be polled again immediately.
            return slot_waker.is_queued.load(Ordering::Acquire) || !has_budget_remaining();
        };

        self.remove(index);
        self.push_result(index, result.map(|headers| (payload, headers)));
        false
    }

    /// Collects the results that have arrived, and expires the targets whose deadlines have passed.
    #[cold]
    fn expire(&mut self, cx: &mut Context<'_>) {
        // A reply that is already queued wins over the deadline, so drain the queue first.
        let collect = poll_fn(|cx| {
            // Bounded, because an attempt may keep waking itself.
            for _ in 0..2 * self.slots.len() {
                let index = ready!(self.poll_index(cx, 1));
                self.advance(index);
            }
            Poll::Ready(())
        });
        let (Poll::Ready(()) | Poll::Pending) = unconstrained(collect).poll_unpin(cx);

        let now = Instant::now();
        if self.earliest.take_if(|at| *at <= now).is_none() {
            return;
        }

        // `earliest` is rebuilt from the targets that stay in flight.
        for index in 0..self.slots.len() {
            let Some(Slot { attempt, .. }) = &self.slots[index] else { continue };
            let deadline = attempt.deadline();
            let is_expired = attempt.expire(now);

            // A response may have arrived since the queue was drained. Checked last, because its
            // slot no longer has the extended deadline.
            if matches!(attempt, RunningAttempt::Remote(remote) if remote.has_response()) {
                self.advance(index);
            }

            if self.slots[index].is_none() {
                continue;
            }
            if is_expired {
                self.cancel(index, Outcome::TimedOut);
            } else {
                self.earliest = Some(self.earliest.unwrap_or(deadline).min(deadline));
            }
        }
    }

    /// Cancels the attempt on a target that is in flight, and gives it an error with this outcome.
    pub(super) fn cancel(&mut self, index: usize, outcome: Outcome) {
        if self.slots[index].is_some() {
            self.abandon(index);
            let error = if outcome == Outcome::TimedOut {
                CallError::Deadline
            } else {
                CallError::Cancelled
            };
            let error = error(self.unanswered_log(&self.nodes[index], outcome));
            self.push_result(index, Err(error));
        }
    }

    /// Cancels the attempt on a target without giving it a result.
    fn abandon(&mut self, index: usize) {
        if let (Some(slot), Ok(request)) = (&self.slots[index], self.requests.get(index)) {
            request.record_if_timed_out(&slot.attempt);
        }
        self.remove(index);
    }

    fn push_result(&mut self, index: usize, reply: AttemptReply) {
        let elapsed = self.started.elapsed();
        let (result, headers) = split_headers(reply);
        self.results.push_back(TargetResult { index, result, elapsed, headers });
    }

    /// Returns the attempt log for a target that has not replied, with the given outcome.
    pub(super) fn unanswered_log(&self, target: &NodeRef, outcome: Outcome) -> AttemptLog {
        let request = self.requests.0.iter().flatten().next();
        let local_id =
            request.and_then(|request| request.call.local_node.as_ref()).map(|node| node.id());
        let is_local = target.known_id().zip(local_id).is_none_or(|(id, local)| id == local);
        let path = if is_local { Path::Local } else { Path::Direct };

        let ending = Ending { phase: Phase::Run, outcome, executed: Executed::Unknown };
        let attempt = Attempt::finished(target, path, self.started.elapsed(), ending);
        let is_idempotent = request.is_some_and(|request| request.call.method.is_idempotent());
        AttemptLog::from(attempt).with_idempotence(is_idempotent)
    }
}

impl Drop for InFlight {
    fn drop(&mut self) {
        if self.len > 0 {
            (0..self.slots.len()).for_each(|index| self.abandon(index));
        }
    }
}
