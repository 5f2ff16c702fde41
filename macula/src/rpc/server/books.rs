//! The server's books of one connection: its running requests, and its idle [`Worker`]s.
//!
//! Every admitted request is *counted*. One that outlives its first poll is also *registered* with
//! its [`CallControl`], which is how a cancellation, its deadline or the close of the connection
//! reaches it. The connection's one timer calls [`check`](IncomingCalls::check), so neither a call
//! nor a worker needs a timer of its own.
//!
//! Cancellations and small requests share one ordered stream, the *lane*. A large request has a
//! dedicated stream, so its cancellation can overtake it. Such an *early* cancellation is
//! remembered until the request arrives.

use std::collections::{BTreeMap, VecDeque};
use std::sync::atomic::{AtomicU32, AtomicUsize, Ordering};
use std::time::Duration;

use nebula_util::sync::Mutex;
use tokio::time::Instant;

use super::polls::FAST_CALL;
use super::worker::Worker;
use crate::rpc::CallControl;
use crate::transport::link::ProtocolViolation;

/// Maximum number of remembered cancellations that match no running request.
///
/// Such a cancellation arrived either before its request or just after the reply was sent; the two
/// cases are indistinguishable. Only requests on dedicated streams can be overtaken. They are large
/// and at most 64 are in flight, so a cancellation is evicted only if many calls are answered and
/// cancelled concurrently. Its request would then run as if it had not been cancelled.
const MAX_EARLY_CANCELLATIONS: usize = 1024;

/// The interval at which unused workers are evicted, and untracked calls are found to be slow.
const TICK: Duration = Duration::from_millis(100);

/// A larger table of running calls frees its memory when it becomes empty.
const MAX_IDLE_CAPACITY: usize = 256;

/// The number of writes after a slow poll that do not wait for other handlers.
const UNBATCHED_WRITES: u32 = 16;

/// The wire id of a method, and the signature hash with which it was called.
pub(super) type CalledMethod = (u64, [u8; 8]);

/// The running and queued requests of a peer.
#[derive(Debug, Default)]
pub(in crate::rpc) struct IncomingCalls {
    count: AtomicUsize,
    books: Mutex<Books>,
    /// Bytes of replies waiting to be sent on dedicated streams.
    unsent_bytes: AtomicUsize,
    /// How many more writes must not wait for handlers, because a handler was recently slow.
    unbatched_writes: AtomicU32,
}

#[derive(Debug, Default)]
struct Books {
    /// Sorted by id. Most requests arrive and finish in that order, so a deque beats a tree.
    running: VecDeque<RunningCall>,
    /// The most recent requests that were cancelled before they arrived.
    early: VecDeque<u64>,
    /// By the wire id of their method.
    idle: BTreeMap<u64, IdleWorkers>,
    /// When a worker was last dropped because the connection was too quiet to keep it.
    last_quiet_call: Option<Instant>,
    next_tick: Option<Instant>,
    /// No running call expires sooner.
    next_deadline: Option<Instant>,
    is_closed: bool,
}

#[derive(Debug)]
pub(super) struct RunningCall {
    pub(super) id: u64,
    pub(super) method: CalledMethod,
    pub(super) control: CallControl,
    /// The start of a call that is not [tracked](crate::rpc::Runner::track) yet.
    pub(super) untracked_since: Option<Instant>,
}

#[derive(Debug, Default)]
struct IdleWorkers {
    /// The most recently used is last.
    #[expect(clippy::vec_box, reason = "a worker moves between the pool and its task")]
    workers: Vec<Box<Worker>>,
    /// How many of the first workers have not been used since the last tick.
    unused: usize,
}

/// Whether the connection's timer must fire sooner than it is set to.
#[must_use]
#[derive(Clone, Copy, Eq, PartialEq)]
pub(super) enum Timer {
    Unchanged,
    Earlier,
}

impl IncomingCalls {
    /// The number of running and queued requests.
    pub(in crate::rpc) fn count(&self) -> usize {
        self.count.load(Ordering::SeqCst)
    }

    /// Counts an admitted request.
    pub(super) fn add(&self) {
        self.count.fetch_add(1, Ordering::SeqCst);
    }

    /// Counts a request as finished.
    pub(super) fn remove(&self) {
        self.count.fetch_sub(1, Ordering::SeqCst);
    }

    /// Adds the bytes of an unsent reply, and returns the total of all unsent replies.
    pub(super) fn add_unsent(&self, bytes: usize) -> usize {
        self.unsent_bytes.fetch_add(bytes, Ordering::Relaxed) + bytes
    }

