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
    pub(crate) leaves_if_silent: bool,
    pub(crate) term: DeadlineBudget,
    /// Tracks the deadline extension.
    pub(crate) moved: Option<DeadlineExtension>,
}

/// The result of a request, until its caller polls it.
#[derive(Debug)]
pub(crate) struct EndedCall {
    pub(crate) response: Response,
    /// The arrival time of the reply, if there was one.
    pub(crate) replied: Option<Instant>,
}

impl PendingCall {
    /// Completes the request locally, without a reply from the peer.
    pub(crate) fn end(self, result: Result<Bytes, RpcError>) -> EndedCall {
        let response = Response { result, headers: Headers::new(), load: None, term: self.term };
        EndedCall { response, replied: None }
    }

    /// Applies the peer's deadline extension, capped by the local budget.
    pub(crate) fn extend(&mut self, by: Duration, now: Instant) -> Result<(), NotExtended> {
        let granted = self.term.extend(by, now)?;
        if let Some(moved) = &self.moved {
            moved.add(granted);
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
    earlier: Notify,
}

impl DeadlineTimer {
    pub(super) fn new(origin: Instant) -> Self {
        Self { origin, due: AtomicU64::new(NEVER), earlier: Notify::new() }
    }

    /// Wakes the timer earlier if `deadline` is before the next check.
    fn add(&self, deadline: Instant) {
        let after = deadline.saturating_duration_since(self.origin);
        let nanos = after.as_secs().saturating_mul(1_000_000_000);
        let nanos = nanos.saturating_add(after.subsec_nanos().into());
        // Most deadlines are later than the next check, so a single load is usually enough.
        if nanos < self.due.load(SeqCst) && nanos < self.due.fetch_min(nanos, SeqCst) {
            self.earlier.notify_one();
        }
    }

    fn due(&self) -> Option<Instant> {
        let nanos = self.due.load(SeqCst);
        (nanos != NEVER).then(|| self.origin + Duration::from_nanos(nanos))
    }
}

impl Channel {
    /// Schedules a check at `deadline`, which fails the requests that have expired by then.
    pub(crate) fn schedule_expiry(&self, deadline: Instant) {
        self.deadlines.add(deadline);
    }

    /// Fails expired requests until the connection closes.
    pub(super) async fn enforce_deadlines(self: Arc<Self>) {
        loop {
            let earlier = self.deadlines.earlier.notified();
            let due = self.deadlines.due();
            let look = async {
                match due {
                    Some(due) => sleep_until(due).await,
                    None => std::future::pending().await,
                }
            };
            tokio::select! {
                biased;
                () = self.link.closed.cancelled() => return,
                () = earlier => {}
                () = look => self.fail_expired(),
            }
        }
    }

    fn fail_expired(&self) {
        // Calls that are added from here on update `due` themselves; earlier ones are checked
        // below.
        self.deadlines.due.store(NEVER, SeqCst);
        let now = Instant::now();
        let (late, next) = {
            let mut calls = self.calls();
            let late = calls.end_if(
                |call| call.term.deadline() <= now,
                |call| call.end(Err(RpcError::Deadline { phase: Phase::Run })),
            );
            (late, calls.pending().map(|call| call.term.deadline()).min())
        };
        if let Some(next) = next {
            self.deadlines.add(next);
        }
        if late.is_empty() {
            return;
        }
        for (id, waker) in late {
            // The caller may never poll again, and on the peer the deadline may have been extended.
            // On a closed link there is nothing left to cancel.
            let _ = self.link.lane.push(&Message::Cancel { id });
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
    all: AtomicU16,
    /// The part of the load that this node did not cause.
    foreign: AtomicU16,
    /// When the report expires, in milliseconds since the link was created.
    valid_until: AtomicU64,
}

impl Channel {
    /// Stores the load that the peer reported while serving `ours` calls from this node.
    pub(in crate::rpc) fn set_load(&self, load: u16, ours: usize, now: Instant) {
        let ours = u16::try_from(ours).unwrap_or(u16::MAX);
        self.load.all.store(load, Ordering::Relaxed);
        self.load.foreign.store(load.saturating_sub(ours), Ordering::Relaxed);
        self.load.valid_until.store(self.link.age_at(now) + LOAD_VALID_MS, Ordering::Relaxed);
    }

    /// The peer's last reported load, and the part that this node did not cause. A stale report is
    /// ignored, because otherwise it could keep calls away from the peer, and no reply would ever
    /// refresh it.
    pub(crate) fn recent_load(&self) -> Option<(u16, u16)> {
        let PeerLoad { all, foreign, valid_until } = &self.load;
        (self.link.age_ms() < valid_until.load(Ordering::Relaxed))
            .then(|| (all.load(Ordering::Relaxed), foreign.load(Ordering::Relaxed)))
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
        deadlines.earlier.notified().await;
        deadlines.add(start + 7 * SECOND);
        let notified = tokio::time::timeout(SECOND, deadlines.earlier.notified()).await;
        assert!(notified.is_err());
        deadlines.add(start + SECOND);
        deadlines.earlier.notified().await;
        assert_eq!(deadlines.due(), Some(start + SECOND));
    }
}
