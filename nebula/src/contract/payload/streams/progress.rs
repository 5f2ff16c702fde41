//! How far a handler has read its input stream, for the timers of its call.

use std::sync::OnceLock;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::task::Context as TaskContext;

use futures_util::task::AtomicWaker;
use tokio::time::Instant;

/// Reports the read progress of the input to its call, even if the reader is not the handler's
/// task.
#[derive(Debug, Default)]
pub struct InputProgress {
    result: OnceLock<(Instant, Result<(), String>)>,
    items: AtomicU64,
    is_awaited: AtomicBool,
    pub(super) lifts_on_wait: AtomicBool,
    reader: AtomicWaker,
    call: AtomicWaker,
    /// The progress counter of the upload to a remote handler.
    uploaded: AtomicU64,
    /// Set on first use, so that other streams pay for no wake.
    watcher: OnceLock<AtomicWaker>,
}

impl InputProgress {
    /// Registers the call's task to be woken when the input ends.
    pub(crate) fn register_end_waker(&self, cx: &TaskContext<'_>) {
        self.call.register(cx.waker());
    }

    /// When the reader reached end of stream or dropped the stream; `None` until then.
    pub(crate) fn finished_at(&self) -> Option<Instant> {
        self.result.get().filter(|(_, result)| result.is_ok()).map(|(at, _)| *at)
    }

    /// The number of items that were read.
    pub(crate) fn items(&self) -> u64 {
        self.items.load(Relaxed)
    }

    /// The reason why the stream has failed, if it has.
    pub(crate) fn failure(&self) -> Option<&str> {
        self.result.get()?.1.as_ref().err().map(String::as_str)
    }

    /// Whether the reader has waited for an item since the last check. A reader that is still
    /// waiting is woken and sets the flag again.
    pub(crate) fn take_is_awaited(&self) -> bool {
        let is_awaited = self.is_awaited.swap(false, Relaxed);
        self.reader.wake();
        is_awaited
    }

    /// Removes the call's deadline as soon as the reader waits, even for the first item.
    pub(crate) fn lift_deadline_on_wait(&self) {
        self.lifts_on_wait.store(true, Relaxed);
    }

    /// Whether the caller's stream keeps the call waiting.
    pub(crate) fn is_awaited(&self) -> bool {
        self.is_awaited.load(Relaxed)
    }

    pub(crate) fn set_awaited(&self, is_awaited: bool) {
        self.is_awaited.store(is_awaited, Relaxed);
    }

    pub(super) fn record_wait(&self, reader: &TaskContext<'_>) {
        self.reader.register(reader.waker());
        self.is_awaited.store(true, Relaxed);
    }

    #[inline]
    pub(super) fn record_item(&self) {
        self.is_awaited.store(false, Relaxed);
        // A stream has one reader, so the counter needs no atomic addition.
        self.items.store(self.items.load(Relaxed) + 1, Relaxed);
        self.watcher.get().inspect(|watcher| watcher.wake());
    }

    pub(crate) fn record_upload(&self, progress: u64) {
        if self.uploaded.swap(progress, Relaxed) != progress {
            self.watcher.get().inspect(|watcher| watcher.wake());
        }
    }

    /// Returns a counter that changes while the input flows, and wakes the task when it does.
    pub(crate) fn watch(&self, cx: &TaskContext<'_>) -> u64 {
        self.watcher.get_or_init(AtomicWaker::new).register(cx.waker());
        self.items().wrapping_add(self.uploaded.load(Relaxed))
    }

    /// Records the end of the input. Only the first call has an effect.
    pub(super) fn end(&self, result: Result<(), String>) {
        if self.result.set((Instant::now(), result)).is_ok() {
            self.call.wake();
        }
    }
}
