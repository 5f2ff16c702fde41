//! Keeps the calls of one key in order while they pass through tasks, slow paths or proxies.
//!
//! A call that cannot take its next step synchronously takes a [`Ticket`], and so does every later
//! call of its key while any ticket is outstanding. Each proceeds when its ticket is the oldest.
//! While no ticket is outstanding, a call costs one atomic load.
//!
//! Proxies may differ from call to call, so a call through one keeps its ticket until it ends. The
//! next call may follow it on the same connection, which keeps the order, but on no other.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::SeqCst;
use std::task::{Context, Poll, Waker};

use macula::identity::NodeId;
use macula::rpc::Progress;
use nebula_util::sync::Mutex;

/// The outstanding tickets of each key.
#[derive(Debug, Default)]
pub(crate) struct Sequencer {
    outstanding: AtomicUsize,
    tickets: Mutex<TicketTable>,
}

#[derive(Debug, Default)]
struct TicketTable {
    issued: u64,
    /// By key hash and sequence number.
    entries: BTreeMap<(u64, u64), Entry>,
}

#[derive(Debug, Default)]
struct Entry {
    waker: Option<Waker>,
    position: Position,
    hops: Hops,
}

/// The first and the last intermediate node on the path of a request, if it has any.
pub(crate) type Hops = Option<[NodeId; 2]>;

/// Where the request of a ticket is.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
pub(crate) enum Position {
    /// A later request could overtake it on any connection.
    #[default]
    Unordered,
    /// On the lane to this node.
    Sent(NodeId),
    /// Its node is unresponsive. Later calls do not wait, because a fault may reorder calls.
    Stalled,
}

impl Position {
    /// The position of a request to `node`.
    pub(crate) fn new(node: NodeId, is_on_lane: bool, progress: Progress) -> Self {
        match progress {
            Progress::Unresponsive | Progress::StalledBeyond => Self::Stalled,
            _ if is_on_lane => Self::Sent(node),
            _ => Self::Unordered,
        }
    }
}

/// A call's place in the order of its key. Dropping it lets the next call proceed.
#[derive(Debug)]
pub(crate) struct Ticket {
    sequencer: Arc<Sequencer>,
    key_hash: u64,
    sequence: u64,
}

impl Sequencer {
    /// Whether a call of this key needs a ticket, because an earlier one has one.
    #[inline]
    pub(crate) fn is_busy(&self, key_hash: impl FnOnce() -> u64) -> bool {
        self.outstanding.load(SeqCst) > 0 && {
            let key_hash = key_hash();
            let tickets = self.tickets.lock();
            tickets.entries.range((key_hash, 0)..=(key_hash, u64::MAX)).next().is_some()
        }
    }

    pub(crate) fn ticket(self: &Arc<Self>, key_hash: u64) -> Ticket {
        let mut tickets = self.tickets.lock();
        tickets.issued += 1;
        let sequence = tickets.issued;
        tickets.entries.insert((key_hash, sequence), Entry::default());
        self.outstanding.fetch_add(1, SeqCst);
        Ticket { sequencer: Arc::clone(self), key_hash, sequence }
    }
}

impl Ticket {
    /// Ready once all earlier tickets of the key are dropped.
    pub(crate) fn poll_oldest(&self, cx: &Context<'_>) -> Poll<()> {
        self.poll_previous(cx, |_| false)
    }

    /// Like [`poll_oldest`](Self::poll_oldest), but also ready while the node of the previous call
    /// is unresponsive.
    pub(crate) fn poll_oldest_or_stalled(&self, cx: &Context<'_>) -> Poll<()> {
        self.poll_previous(cx, |previous| previous.position == Position::Stalled)
    }

    /// Ready once the previous call of the key has been sent or has ended.
    pub(crate) fn poll_previous_sent(&self, cx: &Context<'_>) -> Poll<()> {
        self.poll_previous(cx, |previous| previous.position != Position::Unordered)
    }

