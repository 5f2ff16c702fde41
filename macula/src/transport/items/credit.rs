//! Credit-based flow control for item streams.

use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::task::{Context, Poll};
use std::time::Duration;

use futures_util::task::AtomicWaker;
use nebula_util::discard::Discard as _;
use tokio::time::Instant;

use super::ItemsError;
use crate::limits::{ITEM_WINDOW, ITEM_WINDOW_BUDGET, MAX_ITEM_WINDOW};

/// The credit that the reader has granted for an outgoing stream.
#[derive(Debug, Default)]
pub(super) struct SendCredit {
    /// Cumulative credit in bytes since the start of the stream.
    granted: AtomicU64,
    /// The call has terminated.
    is_closed: AtomicBool,
    /// The peer has read the end of the stream, or has stopped reading.
    is_done: AtomicBool,
    sender_waker: AtomicWaker,
}

impl SendCredit {
    pub(super) fn new(bytes: u64) -> Self {
        Self { granted: AtomicU64::new(bytes), ..Self::default() }
    }

    pub(super) fn add(&self, bytes: u64) {
        // The peer controls the total, so the addition must not overflow.
        let add = |granted: u64| Some(granted.saturating_add(bytes));
        self.granted.try_update(SeqCst, SeqCst, add).discard("`add` returns `Some`");
        self.sender_waker.wake();
    }

    /// Cumulative credit in bytes since the start of the stream.
    pub(super) fn granted(&self) -> u64 {
        self.granted.load(SeqCst)
    }

    /// Records that the call has terminated.
    pub(super) fn close(&self) {
        self.is_closed.store(true, SeqCst);
        self.sender_waker.wake();
    }

    /// Records that the peer has read the end of the stream, or has stopped reading.
    pub(super) fn set_done(&self) {
        self.is_done.store(true, SeqCst);
        self.sender_waker.wake();
    }

    /// Resolves when the peer has read the end of the stream or stopped reading. Fails if the call
    /// has terminated.
    pub(super) fn poll_done(&self, cx: &Context<'_>) -> Poll<Result<(), ItemsError>> {
        self.sender_waker.register(cx.waker());
        if self.is_closed.load(SeqCst) {
            return Poll::Ready(Err(ItemsError::Lost));
        }
        if self.is_done.load(SeqCst) { Poll::Ready(Ok(())) } else { Poll::Pending }
    }

    /// Returns the credit remaining after `sent` bytes. Pending while there is none.
    pub(super) fn poll(&self, sent: u64, cx: &Context<'_>) -> Poll<Result<u64, ItemsError>> {
        let check_credit = || match self.granted.load(SeqCst).saturating_sub(sent) {
            _ if self.is_closed.load(SeqCst) => Poll::Ready(Err(ItemsError::Lost)),
            0 => Poll::Pending,
            remaining => Poll::Ready(Ok(remaining)),
        };
        let first = check_credit();
        if first.is_ready() {
            return first;
        }
        self.sender_waker.register(cx.waker());
        check_credit()
    }
}

/// The shared budget, in bytes, for growing a connection's receive windows.
#[derive(Debug)]
pub(super) struct WindowBudget(AtomicU64);

impl Default for WindowBudget {
    fn default() -> Self {
        Self(AtomicU64::new(ITEM_WINDOW_BUDGET))
    }
}

impl WindowBudget {
    /// Takes `bytes`, capped at a quarter of the remainder so that other windows can grow too.
    fn take(&self, bytes: u64) -> u64 {
        let share = |remaining: u64| bytes.min(remaining / 4);
        let taken =
            self.0.try_update(SeqCst, SeqCst, |remaining| Some(remaining - share(remaining)));
        taken.map_or(0, share)
    }

    pub(super) fn release(&self, bytes: u64) {
        self.0.fetch_add(bytes, SeqCst);
    }
}

/// After this interval, even a slow reader grants credit for what it has read, so that the sender
/// sees progress.
const GRANT_INTERVAL: Duration = Duration::from_millis(250);

/// One reader's receive window: how many unread bytes the sender may have outstanding.
///
/// The window doubles while the reader keeps reading, as far as the connection's budget allows. So
/// a stalled reader holds little memory, and a fast reader never makes the sender wait.
#[derive(Debug)]
pub(super) struct ReceiveWindow {
    size: u64,
    granted: u64,
    granted_at: Instant,
    read: u64,
}

impl ReceiveWindow {
    /// Creates a window whose sender already has `granted` bytes of credit.
    pub(super) fn new(granted: u64, now: Instant) -> Self {
        Self { size: ITEM_WINDOW, granted, granted_at: now, read: 0 }
    }

    /// Counts bytes that were read.
    ///
    /// # Errors
    ///
    /// Fails if the sender has exceeded its credit.
    pub(super) fn read(&mut self, bytes: u64) -> Result<(), ItemsError> {
        self.read += bytes;
        if self.read > self.granted { Err(ItemsError::Lost) } else { Ok(()) }
    }

