//! Enforces the deadlines of all requests of a channel with one timer.
//!
//! A per-request timer would be created and dropped for every call, and would rarely fire. The
//! shared timer fires at the earliest known deadline, fails the expired requests, and is re-armed
//! for the earliest remaining deadline. With five-second timeouts it fires once every five seconds,
//! regardless of the number of calls.

use std::mem::DropGuard;
use std::ops::{Deref, DerefMut};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::time::{Instant, sleep_until};

use super::Channel;
use super::call_table::{CallResult, CallTable, Recipient};
use super::quota::UnpacedCalls;
use crate::rpc::{
    DeadlineBudget, DeadlineExtension, Headers, NotExtended, Phase, Response, RpcError,
};
use crate::wire::Message;

/// An outgoing request that awaits its reply.
#[derive(Debug)]
pub(crate) struct PendingCall {
    /// The call may be retried on another node, so it fails when the peer becomes unresponsive.
    pub(crate) fails_if_unresponsive: bool,
    /// The peer forwards the call, and reports that the node which runs it is unresponsive.
    pub(crate) is_stalled: bool,
    pub(crate) budget: DeadlineBudget,
    /// Tracks the deadline extension.
    pub(crate) extension: Option<DeadlineExtension>,
}

/// The result of a request, until its caller polls it.
#[derive(Debug)]
pub(crate) struct CompletedCall {
    /// The reply or the error.
    pub(crate) response: Response,
    /// The arrival time of the reply, if there was one.
    pub(crate) replied: Option<Instant>,
}

impl CallResult for CompletedCall {
    fn is_failure(&self) -> bool {
        self.response.result.is_err()
    }
}

impl PendingCall {
    /// Completes the request locally, without a reply from the peer.
    pub(crate) fn end(self, result: Result<Bytes, RpcError>) -> CompletedCall {
        let response = Response { result, headers: Headers::new(), load: None, term: self.budget };
        CompletedCall { response, replied: None }
    }

    /// Applies the peer's deadline extension, capped by the local budget.
    pub(crate) fn extend(&mut self, by: Duration, now: Instant) -> Result<(), NotExtended> {
        let granted = self.budget.extend(by, now)?;
        if let Some(extension) = &self.extension {
            extension.add(granted);
        }
        Ok(())
    }
}

/// How long a load report stays valid.
const LOAD_TTL: Duration = Duration::from_secs(2);

/// The table of a channel's requests, and what else each request or reply updates under its lock.
#[derive(Debug)]
pub(crate) struct OutgoingCalls {
    table: CallTable<PendingCall, CompletedCall>,
    next_check: Option<Instant>,
    /// The peer's last reported load, the part that this node did not cause, and their time.
    load: Option<((u16, u16), Instant)>,
    /// The sum of the requests' [`unpaced_cost`](super::unpaced_cost). Only a leaf has it.
    pub(super) unpaced_calls: Option<Box<UnpacedCalls>>,
}

impl OutgoingCalls {
    pub(super) fn new() -> Self {
        Self { table: CallTable::new(), next_check: None, load: None, unpaced_calls: None }
    }

    /// Returns whether this moves the next check forward.
    fn check_by(&mut self, deadline: Instant) -> bool {
        let is_earlier = self.next_check.is_none_or(|due| deadline < due);
        if is_earlier {
            self.next_check = Some(deadline);
        }
        is_earlier
    }

    /// Stores the load that the peer has reported `now`.
    pub(in crate::rpc) fn set_load(&mut self, load: u16, now: Instant) {
        let local_calls = u16::try_from(self.len()).unwrap_or(u16::MAX);
        self.load = Some(((load, load.saturating_sub(local_calls)), now));
    }
}

impl Deref for OutgoingCalls {
    type Target = CallTable<PendingCall, CompletedCall>;

    fn deref(&self) -> &Self::Target {
        &self.table
    }
}

impl DerefMut for OutgoingCalls {
    fn deref_mut(&mut self) -> &mut Self::Target {
        &mut self.table
    }
}

