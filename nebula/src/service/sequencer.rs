//! Keeps the calls of one actor key in order while they pass through tasks or slow paths.
//!
//! A call that cannot take its next step synchronously takes a [`Ticket`], and so does every later
//! call of its key while any ticket is outstanding. Each proceeds when its ticket is the oldest.
//! While no ticket is outstanding, a call costs one atomic load.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::SeqCst;
use std::task::{Context, Poll, Waker};

use macula::sync::Mutex;

#[derive(Debug, Default)]
pub(crate) struct Sequencer {
    outstanding: AtomicUsize,
    tickets: Mutex<TicketTable>,
}

#[derive(Debug, Default)]
struct TicketTable {
    issued: u64,
    /// By the hash of the key, and then in the order of issue.
    wakers: BTreeMap<(u64, u64), Option<Waker>>,
}

/// A position in the order of one key. Dropping it lets the next call proceed.
#[derive(Debug)]
pub(crate) struct Ticket {
    sequencer: Arc<Sequencer>,
    key: u64,
    number: u64,
}

impl TicketTable {
    fn first(&mut self, key: u64) -> Option<(u64, &mut Option<Waker>)> {
        let first = self.wakers.range_mut((key, 0)..=(key, u64::MAX)).next();
        first.map(|((_, number), waker)| (*number, waker))
    }
}

impl Sequencer {
    /// Whether a call of the key with this hash holds a ticket.
    #[inline]
    pub(crate) fn is_busy(&self, key: impl FnOnce() -> u64) -> bool {
        self.outstanding.load(SeqCst) > 0 && self.tickets.lock().first(key()).is_some()
    }

    pub(crate) fn ticket(self: &Arc<Self>, key: u64) -> Ticket {
        let mut tickets = self.tickets.lock();
        tickets.issued += 1;
        let number = tickets.issued;
        tickets.wakers.insert((key, number), None);
        self.outstanding.fetch_add(1, SeqCst);
        Ticket { sequencer: Arc::clone(self), key, number }
    }
}

impl Ticket {
    /// Resolves when all earlier tickets of the key have been dropped.
    pub(crate) fn poll_first(&self, task: &Context<'_>) -> Poll<()> {
        let mut tickets = self.sequencer.tickets.lock();
        if tickets.first(self.key).is_some_and(|(first, _)| first == self.number) {
            return Poll::Ready(());
        }
        tickets.wakers.insert((self.key, self.number), Some(task.waker().clone()));
        Poll::Pending
    }
}

impl Drop for Ticket {
    fn drop(&mut self) {
        let mut tickets = self.sequencer.tickets.lock();
        let removed_waker = tickets.wakers.remove(&(self.key, self.number));
        self.sequencer.outstanding.fetch_sub(1, SeqCst);
        let next = tickets.first(self.key).and_then(|(_, waker)| waker.take());
        // Dropping a waker may drop a task, and with it another ticket.
        drop(tickets);
        drop(removed_waker);
        next.into_iter().for_each(Waker::wake);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ticket_waits_for_all_earlier_tickets_of_its_key_only() {
        let (sequencer, task) =
            (Arc::new(Sequencer::default()), Context::from_waker(Waker::noop()));
        let [first, second, third, other] = [1, 1, 1, 2].map(|key| sequencer.ticket(key));
        assert!(first.poll_first(&task).is_ready() && other.poll_first(&task).is_ready());
        drop(second);
        assert!(third.poll_first(&task).is_pending());
        drop(first);
        assert!(third.poll_first(&task).is_ready());
        drop(third);
        assert!(!sequencer.is_busy(|| 1) && sequencer.is_busy(|| 2));
    }
}
