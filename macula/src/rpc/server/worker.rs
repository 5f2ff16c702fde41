//! A worker runs the requests of one peer for one method, one at a time.
//!
//! It keeps whatever those requests have in common: the [`Binding`], the handler's [`Runner`], the
//! allocation of the [`CallControl`], and a [task](super::task). So on a busy connection, a request
//! allocates only what its method does.
//!
//! The connection's reader makes a handler's first poll, unless the method may block. A call that is
//! pending then moves to the worker's task, so that handlers run in parallel.
//!
//! Guarantee: each request that a worker begins gets exactly one reply, from `finish`.

use std::fmt;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::task::{Context, Poll, Waker, ready};

use futures_util::FutureExt;
use nebula_util::discard::Discard as _;
use tokio::time::Instant;

use super::admit::Grant;
use super::binding::Binding;
use super::books::RunningCall;
use super::polls::{BLOCKING_THRESHOLD, FAST_CALL, PollTimer, record_poll};
use super::task::{self, TaskHandle};
use crate::rpc::admission::Permit;
use crate::rpc::channel::Channel;
use crate::rpc::runner::{FutureRunner, Runner};
use crate::rpc::service::panic_error;
use crate::rpc::{Answer, CallControl, DeadlineBudget, HandlerError, Incoming, Origin};
use crate::transport::link::ProtocolViolation;
use crate::wire::ReplyStatus;

pub(super) struct Worker {
    pub(super) binding: Binding,
    pub(super) task: Option<TaskHandle>,
    timer: PollTimer,
    pub(super) call: Call,
}

/// The current request of a worker. Its handler is dropped before its permit.
pub(super) struct Call {
    /// `None` before the first request, and after a handler was dropped.
    pub(super) runner: Option<Box<dyn Runner>>,
    pub(super) permit: Option<Permit>,
    /// Set while the request waits for its permit or its first poll.
    unstarted: Option<Box<Unstarted>>,
    pub(super) id: u64,
    pub(super) control: CallControl,
    pub(super) started_at: Instant,
    pub(super) is_registered: bool,
    is_tracked: bool,
}

struct Unstarted {
    request: Incoming,
    grant: Option<Grant>,
}

/// How a request has ended.
pub(super) enum Ending {
    Returned(Result<Answer, HandlerError>),
    /// The handler has not started.
    Rejected(ReplyStatus),
    /// The call was [stopped](CallControl::is_stopped), or its task was dropped.
    Stopped,
    Expired,
}

impl Worker {
    pub(super) fn new(
        binding: Binding,
        channel: &Channel,
        budget: DeadlineBudget,
        origin: Option<Arc<Origin>>,
    ) -> Box<Self> {
        let call = Call {
            runner: None,
            permit: None,
            unstarted: None,
            id: 0,
            control: CallControl::remote(budget, &channel.link, origin),
            started_at: budget.deadline(),
            is_registered: false,
            is_tracked: false,
        };
        let timer = PollTimer::new(&binding.service, binding.index, false);
        Box::new(Self { binding, task: None, timer, call })
    }

    /// Takes on the request `id`, which arrives `now`, and returns its control.
    #[inline]
    pub(super) fn begin(
        &mut self,
        id: u64,
        budget: DeadlineBudget,
        now: Instant,
        channel: &Channel,
    ) -> CallControl {
        let call = &mut self.call;
        if !call.control.reuse(id, budget, now) {
            // The previous handler has changed its control, or has passed it on.
            call.control = CallControl::remote(budget, &channel.link, None);
            call.control.reuse(id, budget, now);
            if let Some(task) = &self.task {
                call.control.set_task(task.waker());
            }
        }

        call.id = id;
        call.started_at = now;
        call.is_registered = false;
        call.is_tracked = false;
        call.control.clone()
    }

