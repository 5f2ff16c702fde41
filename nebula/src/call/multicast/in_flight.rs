//! The targets of a multicast call that have no result yet, before and after the call is decided.
//!
//! A target is in flight in one of two forms:
//!
//! - A *copy* of one shared request, which is the cheap and common form. Its connection enforces
//!   the deadline, and puts the response into the call's completion queue.
//! - An *attempt*, which is a future that this module polls and times out. Its waker puts the
//!   target's index into the same queue. A copy becomes an attempt if its response is not a plain
//!   reply, because only an attempt can resend the request or build an error.
//!
//! `poll_results` reads the queue and appends to `results`, from which the call takes them.
//!
//! Guarantee: each target gets one result, by its deadline. Targets whose deadlines have passed
//! expire together, so that no decision depends on their order.

use std::collections::VecDeque;
use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, Wake, Waker, ready};

use futures_util::FutureExt as _;
use macula::identity::NodeId;
use macula::rpc::{CompletedCall, CompletionQueue, DeadlineExtension};
use tokio::task::coop::{has_budget_remaining, unconstrained};
use tokio::time::{Instant, Sleep, sleep_until};

use super::target_attempt::{NewPayload, StartedAttempt, TargetAttempt};
use super::{AttemptReply, split_headers};
use crate::call::attempt::RunningAttempt;
use crate::call::attempt::remote::shared::{SentCopy, SharedRequest};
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

/// The requests in flight of one multicast call. Dropping it cancels them.
pub(super) struct InFlight {
    pub(super) nodes: Arc<[NodeRef]>,
    local_id: Option<NodeId>,
    started: Instant,
    is_idempotent: bool,
    /// By the index of the target. `None` before the target is called, and once it has a result.
    slots: Vec<Option<Slot>>,
    /// The number of occupied slots.
    len: usize,
    queue: Arc<CompletionQueue>,
    /// The request of which copies are sent, and the constructor of payloads for its replies.
    pub(super) shared: Option<(SharedRequest, NewPayload)>,
    /// A used payload, into which the next reply is decoded to save an allocation.
    pub(super) spare_payload: Option<Box<dyn CallPayload>>,
    /// A lower bound of the deadlines, so that a result costs no pass over all slots.
    earliest: Option<Instant>,
    /// The number of slots with an attempt. Only they need the timer.
    attempts: usize,
    timer: Option<Pin<Box<Sleep>>>,
    /// The results that have not been taken yet.
    pub(super) results: VecDeque<TargetResult<Box<dyn CallPayload>>>,
}

enum Slot {
    Copy(SentCopy),
    Attempt(TargetAttempt, Arc<SlotWaker>),
}

/// Wakes an attempt by putting its index into the completion queue, at most once per poll.
struct SlotWaker {
    queue: Arc<CompletionQueue>,
    index: usize,
    /// Whether the index has been queued since the attempt was last polled.
    is_queued: AtomicBool,
}

impl Wake for SlotWaker {
    fn wake(self: Arc<Self>) {
        if !self.is_queued.swap(true, Ordering::AcqRel) {
            self.queue.notify(self.index);
        }
    }
}

impl InFlight {
    pub(super) fn new(
        nodes: Arc<[NodeRef]>,
        local_id: Option<NodeId>,
        started: Instant,
        is_idempotent: bool,
    ) -> Self {
        Self {
            slots: nodes.iter().map(|_| None).collect(),
            queue: CompletionQueue::new(nodes.len().min(MAX_RESERVED_REPLIES)),
            nodes,
            local_id,
            started,
            is_idempotent,
            len: 0,
            shared: None,
            spare_payload: None,
            earliest: None,
            attempts: 0,
            timer: None,
            results: VecDeque::new(),
        }
    }

    pub(super) fn len(&self) -> usize {
        self.len
    }

    /// The number of slots with a copy.
    fn copies(&self) -> usize {
        self.len - self.attempts
    }

    /// The size of the encoded arguments, if this target is in flight.
    pub(super) fn bytes(&self, index: usize) -> Option<usize> {
        match self.slots[index].as_ref()? {
            Slot::Copy(_) => Some(self.shared.as_ref()?.0.args.retained_bytes()),
            Slot::Attempt(attempt, ..) => Some(attempt.bytes),
        }
    }

    /// Sends the shared request to a target, and returns whether that was possible.
    pub(super) fn send_copy(&mut self, index: usize) -> bool {
        let Some((shared, _)) = &mut self.shared else { return false };
        let Some(copy) = shared.send(&self.nodes[index], &self.queue, index) else { return false };
        let deadline = shared.plan.time_budget.deadline();
        self.insert(index, Slot::Copy(copy), deadline);
        true
    }

