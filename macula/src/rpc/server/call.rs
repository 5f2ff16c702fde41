//! Runs one incoming request.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use tokio::task::coop::unconstrained;
use tokio::time::{Instant, sleep_until};

use super::error_reply::{status_of, status_of_forwarded};
use super::polls::{BLOCKING_THRESHOLD, note, time_polls};
use crate::limits::UNSENT_REPLIES;
use crate::rpc::admission::Permit;
use crate::rpc::channel::Channel;
use crate::rpc::logic::call_counters::{CallCounters, is_nearly_expired};
use crate::rpc::service::panicked;
use crate::rpc::{
    Answer, CallControl, Handled, HandlerError, HandlerFuture, HeaderError, Incoming, Method,
    REASON_HEADER, Service, StopReason,
};
use crate::transport::link::ProtocolViolation;
use crate::wire::{Message, ReplyStatus, total_len};

/// One incoming request, from admission to reply. If it is dropped without a reply, the caller
/// receives `Aborted`.
pub(super) struct IncomingCall {
    channel: Arc<Channel>,
    id: u64,
    /// The signature hash in the request.
    key: [u8; 8],
    control: CallControl,
    /// The call is registered, so that it can be cancelled.
    registered: bool,
    answered: bool,
    /// Bytes of the reply waiting to be sent on a dedicated stream.
    unsent: usize,
}

impl IncomingCall {
    pub(super) fn new(channel: Arc<Channel>, id: u64, key: [u8; 8], control: CallControl) -> Self {
        channel.server.serving.fetch_add(1, Ordering::SeqCst);
        channel.running.add();
        channel.note_use();
        Self { channel, id, key, control, registered: false, answered: false, unsent: 0 }
    }

    /// Polls the handler once inline, and spawns it if it is pending. `now` is the current time,
    /// and is updated after the poll.
    pub(super) fn start(
        mut self,
        service: &Arc<Service>,
        method: &Method,
        incoming: Incoming,
        mut permit: Permit,
        now: &mut Instant,
    ) -> Result<(), ProtocolViolation> {
        let position = incoming.method;
        let may_block = method.polls.count_call();
        let needs_task = may_block || method.spawn;
        if needs_task && !service.handler.keeps_order() {
            permit.observe(method.id, &self.control);
            self.register()?;
            let owned = Arc::clone(service);
            self.spawn(service, position, may_block, |call| async move {
                call.run(&owned, incoming, permit).await
            });
            return Ok(());
        }
        let began = *now;
        let executor = &self.channel.server.executor;
        let polled = executor.as_handler(|| begin(service, incoming, self.key, !needs_task));
        *now = Instant::now();
        // Most polls are too short to be recorded.
        if *now > began + BLOCKING_THRESHOLD {
            note(service, Some(method), *now - began, false);
        }
        match polled {
            Handled::Done(ran) => {
                let status = self.finish(ran, permit);
                count(&method.counters, *now - began, status);
            }
            Handled::Running(run) => {
                permit.observe(method.id, &self.control);
                self.register()?;
                let counters = Arc::clone(&method.counters);
                let needs_timer = !service.handler.passes_calls_on();
                self.spawn(service, position, may_block, |call| {
                    call.run_on(run, permit, counters, began, needs_timer)
                });
            }
        }
        Ok(())
    }

    /// Runs the handler when `turn` yields a permit, unless the call terminates first.
    pub(super) fn queue(
        mut self,
        service: &Arc<Service>,
        incoming: Incoming,
        turn: BoxFuture<'static, Result<Permit, Duration>>,
    ) -> Result<(), ProtocolViolation> {
        self.register()?;
        let deadline = self.control.deadline();
        let left = deadline.saturating_duration_since(Instant::now());
        let last_turn = deadline - rejection_margin(left, self.channel.link.last_round_trip());
        let owned = Arc::clone(service);
        self.spawn(service, incoming.method, false, |call| async move {
            let (control, drains) = (call.control.clone(), call.channel.server.drains.clone());
            let method = owned.methods.get(incoming.method);
            tokio::select! {
                // If the call terminates just as it gets a permit, the handler does not run.
                biased;
                () = control.cancelled().cancelled() => call.dismiss(),
                () = drains.cancelled() => call.refuse(ReplyStatus::Draining, method),
                () = sleep_until(last_turn) => {
                    method.inspect(|method| method.counters.note_overload());
                    call.refuse(ReplyStatus::Expired, method);
                }
                turn = turn => match turn {
                    Ok(permit) => call.run(&owned, incoming, permit).await,
                    Err(retry_after) => {
                        method.inspect(|method| method.counters.note_overload());
                        call.refuse(ReplyStatus::Overloaded { retry_after }, method);
                    }
                },
            }
        });
        Ok(())
    }

