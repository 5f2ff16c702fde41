//! Closes a connection that the peer may still use. Requests that arrive on it are no longer begun,
//! and each of them is answered with that reason. If the connection were just closed, the peer
//! could not know which of its calls have run.
//!
//! On the wire, the end is a [`Message::Done`]: the peer has received all replies, and later
//! requests have not run. A request that arrives too late is answered with `Replaced` or
//! `HeldForDead`, which callers see as [`RpcError::Parted`](crate::rpc::RpcError::Parted).

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::Channel;
use crate::wire::{Message, ReplyStatus};

/// The tolerance for the difference between the deadline at the caller and here.
const DEADLINE_TOLERANCE: Duration = Duration::from_secs(5);
/// The interval of the checks whether all calls have ended.
const IDLE_CHECK_INTERVAL: Duration = Duration::from_millis(10);

/// The progress of closing a connection.
#[derive(Debug, Default)]
pub(super) struct GracefulClose {
    /// New requests of the peer are rejected.
    begun: AtomicBool,
    /// The reason: this node considered the peer dead.
    held_for_dead: AtomicBool,
    /// The latest time until which the caller of an unanswered request may wait, in milliseconds
    /// since the link was created; zero if there is none.
    unanswered: AtomicU64,
    /// The peer begins no more requests of this node, and has answered those it has begun.
    done: AtomicBool,
}

impl Channel {
    /// Rejects new requests of the peer from now on: another connection has replaced this one, or
    /// the peer is `held_for_dead`.
    pub(crate) fn go_away(&self, held_for_dead: bool) {
        self.go_away.held_for_dead.store(held_for_dead, Ordering::SeqCst);
        self.go_away.begun.store(true, Ordering::SeqCst);
    }

    /// The status with which new requests are rejected, if they are. To be called after the request
    /// is counted, so that [`finish`](Self::finish) cannot miss it.
    pub(in crate::rpc) fn going_away(&self) -> Option<ReplyStatus> {
        let held_for_dead = || self.go_away.held_for_dead.load(Ordering::SeqCst);
        self.go_away.begun.load(Ordering::SeqCst).then(|| match held_for_dead() {
            true => ReplyStatus::HeldForDead,
            false => ReplyStatus::Replaced,
        })
    }

    /// Records that a request that began ends without a reply: its `deadline` has passed, or the
    /// peer did not read its reply to the end. The caller may wait until `deadline`.
    pub(crate) fn leave_unanswered(&self, deadline: Instant) {
        let until = self.link.age_at(deadline + DEADLINE_TOLERANCE);
        self.go_away.unanswered.fetch_max(until, Ordering::SeqCst);
    }

    /// Forgets unanswered requests once no caller can wait for them any more. Until then their
    /// callers could take the end of the connection for the reply.
    pub(crate) fn forget_unanswered(&self) {
        let until = self.go_away.unanswered.load(Ordering::SeqCst);
        if until < self.link.age_ms() {
            // The exchange fails if another request has ended unanswered at this moment.
            let unanswered = &self.go_away.unanswered;
            let _ = unanswered.compare_exchange(until, 0, Ordering::SeqCst, Ordering::SeqCst);
        }
    }

    /// Closes the connection gracefully: rejects new requests, waits until no call is in progress,
    /// and closes.
    pub(crate) async fn end(&self, held_for_dead: bool) {
        self.go_away(held_for_dead);
        while !self.is_idle() {
            tokio::select! {
                () = sleep(IDLE_CHECK_INTERVAL) => {}
                () = self.link.closed.cancelled() => return,
            }
        }
        self.finish();
        self.link.closed.cancelled().await;
    }

    /// Closes a connection that is idle and rejects new requests: sends `Done`, and closes once the
    /// peer has received everything.
    pub(crate) fn finish(&self) {
        let unanswered = self.go_away.unanswered.load(Ordering::SeqCst) != 0;
        if self.going_away().is_some() && self.is_idle() && !unanswered {
            // On a closed lane nothing can be sent.
            let _ = self.link.lane.push(&Message::Done);
        }
        self.link.lane.close();
    }

    /// The peer has sent `Done`.
    pub(super) fn set_done(&self) {
        self.go_away.done.store(true, Ordering::SeqCst);
    }

    /// Whether requests can be sent on this channel.
    pub(crate) fn is_open(&self) -> bool {
        !self.link.is_closed() && !self.is_done()
    }

    /// Whether the peer rejects new requests on this channel. Requests without a reply have not run
    /// then.
    pub(crate) fn is_done(&self) -> bool {
        self.go_away.done.load(Ordering::SeqCst)
    }
}

/// The time of the last call on a channel.
#[derive(Debug, Default)]
pub(super) struct LastCallTime {
    /// A call was made since the last check.
    used: AtomicBool,
    /// The time at which a call was last noticed, in milliseconds since the link was created.
    at: AtomicU64,
}

impl Channel {
    /// Records a call in either direction.
    pub(in crate::rpc) fn note_use(&self) {
        self.usage.used.store(true, Ordering::Relaxed);
    }

    /// The time since the last call. A call counts from the first check after it.
    pub(crate) fn unused(&self) -> Duration {
        if self.usage.used.swap(false, Ordering::Relaxed) || !self.is_idle() {
            self.usage.at.store(self.link.age_ms(), Ordering::Relaxed);
        }
        let at = self.usage.at.load(Ordering::Relaxed);
        Duration::from_millis(self.link.age_ms().saturating_sub(at))
    }

    /// Whether nothing is in progress in either direction: no call, no message that may become one,
    /// no ping.
    pub(crate) fn is_idle(&self) -> bool {
        self.is_quiet() && self.calls().len() == 0
    }

    /// Closes the channel for requests of this node if nothing is in progress in either direction,
    /// and returns whether that is so. Requests of the peer may still begin.
    pub(crate) fn shut_if_idle(&self) -> bool {
        self.is_quiet() && self.calls().close_if_empty()
    }

    fn is_quiet(&self) -> bool {
        // A request is counted as running before it is no longer counted as arriving. In this order
        // of checks, it cannot be missed.
        self.link.is_idle() && self.running.count() == 0
    }
}
