//! Graceful close of a connection that the peer may still be using.
//!
//! After an abrupt close, the peer could not know which of its calls have run. So the closing side
//! takes three steps:
//!
//! 1. `go_away`: reject new requests with `Replaced` or `CallerDeclaredDead`, which callers see as
//!    [`RpcError::Parted`](crate::rpc::RpcError::Parted).
//! 2. Wait until no call is in flight in either direction.
//! 3. `finish`: send [`Message::Done`] as the last message. It tells the peer that any request
//!    without a reply has not run.
//!
//! That would be false for an *unanswered* request: one whose handler ran, but whose reply was not
//! sent or not delivered. While its caller may still be waiting, the connection closes without
//! `Done`.
//!
//! This file also tracks whether a channel is idle, and for how long it has been unused.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use nebula_util::discard::Discard as _;
use tokio::time::{Instant, sleep, timeout};

use super::Channel;
use crate::wire::{Message, ReplyStatus};

/// Tolerated difference between the caller's deadline and the local deadline.
const DEADLINE_TOLERANCE: Duration = Duration::from_secs(5);
/// Interval for polling whether all calls have finished, only while a connection closes. Idleness
/// has no event: it combines four counts, and notifying at their changes would slow down every
/// call.
const IDLE_CHECK_INTERVAL: Duration = Duration::from_millis(10);

/// State of a graceful close.
#[derive(Debug, Default)]
pub(super) struct GracefulClose {
    /// New incoming requests are rejected.
    is_closing: AtomicBool,
    /// The connection is closing because this node considered the peer dead.
    is_peer_declared_dead: AtomicBool,
    /// The latest time until which the caller of an unanswered request may still be waiting, in
    /// milliseconds since the link was created; zero if there is no such request.
    unanswered_until_ms: AtomicU64,
    /// The peer accepts no more requests from this node, and has answered all that it started.
    done: AtomicBool,
    /// The close is no evidence of a crash: the peer has announced its departure, or works on
    /// another connection, or this node is isolated.
    is_crash_ruled_out: AtomicBool,
}

impl Channel {
    /// Starts rejecting incoming requests, because another connection has replaced this one or the
    /// peer is considered dead (`is_peer_declared_dead`).
    pub(crate) fn go_away(&self, is_peer_declared_dead: bool) {
        self.go_away.is_peer_declared_dead.store(is_peer_declared_dead, Ordering::SeqCst);
        self.go_away.is_closing.store(true, Ordering::SeqCst);
    }

    /// The rejection status for new requests, if the channel is closing. Call this after counting
    /// the request, so that [`finish`](Self::finish) cannot miss the request.
    pub(in crate::rpc) fn closing_status(&self) -> Option<ReplyStatus> {
        let is_peer_declared_dead = || self.go_away.is_peer_declared_dead.load(Ordering::SeqCst);
        self.go_away.is_closing.load(Ordering::SeqCst).then(|| {
            if is_peer_declared_dead() {
                ReplyStatus::CallerDeclaredDead
            } else {
                ReplyStatus::Replaced
            }
        })
    }

    /// Records that a started request finished without a reply, because the peer did not read
    /// the whole reply. The caller may wait until `deadline`.
    pub(crate) fn record_unanswered(&self, deadline: Instant) {
        let until = self.link.age_at(deadline + DEADLINE_TOLERANCE);
        self.go_away.unanswered_until_ms.fetch_max(until, Ordering::SeqCst);
    }

    /// Forgets unanswered requests once no caller can still be waiting for them. Until then, a
    /// waiting caller would take a graceful close to mean that its call has not run.
    pub(crate) fn expire_unanswered(&self) {
        let until = self.go_away.unanswered_until_ms.load(Ordering::SeqCst);
        if until < self.link.age_ms() {
            // The compare-exchange fails if another request was concurrently left unanswered.
            let unanswered = &self.go_away.unanswered_until_ms;
            unanswered
                .compare_exchange(until, 0, Ordering::SeqCst, Ordering::SeqCst)
                .discard("a later request is unanswered");
        }
    }

