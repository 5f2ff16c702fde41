//! The slots of a connection's outgoing requests.
//!
//! A request's id names its slot: the table is a ring, indexed by the id modulo its length. Ids
//! ascend, and skip the slots that are still occupied. So an id is never reused, and a late,
//! duplicate or forged reply matches no call and is only counted.
//!
//! Requests on dedicated streams have odd ids, and requests on the lane (the shared stream) have even
//! ids. A cancellation is always sent on the lane, so it can overtake only a request with an odd id.
#![deny(clippy::disallowed_methods, clippy::disallowed_types)]

use std::sync::Arc;
use std::task::{Poll, Waker};

use crate::rpc::CompletionQueue;

const MIN_SLOTS: usize = 4;

/// A longer table frees its memory when it becomes empty.
const MAX_IDLE_SLOTS: usize = 512;

/// A connection's requests in flight. A result stays in its slot until the caller polls it, so that
/// a call needs no channel of its own.
#[derive(Debug)]
pub(crate) struct CallTable<W, E> {
    next_id: u64,
    /// The length is zero or a power of two, and at most half of the slots are occupied.
    slots: Vec<Slot<W, E>>,
    occupied: usize,
    /// The number of calls awaiting a reply.
    waiting: usize,
    unclaimed: u64,
    closed: bool,
}

#[derive(Debug)]
struct Slot<W, E> {
    id: u64,
    state: State<W, E>,
}

#[derive(Debug)]
enum State<W, E> {
    Free,
    Waiting(W, Recipient),
    Completed(E),
}

/// Who learns that a call has completed.
#[derive(Debug)]
pub(crate) enum Recipient {
    Task(Waker),
    /// The queue of a multicast call, which gets this index.
    Queue(Arc<CompletionQueue>, usize),
}

/// The result of a call, as far as it decides when the caller is woken.
pub(crate) trait CallResult {
    fn is_failure(&self) -> bool;
}

impl<W, E: CallResult> CallTable<W, E> {
    pub(crate) fn new() -> Self {
        Self { next_id: 2, slots: Vec::new(), occupied: 0, waiting: 0, unclaimed: 0, closed: false }
    }

    /// Adds a request and returns its id, or `None` if the table is closed.
    #[inline]
    pub(crate) fn insert(
        &mut self,
        waiter: W,
        has_dedicated_stream: bool,
        recipient: Recipient,
    ) -> Option<u64> {
        if self.closed {
            return None;
        }
        if self.occupied * 2 >= self.slots.len() {
            self.grow();
        }

        loop {
            let id = self.next_id + u64::from(has_dedicated_stream);
            self.next_id += 2;
            let index = self.index(id);
            let slot = &mut self.slots[index];
            if matches!(slot.state, State::Free) {
                *slot = Slot { id, state: State::Waiting(waiter, recipient) };
                self.occupied += 1;
                self.waiting += 1;
                return Some(id);
            }
        }
    }

    /// Doubles the ring. Ids with different slots still have different slots afterwards.
    #[cold]
    fn grow(&mut self) {
        let length = (self.slots.len() * 2).max(MIN_SLOTS);
        let free = (0..length).map(|_| Slot { id: 0, state: State::Free }).collect();
        for slot in std::mem::replace(&mut self.slots, free) {
            if !matches!(slot.state, State::Free) {
                let index = self.index(slot.id);
                self.slots[index] = slot;
            }
        }
    }

    #[inline]
    fn index(&self, id: u64) -> usize {
        (id / 2) as usize & self.slots.len().wrapping_sub(1)
    }

    #[inline]
    fn state(&self, id: u64) -> Option<&State<W, E>> {
        self.slots.get(self.index(id)).filter(|slot| slot.id == id).map(|slot| &slot.state)
    }

    #[inline]
    fn state_mut(&mut self, id: u64) -> Option<&mut State<W, E>> {
        let index = self.index(id);
        self.slots.get_mut(index).filter(|slot| slot.id == id).map(|slot| &mut slot.state)
    }

