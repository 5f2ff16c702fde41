//! Tracks the requests that a peer has in flight on one channel, so that they can be cancelled.
//!
//! Every admitted request is *counted* (`add`, `remove`). One that is queued, runs in a task or has
//! a large reply is also *registered* with its [`CallControl`], which is how a cancellation or the
//! close of the connection reaches it.
//!
//! Cancellations and small requests share one ordered stream, the *lane*. A large request has a
//! dedicated stream, so its cancellation can overtake it. Such an *early* cancellation is
//! remembered until the request arrives.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicUsize, Ordering};

use nebula_util::sync::Mutex;

use crate::rpc::CallControl;
use crate::transport::link::ProtocolViolation;

/// Maximum number of remembered cancellations that match no running request.
///
/// Such a cancellation arrived either before its request or just after the reply was sent; the two
/// cases are indistinguishable. Only requests on dedicated streams can be overtaken. They are large
/// and at most 64 are in flight, so a cancellation is evicted only if many calls are answered and
/// cancelled concurrently. Its request would then run as if it had not been cancelled.
const MAX_EARLY_CANCELLATIONS: usize = 1024;

/// The wire id of a method, and the signature hash with which it was called.
type CalledMethod = (u64, [u8; 8]);

/// The running and queued requests of a peer. Each can be cancelled, from its admission until its
/// reply has been sent.
#[derive(Debug, Default)]
pub(in crate::rpc) struct IncomingCalls {
    count: AtomicUsize,
    cancellations: Mutex<Cancellations>,
    /// Bytes of replies waiting to be sent on dedicated streams.
    unsent_bytes: AtomicUsize,
}

/// Maps a peer's cancellations to its requests.
#[derive(Debug, Default)]
struct Cancellations {
    /// The methods and controls of requests that did not complete on their first poll.
    running: RunningCalls,
    /// The most recent requests that were cancelled before they arrived: a cancellation is small
    /// and may overtake its request.
    early: VecDeque<u64>,
    /// The connection has closed.
    closed: bool,
}

/// Sorted by id. Most requests arrive and finish in that order, so a deque beats a tree.
#[derive(Debug, Default)]
struct RunningCalls(VecDeque<RunningCall>);

#[derive(Debug)]
struct RunningCall {
    id: u64,
    method: CalledMethod,
    control: CallControl,
}

/// A larger deque frees its memory when it becomes empty.
const MAX_IDLE_CAPACITY: usize = 64;

impl RunningCalls {
    fn values(&self) -> impl DoubleEndedIterator<Item = &RunningCall> {
        self.0.iter()
    }

    /// Inserts a call, and returns the earlier one with the same id.
    fn insert(&mut self, call: RunningCall) -> Option<RunningCall> {
        if self.0.back().is_none_or(|last| last.id < call.id) {
            self.0.push_back(call);
            return None;
        }

        let earlier = self.remove(call.id);
        let index = self.0.partition_point(|other| other.id < call.id);
        self.0.insert(index, call);
        earlier
    }

    fn remove(&mut self, id: u64) -> Option<RunningCall> {
        let call = match self.0.pop_front_if(|oldest| oldest.id == id) {
            Some(oldest) => oldest,
            None => {
                let index = self.0.binary_search_by_key(&id, |call| call.id).ok()?;
                self.0.remove(index)?
            }
        };

        if self.0.is_empty() && self.0.capacity() > MAX_IDLE_CAPACITY {
            self.0 = VecDeque::new();
        }
        Some(call)
    }
}

impl IncomingCalls {
    /// The number of running and queued requests.
    pub(in crate::rpc) fn count(&self) -> usize {
        self.count.load(Ordering::SeqCst)
    }

    /// Counts an admitted request.
    pub(in crate::rpc) fn add(&self) {
        self.count.fetch_add(1, Ordering::SeqCst);
    }

    /// Counts a request as finished, and releases its [unsent bytes](Self::add_unsent).
    pub(in crate::rpc) fn remove(&self, unsent_bytes: usize) {
        if unsent_bytes > 0 {
            self.unsent_bytes.fetch_sub(unsent_bytes, Ordering::Relaxed);
        }
        self.count.fetch_sub(1, Ordering::SeqCst);
    }