    /// Starts a request that has its permit. `now` is the current time, and is updated after the
    /// first poll.
    #[inline]
    pub(super) fn start(
        mut self: Box<Self>,
        channel: &Arc<Channel>,
        request: Incoming,
        permit: Permit,
        now: &mut Instant,
    ) -> Result<(), ProtocolViolation> {
        let Self { binding, task, timer, call } = &mut *self;
        let method = binding.method();
        call.permit = Some(permit);

        // A forwarded call runs no application code, and its first poll fixes its order.
        let may_block = method.polls.count_call();
        let needs_task = (may_block || method.spawn) && !binding.is_forwarded;
        timer.first_poll_blocks = may_block;
        if needs_task && !binding.service.handler.keeps_order() {
            call.observe(binding, *now);
            call.unstarted = Some(Box::new(Unstarted { request, grant: None }));
            return self.hand_over(channel, Wake::Now);
        }

        let waker = task.as_ref().map_or(Waker::noop(), TaskHandle::waker);
        let mut cx = Context::from_waker(waker);
        let first_poll = (!needs_task).then_some(&mut cx);
        let polled =
            channel.server.executor.as_handler(|| call.start(binding, request, first_poll));

        // Most polls are too short to be recorded. Adding is cheaper than subtracting.
        *now = Instant::now();
        if *now > call.started_at + BLOCKING_THRESHOLD {
            record_poll(&binding.service, Some(method), *now - call.started_at, false);
        }

        let Poll::Ready(result) = polled else {
            // A call of a fast method will be over before anyone could look at it.
            if method.polls.is_fast() && !needs_task {
                call.permit.iter_mut().for_each(|permit| {
                    permit.observe_if_sampled(method.id, &call.control, *now);
                });
            } else {
                call.observe(binding, *now);
                call.track();
            }
            return self.hand_over(channel, if needs_task { Wake::Now } else { Wake::ByHandler });
        };

        self.finish(channel, Ending::Returned(result), *now);
        Ok(())
    }

    /// Starts a request in the worker's task, when `grant` yields a permit.
    #[cold]
    pub(super) fn queue(
        mut self: Box<Self>,
        channel: &Arc<Channel>,
        request: Incoming,
        grant: Grant,
        now: Instant,
    ) -> Result<(), ProtocolViolation> {
        self.timer.first_poll_blocks = false;
        self.call.control.begin_wait(now);
        self.call.unstarted = Some(Box::new(Unstarted { request, grant: Some(grant) }));
        self.hand_over(channel, Wake::Now)
    }

    /// Registers the request, and continues it in the worker's task.
    #[inline]
    fn hand_over(
        mut self: Box<Self>,
        channel: &Arc<Channel>,
        wake: Wake,
    ) -> Result<(), ProtocolViolation> {
        let registered = self.register(channel);
        if let Some(task) = self.task.as_ref().filter(|_| wake == Wake::Now) {
            task.waker().wake_by_ref();
        }
        task::assign(self, channel);
        registered
    }

    /// Lets the peer cancel the request, and the connection's timer expire it.
    #[inline]
    pub(super) fn register(&mut self, channel: &Channel) -> Result<(), ProtocolViolation> {
        let call = &mut self.call;
        let is_untracked = !call.is_tracked && call.unstarted.is_none();
        let timer = channel.running.register(RunningCall {
            id: call.id,
            method: self.binding.called,
            control: call.control.clone(),
            untracked_since: is_untracked.then_some(call.started_at),
        })?;
        call.is_registered = true;
        channel.adjust(timer);
        Ok(())
    }

    /// Polls the request in its task. Resolves with its ending, and the time of that.
    #[inline]
    pub(super) fn poll(
        &mut self,
        channel: &Channel,
        cx: &mut Context<'_>,
    ) -> Poll<(Ending, Instant)> {
        let Self { binding, timer, call, .. } = self;
        let (polled, now, is_slow) =
            timer.poll(call.control.has_streams(), cx, |cx| call.poll(binding, cx));
        if is_slow {
            channel.running.note_slow_poll();
        }

        let has_started = call.unstarted.is_none();
        let ending = match polled {
            Poll::Ready(ending) => ending,
            Poll::Pending if call.control.is_stopped() => Ending::Stopped,
            Poll::Pending if now < call.control.deadline() => {
                if has_started && !call.is_tracked && now > call.started_at + FAST_CALL {
                    call.observe(binding, now);
                    call.track();
                }
                return Poll::Pending;
            }
            Poll::Pending if now < call.control.renewed_deadline(now) => return Poll::Pending,
            Poll::Pending if !has_started => Ending::Rejected(ReplyStatus::Expired),
            // A forwarder's own request has the same deadline, and tells it more.
            Poll::Pending if !binding.is_forwarded && call.control.expire() => Ending::Expired,
            Poll::Pending => return Poll::Pending,
        };

        if has_started {
            binding.method().polls.record_pending_call(now <= call.started_at + FAST_CALL);
        }
        Poll::Ready((ending, now))
    }