    /// Completes the call with the result of `to_result`. Returns the caller's waker, to be woken
    /// after the table is unlocked, or `None` if no call with this id is pending.
    #[inline]
    pub(crate) fn complete(&mut self, id: u64, to_result: impl FnOnce(W) -> E) -> Option<Waker> {
        let state = self.state_mut(id).filter(|state| matches!(state, State::Waiting(..)));
        let Some(state) = state else {
            self.unclaimed += 1;
            return None;
        };
        let State::Waiting(waiter, recipient) = std::mem::replace(state, State::Free) else {
            return None;
        };

        let result = to_result(waiter);
        let is_failure = result.is_failure();
        *state = State::Completed(result);
        self.waiting -= 1;
        Some(match recipient {
            Recipient::Task(waker) => waker,
            Recipient::Queue(queue, index) => {
                queue.push(index, is_failure).unwrap_or_else(|| Waker::noop().clone())
            }
        })
    }

    /// Finds the pending call that a peer's message refers to. Counts the message as unclaimed if
    /// there is none.
    pub(crate) fn find(&mut self, id: u64) -> Option<&mut W> {
        self.unclaimed += u64::from(self.peek(id).is_none());
        match self.state_mut(id)? {
            State::Waiting(waiter, _) => Some(waiter),
            _ => None,
        }
    }

    /// The pending call with this id.
    #[inline]
    pub(crate) fn peek(&self, id: u64) -> Option<&W> {
        match self.state(id)? {
            State::Waiting(waiter, _) => Some(waiter),
            _ => None,
        }
    }

    /// Frees the slot of a completed call, and returns its result. While the call is pending,
    /// `waker` replaces the waker of its task. Returns `Ready(None)` for an unknown id.
    #[inline]
    pub(crate) fn poll(&mut self, id: u64, waker: &Waker) -> Poll<Option<E>> {
        if let Some(State::Waiting(_, recipient)) = self.state_mut(id) {
            if let Recipient::Task(stored) = recipient {
                stored.clone_from(waker);
            }
            return Poll::Pending;
        }

        Poll::Ready(match self.free(id) {
            State::Completed(result) => Some(result),
            _ => None,
        })
    }

    /// Frees the slot of a completed call if `take` returns something from its result.
    #[inline]
    pub(crate) fn take_if<T>(
        &mut self,
        id: u64,
        take: impl FnOnce(&mut E) -> Option<T>,
    ) -> Option<T> {
        let State::Completed(result) = self.state_mut(id)? else { return None };
        let taken = take(result)?;
        self.free(id);
        Some(taken)
    }

    /// Frees the slot of a call that its caller has abandoned. Returns `false` if the call has
    /// already completed.
    pub(crate) fn forget(&mut self, id: u64) -> bool {
        let was_pending = matches!(self.free(id), State::Waiting(..));
        self.waiting -= usize::from(was_pending);
        was_pending
    }

    #[inline]
    fn free(&mut self, id: u64) -> State<W, E> {
        let Some(state) = self.state_mut(id) else { return State::Free };
        let state = std::mem::replace(state, State::Free);
        self.occupied -= usize::from(!matches!(state, State::Free));
        if self.occupied == 0 && self.slots.len() > MAX_IDLE_SLOTS {
            self.slots = Vec::new();
        }
        state
    }

    /// Completes the pending calls for which `matches` is true, in id order, and returns their ids
    /// and wakers.
    pub(crate) fn complete_if(
        &mut self,
        matches: impl Fn(&W) -> bool,
        mut to_result: impl FnMut(W) -> E,
    ) -> Vec<(u64, Waker)> {
        let matching = self.waiting_ids(matches).into_iter();
        matching.filter_map(|id| Some((id, self.complete(id, &mut to_result)?))).collect()
    }

    /// Completes all calls and closes the table. Returns the ids and wakers of the calls.
    pub(crate) fn close(&mut self, to_result: impl FnMut(W) -> E) -> Vec<(u64, Waker)> {
        self.closed = true;
        self.complete_if(|_| true, to_result)
    }

    /// Closes the table if no call is pending, and returns whether it did.
    pub(crate) fn close_if_empty(&mut self) -> bool {
        self.closed |= self.waiting == 0;
        self.waiting == 0
    }

    /// All pending calls.
    pub(crate) fn pending(&self) -> impl Iterator<Item = &W> {
        self.slots.iter().filter_map(|slot| match &slot.state {
            State::Waiting(waiter, _) => Some(waiter),
            State::Free | State::Completed(_) => None,
        })
    }