    /// Closes the connection gracefully: rejects new requests and waits for in-flight calls first.
    ///
    /// A channel without calls may still have sent replies that a network outage holds up. So
    /// unless the peer is declared dead, this also waits for the answer to a ping, which follows
    /// those replies.
    pub(crate) async fn close_gracefully(&self, is_peer_declared_dead: bool) {
        self.go_away(is_peer_declared_dead);
        while !self.is_idle() {
            tokio::select! {
                () = sleep(IDLE_CHECK_INTERVAL) => {}
                () = self.link.closed.cancelled() => return,
            }
        }
        if !is_peer_declared_dead {
            // The health check then probes the path, and reports a peer that stays silent.
            self.check_peer();
            let answer = timeout(self.server.limits.idle_timeout, self.link.answers_ping());
            answer.await.discard("the peer does not read its lane");
        }
        self.finish();
        self.link.closed.cancelled().await;
    }

    /// Closes the connection once the peer has received everything. First sends `Done`, provided
    /// that new requests are rejected, no call is in flight, and none is unanswered.
    pub(crate) fn finish(&self) {
        let has_unanswered = self.go_away.unanswered_until_ms.load(Ordering::SeqCst) != 0;
        if self.closing_status().is_some() && self.is_idle() && !has_unanswered {
            self.link.lane.push_if_open(&Message::Done);
        }
        self.link.lane.close();
    }

    /// Records that the peer has sent `Done`.
    pub(super) fn set_done(&self) {
        self.go_away.done.store(true, Ordering::SeqCst);
    }

    /// Records that the connection will close without evidence that the peer has crashed.
    pub(crate) fn rule_out_crash(&self) {
        self.go_away.is_crash_ruled_out.store(true, Ordering::SeqCst);
    }

    pub(super) fn is_crash_ruled_out(&self) -> bool {
        self.go_away.is_crash_ruled_out.load(Ordering::SeqCst) || self.link.was_closed_by_peer()
    }

    /// Whether requests can be sent on this channel.
    pub(crate) fn is_open(&self) -> bool {
        !self.link.is_closed() && !self.is_done()
    }

    /// Whether the peer rejects new requests on this channel. If so, requests without a reply have
    /// not run.
    pub(crate) fn is_done(&self) -> bool {
        self.go_away.done.load(Ordering::SeqCst)
    }
}

/// The time of the last call on a channel.
#[derive(Debug, Default)]
pub(super) struct LastCallTime {
    /// A call was made since the last check.
    used: AtomicBool,
    /// When a check last observed a call, in milliseconds since the link was created.
    last_call_ms: AtomicU64,
}

impl Channel {
    /// Records a call in either direction.
    pub(in crate::rpc) fn record_call(&self) {
        self.last_call_time.used.store(true, Ordering::Relaxed);
        self.server.activity.set();
    }

    /// The time since the last call. A call only sets a flag and reads no clock, so the time counts
    /// from the first use of this method after that call.
    pub(crate) fn time_since_last_call(&self) -> Duration {
        if self.last_call_time.used.swap(false, Ordering::Relaxed) || !self.is_idle() {
            self.last_call_time.last_call_ms.store(self.link.age_ms(), Ordering::Relaxed);
        }
        let last_call_ms = self.last_call_time.last_call_ms.load(Ordering::Relaxed);
        Duration::from_millis(self.link.age_ms().saturating_sub(last_call_ms))
    }

    /// Whether nothing is in flight in either direction: no call, no message that may start a call,
    /// and no ping.
    pub(crate) fn is_idle(&self) -> bool {
        self.has_no_incoming_work() && self.calls().len() == 0
    }

    /// Closes the channel to outgoing requests if it is idle in both directions, and returns
    /// whether it was idle. Incoming requests may still start.
    pub(crate) fn close_outgoing_if_idle(&self) -> bool {
        self.has_no_incoming_work() && self.calls().close_if_empty()
    }

    fn has_no_incoming_work(&self) -> bool {
        // A request is counted as running before it stops being counted as arriving, so checking in
        // this order cannot miss it.
        self.link.is_idle() && self.running.count() == 0
    }
}
