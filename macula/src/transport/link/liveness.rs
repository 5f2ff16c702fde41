//! Tracks when a link last received something from its peer, and which pings are not answered yet.

use std::collections::BTreeSet;
use std::pin::pin;
use std::sync::atomic::Ordering;
use std::time::Duration;

use tokio::sync::Notify;
use tokio::time::Instant;

use super::PeerLink;
use crate::sync::Mutex;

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

/// The pings that a peer has not answered yet, by number. Several may be open at once, and their
/// answers may come together. Pings of the number zero ask for any sign of life, and are not here.
#[derive(Debug, Default)]
pub(crate) struct PendingPings {
    open: Mutex<BTreeSet<u64>>,
    answered: Notify,
}

impl PendingPings {
    /// Opens a ping of this number, which is unique and cannot be guessed.
    pub(crate) fn open(&self, number: u64) -> PendingPing<'_> {
        self.open.lock().insert(number);
        PendingPing { number, pings: self }
    }

    /// Whether none is open.
    pub(crate) fn is_empty(&self) -> bool {
        self.open.lock().is_empty()
    }

    /// The peer has answered this ping, if it is open.
    pub(super) fn answer(&self, number: u64) {
        if self.open.lock().remove(&number) {
            self.answered.notify_waiters();
        }
    }
}

/// An open ping. Dropped, it is forgotten.
pub(crate) struct PendingPing<'p> {
    number: u64,
    pings: &'p PendingPings,
}

impl PendingPing<'_> {
    pub(crate) fn is_answered(&self) -> bool {
        !self.pings.open.lock().contains(&self.number)
    }

    /// Waits for the answer.
    pub(crate) async fn answered(&self) {
        loop {
            let mut answered = pin!(self.pings.answered.notified());
            answered.as_mut().enable();
            if self.is_answered() {
                return;
            }
            answered.await;
        }
    }
}

impl Drop for PendingPing<'_> {
    fn drop(&mut self) {
        self.pings.answer(self.number);
    }
}