    pub(super) fn remove_unsent(&self, bytes: usize) {
        self.unsent_bytes.fetch_sub(bytes, Ordering::Relaxed);
    }

    pub(super) fn note_slow_poll(&self) {
        self.unbatched_writes.store(UNBATCHED_WRITES, Ordering::Relaxed);
    }

    /// Called for a write of the connection. Returns whether the writer should first yield to the
    /// handlers that are ready to run, in order to batch their replies.
    pub(in crate::rpc) fn may_delay_write(&self) -> bool {
        let take_one = |remaining: u32| remaining.checked_sub(1);
        self.count() > 0
            && self
                .unbatched_writes
                .try_update(Ordering::Relaxed, Ordering::Relaxed, take_one)
                .is_err()
    }

    /// Takes the idle worker of this method that was used last.
    #[inline]
    pub(super) fn take_worker(&self, method: u64) -> Option<Box<Worker>> {
        let mut books = self.books.lock();
        let idle = books.idle.get_mut(&method)?;
        let worker = idle.workers.pop();
        idle.unused = idle.unused.min(idle.workers.len());
        worker
    }

    /// Unregisters the request with the id `finished`, and keeps its worker for the next request.
    #[inline]
    pub(super) fn release(
        &self,
        worker: Box<Worker>,
        finished: Option<u64>,
        now: Instant,
    ) -> Timer {
        // Declared before the guard, because a dropped worker may drop an application's handler.
        let mut worker = Some(worker);
        let mut books = self.books.lock();
        if let Some(id) = finished {
            books.unregister(id);
        }

        // On a quiet connection, evicting the worker later would cost more than reusing it saves.
        let is_ticking = books.next_tick.is_some();
        let is_busy =
            is_ticking || books.last_quiet_call.replace(now).is_some_and(|last| now < last + TICK);
        let Some(worker) = worker.take_if(|_| is_busy && !books.is_closed) else {
            // The timer of a closed connection stops with its last call.
            return if books.is_closed { Timer::Earlier } else { Timer::Unchanged };
        };

        books.idle.entry(worker.binding.called.0).or_default().workers.push(worker);
        books.start_ticking(now)
    }

    /// Drops the idle workers, whose bindings are out of date.
    pub(in crate::rpc) fn unbind(&self) {
        let _idle = std::mem::take(&mut self.books.lock().idle);
    }

    /// Registers a request that is still running. Fails if the peer has reused the id of a
    /// registered request, and then cancels both.
    #[inline]
    pub(super) fn register(&self, call: RunningCall) -> Result<Timer, ProtocolViolation> {
        let mut books = self.books.lock();
        let is_newest = books.running.back().is_none_or(|last| last.id < call.id);
        let position = if is_newest { Err(books.running.len()) } else { books.position(call.id) };
        let index = match position {
            Err(index) => index,
            Ok(index) => {
                let earlier = books.running[index].control.clone();
                drop(books);
                earlier.cancel();
                call.control.cancel();
                return Err(ProtocolViolation::Unexpected("duplicate request id"));
            }
        };

        let mut timer = call.untracked_since.map_or(Timer::Unchanged, |at| books.start_ticking(at));
        let deadline = call.control.deadline();
        if books.next_deadline.is_none_or(|next| deadline < next) {
            books.next_deadline = Some(deadline);
            timer = Timer::Earlier;
        }

        let has_left =
            books.is_closed || (has_dedicated_stream(call.id) && books.take_early(call.id));
        let abandoned = has_left.then(|| call.control.clone());
        if is_newest {
            books.running.push_back(call);
        } else {
            books.running.insert(index, call);
        }
        drop(books);
        abandoned.inspect(CallControl::abandon);
        Ok(timer)
    }

    pub(super) fn unregister(&self, id: u64) {
        self.books.lock().unregister(id);
    }

    /// When [`check`](Self::check) is due next.
    pub(in crate::rpc) fn next_check(&self) -> Option<Instant> {
        let books = self.books.lock();
        books.next_tick.into_iter().chain(books.next_deadline).min()
    }