impl Channel {
    /// [Inserts](CallTable::insert) a request, and [schedules](Self::schedule_expiry) a check.
    #[inline]
    pub(in crate::rpc) fn add_call(
        &self,
        call: PendingCall,
        has_dedicated_stream: bool,
        recipient: Recipient,
        check_at: Instant,
        unpaced_cost: u64,
    ) -> Option<u64> {
        let mut calls = self.calls();
        let id = calls.insert(call, has_dedicated_stream, recipient)?;
        if let Some(unpaced) = &mut calls.unpaced_calls {
            unpaced.add(unpaced_cost, Instant::now());
        }
        let is_earlier = calls.check_by(check_at);
        drop(calls);
        if is_earlier {
            self.rescheduled.notify_one();
        }
        self.record_call();
        Some(id)
    }

    /// Schedules a check at `deadline`, which fails the requests that have expired by then, and
    /// flushes the completion queues of the others.
    pub(crate) fn schedule_expiry(&self, deadline: Instant) {
        if self.calls().check_by(deadline) {
            self.rescheduled.notify_one();
        }
    }

    /// The connection's timer. It runs until the connection has closed, and the handlers that
    /// outlive their caller have finished.
    pub(super) async fn enforce_deadlines(self: Arc<Self>) {
        // Nothing would end a handler without this timer, whose I/O thread may exit first.
        let _abort = DropGuard::new(&self, |channel| channel.abort_handlers());
        let mut services_version = self.server.services_version();

        loop {
            let is_closed = self.link.is_closed();
            if is_closed && self.running.is_empty() {
                return;
            }

            // Created first, so that no change after the comparison is missed.
            let services_changed = self.server.services_changed.notified();
            let version = self.server.services_version();
            if std::mem::replace(&mut services_version, version) != version {
                self.running.unbind();
            }

            let outgoing = self.calls().next_check.filter(|_| !is_closed);
            let incoming = self.running.next_check();
            let next_check = async {
                match outgoing.into_iter().chain(incoming).min() {
                    Some(due) => sleep_until(due).await,
                    None => std::future::pending().await,
                }
            };

            tokio::select! {
                biased;
                () = self.link.closed.cancelled(), if !is_closed => {}
                () = self.server.stopped.cancelled(), if is_closed => return,
                () = services_changed, if incoming.is_some() => {}
                () = self.rescheduled.notified() => {}
                () = next_check => {
                    let now = Instant::now();
                    if outgoing.is_some_and(|due| due <= now) {
                        self.fail_expired(now);
                    }
                    self.running.check(now);
                }
            }
        }
    }

    fn fail_expired(&self, now: Instant) {
        let (expired, flushed) = {
            let mut calls = self.calls();
            let expired = calls.complete_if(
                |call| call.budget.deadline() <= now,
                |call| call.end(Err(RpcError::Deadline { phase: Phase::Run })),
            );
            calls.next_check = calls.pending().map(|call| call.budget.deadline()).min();
            (expired, calls.flush_queues())
        };
        flushed.into_iter().for_each(std::task::Waker::wake);
        if expired.is_empty() {
            return;
        }
        for (id, waker) in expired {
            // The caller may never poll again, and on the peer the deadline may have been extended.
            // On a closed link there is nothing left to cancel.
            self.link.lane.push_if_open(&Message::Cancel { id });
            waker.wake();
        }
        // The peer may have become unresponsive.
        self.check_peer();
    }

    /// The peer's last reported load, and the part that this node did not cause. A stale report is
    /// ignored, because otherwise it could keep calls away from the peer, and no reply would ever
    /// refresh it.
    pub(crate) fn recent_load(&self) -> Option<(u16, u16)> {
        let (load, at) = self.calls().load?;
        (Instant::now() < at + LOAD_TTL).then_some(load)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn next_check_is_at_the_earliest_deadline() {
        let (mut calls, start) = (OutgoingCalls::new(), Instant::now());
        let is_earlier = [5, 7, 5, 3].map(|at| calls.check_by(start + Duration::from_secs(at)));
        assert_eq!(is_earlier, [true, false, false, true]);
        assert_eq!(calls.next_check, Some(start + Duration::from_secs(3)));
    }
}
