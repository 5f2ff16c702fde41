//! Skips the polls of an event source that shares its task with a much busier one.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, Wake, Waker};

/// Polls a pending source again only after the source itself has woken the task.
#[derive(Debug, Default)]
pub(crate) struct WakeFilter(Option<(Arc<WakeFlag>, Waker)>);

#[derive(Debug)]
struct WakeFlag {
    is_woken: AtomicBool,
    task: Waker,
}

impl WakeFilter {
    /// `poll` must poll the same source each time.
    pub(crate) fn poll<T>(
        &mut self,
        cx: &Context<'_>,
        poll: impl FnOnce(&mut Context<'_>) -> Poll<T>,
    ) -> Poll<T> {
        self.0.take_if(|(flag, _)| !flag.task.will_wake(cx.waker()));
        let (flag, waker) = self.0.get_or_insert_with(|| {
            let flag = Arc::new(WakeFlag { is_woken: true.into(), task: cx.waker().clone() });
            (Arc::clone(&flag), flag.into())
        });
        if !flag.is_woken.swap(false, Ordering::AcqRel) {
            return Poll::Pending;
        }
        let polled = poll(&mut Context::from_waker(waker));
        if polled.is_ready() {
            flag.is_woken.store(true, Ordering::Release);
        }
        polled
    }
}

impl Wake for WakeFlag {
    fn wake(self: Arc<Self>) {
        self.is_woken.store(true, Ordering::Release);
        self.task.wake_by_ref();
    }
}
