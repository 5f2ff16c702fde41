#![deny(clippy::disallowed_methods, clippy::disallowed_types)]

use std::collections::hash_map::Entry;
use std::fmt::Debug;
use std::hash::{BuildHasherDefault, Hasher};
use std::sync::Arc;
use std::task::{Poll, Waker};

/// A connection's in-flight requests, and the results that their callers have not polled yet.
///
/// Ids are never reused within a table, so a late, duplicate or unexpected reply matches no call
/// and is only counted. Requests on dedicated streams have odd ids, and requests on the lane (the
/// shared stream) have even ids. A cancellation is always sent on the lane, so it can overtake only
/// a request on a dedicated stream.
///
/// Results are stored in the table, so that a call needs no channel of its own.
#[derive(Debug)]
pub(crate) struct CallTable<W, E> {
    next_id: u64,
    calls: CallMap<CallTableEntry<W, E>>,
    /// The number of calls awaiting a reply.
    waiting: usize,
    unclaimed: u64,
    closed: bool,
}

/// Ids are sequential and chosen by this node, so no peer can cause collisions. No result depends
/// on the order of this map.
#[expect(clippy::disallowed_types, reason = "entries are sorted wherever several are returned")]
type CallMap<T> = std::collections::HashMap<u64, T, BuildHasherDefault<IdHasher>>;

#[derive(Debug)]
enum CallTableEntry<W, E> {
    Waiting(W, Recipient<E>),
    /// Temporary state between `Waiting` and `Completed`.
    Completing,
    Completed(E),
}

/// Where the result of a call goes.
#[derive(Debug)]
pub(crate) enum Recipient<E> {
    /// It stays in the table until this task polls it.
    Task(Waker),
    /// It leaves the table, with this index.
    Sink(Arc<dyn ResultSink<E>>, usize),
}

/// Collects the results of several calls. Both methods return the task to wake, if any.
pub(crate) trait ResultSink<E>: Debug + Send + Sync {
    fn push(&self, index: usize, result: E) -> Option<Waker>;
    /// Stops holding results back for a batch.
    fn flush(&self) -> Option<Waker>;
}

/// A table above this capacity frees its memory when it becomes empty.
const MAX_IDLE_CAPACITY: usize = 1024;

impl<W, E> CallTable<W, E> {
    pub(crate) fn new() -> Self {
        Self { next_id: 2, calls: CallMap::default(), waiting: 0, unclaimed: 0, closed: false }
    }

    /// Adds a request and returns its id, or `None` if the table is closed. `has_dedicated_stream`
    /// means that the request is sent on a dedicated stream.
    pub(crate) fn insert(
        &mut self,
        waiter: W,
        has_dedicated_stream: bool,
        recipient: Recipient<E>,
    ) -> Option<u64> {
        if self.closed {
            return None;
        }
        let id = self.next_id + u64::from(has_dedicated_stream);
        self.next_id += 2;
        self.calls.insert(id, CallTableEntry::Waiting(waiter, recipient));
        self.waiting += 1;
        Some(id)
    }

    /// Completes the call with the result of `to_result`. Returns the caller's waker, to be woken
    /// after the table is unlocked, or `None` if no call with this id is pending.
    pub(crate) fn complete(&mut self, id: u64, to_result: impl FnOnce(W) -> E) -> Option<Waker> {
        let waker = self.try_complete(id, to_result);
        if waker.is_none() {
            self.unclaimed += 1;
        }
        waker
    }

    /// Finds the pending call that a peer's message refers to. Counts the message as unclaimed if
    /// there is none.
    pub(crate) fn find(&mut self, id: u64) -> Option<&mut W> {
        if self.find_waiting(id).is_none() {
            self.unclaimed += 1;
        }
        self.find_waiting(id)
    }

    /// The pending call with this id.
    pub(crate) fn peek(&self, id: u64) -> Option<&W> {
        match self.calls.get(&id) {
            Some(CallTableEntry::Waiting(waiter, _)) => Some(waiter),
            _ => None,
        }
    }

    /// Removes a completed call and returns its result. While the call is pending, `waker` replaces
    /// its waker. Returns `Ready(None)` for an unknown id.
    pub(crate) fn poll(&mut self, id: u64, waker: &Waker) -> Poll<Option<E>> {
        match self.calls.get_mut(&id) {
            Some(CallTableEntry::Waiting(_, recipient @ Recipient::Sink(..))) => {
                *recipient = Recipient::Task(waker.clone());
                Poll::Pending
            }
            Some(CallTableEntry::Waiting(_, Recipient::Task(stored_waker))) => {
                stored_waker.clone_from(waker);
                Poll::Pending
            }
            _ => match self.remove(id) {
                Some(CallTableEntry::Completed(result)) => Poll::Ready(Some(result)),
                _ => Poll::Ready(None),
            },
        }
    }

    /// Removes a call that its caller has abandoned. Returns `false` if the call has already
    /// completed.
    pub(crate) fn forget(&mut self, id: u64) -> bool {
        let was_pending = matches!(self.remove(id), Some(CallTableEntry::Waiting(..)));
        self.waiting -= usize::from(was_pending);
        was_pending
    }