    /// Continues a call to the method at index `position` in its own task, whose polls are timed.
    fn spawn<F: Future<Output = ()> + Send + 'static>(
        self,
        service: &Arc<Service>,
        position: usize,
        blocks_first: bool,
        task: impl FnOnce(Self) -> F,
    ) {
        let (channel, control) = (self.channel.clone(), self.control.clone());
        let task = time_polls(Arc::clone(service), position, control, blocks_first, task(self));
        channel.server.executor.spawn_handler(task);
    }

    /// Allows the peer to cancel the call while it runs.
    fn register(&mut self) -> Result<(), ProtocolViolation> {
        self.registered = true;
        self.channel.running.begin(self.id, self.control.cancelled().clone())
    }

    async fn run(self, service: &Arc<Service>, incoming: Incoming, mut permit: Permit) {
        // The call may have been cancelled while its task waited for permission to block a thread.
        if self.control.is_cancelled() {
            return self.dismiss();
        }
        let began = Instant::now();
        let Some(method) = service.methods.get(incoming.method) else { return };
        if self.control.deadline() <= began {
            return self.refuse(ReplyStatus::Expired, Some(method));
        }
        permit.observe(method.id, &self.control);
        match begin(service, incoming, self.key, true) {
            Handled::Done(ran) => {
                let status = self.finish(ran, permit);
                count(&method.counters, began.elapsed(), status);
            }
            Handled::Running(run) => {
                self.run_on(run, permit, Arc::clone(&method.counters), began, true).await
            }
        }
    }

    /// Runs until the handler returns or the caller stops waiting. A call cancelled well before its
    /// deadline is not counted. If `needs_timer` is false, the handler enforces the deadline itself.
    async fn run_on(
        self,
        run: HandlerFuture,
        permit: Permit,
        counters: Arc<CallCounters>,
        began: Instant,
        needs_timer: bool,
    ) {
        let control = self.control.clone();
        let end = |status| count(&counters, began.elapsed(), status);
        tokio::select! {
            biased;
            // A panic of the handler fails only its own call.
            ran = AssertUnwindSafe(run).catch_unwind() => {
                end(self.finish(ran.unwrap_or_else(|panic| Err(panicked(&*panic))), permit));
            }
            // Cancellation must work even if the handler exhausts the task's coop budget on every
            // poll.
            () = unconstrained(control.cancelled().cancelled()) => {
                self.dismiss();
                let is_late = is_nearly_expired(began, control.deadline(), Instant::now());
                if is_late && !control.has_no_deadline() {
                    end(ReplyStatus::Overran);
                }
            }
            () = unconstrained(control.expired()), if needs_timer => {
                control.cancel();
                self.channel.leave_unanswered(control.deadline());
                self.dismiss();
                end(ReplyStatus::Overran);
            }
        }
    }

    /// Sends the reply. Returns its status.
    fn finish(self, ran: Result<Answer, HandlerError>, mut permit: Permit) -> ReplyStatus {
        if ran.is_ok() {
            permit.complete();
        }
        // Before the reply, or the caller's next call could be rejected because of this one.
        drop(permit);
        let (headers, tail) = (self.control.end(), self.control.take_reply_tail());
        let limit = self.channel.server.limits.max_body;
        let (status, answer) = match ran {
            Ok(answer) if answer.body.len() + total_len(&tail) > limit => {
                (ReplyStatus::ReplyTooLarge { limit: limit as u64 }, Answer::default())
            }
            // The caller has already seen the end of the stream.
            Ok(_) if self.control.replies_with_items() => {
                self.dismiss();
                return ReplyStatus::Done;
            }
            Ok(answer) if !self.channel.link.takes(&answer.headers) => {
                let reason = Bytes::from(HeaderError::OldRelease.to_string());
                (ReplyStatus::ReplyUnwritable, reason.into())
            }
            Ok(answer) => {
                self.reply_vectored(ReplyStatus::Done, answer, tail);
                return ReplyStatus::Done;
            }
            Err(fault) => {
                if matches!(fault, HandlerError::Panicked(_)) {
                    self.control.cancel();
                }
                let (status, body) = match self.control.take_stop_reason() {
                    Some(StopReason::Closing) => (ReplyStatus::Aborted, Bytes::new()),
                    Some(StopReason::Input(text)) => (ReplyStatus::InputUnreadable, text.into()),
                    Some(StopReason::Idle) => (ReplyStatus::Idle, Bytes::new()),
                    Some(StopReason::PassedOn(error)) => status_of_forwarded(error),
                    None => status_of(fault),
                };
                let link = &self.channel.link;
                if status == ReplyStatus::OutcomeUnknown && !link.supports_unknown_outcome() {
                    return self.end_unknown_for_old_release();
                }
                self.channel.server.rejections.note(status);
                let mut answer = Answer::from(body);
                if let (ReplyStatus::Draining, Some(why)) = (status, headers.get(REASON_HEADER)) {
                    answer.headers.insert_optional(REASON_HEADER, why);
                }
                (status, answer)
            }
        };
        self.reply(status, answer);
        status
    }

    /// Finishes a call with an unknown outcome for a caller whose release lacks that status.
    ///
    /// Every status in that release states that the method either did or did not start. So no reply
    /// is sent, and the caller reports "may have run" at its deadline. A call that is already
    /// streaming has no deadline, but streaming proves that the method started.
    fn end_unknown_for_old_release(self) -> ReplyStatus {
        if self.control.has_no_deadline() || cfg!(mutant = "unknown_outcome_told_as_run") {
            self.reply(ReplyStatus::Aborted, Answer::default());
        } else {
            self.channel.leave_unanswered(self.control.deadline());
            self.dismiss();
        }
        ReplyStatus::OutcomeUnknown
    }

    /// Rejects the call before its handler runs.
    pub(super) fn refuse(self, status: ReplyStatus, method: Option<&Method>) {
        self.channel.server.note_refused(status, method);
        self.reply(status, Answer::default());
    }

    fn reply(self, status: ReplyStatus, answer: Answer) {
        self.reply_vectored(status, answer, Vec::new());
    }

    /// Sends a reply whose body continues in `tail`.
    fn reply_vectored(mut self, status: ReplyStatus, answer: Answer, tail: Vec<Bytes>) {
        let length = answer.body.len() + total_len(&tail);
        if self.channel.link.reserve_lane(length) {
            return self.answer(status, answer, tail);
        }
        self.answered = true;
        // From here on, a cancellation stops the reply.
        self.registered = true;
        self.channel.running.keep(self.id, self.control.cancelled().clone());
        self.unsent = length;
        let unsent = self.channel.running.add_unsent(self.unsent);
        if unsent > self.channel.server.limits.max_body.saturating_mul(UNSENT_REPLIES) {
            return self.channel.close_unread();
        }
        let message = answer.reply(self.id, self.load_without_self(), status);
        // The call stays counted until the peer has its reply, so that a draining node waits for
        // delivery.
        let channel = self.channel.clone();
        channel.server.executor.spawn_io(self.send_on_stream(message, tail).boxed());
    }

    /// Sends a large reply, unless the caller stops waiting for it.
    async fn send_on_stream(self, message: Message, tail: Vec<Bytes>) {
        let (channel, control) = (&self.channel, &self.control);
        let sent = async {
            let arrived = match channel.link.send_on_stream(message, tail).await {
                // If the link has closed, the caller sees the disconnect instead.
                Ok(delivery) => channel.link.confirm(delivery).await,
                Err(error) => {
                    tracing::debug!(
                        target: "macula::rpc::server::call",
                        peer = %channel.link.peer.id,
                        %error,
                        "cannot send reply"
                    );
                    false
                }
            };
            if !arrived {
                // The peer has stopped reading the reply. It may still wait until the deadline, if
                // there is one, and the handler did run.
                channel.leave_unanswered(match control.has_no_deadline() {
                    true => Instant::now(),
                    false => control.deadline(),
                });
            }
        };
        tokio::select! {
            biased;
            () = sent => {}
            () = control.cancelled().cancelled() => {}
            () = control.expired() => channel.leave_unanswered(control.deadline()),
        }
    }

    /// The load of the node without this call: a node with no other call is idle.
    fn load_without_self(&self) -> u16 {
        self.channel.server.load().saturating_sub(1)
    }

    /// Finishes without a reply, because the caller has stopped waiting.
    fn dismiss(mut self) {
        self.answered = true;
    }

    fn answer(&mut self, status: ReplyStatus, answer: Answer, tail: Vec<Bytes>) {
        self.answered = true;
        let message = answer.reply(self.id, self.load_without_self(), status);
        // If the link has closed, the caller sees the disconnect instead.
        let _ = self.channel.link.lane.push_vectored(&message, tail);
    }
}

