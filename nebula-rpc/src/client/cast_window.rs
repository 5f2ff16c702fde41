//! Backpressure for casts: limits the casts in flight to one service, or to one actor.
//!
//! A window alone loses casts to a small mailbox, to other senders and to a slow actor. Retrying
//! them would reorder them, and sending one at a time would cost a round trip each. So with
//! `cast_backpressure`, the window bounds the memory, and the mailbox admits every cast that has
//! passed a window.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;

use macula::sync::Mutex;
use nebula_util::discard::Discard as _;
use tokio::sync::{Semaphore, SemaphorePermit};

/// The windows that have casts in flight or waiting, by a hash of their target.
#[derive(Debug, Default)]
pub(crate) struct CastWindows(Mutex<BTreeMap<u64, Arc<Window>>>);

#[derive(Debug)]
struct Window {
    semaphore: Semaphore,
    /// The number of permits, available or not.
    size: AtomicUsize,
}

/// A cast's use of a window, from the start of its wait until it has finished.
pub(super) struct WindowPermit {
    windows: Arc<CastWindows>,
    target: u64,
    window: Option<Arc<Window>>,
    is_acquired: bool,
}

impl CastWindows {
    /// Waits until fewer than `size` casts to the target are in flight. After a wait, `current_size`
    /// replaces `size`. Waiters are served in order, unless the window shrinks.
    pub(super) async fn acquire(
        self: &Arc<Self>,
        (target, size): (u64, usize),
        current_size: impl Fn() -> usize,
    ) -> WindowPermit {
        let clamp = |size: usize| size.clamp(1, Semaphore::MAX_PERMITS);
        let mut size = clamp(size);
        let new = || Arc::new(Window { semaphore: Semaphore::new(size), size: size.into() });
        let window = Some(Arc::clone(self.0.lock().entry(target).or_insert_with(new)));
        let mut permit =
            WindowPermit { windows: Arc::clone(self), target, window, is_acquired: false };
        while let Some(window) = permit.window.as_ref().filter(|_| !permit.is_acquired) {
            window.grow_to(size);
            if window.semaphore.try_acquire().map(SemaphorePermit::forget).is_err() {
                let acquired = window.semaphore.acquire().await;
                acquired.map(SemaphorePermit::forget).discard("the semaphore is never closed");
                size = clamp(current_size());
                window.grow_to(size);
            }
            permit.is_acquired = !window.shrink_towards(size);
        }
        permit
    }
}

impl Window {
    fn grow_to(&self, size: usize) {
        self.semaphore.add_permits(size.saturating_sub(self.size.fetch_max(size, Relaxed)));
    }

    /// Removes the caller's permit from a window that exceeds `size`, and returns whether it did.
    fn shrink_towards(&self, size: usize) -> bool {
        self.size.fetch_update(Relaxed, Relaxed, |it| (it > size).then(|| it - 1)).is_ok()
    }
}

impl Drop for WindowPermit {
    fn drop(&mut self) {
        let Some(window) = self.window.take() else { return };
        window.semaphore.add_permits(self.is_acquired.into());
        drop(window);
        let mut windows = self.windows.0.lock();
        if windows.get(&self.target).is_some_and(|window| Arc::strong_count(window) == 1) {
            windows.remove(&self.target);
        }
    }
}
