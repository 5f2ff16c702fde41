//! Runs one incoming request.

mod reply;

use std::future::poll_fn;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::{Poll, Waker};
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use tokio::time::{Instant, sleep_until};

use super::polls::{BLOCKING_THRESHOLD, TimedCall, record_poll};
use super::task_pool::IdleTask;
use crate::rpc::admission::Permit;
use crate::rpc::channel::Channel;
use crate::rpc::logic::call_counters::{CallCounters, is_nearly_expired};
use crate::rpc::service::panic_error;
use crate::rpc::{
    Answer, CallControl, Handled, HandlerError, HandlerFuture, Incoming, Method, Service,
};
use crate::transport::link::ProtocolViolation;
use crate::wire::ReplyStatus;

/// One incoming request, from admission to reply. If it is dropped without a reply, the caller
/// receives `Aborted`.
pub(super) struct IncomingCall {
    channel: Arc<Channel>,
    id: u64,
    /// The wire id of the method.
    method: u64,
    /// The signature hash in the request.
    signature_hash: [u8; 8],
    control: CallControl,
    /// The call is registered, so that it can be cancelled.
    registered: bool,
    has_replied: bool,
    /// Bytes of the reply waiting to be sent on a dedicated stream.
    unsent_bytes: usize,
}

enum HandlerOutcome {
    Returned(Result<Answer, HandlerError>),
    Cancelled,
    Expired,
}

impl IncomingCall {
    pub(super) fn new(
        channel: Arc<Channel>,
        id: u64,
        method: u64,
        signature_hash: [u8; 8],
        control: CallControl,
    ) -> Self {
        channel.server.serving.fetch_add(1, Ordering::SeqCst);
        channel.running.add();
        channel.record_call();
        Self {
            channel,
            id,
            method,
            signature_hash,
            control,
            registered: false,
            has_replied: false,
            unsent_bytes: 0,
        }
    }

    /// Polls the handler once inline, and moves it to a task if it is pending. `now` is the current
    /// time, and is updated after the poll.
    pub(super) fn start(
        mut self,
        channel: &Channel,
        service: &Arc<Service>,
        method: &Method,
        incoming: Incoming,
        mut permit: Permit,
        now: &mut Instant,
    ) -> Result<(), ProtocolViolation> {
        let method_index = incoming.method;
        let executor = &channel.server.executor;
        let may_block = method.polls.count_call();
        let needs_task = may_block || method.spawn || method.runs_to_completion;
        if needs_task && !service.handler.keeps_order() {
            permit.observe(method.id, &self.control);
            self.register()?;
            let task_service = Arc::clone(service);
            let call = self.into_timed_call(service, method_index, may_block, |call| async move {
                call.run(&task_service, incoming, permit).await
            });
            channel.tasks.start(call, executor);
            return Ok(());
        }
        let started_at = *now;
        let task = channel.tasks.take();
        let waker = task.as_ref().map_or(Waker::noop(), IdleTask::waker);
        let polled = executor.as_handler(|| {
            start_handler(service, incoming, self.signature_hash, !needs_task, waker)
        });
        *now = Instant::now();
        let elapsed = *now - started_at;
        // Most polls are too short to be recorded.
        if elapsed > BLOCKING_THRESHOLD {
            record_poll(service, Some(method), elapsed, false);
        }
        match polled {
            Handled::Done(result) => {
                let status = self.finish(result, permit);
                record_completion(&method.counters, elapsed, status);
                if let Some(task) = task {
                    channel.tasks.put_back(task);
                }
            }
            Handled::Running(future) => {
                permit.observe(method.id, &self.control);
                self.register()?;
                let counters = Arc::clone(&method.counters);
                let may_expire = !service.handler.passes_calls_on();
                let call = self.into_timed_call(service, method_index, may_block, |call| {
                    call.run_to_completion(future, permit, counters, started_at, may_expire)
                });
                channel.tasks.resume(task, call, executor);
            }
        }
        Ok(())
    }