    /// Completes the pending calls for which `matches` is true, in id order, and returns their ids
    /// and wakers.
    pub(crate) fn complete_if(
        &mut self,
        matches: impl Fn(&W) -> bool,
        mut to_result: impl FnMut(W) -> E,
    ) -> Vec<(u64, Waker)> {
        let matching = self.waiting_ids(matches).into_iter();
        matching.filter_map(|id| Some((id, self.try_complete(id, &mut to_result)?))).collect()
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
        self.calls.values().filter_map(|state| match state {
            CallTableEntry::Waiting(waiter, _) => Some(waiter),
            CallTableEntry::Completing | CallTableEntry::Completed(_) => None,
        })
    }

    /// The waker of a pending call.
    pub(crate) fn waker(&self, id: u64) -> Option<Waker> {
        match self.calls.get(&id)? {
            CallTableEntry::Waiting(_, Recipient::Task(waker)) => Some(waker.clone()),
            CallTableEntry::Waiting(_, Recipient::Sink(sink, _)) => sink.flush(),
            CallTableEntry::Completing | CallTableEntry::Completed(_) => None,
        }
    }

    /// The wakers of all pending calls, in the order of their ids.
    pub(crate) fn wakers(&self) -> Vec<Waker> {
        self.waiting_ids(|_| true).into_iter().filter_map(|id| self.waker(id)).collect()
    }

    /// Flushes the sinks of all pending calls, and returns the tasks to wake.
    pub(crate) fn flush_sinks(&self) -> Vec<Waker> {
        let flush = |entry: &CallTableEntry<W, E>| match entry {
            CallTableEntry::Waiting(_, Recipient::Sink(sink, _)) => sink.flush(),
            _ => None,
        };
        self.calls.values().filter_map(flush).collect()
    }

    /// The number of pending calls.
    pub(crate) fn len(&self) -> usize {
        self.waiting
    }

    /// The number of replies and other messages for which there was no pending call.
    pub(crate) fn unclaimed(&self) -> u64 {
        self.unclaimed
    }

    #[inline]
    fn try_complete(&mut self, id: u64, to_result: impl FnOnce(W) -> E) -> Option<Waker> {
        let Entry::Occupied(mut entry) = self.calls.entry(id) else { return None };
        let (waiter, recipient) = match entry.insert(CallTableEntry::Completing) {
            CallTableEntry::Waiting(waiter, recipient) => (waiter, recipient),
            completed => {
                entry.insert(completed);
                return None;
            }
        };
        self.waiting -= 1;
        Some(match recipient {
            Recipient::Task(waker) => {
                entry.insert(CallTableEntry::Completed(to_result(waiter)));
                waker
            }
            Recipient::Sink(sink, index) => {
                entry.remove();
                self.shrink_if_empty();
                sink.push(index, to_result(waiter)).unwrap_or_else(|| Waker::noop().clone())
            }
        })
    }

    #[inline]
    fn remove(&mut self, id: u64) -> Option<CallTableEntry<W, E>> {
        let removed = self.calls.remove(&id);
        self.shrink_if_empty();
        removed
    }

    #[inline]
    fn shrink_if_empty(&mut self) {
        if self.calls.is_empty() && self.calls.capacity() > MAX_IDLE_CAPACITY {
            self.calls = CallMap::default();
        }
    }

    fn find_waiting(&mut self, id: u64) -> Option<&mut W> {
        match self.calls.get_mut(&id) {
            Some(CallTableEntry::Waiting(waiter, _)) => Some(waiter),
            _ => None,
        }
    }

    /// The ids of the pending calls for which `predicate` is true, in ascending order.
    fn waiting_ids(&self, predicate: impl Fn(&W) -> bool) -> Vec<u64> {
        let is_match = |state: &CallTableEntry<W, E>| matches!(state, CallTableEntry::Waiting(w, _) if predicate(w));
        let calls = self.calls.iter().filter(|(_, state)| is_match(state));
        let mut waiting_ids: Vec<_> = calls.map(|(id, _)| *id).collect();
        waiting_ids.sort();
        waiting_ids
    }
}

/// Fibonacci hashing for sequential ids (Knuth, "The Art of Computer Programming", volume 3, 6.4).
/// The map uses bits from both halves of the hash.
#[derive(Debug, Default)]
struct IdHasher(u64);

impl Hasher for IdHasher {
    fn finish(&self) -> u64 {
        self.0.rotate_left(26)
    }

    fn write_u64(&mut self, number: u64) {
        self.0 = number.wrapping_mul(0x9e37_79b9_7f4a_7c15);
    }

    fn write(&mut self, bytes: &[u8]) {
        for byte in bytes {
            self.write_u64(self.0 ^ u64::from(*byte));
        }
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
                        let number = 2 * (calls.len() as u64 + 1) + u64::from(has_dedicated_stream);
                        let woken = Arc::<WakeCounter>::default();
                        let task = Recipient::Task(woken.clone().into());
                        let id = table.insert(number, has_dedicated_stream, task);
                        prop_assert_eq!(id, Some(number));
                        calls.insert(number, (Known::Waiting, woken));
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
    fn call_table_frees_its_memory_when_many_calls_have_ended() {
        let mut table = CallTable::new();
        let waker = Waker::noop();
        let ids: Vec<_> = (0..10_000)
            .filter_map(|n| table.insert(n, false, Recipient::Task(waker.clone())))
            .collect();
        assert!(table.calls.capacity() >= 10_000);
        for id in ids {
            let _ = table.complete(id, |waiter| waiter);
            assert!(table.poll(id, waker).is_ready());
        }
        assert_eq!(table.calls.capacity(), 0);
    }
}
