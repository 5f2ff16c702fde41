//! Tells the health checks when a node stops being idle, so that they need not poll for it.

use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;

use tokio::sync::Notify;

/// A flag that calls, liveness pings and new connections set, and that one task waits for.
#[derive(Debug, Default)]
pub(crate) struct Activity {
    is_set: AtomicBool,
    notify: Notify,
}

impl Activity {
    /// Sets the flag. On a busy node, this is a single load.
    #[inline]
    pub(crate) fn set(&self) {
        if !self.is_set.load(Relaxed) {
            self.is_set.store(true, Relaxed);
            self.notify.notify_one();
        }
    }

    /// Returns and clears the flag.
    pub(crate) fn take(&self) -> bool {
        self.is_set.swap(false, Relaxed)
    }

    /// Resolves when the flag is set.
    pub(crate) async fn wait(&self) {
        while !self.is_set.load(Relaxed) {
            self.notify.notified().await;
        }
    }
}