    /// Runs the handler when `permit_grant` yields a permit, unless the call terminates first.
    pub(super) fn queue(
        mut self,
        channel: &Channel,
        service: &Arc<Service>,
        incoming: Incoming,
        permit_grant: BoxFuture<'static, Result<Permit, Duration>>,
    ) -> Result<(), ProtocolViolation> {
        self.register()?;
        let deadline = self.control.deadline();
        let now = Instant::now();
        self.control.begin_wait(now);
        let time_left = deadline.saturating_duration_since(now);
        let queue_deadline =
            deadline - rejection_margin(time_left, self.channel.link.last_round_trip());
        let task_service = Arc::clone(service);
        let call = self.into_timed_call(service, incoming.method, false, |call| async move {
            let control = call.control.clone();
            let drain_started = call.channel.server.drain_started.clone();
            let method = task_service.methods.get(incoming.method);
            tokio::select! {
                // If the call terminates just as it gets a permit, the handler does not run.
                biased;
                () = control.cancelled().cancelled() => call.finish_without_reply(),
                () = drain_started.cancelled() => call.reject(ReplyStatus::Draining, method),
                () = sleep_until(queue_deadline) => {
                    method.inspect(|method| method.counters.record_overload());
                    call.reject(ReplyStatus::Expired, method);
                }
                permit_grant = permit_grant => match permit_grant {
                    Ok(permit) => {
                        control.end_wait();
                        call.run(&task_service, incoming, permit).await;
                    }
                    Err(retry_after) => {
                        method.inspect(|method| method.counters.record_overload());
                        call.reject(ReplyStatus::Overloaded { retry_after }, method);
                    }
                },
            }
        });
        channel.tasks.start(call, &channel.server.executor);
        Ok(())
    }

    /// Prepares a call to the method at index `method_index` for a task of its own.
    fn into_timed_call<F: Future<Output = ()> + Send + 'static>(
        self,
        service: &Arc<Service>,
        method_index: usize,
        first_poll_blocks: bool,
        task: impl FnOnce(Self) -> F,
    ) -> TimedCall {
        let control = self.control.clone();
        TimedCall::new(
            Arc::clone(service),
            method_index,
            control,
            first_poll_blocks,
            task(self).boxed(),
        )
    }

    /// Allows the peer to cancel the call while it runs.
    fn register(&mut self) -> Result<(), ProtocolViolation> {
        self.registered = true;
        self.channel.running.begin(
            self.id,
            (self.method, self.signature_hash),
            self.control.clone(),
        )
    }

    async fn run(self, service: &Arc<Service>, incoming: Incoming, mut permit: Permit) {
        // The call may have been cancelled while its task waited for permission to block a thread.
        if self.control.is_cancelled() {
            return self.finish_without_reply();
        }
        let started_at = Instant::now();
        let Some(method) = service.methods.get(incoming.method) else { return };
        if self.control.deadline() <= started_at {
            return self.reject(ReplyStatus::Expired, Some(method));
        }
        if method.runs_to_completion && !self.control.ignore_caller() {
            return self.finish_without_reply();
        }
        permit.observe(method.id, &self.control);
        match start_handler(service, incoming, self.signature_hash, true, Waker::noop()) {
            Handled::Done(result) => {
                let status = self.finish(result, permit);
                record_completion(&method.counters, started_at.elapsed(), status);
            }
            Handled::Running(mut future) => {
                if method.runs_to_completion {
                    future = self.cancel_when_node_stops(future);
                }
                self.run_to_completion(
                    future,
                    permit,
                    Arc::clone(&method.counters),
                    started_at,
                    true,
                )
                .await
            }
        }
    }

    /// Other handlers are cancelled by the close of their connection.
    fn cancel_when_node_stops(&self, handler: HandlerFuture) -> HandlerFuture {
        let stopped = self.channel.server.stopped.clone();
        let control = self.control.clone();
        Box::pin(async move {
            if let Some(result) = stopped.run_until_cancelled(handler).await {
                return result;
            }
            control.cancel();
            std::future::pending().await
        })
    }

    /// Runs until the handler returns or the caller stops waiting. A call cancelled well before its
    /// deadline is not counted. If `may_expire` is false, the handler enforces the deadline itself.
    async fn run_to_completion(
        self,
        mut future: HandlerFuture,
        permit: Permit,
        counters: Arc<CallCounters>,
        started_at: Instant,
        may_expire: bool,
    ) {
        let control = &self.control;
        let mut token = None;
        // The task pool polls this future at the cancellation and at the deadline.
        let outcome = poll_fn(|cx| {
            // Checked first, because a handler that sees the cancellation may end its stream as if
            // it were complete.
            if control.is_aborted() {
                return Poll::Ready(HandlerOutcome::Cancelled);
            }
            match catch_unwind(AssertUnwindSafe(|| future.poll_unpin(cx))) {
                Ok(Poll::Ready(result)) => Poll::Ready(HandlerOutcome::Returned(result)),
                // A panic of the handler fails only its own call.
                Err(panic) => Poll::Ready(HandlerOutcome::Returned(Err(panic_error(&*panic)))),
                _ if control.poll_cancelled(&mut token, cx).is_ready() => {
                    Poll::Ready(HandlerOutcome::Cancelled)
                }
                _ if may_expire && control.expire() => Poll::Ready(HandlerOutcome::Expired),
                _ => Poll::Pending,
            }
        })
        .await;
        drop(future);
        let status = match outcome {
            HandlerOutcome::Returned(result) => self.finish(result, permit),
            // Dropping the call sends the reply.
            HandlerOutcome::Cancelled if control.is_aborted() => ReplyStatus::Aborted,
            HandlerOutcome::Cancelled => {
                let is_timed_out =
                    is_nearly_expired(started_at, control.deadline(), Instant::now())
                        && !control.has_no_deadline();
                self.finish_without_reply();
                if !is_timed_out {
                    return;
                }
                ReplyStatus::Overran
            }
            HandlerOutcome::Expired => {
                control.cancel();
                self.channel.record_unanswered(control.deadline());
                self.finish_without_reply();
                ReplyStatus::Overran
            }
        };
        record_completion(&counters, started_at.elapsed(), status);
    }
}