    /// Adds an attempt, which sends nothing before the next poll. If the attempt could not start,
    /// its error becomes the target's result.
    pub(super) fn add(&mut self, index: usize, started: StartedAttempt) {
        match started {
            Ok(attempt) => {
                let queue = Arc::clone(&self.queue);
                let waker = Arc::new(SlotWaker { queue, index, is_queued: false.into() });
                waker.wake_by_ref();
                let at = attempt.deadline.at();
                self.attempts += 1;
                self.insert(index, Slot::Attempt(attempt, waker), at);
            }
            Err(error) => self.push_result(index, Err(error), Instant::now()),
        }
    }

    /// Polls every attempt once, whereas `poll_results` stops at the first result.
    pub(super) fn send_attempts(&mut self) {
        for index in 0..self.slots.len() {
            self.advance(index, None);
        }
    }

    fn insert(&mut self, index: usize, slot: Slot, deadline: Instant) {
        self.earliest = Some(self.earliest.unwrap_or(deadline).min(deadline));
        self.slots[index] = Some(slot);
        self.len += 1;
    }

    fn remove(&mut self, index: usize) -> Option<Slot> {
        let slot = self.slots[index].take()?;
        self.len -= 1;
        self.attempts -= usize::from(matches!(slot, Slot::Attempt(..)));
        Some(slot)
    }

