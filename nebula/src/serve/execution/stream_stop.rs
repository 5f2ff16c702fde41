//! Decides when to stop the handler of a streaming call, for local and remote callers.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context as TaskContext, Poll, ready};
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use macula::rpc::StopReason;
use tokio::time::{Instant, Sleep, sleep};

use crate::contract::payload::streams::input::InputSlot;
use crate::serve::served::ServedService;

/// A stream that has been idle for this time is stopped when its service closes.
const CLOSING_IDLE_TIMEOUT: Duration = Duration::from_secs(1);

/// The minimum server-side timeout for an `#[api(idle)]` method that stops reading its input. The
/// caller enforces the exact `idle` timeout, which a call may raise. Detection can take twice as
/// long.
const MIN_UNREAD_TIMEOUT: Duration = Duration::from_secs(3600);

/// Watches a handler's input stream and its service's shutdown.
pub(crate) struct StopWatcher {
    input: Option<Arc<dyn InputSlot>>,
    unread_input_timer: IdleTimer,
    /// Resolves when the service is closed.
    closed: BoxFuture<'static, ()>,
    grace: Duration,
    /// The grace timer, started once the service is closed.
    grace_timer: Option<Pin<Box<Sleep>>>,
    closing_idle_timer: IdleTimer,
    /// The idle timeout of a finished stream.
    delivery_timer: IdleTimer,
}

impl StopWatcher {
    /// Creates the watcher for a call to the method at index `method_index`.
    pub(crate) fn new(
        served: &Arc<ServedService>,
        method_index: u16,
        input: Option<Arc<dyn InputSlot>>,
    ) -> Self {
        let idle_timeout = served.info().at(method_index).and_then(|method| method.idle_timeout());
        let grace = served.grace();
        let served = Arc::clone(served);
        Self {
            input,
            unread_input_timer: IdleTimer::new(
                idle_timeout.map(|idle_timeout| idle_timeout.max(MIN_UNREAD_TIMEOUT)),
            ),
            closed: async move { served.closed_or_withdrawn().await }.boxed(),
            grace,
            grace_timer: None,
            closing_idle_timer: IdleTimer::new(Some(CLOSING_IDLE_TIMEOUT)),
            delivery_timer: IdleTimer::new(idle_timeout),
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

    /// Resolves when the handler must be stopped because of a timeout. `output_progress` is the
    /// output stream's progress counter, or `None` until the handler has opened that stream.
    pub(crate) fn poll(
        &mut self,
        output_progress: Option<u64>,
        cx: &mut TaskContext<'_>,
    ) -> Poll<StopReason> {
        let input = self.input.as_ref().map(|input| input.progress());
        if output_progress.is_none() {
            // Once no input is left to read, the normal call deadline applies.
            let Some(input) = input.filter(|input| input.finished_at().is_none()) else {
                return Poll::Pending;
            };
            while input.items() > 0 && self.unread_input_timer.poll(input.items(), cx).is_ready() {
                if !input.take_is_awaited() {
                    return Poll::Ready(StopReason::Idle);
                }
                self.unread_input_timer.reset();
            }
        }
        let input_items = input.map_or(0, |input| input.items());
        let progress = output_progress.map(|output| output.wrapping_add(input_items));
        self.poll_closing(progress, cx).map(|()| StopReason::Closing)
    }

    /// Like [`poll`](Self::poll), for a stream that only waits for the delivery of its last items.
    pub(crate) fn poll_finished(
        &mut self,
        output_progress: u64,
        cx: &mut TaskContext<'_>,
    ) -> Poll<StopReason> {
        if self.delivery_timer.poll(output_progress, cx).is_ready() {
            return Poll::Ready(StopReason::Idle);
        }

        // A stalled delivery is no idle stream: its peer may yet recover within the grace period.
        self.poll_closing(None, cx).map(|()| StopReason::Closing)
    }

    /// Resolves when the stream must be stopped so that its service can close. An active stream has
    /// 90 % of the grace period to finish. An idle stream, such as one waiting for updates, is
    /// stopped sooner.
    fn poll_closing(&mut self, progress: Option<u64>, cx: &mut TaskContext<'_>) -> Poll<()> {
        if self.grace_timer.is_none() {
            ready!(self.closed.poll_unpin(cx));
        }
        let grace_timer =
            self.grace_timer.get_or_insert_with(|| Box::pin(sleep(self.grace / 10 * 9)));
        match (grace_timer.as_mut().poll(cx), progress) {
            (Poll::Pending, Some(progress)) => self.closing_idle_timer.poll(progress, cx),
            (polled, _) => polled,
        }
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