    /// Returns the credit to grant now. A grant is due when half of the window is consumed, or when
    /// any of it is consumed and the grant interval has passed.
    pub(super) fn grant(&mut self, budget: &WindowBudget, now: Instant) -> Option<u64> {
        // A sender that violates the protocol may have exceeded its credit.
        let remaining = self.granted.saturating_sub(self.read);
        if remaining >= self.size {
            return None;
        }
        if remaining <= self.size / 2 {
            if self.read > 0 {
                self.size += budget.take(self.size.min(MAX_ITEM_WINDOW.saturating_sub(self.size)));
            }
        } else if now < self.next_grant_at() {
            return None;
        }
        self.granted_at = now;
        self.granted += self.size - remaining;
        Some(self.size - remaining)
    }

    /// Returns the credit that tells the sender that a buffered item was taken, at most once per
    /// grant interval. It is a single byte, so that some is left for each item that was read.
    pub(super) fn grant_for_item(&mut self, now: Instant) -> Option<u64> {
        let is_within_window = self.granted.saturating_sub(self.read) < self.size;
        if is_within_window { self.grant_for_progress(now) } else { None }
    }

    /// Returns one byte of credit, even beyond the window, at most once per grant interval.
    pub(super) fn grant_for_progress(&mut self, now: Instant) -> Option<u64> {
        (now >= self.next_grant_at()).then(|| {
            self.granted_at = now;
            self.granted += 1;
            1
        })
    }

    /// The end of the current grant interval.
    pub(super) fn next_grant_at(&self) -> Instant {
        self.granted_at + GRANT_INTERVAL
    }

    /// Whether any credit has been granted.
    pub(super) fn has_started(&self) -> bool {
        self.granted > 0
    }

    /// The part of the window that was taken from the budget.
    pub(super) fn borrowed_bytes(&self) -> u64 {
        self.size - ITEM_WINDOW
    }
}

#[cfg(test)]
mod tests {
    use std::task::Waker;

    use super::*;

    #[test]
    fn window_grows_while_its_reader_reads_and_leaves_budget_to_others() {
        let (budget, now) = (WindowBudget::default(), Instant::now());
        let mut window = ReceiveWindow::new(ITEM_WINDOW, now);
        assert_eq!(window.grant(&budget, now), None, "nothing was read yet");
        for _ in 0..100 {
            let credit = window.granted - window.read;
            window.read(credit).unwrap();
            assert!(window.grant(&budget, now) >= Some(credit));
        }
        assert!(window.size >= ITEM_WINDOW_BUDGET / 5 && window.size <= MAX_ITEM_WINDOW);
        let remaining = budget.0.load(SeqCst);
        assert!(remaining >= ITEM_WINDOW_BUDGET / 4);
        budget.release(window.borrowed_bytes());
        assert_eq!(budget.0.load(SeqCst), ITEM_WINDOW_BUDGET);
        let credit = window.granted - window.read;
        assert_eq!(
            window.read(credit + 1),
            Err(ItemsError::Lost),
            "the sender exceeded its credit"
        );
        assert!(window.grant(&budget, now).is_some(), "the window is still usable");
    }

    #[test]
    fn window_grants_what_a_slow_reader_has_read_after_a_while() {
        let (budget, began) = (WindowBudget::default(), Instant::now());
        let mut window = ReceiveWindow::new(ITEM_WINDOW, began);
        window.read(10).unwrap();
        assert_eq!(window.grant(&budget, began), None);
        let later = began + GRANT_INTERVAL;
        assert_eq!(window.grant(&budget, later), Some(10));
        assert_eq!((window.grant(&budget, later), window.size), (None, ITEM_WINDOW));
    }

    #[test]
    fn input_gets_its_first_credit_when_it_is_read() {
        let now = Instant::now();
        let mut window = ReceiveWindow::new(0, now);
        assert_eq!(window.grant(&WindowBudget::default(), now), Some(ITEM_WINDOW));
    }

    #[test]
    fn credit_never_overflows_and_ends_when_it_is_closed() {
        let (credit, cx) = (SendCredit::new(0), Context::from_waker(Waker::noop()));
        assert_eq!(credit.poll(0, &cx), Poll::Pending);
        credit.add(5);
        assert_eq!(credit.poll(2, &cx), Poll::Ready(Ok(3)));
        credit.add(u64::MAX);
        credit.add(u64::MAX);
        assert_eq!(credit.poll(5, &cx), Poll::Ready(Ok(u64::MAX - 5)));
        assert_eq!(credit.poll_done(&cx), Poll::Pending);
        credit.set_done();
        assert_eq!(credit.poll_done(&cx), Poll::Ready(Ok(())));
        credit.close();
        assert_eq!(credit.poll_done(&cx), Poll::Ready(Err(ItemsError::Lost)));
        assert_eq!(credit.poll(5, &cx), Poll::Ready(Err(ItemsError::Lost)));
    }
}
