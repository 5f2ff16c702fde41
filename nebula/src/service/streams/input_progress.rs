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
    reader: AtomicWaker,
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

    /// Whether the reader has waited for an item since this was last asked. One that still waits is
    /// woken, and says so again.
    pub(crate) fn take_is_awaited(&self) -> bool {
        let is_awaited = self.is_awaited.swap(false, Relaxed);
        self.reader.wake();
        is_awaited
    }

    pub(super) fn note_wait(&self, reader: &Task<'_>) {
        self.reader.register(reader.waker());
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
