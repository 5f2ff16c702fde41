//! Enforces the deadlines of all requests of a channel with one timer.
//!
//! A per-request timer would be created and dropped for every call, and would rarely fire. The
//! shared timer fires at the earliest known deadline, fails the expired requests, and is re-armed
//! for the earliest remaining deadline. With five-second timeouts it fires once every five seconds,
//! regardless of the number of calls.

use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicU16, AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep_until};

use super::Channel;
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
pub struct CompletedCall {
    /// The reply or the error.
    pub response: Response,
    /// The arrival time of the reply, if there was one.
    pub replied: Option<Instant>,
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

/// Sentinel for "no deadline".
const NEVER: u64 = u64::MAX;

/// The time of the next deadline check.
#[derive(Debug)]
pub(super) struct DeadlineTimer {
    origin: Instant,
    /// In nanoseconds since the origin.
    due: AtomicU64,
    rescheduled: Notify,
}

impl DeadlineTimer {
    pub(super) fn new(origin: Instant) -> Self {
        Self { origin, due: AtomicU64::new(NEVER), rescheduled: Notify::new() }
    }

    /// Wakes the timer earlier if `deadline` is before the next check.
    fn add(&self, deadline: Instant) {
        let after = deadline.saturating_duration_since(self.origin);
        let nanos = after.as_secs().saturating_mul(1_000_000_000);
        let nanos = nanos.saturating_add(after.subsec_nanos().into());
        // Most deadlines are later than the next check, so a single load is usually enough.
        if nanos < self.due.load(SeqCst) && nanos < self.due.fetch_min(nanos, SeqCst) {
            self.rescheduled.notify_one();
        }
    }

    fn due(&self) -> Option<Instant> {
        let nanos = self.due.load(SeqCst);
        (nanos != NEVER).then(|| self.origin + Duration::from_nanos(nanos))
    }
}

impl Channel {
    /// Schedules a check at `deadline`, which fails the requests that have expired by then, and
    /// flushes the completion queues of the others.
    pub(crate) fn schedule_expiry(&self, deadline: Instant) {
        self.deadlines.add(deadline);
    }

    /// Fails expired requests until the connection closes.
    pub(super) async fn enforce_deadlines(self: Arc<Self>) {
        loop {
            let rescheduled = self.deadlines.rescheduled.notified();
            let due = self.deadlines.due();
            let next_check = async {
                match due {
                    Some(due) => sleep_until(due).await,
                    None => std::future::pending().await,
                }
            };
            tokio::select! {
                biased;
                () = self.link.closed.cancelled() => return,
                () = rescheduled => {}
                () = next_check => self.fail_expired(),
            }
        }
    }

    fn fail_expired(&self) {
        // Calls that are added from here on update `due` themselves; earlier ones are checked
        // below.
        self.deadlines.due.store(NEVER, SeqCst);
        let now = Instant::now();
        let (expired, flushed, next) = {
            let mut calls = self.calls();
            let expired = calls.complete_if(
                |call| call.budget.deadline() <= now,
                |call| call.end(Err(RpcError::Deadline { phase: Phase::Run })),
            );
            (expired, calls.flush_sinks(), calls.pending().map(|call| call.budget.deadline()).min())
        };
        flushed.into_iter().for_each(std::task::Waker::wake);
        if let Some(next) = next {
            self.deadlines.add(next);
        }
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
}

/// How long a load report stays valid, in milliseconds.
const LOAD_VALID_MS: u64 = 2000;

/// The last reported load of a peer.
#[derive(Debug, Default)]
pub(super) struct PeerLoad {
    total: AtomicU16,
    /// The part of the load that this node did not cause.
    from_other_nodes: AtomicU16,
    /// When the report expires, in milliseconds since the link was created.
    valid_until: AtomicU64,
}

impl Channel {
    /// Stores the load that the peer reported while serving `local_calls` calls from this node.
    pub(in crate::rpc) fn set_load(&self, load: u16, local_calls: usize, now: Instant) {
        let local_calls = u16::try_from(local_calls).unwrap_or(u16::MAX);
        self.load.total.store(load, Ordering::Relaxed);
        self.load.from_other_nodes.store(load.saturating_sub(local_calls), Ordering::Relaxed);
        self.load.valid_until.store(self.link.age_at(now) + LOAD_VALID_MS, Ordering::Relaxed);
    }

    /// The peer's last reported load, and the part that this node did not cause. A stale report is
    /// ignored, because otherwise it could keep calls away from the peer, and no reply would ever
    /// refresh it.
    pub(crate) fn recent_load(&self) -> Option<(u16, u16)> {
        let PeerLoad { total, from_other_nodes, valid_until } = &self.load;
        (self.link.age_ms() < valid_until.load(Ordering::Relaxed))
            .then(|| (total.load(Ordering::Relaxed), from_other_nodes.load(Ordering::Relaxed)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    #[tokio::test(start_paused = true)]
    async fn deadlines_wake_the_timer_only_for_an_earlier_deadline() {
        let start = Instant::now();
        let deadlines = DeadlineTimer::new(start);
        assert_eq!(deadlines.due(), None);
        deadlines.add(start + 5 * SECOND);
        assert_eq!(deadlines.due(), Some(start + 5 * SECOND));
        // A later deadline does not notify the timer.
        deadlines.rescheduled.notified().await;
        deadlines.add(start + 7 * SECOND);
        let notified = tokio::time::timeout(SECOND, deadlines.rescheduled.notified()).await;
        assert!(notified.is_err());
        deadlines.add(start + SECOND);
        deadlines.rescheduled.notified().await;
        assert_eq!(deadlines.due(), Some(start + SECOND));
    }
}
