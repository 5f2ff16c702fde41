//! Tracks when a link last received something from its peer, and which long messages are arriving.

use std::sync::atomic::Ordering;
use std::time::Duration;

use tokio::time::Instant;

use super::PeerLink;

impl PeerLink {
    /// Whether anything has come from the peer since the last time this was asked.
    pub(crate) fn take_heard(&self) -> bool {
        let heard = self.heard.swap(false, Ordering::Relaxed);
        if heard {
            self.heard_at.store(self.age_ms(), Ordering::Relaxed);
        }
        heard
    }

    /// Forgets that something has come: only what comes from now on counts.
    pub(crate) fn forget_heard(&self) {
        self.heard.store(false, Ordering::Relaxed);
    }

    /// For how long nothing has come from the peer, as of the last
    /// [`take_heard`](Self::take_heard).
    pub(crate) fn time_since_received(&self) -> Duration {
        let at = self.heard_at.load(Ordering::Relaxed);
        Duration::from_millis(self.age_ms().saturating_sub(at))
    }

    /// The age of the link in milliseconds: a time that fits an atomic.
    pub(crate) fn age_ms(&self) -> u64 {
        self.age_at(Instant::now())
    }

    /// The age of the link at this time, in milliseconds.
    pub(crate) fn age_at(&self, time: Instant) -> u64 {
        // Each reply asks: without the long division of `as_millis`. No link gets that old.
        let age = time.saturating_duration_since(self.since);
        age.as_secs().saturating_mul(1000) + u64::from(age.subsec_millis())
    }

    /// Whether no long message of the peer is on its way, and no ping is open.
    pub(crate) fn is_idle(&self) -> bool {
        self.arriving.load(Ordering::SeqCst) == 0 && self.pings.is_empty()
    }
}
