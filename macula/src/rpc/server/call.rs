//! Runs one incoming request.

mod reply;
pub(super) mod task;

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::Waker;
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use tokio::time::{Instant, sleep_until};

use self::task::{RunningHandler, TaskCall};
use super::polls::{BLOCKING_THRESHOLD, PollTimer, record_poll};
use super::task_pool::IdleTask;
use crate::rpc::admission::Permit;
use crate::rpc::channel::Channel;
use crate::rpc::logic::call_counters::CallCounters;
use crate::rpc::service::panic_error;
use crate::rpc::{Answer, CallControl, Handled, HandlerFuture, Incoming, Method, Service};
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

impl IncomingCall {
    #[inline]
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
    #[inline]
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
            permit.observe_at(method.id, &self.control, || *now);
            self.register()?;
            let task_service = Arc::clone(service);
            let timer = PollTimer::new(service, method_index, may_block);
            let call = self.into_task_call(timer, |call| async move {
                call.run(&task_service, incoming, permit)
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
        // Most polls are too short to be recorded. Adding is cheaper than subtracting.
        if *now > started_at + BLOCKING_THRESHOLD {
            record_poll(service, Some(method), *now - started_at, false);
        }
        match polled {
            Handled::Done(result) => {
                let status = self.finish(result, permit, *now);
                record_completion(&method.counters, *now - started_at, status);
                if let Some(task) = task {
                    channel.tasks.put_back(task);
                }
            }
            Handled::Running(future) => {
                permit.observe_at(method.id, &self.control, || *now);
                self.register()?;
                let may_expire = !service.handler.passes_calls_on();
                let call = TaskCall {
                    starting: None,
                    timer: PollTimer::new(service, method_index, may_block),
                    control: self.control.clone(),
                    running: Some(RunningHandler::new(
                        self, permit, future, started_at, may_expire,
                    )),
                };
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
        let timer = PollTimer::new(service, incoming.method, false);
        let call = self.into_task_call(timer, |call| async move {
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
                        return call.run(&task_service, incoming, permit);
                    }
                    Err(retry_after) => {
                        method.inspect(|method| method.counters.record_overload());
                        call.reject(ReplyStatus::Overloaded { retry_after }, method);
                    }
                },
            }
            None
        });
        channel.tasks.start(call, &channel.server.executor);
        Ok(())
    }

    /// Prepares a call that starts in a task of its own.
    fn into_task_call<F: Future<Output = Option<RunningHandler>> + Send + 'static>(
        self,
        timer: PollTimer,
        start: impl FnOnce(Self) -> F,
    ) -> TaskCall {
        let control = self.control.clone();
        TaskCall { starting: Some(start(self).boxed()), running: None, timer, control }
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

    /// Polls the handler once in its task, and returns it if it is pending.
    fn run(
        self,
        service: &Service,
        incoming: Incoming,
        mut permit: Permit,
    ) -> Option<RunningHandler> {
        let started_at = Instant::now();
        let method = service.methods.get(incoming.method)?;
        // The call may have been cancelled while its task waited for permission to block a thread.
        if !self.control.is_cancelled() && self.control.deadline() <= started_at {
            self.reject(ReplyStatus::Expired, Some(method));
            return None;
        }
        if self.control.is_cancelled()
            || (method.runs_to_completion && !self.control.ignore_caller())
        {
            self.finish_without_reply();
            return None;
        }
        permit.observe_at(method.id, &self.control, || started_at);
        match start_handler(service, incoming, self.signature_hash, true, Waker::noop()) {
            Handled::Done(result) => {
                let now = Instant::now();
                let status = self.finish(result, permit, now);
                record_completion(&method.counters, now - started_at, status);
                None
            }
            Handled::Running(mut future) => {
                if method.runs_to_completion {
                    future = self.cancel_when_node_stops(future);
                }
                Some(RunningHandler::new(self, permit, future, started_at, true))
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
#[inline(always)]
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