    /// Ready once a request to `node` cannot overtake an earlier call of the key.
    pub(crate) fn poll_may_send(&self, node: NodeId, hops: Hops, cx: &Context<'_>) -> Poll<()> {
        self.poll_previous(cx, |previous| {
            (previous.position, previous.hops) == (Position::Sent(node), hops)
                || previous.position == Position::Stalled
        })
    }

    /// Only the previous ticket matters, because it has passed the same check.
    fn poll_previous(&self, cx: &Context<'_>, may_pass: impl Fn(&Entry) -> bool) -> Poll<()> {
        let mut tickets = self.sequencer.tickets.lock();
        let own = (self.key_hash, self.sequence);
        let previous = tickets.entries.range((self.key_hash, 0)..own).next_back();
        if previous.is_none_or(|(_, entry)| may_pass(entry)) {
            return Poll::Ready(());
        }
        let replaced = tickets.entries.entry(own).or_default().waker.replace(cx.waker().clone());
        drop(tickets);
        drop(replaced);
        Poll::Pending
    }

    /// Call before the position of a new request is set.
    pub(crate) fn set_hops(&self, hops: Hops) {
        let mut tickets = self.sequencer.tickets.lock();
        tickets.entries.entry((self.key_hash, self.sequence)).or_default().hops = hops;
    }

    pub(crate) fn set_position(&self, position: Position) {
        let mut tickets = self.sequencer.tickets.lock();
        let entry = tickets.entries.entry((self.key_hash, self.sequence)).or_default();
        if std::mem::replace(&mut entry.position, position) != position {
            let next = self.take_next_waker(&mut tickets);
            drop(tickets);
            next.into_iter().for_each(Waker::wake);
        }
    }

    fn take_next_waker(&self, tickets: &mut TicketTable) -> Option<Waker> {
        let later = (self.key_hash, self.sequence + 1)..=(self.key_hash, u64::MAX);
        tickets.entries.range_mut(later).next()?.1.waker.take()
    }
}

impl Drop for Ticket {
    fn drop(&mut self) {
        let mut tickets = self.sequencer.tickets.lock();
        let removed = tickets.entries.remove(&(self.key_hash, self.sequence));
        self.sequencer.outstanding.fetch_sub(1, SeqCst);
        let next = self.take_next_waker(&mut tickets);
        // Dropping a waker may drop a task, and with it another ticket.
        drop(tickets);
        drop(removed);
        next.into_iter().for_each(Waker::wake);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ticket_waits_for_all_earlier_tickets_of_its_key_only() {
        let (sequencer, cx) = (Arc::new(Sequencer::default()), Context::from_waker(Waker::noop()));
        let [first, second, third, other] = [1, 1, 1, 2].map(|key_hash| sequencer.ticket(key_hash));
        assert!(first.poll_oldest(&cx).is_ready() && other.poll_oldest(&cx).is_ready());
        drop(second);
        assert!(third.poll_oldest(&cx).is_pending());
        drop(first);
        assert!(third.poll_oldest(&cx).is_ready());
        drop(third);
        assert!(!sequencer.is_busy(|| 1) && sequencer.is_busy(|| 2));
    }

    #[test]
    fn call_follows_the_previous_one_only_on_its_connection() {
        let (sequencer, cx) = (Arc::new(Sequencer::default()), Context::from_waker(Waker::noop()));
        let [one, other] = [1, 2].map(|id| NodeId::from_bytes([id; 32]));
        let [first, second] = [1, 1].map(|key_hash| sequencer.ticket(key_hash));
        let may_send = || [one, other].map(|node| second.poll_may_send(node, None, &cx).is_ready());
        assert_eq!(may_send(), [false, false]);
        first.set_position(Position::Sent(one));
        assert_eq!(may_send(), [true, false]);
        first.set_hops(Some([other; 2]));
        assert_eq!(may_send(), [false, false]);
        assert!(second.poll_may_send(one, Some([other; 2]), &cx).is_ready());
        first.set_position(Position::Stalled);
        assert_eq!(may_send(), [true, true]);
    }
}