    /// Adds the bytes of an unsent reply, and returns the total of all unsent replies.
    pub(in crate::rpc) fn add_unsent(&self, bytes: usize) -> usize {
        self.unsent_bytes.fetch_add(bytes, Ordering::Relaxed) + bytes
    }

    /// Registers a request that is still running, so that it can be cancelled. Fails if the peer
    /// has reused the id of a registered request, and cancels that one.
    pub(in crate::rpc) fn begin(
        &self,
        id: u64,
        method: CalledMethod,
        control: CallControl,
    ) -> Result<(), ProtocolViolation> {
        match self.register(id, method, control) {
            None => Ok(()),
            Some(earlier) => {
                earlier.cancel();
                Err(ProtocolViolation::Unexpected("duplicate request id"))
            }
        }
    }

    /// Registers a request whose reply is being sent, so that it can still be cancelled. The
    /// request may be registered already.
    pub(in crate::rpc) fn register_reply(
        &self,
        id: u64,
        method: CalledMethod,
        control: CallControl,
    ) {
        drop(self.register(id, method, control));
    }

    /// The method wire ids and the controls of the requests that have opened a stream.
    pub(super) fn streams(&self) -> Vec<(u64, CallControl)> {
        let cancellations = self.cancellations.lock();
        let streams = cancellations.running.values().filter(|call| call.control.has_streams());
        streams
            .map(|RunningCall { method: (wire_id, _), control, .. }| (*wire_id, control.clone()))
            .collect()
    }

    /// Aborts the matching requests.
    pub(super) fn abort_if(&self, matches: impl Fn(&CallControl) -> bool) {
        let cancellations = self.cancellations.lock();
        let controls = cancellations.running.values().map(|call| &call.control);
        let aborted = Vec::from_iter(controls.filter(|control| matches(control)).cloned());
        drop(cancellations);
        aborted.iter().for_each(CallControl::abort);
    }

    /// Whether the peer has fewer registered requests to this method than it has free slots, given
    /// a limit of `max` requests in flight.
    #[cold]
    pub(in crate::rpc) fn is_lightly_used(&self, method: CalledMethod, max: usize) -> bool {
        let free = max.saturating_sub(self.count());
        let running = &self.cancellations.lock().running;
        running.values().rev().filter(|call| call.method == method).take(free).count() < free
    }

    /// Unregisters a request.
    pub(in crate::rpc) fn unregister(&self, id: u64) {
        self.cancellations.lock().running.remove(id);
    }

    /// Cancels a request that the peer has abandoned.
    pub(super) fn cancel(&self, id: u64) {
        let control = {
            let mut cancellations = self.cancellations.lock();
            let control = cancellations.running.remove(id).map(|call| call.control);
            // A request on the lane arrived before its cancellation, so it has already finished.
            if control.is_none() && has_dedicated_stream(id) && !cancellations.closed {
                if cancellations.early.len() == MAX_EARLY_CANCELLATIONS {
                    cancellations.early.pop_front();
                }
                cancellations.early.push_back(id);
            }
            control
        };

        if let Some(control) = control {
            control.cancel_for_caller();
        }
    }

    /// Returns whether the peer cancelled this request before it arrived, and forgets the
    /// cancellation.
    pub(in crate::rpc) fn take_cancelled(&self, id: u64) -> bool {
        has_dedicated_stream(id) && self.cancellations.lock().take_early(id)
    }

    /// Cancels all requests, including those registered later. Called when the connection closes.
    pub(super) fn close(&self) {
        let running = {
            let mut cancellations = self.cancellations.lock();
            cancellations.closed = true;
            std::mem::take(&mut cancellations.running)
        };
        running.values().for_each(|call| call.control.cancel_for_caller());
    }

    /// Stores the control of a request, or cancels it if the request is already cancelled. Returns
    /// the previous control with the same id.
    fn register(&self, id: u64, method: CalledMethod, control: CallControl) -> Option<CallControl> {
        let mut cancellations = self.cancellations.lock();
        if cancellations.closed || (has_dedicated_stream(id) && cancellations.take_early(id)) {
            drop(cancellations);
            control.cancel_for_caller();
            return None;
        }
        cancellations
            .running
            .insert(RunningCall { id, method, control })
            .map(|earlier| earlier.control)
    }
}

impl Cancellations {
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
