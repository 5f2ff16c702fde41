use std::pin::pin;

use tokio::sync::Notify;

use crate::sorted::SortedSet;
use crate::sync::Mutex;

/// The pings that a peer has not answered yet, by number. Several may be open at once, and their
/// answers may come together. Pings of the number zero ask for any sign of life, and are not here.
#[derive(Debug, Default)]
pub(crate) struct PendingPings {
    open: Mutex<SortedSet<u64>>,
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
