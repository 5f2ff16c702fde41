//! Backpressure for casts: limits the casts in flight to one service, or to one actor.
//!
//! A window alone loses casts to a small mailbox, to other senders and to a slow actor. Retrying
//! them would reorder them, and sending one at a time would cost a round trip each. So with
//! `cast_backpressure`, the window bounds the memory, and the mailbox admits every cast that has
//! passed a window.

use std::collections::BTreeMap;
use std::sync::Arc;

use macula::sync::Mutex;
use tokio::sync::Semaphore;

/// A hash of the target, and the size of its window.
type WindowKey = (u64, usize);

/// The windows that have casts in flight or waiting.
#[derive(Debug, Default)]
pub(crate) struct CastWindows(Mutex<BTreeMap<WindowKey, Arc<Semaphore>>>);

/// A cast's use of a window, from the start of its wait until it has finished.
pub(super) struct WindowPermit {
    windows: Arc<CastWindows>,
    key: WindowKey,
    semaphore: Option<Arc<Semaphore>>,
    is_acquired: bool,
}

impl CastWindows {
    /// Waits until fewer than `size` casts to the target are in flight. Waiters are served in order.
    pub(super) async fn acquire(self: &Arc<Self>, target: u64, size: usize) -> WindowPermit {
        let key = (target, size.clamp(1, Semaphore::MAX_PERMITS));
        let new = || Arc::new(Semaphore::new(key.1));
        let semaphore = Some(Arc::clone(self.0.lock().entry(key).or_insert_with(new)));
        let mut permit =
            WindowPermit { windows: Arc::clone(self), key, semaphore, is_acquired: false };
        if let Some(semaphore) = &permit.semaphore {
            // The semaphore is never closed.
            permit.is_acquired = semaphore.acquire().await.map(|it| it.forget()).is_ok();
        }
        permit
    }
}

impl Drop for WindowPermit {
    fn drop(&mut self) {
        let Some(semaphore) = self.semaphore.take() else { return };
        semaphore.add_permits(self.is_acquired.into());
        drop(semaphore);
        let mut windows = self.windows.0.lock();
        if windows.get(&self.key).is_some_and(|semaphore| Arc::strong_count(semaphore) == 1) {
            windows.remove(&self.key);
        }
    }
}
