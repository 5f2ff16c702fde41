//! How far the input of a call was read: [`InputProgress`].

use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::task::Context as Task;

use futures_util::task::AtomicWaker;
use tokio::time::Instant;

/// Tells a call how its input is read, also by a task that is not the handler.
#[derive(Debug, Default)]
pub struct InputProgress {
    ended: OnceLock<(Instant, Result<(), String>)>,
    items: AtomicU64,
    is_awaited: AtomicBool,
    call: AtomicWaker,
}

impl InputProgress {
    /// Wakes this task, which runs the call, at the end of the input.
    pub(crate) fn wake_at_end(&self, task: &Task<'_>) {
        self.call.register(task.waker());
    }

    /// When the end was read or the stream was dropped, if it was.
    pub(crate) fn read_at(&self) -> Option<Instant> {
        self.ended.get().filter(|(_, ended)| ended.is_ok()).map(|(at, _)| *at)
    }

    /// The number of items that were read.
    pub(crate) fn items(&self) -> u64 {
        self.items.load(Relaxed)
    }

    /// The reason why the stream has failed, if it has.
    pub(crate) fn failure(&self) -> Option<&str> {
        self.ended.get()?.1.as_ref().err().map(String::as_str)
    }

    /// Whether the reader has asked for an item that has not come.
    pub(crate) fn is_awaited(&self) -> bool {
        self.is_awaited.load(Relaxed)
    }

    pub(super) fn note_wait(&self) {
        self.is_awaited.store(true, Relaxed);
    }

    pub(super) fn note_item(&self) {
        self.is_awaited.store(false, Relaxed);
        self.items.fetch_add(1, Relaxed);
    }

    /// Only the first end counts.
    pub(super) fn end(&self, ended: Result<(), String>) {
        if self.ended.set((Instant::now(), ended)).is_ok() {
            self.call.wake();
        }
    }
}