    /// Waits until `results` has one result, or all those that expire at the same deadline.
    ///
    /// Resolves to false if `results` is empty and nothing is in flight. Otherwise resolves to
    /// true, which can also happen without a result: when a deadline was extended, or at `wake_at`.
    ///
    /// To save wakeups, replies to copies wake the task only once `batch` of them are queued.
    pub(super) fn poll_results(
        &mut self,
        cx: &mut Context<'_>,
        batch: usize,
        wake_at: Option<Instant>,
    ) -> Poll<bool> {
        if !self.results.is_empty() || self.len == 0 {
            return Poll::Ready(!self.results.is_empty());
        }

        // The batch is capped at the number of copies, because only the connection of a copy limits
        // how long a queued reply waits for the rest of its batch.
        while let Poll::Ready((index, result)) = self.queue.poll_next(cx, batch.min(self.copies()))
        {
            let must_yield = self.advance(index, result);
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
        let deadline = self.earliest.filter(|_| self.attempts > 0);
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

    /// Takes the next result if it is a success that need not be decoded now. Resolves to `None` if
    /// no target is left, or only [`poll_results`](Self::poll_results) can continue.
    pub(super) fn poll_encoded_success(
        &mut self,
        cx: &Context<'_>,
    ) -> Poll<Option<(usize, EncodedReply)>> {
        while self.len > 0 && self.attempts == 0 {
            let (index, Some(result)) = ready!(self.queue.poll_next(cx, 1)) else { continue };
            let (Some(Slot::Copy(copy)), Some((shared, new_payload))) =
                (self.remove(index), &self.shared)
            else {
                continue;
            };
            match shared.finish_encoded(&self.nodes[index], copy, &result) {
                Ok((body, at)) => {
                    let elapsed = at.saturating_duration_since(self.started);
                    let (is_idempotent, new_payload) = (self.is_idempotent, *new_payload);
                    let reply = EncodedReply { body, elapsed, is_idempotent, new_payload };
                    return Poll::Ready(Some((index, reply)));
                }
                Err(copy) => self.continue_as_attempt(index, copy, result),
            }
        }
        Poll::Ready(None)
    }

    /// Handles one entry of the completion queue: finishes the target's copy with `result`, or
    /// polls its attempt. Returns whether the task must yield to other tasks.
    fn advance(&mut self, index: usize, result: Option<CompletedCall>) -> bool {
        if let (Some(Slot::Copy(_)), Some(result)) = (&self.slots[index], result) {
            self.finish_copy(index, result);
        }

        // This includes a copy that has just become an attempt.
        let Some(Slot::Attempt(attempt, slot_waker)) = &mut self.slots[index] else {
            return false;
        };
        slot_waker.is_queued.swap(false, Ordering::AcqRel);
        let waker = Waker::from(Arc::clone(slot_waker));
        let Poll::Ready(reply) = attempt.result.poll_unpin(&mut Context::from_waker(&waker)) else {
            // An attempt that has woken itself would be polled again immediately.
            return slot_waker.is_queued.load(Ordering::Acquire) || !has_budget_remaining();
        };

        self.remove(index);
        self.push_result(index, reply, Instant::now());
        false
    }

    /// Decodes the reply to a copy. After any other response, an attempt resends or reports it.
    fn finish_copy(&mut self, index: usize, mut result: CompletedCall) {
        let (Some(Slot::Copy(copy)), Some((shared, new_payload))) =
            (self.remove(index), &self.shared)
        else {
            return;
        };

        let mut payload = self.spare_payload.take().unwrap_or_else(new_payload);
        match shared.finish(&self.nodes[index], copy, &mut result, &mut *payload) {
            Ok(at) => self.push_result(index, Ok((payload, result.response.headers)), at),
            Err(copy) => self.continue_as_attempt(index, copy, result),
        }
    }

    fn continue_as_attempt(&mut self, index: usize, copy: SentCopy, result: CompletedCall) {
        if let Some(attempt) = self.resume(index, copy, Some(result)) {
            self.add(index, Ok(attempt));
        }
    }

    /// Turns a copy into the attempt that would have sent it.
    fn resume(
        &self,
        index: usize,
        copy: SentCopy,
        result: Option<CompletedCall>,
    ) -> Option<TargetAttempt> {
        let (shared, new_payload) = self.shared.as_ref()?;
        let extension = DeadlineExtension::default();
        let attempt = shared.resume(&self.nodes[index], copy, result, extension.clone());
        let attempt = RunningAttempt::Remote(attempt);
        let plan = Arc::clone(&shared.plan);
        Some(TargetAttempt::new(attempt, extension, plan, &shared.args, new_payload()))
    }

    /// Collects the results that have arrived, and expires the targets whose deadlines have passed.
    #[cold]
    fn expire(&mut self, cx: &mut Context<'_>) {
        // A reply that is already queued wins over the deadline, so drain the queue first.
        let collect = poll_fn(|cx| {
            // Bounded, because an attempt may keep waking itself.
            for _ in 0..2 * self.slots.len() {
                let (index, result) = ready!(self.queue.poll_next(cx, 1));
                self.advance(index, result);
            }
            Poll::Ready(())
        });
        let (Poll::Ready(()) | Poll::Pending) = unconstrained(collect).poll_unpin(cx);

        let now = Instant::now();
        let passed_deadline = self.earliest.take_if(|at| *at <= now);
        if passed_deadline.is_none() {
            return;
        }

        // `earliest` is now `None`, and is rebuilt from the targets that stay in flight.
        for index in 0..self.slots.len() {
            let (is_expired, at) = match &self.slots[index] {
                None => continue,
                Some(Slot::Attempt(TargetAttempt { deadline, .. }, _)) => {
                    (deadline.is_expired(now), deadline.at())
                }
                Some(Slot::Copy(copy)) => match copy.request.deadline() {
                    Some(at) => (at <= now, at),
                    // The request has completed since the queue was drained, perhaps by expiring
                    // together with the others. Start again to collect its result.
                    None => {
                        self.earliest = Some(now);
                        return self.expire(cx);
                    }
                },
            };
            if is_expired {
                self.cancel(index, Outcome::TimedOut);
            } else {
                self.earliest = Some(self.earliest.unwrap_or(at).min(at));
            }
        }
    }

    /// Cancels the request to a target that is in flight, and gives it an error with this outcome.
    pub(super) fn cancel(&mut self, index: usize, outcome: Outcome) {
        if self.slots[index].is_some() {
            self.abandon(index);
            let error = if outcome == Outcome::TimedOut {
                CallError::Deadline
            } else {
                CallError::Cancelled
            };
            let error = error(self.unanswered_log(&self.nodes[index], outcome));
            self.push_result(index, Err(error), Instant::now());
        }
    }

    /// Cancels the request to a target without giving it a result.
    fn abandon(&mut self, index: usize) {
        if let Some(Slot::Copy(copy)) = self.remove(index) {
            // Only an attempt reports its end, when it is dropped, so the copy becomes one first.
            drop(self.resume(index, copy, None));
        }
    }

    fn push_result(&mut self, index: usize, reply: AttemptReply, at: Instant) {
        let elapsed = at.saturating_duration_since(self.started);
        let (result, headers) = split_headers(reply);
        self.results.push_back(TargetResult { index, result, elapsed, headers });
    }

    /// Returns the attempt log for a target that has not replied, with the given outcome.
    pub(super) fn unanswered_log(&self, target: &NodeRef, outcome: Outcome) -> AttemptLog {
        let is_local = target.known_id().zip(self.local_id).is_none_or(|(id, local)| id == local);
        let path = if is_local { Path::Local } else { Path::Direct };
        let ending = Ending { phase: Phase::Run, outcome, executed: Executed::Unknown };
        let attempt = Attempt::finished(target, path, self.started.elapsed(), ending);
        AttemptLog::from(attempt).with_idempotence(self.is_idempotent)
    }
}

impl Drop for InFlight {
    fn drop(&mut self) {
        if self.len > 0 {
            (0..self.slots.len()).for_each(|index| self.abandon(index));
        }
    }
}