/// How long before its deadline a call with `time_left` remaining is removed from the queue.
///
/// The margin lets the caller learn in time that the call has not run. The local deadline is half
/// an RTT later than the caller's, the rejection takes the other half, and both machines may be
/// busy.
fn rejection_margin(time_left: Duration, round_trip: Duration) -> Duration {
    let slack = (time_left / 20).clamp(Duration::from_millis(2), Duration::from_millis(100));
    (round_trip * 3 / 2 + slack).min(time_left / 2)
}

/// Counts a call whose handler finished with this status.
fn record_completion(counters: &CallCounters, elapsed: Duration, status: ReplyStatus) {
    counters.record(elapsed, !matches!(status, ReplyStatus::Done));
    match status {
        ReplyStatus::Overloaded { .. } => counters.record_overload(),
        ReplyStatus::ReplyTooLarge { .. } | ReplyStatus::ReplyUnwritable => {
            counters.record_unsendable()
        }
        _ => {}
    }
}

impl Drop for IncomingCall {
    fn drop(&mut self) {
        if !self.has_replied {
            self.reply_on_lane(ReplyStatus::Aborted, Answer::default(), Vec::new());
        }
        if self.registered {
            self.channel.running.unregister(self.id);
        }
        self.channel.running.remove(self.unsent_bytes);
        let server = &self.channel.server;
        if server.serving.fetch_sub(1, Ordering::SeqCst) == 1
            && server.is_idle_awaited.load(Ordering::SeqCst)
        {
            server.idle.notify_waiters();
        }
    }
}

/// Starts the handler, and polls it once if it `may_poll`. It may panic now or in a later poll.
fn start_handler(
    service: &Service,
    incoming: Incoming,
    signature_hash: [u8; 8],
    may_poll: bool,
    waker: &Waker,
) -> Handled {
    let handler = &service.handler;
    let start = || {
        if may_poll {
            handler.start_with_waker(incoming, signature_hash, waker)
        } else {
            waker.wake_by_ref();
            handler.prepare(incoming, signature_hash)
        }
    };
    catch_unwind(AssertUnwindSafe(start))
        .unwrap_or_else(|panic| Handled::Done(Err(panic_error(&*panic))))
}
