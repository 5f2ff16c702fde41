//! Notices when nothing moves on a stream.

use std::pin::Pin;
use std::task::{Context as Task, Poll};
use std::time::Duration;

use tokio::time::{Instant, Sleep, sleep};

/// Measures for how long nothing has moved.
#[derive(Debug)]
pub(crate) struct IdleTimer {
    /// None for any time.
    limit: Option<Duration>,
    timer: Option<Pin<Box<Sleep>>>,
    is_running: bool,
    /// The progress when the timer began.
    progress: u64,
}

impl IdleTimer {
    pub(crate) fn new(limit: Option<Duration>) -> Self {
        Self { limit, timer: None, is_running: false, progress: 0 }
    }

    /// Something has moved, or nothing has to.
    pub(crate) fn reset(&mut self) {
        self.is_running = false;
    }

    /// Resolves when nothing has moved for the whole time. `progress` changes whenever something
    /// moves.
    pub(crate) fn poll(&mut self, progress: u64, task: &mut Task<'_>) -> Poll<()> {
        let Some(limit) = self.limit else { return Poll::Pending };
        if std::mem::replace(&mut self.progress, progress) != progress {
            self.reset();
        }
        let timer = self.timer.get_or_insert_with(|| Box::pin(sleep(limit)));
        if !std::mem::replace(&mut self.is_running, true)
            && let Some(end) = Instant::now().checked_add(limit)
        {
            timer.as_mut().reset(end);
        }
        timer.as_mut().poll(task)
    }
}