    /// Wakes the calls that have expired or turned out to be slow, and evicts unused workers.
    pub(in crate::rpc) fn check(&self, now: Instant) {
        let mut evicted = Vec::new();
        let mut due = Vec::new();
        let mut guard = self.books.lock();
        let books = &mut *guard;

        if books.next_deadline.take_if(|deadline| *deadline <= now).is_some() {
            for RunningCall { control, .. } in &books.running {
                // Read under the call's lock, so that no concurrent extension is missed.
                match control.renewed_deadline(now) {
                    deadline if deadline <= now => due.push(control.clone()),
                    deadline => {
                        books.next_deadline =
                            books.next_deadline.min(Some(deadline)).or(Some(deadline));
                    }
                }
            }
        }

        if books.next_tick.take_if(|tick| *tick <= now).is_some() {
            books.idle.retain(|_, idle| {
                evicted.extend(idle.workers.drain(..idle.unused));
                idle.unused = idle.workers.len();
                idle.unused > 0
            });

            let mut has_untracked = false;
            for call in &mut books.running {
                if call.untracked_since.take_if(|since| *since + FAST_CALL < now).is_some() {
                    due.push(call.control.clone());
                }
                has_untracked |= call.untracked_since.is_some();
            }
            books.next_tick = (has_untracked || !books.idle.is_empty()).then(|| now + TICK);
        }

        drop(guard);
        due.iter().for_each(CallControl::wake_task);
    }

    /// The method wire ids and the controls of the requests that have opened a stream.
    pub(in crate::rpc) fn streams(&self) -> Vec<(u64, CallControl)> {
        let books = self.books.lock();
        let streams = books.running.iter().filter(|call| call.control.has_streams());
        streams.map(|call| (call.method.0, call.control.clone())).collect()
    }

    /// Aborts the matching requests.
    pub(in crate::rpc) fn abort_if(&self, matches: impl Fn(&CallControl) -> bool) {
        self.controls().iter().filter(|control| matches(control)).for_each(CallControl::abort);
    }

    fn controls(&self) -> Vec<CallControl> {
        self.books.lock().running.iter().map(|call| call.control.clone()).collect()
    }

    /// Whether the peer has fewer registered requests to this method than it has free slots, given
    /// a limit of `max` requests in flight.
    #[cold]
    pub(super) fn is_lightly_used(&self, method: CalledMethod, max: usize) -> bool {
        let free = max.saturating_sub(self.count());
        let running = &self.books.lock().running;
        running.iter().rev().filter(|call| call.method == method).take(free).count() < free
    }

    /// Tells a request that the peer has abandoned it.
    pub(in crate::rpc) fn cancel(&self, id: u64) {
        let mut books = self.books.lock();
        if let Ok(index) = books.position(id) {
            let control = books.running[index].control.clone();
            drop(books);
            return control.abandon();
        }

        // A request on the lane arrived before its cancellation, so it has already finished.
        if has_dedicated_stream(id) && !books.is_closed {
            if books.early.len() == MAX_EARLY_CANCELLATIONS {
                books.early.pop_front();
            }
            books.early.push_back(id);
        }
    }

    /// Returns whether the peer cancelled this request before it arrived, and forgets the
    /// cancellation.
    pub(super) fn take_cancelled(&self, id: u64) -> bool {
        has_dedicated_stream(id) && self.books.lock().take_early(id)
    }

    /// Tells all requests, including those registered later, that their caller has left.
    pub(in crate::rpc) fn close(&self) {
        self.books.lock().is_closed = true;
        self.unbind();
        self.controls().iter().for_each(CallControl::abandon);
    }

    /// Whether no registered request is left.
    pub(in crate::rpc) fn is_empty(&self) -> bool {
        self.books.lock().running.is_empty()
    }
}

impl Books {
    fn position(&self, id: u64) -> Result<usize, usize> {
        self.running.binary_search_by_key(&id, |call| call.id)
    }

    #[inline]
    fn unregister(&mut self, id: u64) {
        if self.running.pop_front_if(|oldest| oldest.id == id).is_none()
            && let Ok(index) = self.position(id)
        {
            self.running.remove(index);
        }

        if self.running.is_empty() && self.running.capacity() > MAX_IDLE_CAPACITY {
            self.running = VecDeque::new();
        }
    }

    #[inline]
    fn start_ticking(&mut self, now: Instant) -> Timer {
        if self.next_tick.is_some() {
            return Timer::Unchanged;
        }
        self.next_tick = Some(now + TICK);
        Timer::Earlier
    }

    fn take_early(&mut self, id: u64) -> bool {
        let index = self.early.iter().position(|known| *known == id);
        index.is_some_and(|index| self.early.remove(index).is_some())
    }
}

/// Whether the request with this id arrives on a dedicated stream, unordered with respect to the
/// lane. The caller gives such requests odd ids.
const fn has_dedicated_stream(id: u64) -> bool {
    id % 2 == 1
}