    /// The task that waits for a pending call. A queue stops holding its results back.
    pub(crate) fn waker(&self, id: u64) -> Option<Waker> {
        match self.state(id)? {
            State::Waiting(_, Recipient::Task(waker)) => Some(waker.clone()),
            State::Waiting(_, Recipient::Queue(queue, _)) => queue.flush(),
            State::Free | State::Completed(_) => None,
        }
    }

    /// The wakers of all pending calls, in the order of their ids.
    pub(crate) fn wakers(&self) -> Vec<Waker> {
        self.waiting_ids(|_| true).into_iter().filter_map(|id| self.waker(id)).collect()
    }

    /// Flushes the queues of all pending calls, and returns the tasks to wake.
    pub(crate) fn flush_queues(&self) -> Vec<Waker> {
        let flush = |slot: &Slot<W, E>| match &slot.state {
            State::Waiting(_, Recipient::Queue(queue, _)) => queue.flush(),
            _ => None,
        };
        self.slots.iter().filter_map(flush).collect()
    }

    /// The number of pending calls.
    pub(crate) fn len(&self) -> usize {
        self.waiting
    }

    /// The number of replies and other messages for which there was no pending call.
    pub(crate) fn unclaimed(&self) -> u64 {
        self.unclaimed
    }

    /// The ids of the pending calls for which `predicate` is true, in ascending order.
    fn waiting_ids(&self, predicate: impl Fn(&W) -> bool) -> Vec<u64> {
        let is_match =
            |slot: &&Slot<W, E>| matches!(&slot.state, State::Waiting(call, _) if predicate(call));
        let mut ids = Vec::from_iter(self.slots.iter().filter(is_match).map(|slot| slot.id));
        ids.sort_unstable();
        ids
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;
    use std::sync::Arc;
    use std::sync::atomic::{AtomicUsize, Ordering};
    use std::task::Wake;

    use proptest::prelude::*;

    use super::*;

    impl CallResult for u64 {
        fn is_failure(&self) -> bool {
            false
        }
    }

    #[derive(Clone, Copy, Debug)]
    enum Step {
        Insert(bool),
        Complete(u64),
        Forget(u64),
        Poll(u64),
        Find(u64),
        EndEven,
    }

    fn step() -> impl Strategy<Value = Step> {
        prop_oneof![
            3 => any::<bool>().prop_map(Step::Insert),
            2 => (0..80_u64).prop_map(Step::Complete),
            1 => (0..80_u64).prop_map(Step::Forget),
            2 => (0..80_u64).prop_map(Step::Poll),
            1 => (0..80_u64).prop_map(Step::Find),
            1 => Just(Step::EndEven),
        ]
    }

    #[derive(Default)]
    struct WakeCounter(AtomicUsize);

    impl Wake for WakeCounter {
        fn wake(self: Arc<Self>) {
            self.0.fetch_add(1, Ordering::Relaxed);
        }
    }

    /// The expected state of a call.
    #[derive(Clone, Copy, Debug, Eq, PartialEq)]
    enum Known {
        Waiting,
        Completed,
        Gone,
    }

    proptest! {
        /// Each call completes once, its result is returned once, and only its own waker is woken.
        #[test]
        fn call_table_ends_and_returns_every_call_once(
            steps in prop::collection::vec(step(), 0..120),
        ) {
            let mut table = CallTable::new();
            let mut calls: BTreeMap<u64, (Known, Arc<WakeCounter>)> = BTreeMap::new();
            let mut unclaimed = 0;
            let end = |number: u64| number + 1000;
            for step in steps {
                match step {
                    Step::Insert(has_dedicated_stream) => {
                        let woken = Arc::<WakeCounter>::default();
                        let task = Recipient::Task(woken.clone().into());
                        let id = table.insert(0, has_dedicated_stream, task).unwrap();
                        prop_assert_eq!(id % 2 == 1, has_dedicated_stream);
                        prop_assert!(calls.keys().all(|earlier| *earlier < id), "ids ascend");
                        *table.find(id).unwrap() = id;
                        calls.insert(id, (Known::Waiting, woken));
                    }
                    Step::Complete(id) => {
                        let waker = table.complete(id, end);
                        let call = calls.get_mut(&id);
                        let was_pending = call.filter(|(known, _)| *known == Known::Waiting);
                        prop_assert_eq!(waker.is_some(), was_pending.is_some());
                        unclaimed += u64::from(waker.is_none());
                        if let (Some(waker), Some((known, woken))) = (waker, was_pending) {
                            waker.wake();
                            *known = Known::Completed;
                            prop_assert_eq!(woken.0.load(Ordering::Relaxed), 1, "woke the waker of another call");
                        }
                    }
                    Step::Forget(id) => {
                        let known = calls.get_mut(&id).map(|(known, _)| known);
                        let was_pending = known.as_ref().is_some_and(|known| **known == Known::Waiting);
                        prop_assert_eq!(table.forget(id), was_pending);
                        if let Some(known) = known {
                            *known = Known::Gone;
                        }
                    }
                    Step::Poll(id) => {
                        let woken = Arc::<WakeCounter>::default();
                        let polled = table.poll(id, &woken.clone().into());
                        let expected = match calls.get_mut(&id) {
                            Some((Known::Waiting, waker)) => {
                                *waker = woken;
                                Poll::Pending
                            }
                            Some((known @ Known::Completed, _)) => {
                                *known = Known::Gone;
                                Poll::Ready(Some(end(id)))
                            }
                            Some((Known::Gone, _)) | None => Poll::Ready(None),
                        };
                        prop_assert_eq!(polled, expected);
                    }
                    Step::Find(id) => {
                        let is_pending = matches!(calls.get(&id), Some((Known::Waiting, _)));
                        prop_assert_eq!(table.find(id).copied(), is_pending.then_some(id));
                        unclaimed += u64::from(!is_pending);
                    }
                    Step::EndEven => {
                        let ended = table.complete_if(|number| number % 2 == 0, end);
                        let ended: Vec<_> = ended.into_iter().map(|(id, _)| id).collect();
                        let mut expected = Vec::new();
                        for (id, (known, _)) in &mut calls {
                            if id % 2 == 0 && *known == Known::Waiting {
                                expected.push(*id);
                                *known = Known::Completed;
                            }
                        }
                        prop_assert_eq!(ended, expected, "calls complete sorted by id");
                    }
                }
                let waiting = calls.values().filter(|(known, _)| *known == Known::Waiting).count();
                prop_assert_eq!(table.len(), waiting);
                prop_assert_eq!(table.pending().count(), waiting);
                prop_assert_eq!(table.unclaimed(), unclaimed);
            }
            let left = calls.iter().filter(|(_, (known, _))| *known == Known::Waiting);
            let left: Vec<u64> = left.map(|(id, _)| *id).collect();
            let closed: Vec<_> = table.close(end).into_iter().map(|(id, _)| id).collect();
            prop_assert_eq!(closed, left);
            prop_assert_eq!(table.len(), 0);
            prop_assert_eq!(table.insert(0, false, Recipient::Task(Waker::noop().clone())), None);
        }
    }

    #[test]
    fn long_call_keeps_its_slot_while_the_ring_wraps_around() {
        let mut table = CallTable::<u64, u64>::new();
        let waker = Waker::noop();
        let long = table.insert(7, false, Recipient::Task(waker.clone())).unwrap();
        for number in 0..100 {
            let id = table.insert(number, false, Recipient::Task(waker.clone())).unwrap();
            assert!(table.complete(id, |waiter| waiter).is_some());
            assert_eq!(table.poll(id, waker), Poll::Ready(Some(number)));
        }
        assert_eq!((table.peek(long), table.slots.len()), (Some(&7), MIN_SLOTS));
    }

    #[test]
    fn call_table_frees_its_memory_when_many_calls_have_ended() {
        let mut table = CallTable::new();
        let waker = Waker::noop();
        let ids: Vec<_> = (0..10_000_u64)
            .filter_map(|n| table.insert(n, false, Recipient::Task(waker.clone())))
            .collect();
        assert!(table.slots.len() >= 10_000);
        for id in ids {
            let _ = table.complete(id, |waiter| waiter);
            assert!(table.poll(id, waker).is_ready());
        }
        assert_eq!(table.slots.len(), 0);
    }
}
