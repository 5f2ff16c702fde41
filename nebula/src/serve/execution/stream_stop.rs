//! Decides when to stop the handler of a streaming call, for local and remote callers.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context as TaskContext, Poll};
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use macula::rpc::StopReason;
use tokio::time::{Instant, Sleep, sleep};
use tokio_util::task::task_tracker::TaskTrackerToken;

use crate::contract::context::Context;
use crate::contract::info::is_internal_service;
use crate::contract::payload::streams::input::InputSlot;
use crate::serve::served::ServedService;
use crate::serve::served::streams::OpenStream;

/// The grace period of nebula's own streams. They carry no work of the application, so a stalled
/// reader must neither delay a shutdown nor fail it.
const INTERNAL_GRACE: Duration = Duration::from_secs(1);

/// The minimum server-side timeout for an `#[api(idle)]` method that stops reading its input. The
/// caller enforces the exact `idle` timeout, which a call may raise. Detection can take twice as
/// long.
const MIN_UNREAD_TIMEOUT: Duration = Duration::from_secs(3600);

/// Watches a handler's input stream, and whether its service aborts it.
pub(crate) struct StopWatcher {
    input: Option<Arc<dyn InputSlot>>,
    unread_input_timer: IdleTimer,
    aborted: BoxFuture<'static, ()>,
    /// The idle timeout of a finished stream.
    delivery_timer: IdleTimer,
    _count_guard: TaskTrackerToken,
}

impl StopWatcher {
    /// Creates the watcher for a call to the method at index `method_index`, and connects
    /// [`Context::closing`] to the service.
    pub(crate) fn new(
        served: &ServedService,
        method_index: u16,
        cx: &mut Context,
        input: Option<Arc<dyn InputSlot>>,
    ) -> Self {
        let OpenStream { closing, aborted, count_guard } = served.register_stream();
        cx.set_closing_signal(closing.clone());
        let aborted = if is_internal_service(served.info().service_name()) {
            closing.cancelled_owned().then(|()| sleep(INTERNAL_GRACE)).boxed()
        } else {
            aborted.cancelled_owned().boxed()
        };

        let idle_timeout = served.info().at(method_index).and_then(|method| method.idle_timeout());
        Self {
            input,
            unread_input_timer: IdleTimer::new(
                idle_timeout.map(|idle_timeout| idle_timeout.max(MIN_UNREAD_TIMEOUT)),
            ),
            aborted,
            delivery_timer: IdleTimer::new(idle_timeout),
            _count_guard: count_guard,
        }
    }

    /// Resolves if the input fails. Poll this right after the handler: the failure ends the call
    /// even if the method has returned, since the method may not know that its input was aborted.
    pub(crate) fn poll_input(&self, cx: &TaskContext<'_>) -> Poll<StopReason> {
        let Some(input) = self.input.as_ref().map(|input| input.progress()) else {
            return Poll::Pending;
        };
        input.register_end_waker(cx);
        input
            .failure()
            .map_or(Poll::Pending, |reason| Poll::Ready(StopReason::Input(reason.to_owned())))
    }

    /// Resolves when the service aborts the stream.
    pub(crate) fn poll_aborted(&mut self, cx: &mut TaskContext<'_>) -> Poll<StopReason> {
        self.aborted.poll_unpin(cx).map(|()| StopReason::Closing)
    }

    /// Like [`poll_aborted`](Self::poll_aborted), for a handler that has not opened a reply stream.
    /// Also resolves if that handler has stopped reading its input.
    pub(crate) fn poll_opening(&mut self, cx: &mut TaskContext<'_>) -> Poll<StopReason> {
        // Once no input is left to read, the normal call deadline applies.
        let input = self.input.as_ref().map(|input| input.progress());
        if let Some(input) = input.filter(|input| input.finished_at().is_none()) {
            while input.items() > 0 && self.unread_input_timer.poll(input.items(), cx).is_ready() {
                if !input.take_is_awaited() {
                    return Poll::Ready(StopReason::Idle);
                }
                self.unread_input_timer.reset();
            }
        }
        self.poll_aborted(cx)
    }

    /// Like [`poll_aborted`](Self::poll_aborted), for a stream that only waits for the delivery of
    /// its last items. Also resolves if that delivery stalls for the idle timeout.
    pub(crate) fn poll_finished(
        &mut self,
        output_progress: u64,
        cx: &mut TaskContext<'_>,
    ) -> Poll<StopReason> {
        if self.delivery_timer.poll(output_progress, cx).is_ready() {
            return Poll::Ready(StopReason::Idle);
        }
        self.poll_aborted(cx)
    }
}

/// An idle timer: measures the time since the last progress.
#[derive(Debug)]
pub(crate) struct IdleTimer {
    /// `None` means no limit.
    timeout: Option<Duration>,
    timer: Option<Pin<Box<Sleep>>>,
    is_running: bool,
    /// The value of the progress counter when the timer started.
    progress: u64,
}

impl IdleTimer {
    pub(crate) fn new(timeout: Option<Duration>) -> Self {
        Self { timeout, timer: None, is_running: false, progress: 0 }
    }

    /// Resets the timer, because there was progress or none is expected.
    pub(crate) fn reset(&mut self) {
        self.is_running = false;
    }

    /// Resolves when there has been no progress for the whole limit. `progress` is a counter, and
    /// any change to it resets the timer.
    pub(crate) fn poll(&mut self, progress: u64, cx: &mut TaskContext<'_>) -> Poll<()> {
        let Some(timeout) = self.timeout else { return Poll::Pending };
        if std::mem::replace(&mut self.progress, progress) != progress {
            self.reset();
        }
        let timer = self.timer.get_or_insert_with(|| Box::pin(sleep(timeout)));
        if !std::mem::replace(&mut self.is_running, true)
            && let Some(deadline) = Instant::now().checked_add(timeout)
        {
            timer.as_mut().reset(deadline);
        }
        timer.as_mut().poll(cx)
    }
}