/// How long before its deadline a call with `left` remaining is removed from the queue.
///
/// The margin lets the caller learn in time that the call has not run. The local deadline is half
/// an RTT later than the caller's, the rejection takes the other half, and both machines may be
/// busy.
fn rejection_margin(left: Duration, round_trip: Duration) -> Duration {
    let slack = (left / 20).clamp(Duration::from_millis(2), Duration::from_millis(100));
    (round_trip * 3 / 2 + slack).min(left / 2)
}

/// Counts a call whose handler finished with this status.
fn count(counters: &CallCounters, took: Duration, status: ReplyStatus) {
    counters.note(took, !matches!(status, ReplyStatus::Done));
    if let ReplyStatus::Overloaded { .. } = status {
        counters.note_overload();
    }
}

impl Drop for IncomingCall {
    fn drop(&mut self) {
        if !self.answered {
            self.answer(ReplyStatus::Aborted, Answer::default(), Vec::new());
        }
        if self.registered {
            self.channel.running.end(self.id);
        }
        self.channel.running.remove(self.unsent);
        let server = &self.channel.server;
        if server.serving.fetch_sub(1, Ordering::Relaxed) == 1 {
            server.idle.notify_waiters();
        }
    }
}

/// Starts the handler, and polls it once if it `may_poll`. It may panic now or in a later poll.
fn begin(service: &Service, incoming: Incoming, key: [u8; 8], may_poll: bool) -> Handled {
    let handler = &service.handler;
    let begin =
        || if may_poll { handler.start(incoming, key) } else { handler.prepare(incoming, key) };
    catch_unwind(AssertUnwindSafe(begin))
        .unwrap_or_else(|panic| Handled::Done(Err(panicked(&*panic))))
}