    /// Drops a handler that has not returned, or the wait of one that has not started.
    #[cold]
    pub(super) fn drop_handler(&mut self) {
        self.timer.stop_waiting();
        self.call.unstarted = None;
        self.call.drop_runner();
    }
}

/// What first wakes the task of a request.
#[derive(Clone, Copy, Eq, PartialEq)]
enum Wake {
    /// The first poll has registered the task's waker.
    ByHandler,
    Now,
}

impl Call {
    /// Starts the handler, and polls it once if there is a `task`. A panic fails only this call.
    #[inline(always)]
    fn start(
        &mut self,
        binding: &Binding,
        request: Incoming,
        task: Option<&mut Context<'_>>,
    ) -> Poll<Result<Answer, HandlerError>> {
        if binding.method().runs_to_completion {
            self.control.outlive_caller();
        }

        let handler = &binding.service.handler;
        let new_runner = || {
            let own = handler.runner(binding.index, binding.called.1);
            own.unwrap_or_else(|| Box::new(FutureRunner::new(Arc::clone(handler))))
        };
        let start = || self.runner.get_or_insert_with(new_runner).start(request, task);
        catch_unwind(AssertUnwindSafe(start)).unwrap_or_else(|panic| self.panicked(&*panic))
    }

    #[inline]
    fn poll(&mut self, binding: &Binding, cx: &mut Context<'_>) -> Poll<Ending> {
        if self.unstarted.is_some() {
            return self.poll_unstarted(binding, cx);
        }

        // A handler that sees an abort could end its stream as if that were complete.
        let Some(runner) = self.runner.as_mut().filter(|_| !self.control.is_aborted()) else {
            return Poll::Ready(Ending::Stopped);
        };
        let polled = catch_unwind(AssertUnwindSafe(|| runner.poll(cx)));
        polled.unwrap_or_else(|panic| self.panicked(&*panic)).map(Ending::Returned)
    }

    /// Waits for the permit if the request is queued, and then makes its first poll.
    #[cold]
    fn poll_unstarted(&mut self, binding: &Binding, cx: &mut Context<'_>) -> Poll<Ending> {
        if self.control.is_cancelled() {
            return Poll::Ready(Ending::Stopped);
        }

        if let Some(grant) = self.unstarted.as_mut().and_then(|request| request.grant.as_mut()) {
            match ready!(grant.poll_unpin(cx)) {
                Ok(permit) => self.permit = Some(permit),
                Err(status) => return Poll::Ready(Ending::Rejected(status)),
            }
            self.control.end_wait();
        }

        // In this order, a concurrent cancellation either prevents the start or stops nothing.
        if binding.method().runs_to_completion {
            self.control.outlive_caller();
            if self.control.is_cancelled() {
                return Poll::Ready(Ending::Stopped);
            }
        }

        // The task may also have waited for permission to block a thread.
        self.started_at = Instant::now();
        let in_time = self.started_at < self.control.deadline();
        let Some(unstarted) = self.unstarted.take_if(|_| in_time) else {
            return Poll::Ready(Ending::Rejected(ReplyStatus::Expired));
        };

        self.observe(binding, self.started_at);
        let polled = self.start(binding, unstarted.request, Some(cx));
        if polled.is_pending() {
            self.track();
        }
        polled.map(Ending::Returned)
    }

    #[cold]
    fn panicked(
        &mut self,
        panic: &(dyn std::any::Any + Send),
    ) -> Poll<Result<Answer, HandlerError>> {
        self.drop_runner();
        Poll::Ready(Err(panic_error(panic)))
    }

    /// The request must get its reply even if a destructor of the application panics.
    fn drop_runner(&mut self) {
        let runner = self.runner.take();
        catch_unwind(AssertUnwindSafe(|| drop(runner))).discard("the call has already failed");
    }

    /// Lets the adaptive limit measure the call.
    fn observe(&mut self, binding: &Binding, now: Instant) {
        if let Some(permit) = &mut self.permit {
            permit.observe_at(binding.called.0, &self.control, || now);
        }
    }

    fn track(&mut self) {
        self.is_tracked = true;
        if let Some(runner) = &mut self.runner {
            runner.track();
        }
    }

    pub(super) fn has_started(&self) -> bool {
        self.unstarted.is_none()
    }
}

impl fmt::Debug for Worker {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Worker").field("method", &self.binding.called).finish_non_exhaustive()
    }
}
