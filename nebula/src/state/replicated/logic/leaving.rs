//! Progress tracking for the handover of a stopping node.
//!
//! A stopping node compares version vectors with each peer until that peer has all of its state.
//! While peers can still call the node, they pull what they lack. Afterwards, the node pushes it.

use super::exchange::Answer;
use super::replica::Replica;
use super::versions::{Delta, Seen};

/// The maximum size of a pushed message once peers can no longer fetch, in bytes.
const MAX_FINAL_PUSH_BYTES: usize = 8 << 20;

/// The target of a handover: what the node had seen when it began to stop.
#[derive(Debug, Default)]
pub(crate) struct HandOverState {
    /// The number of the node's last local change.
    pub(crate) last: u64,
    /// The node's version vector for other writers.
    pub(crate) seen: Seen,
    /// Whether peers can no longer fetch the state.
    pub(crate) is_push_only: bool,
}

/// One peer's progress in the handover.
#[derive(Debug, Default)]
pub(crate) struct HandOverProgress {
    /// The peer's last known version vector.
    pub(crate) seen: Seen,
    /// What the peer will also have seen if it acknowledges the in-flight message.
    pub(crate) unacked: Option<Seen>,
    /// Whether the peer's version vector differs, in either direction.
    is_different: bool,
    /// Whether the peer has confirmed that the version vectors are equal.
    has_confirmed: bool,
    /// The number of consecutive fetches that the peer has started without progress.
    stalled_fetches: u32,
}

/// After this many fetches without progress, a peer probably has no capacity for the state.
const MAX_STALLED_FETCHES: u32 = 3;

impl HandOverProgress {
    /// Records that the peer starts a fetch from the version vector `seen`, or continues a fetch if
    /// `seen` is `None`. Returns whether that is progress.
    pub(crate) fn record_fetch(&mut self, seen: Option<&Seen>) -> bool {
        if let Some(seen) = seen {
            self.stalled_fetches =
                if self.seen.contains_all(seen) { self.stalled_fetches + 1 } else { 0 };
            self.seen.add_all(seen);
        }
        self.stalled_fetches <= MAX_STALLED_FETCHES
    }

    /// Whether the peer is known to have the other writers' changes in `target`. A push-only
    /// handover also needs the peer's confirmation. The caller checks the node's own changes.
    pub(crate) fn has_reached(&self, target: &HandOverState) -> bool {
        self.seen.contains_all(&target.seen) && (self.has_confirmed || !target.is_push_only)
    }

    /// The delta that the peer lacks, if it cannot fetch it. The peer has this node's own changes
    /// up to `acked`. The caller must send a returned delta, which is recorded as in flight.
    ///
    /// Returns `None` if no push is due, a merge is in progress, or the delta is too large. If the
    /// peer turns out to lack nothing, that counts as its confirmation.
    pub(crate) fn final_delta(
        &mut self,
        target: &HandOverState,
        replica: &Replica,
        acked: u64,
    ) -> Option<Delta> {
        if !target.is_push_only
            || !self.is_different
            || (self.has_reached(target) && acked == replica.last_seq())
        {
            return None;
        }
        if replica.is_merging {
            return None;
        }

        let mut since = self.seen.clone();
        since.add(replica.writer(), acked);
        let Some(delta) = replica.delta(&since) else {
            self.has_confirmed = true;
            return None;
        };
        if delta.bytes() > MAX_FINAL_PUSH_BYTES {
            return None;
        }

        self.unacked = Some(delta.until.clone());
        Some(delta)
    }

    /// Records the peer's reply to the last message, or the lack of one.
    pub(crate) fn on_reply(&mut self, answer: Option<Answer>) {
        let unacked = self.unacked.take();
        match answer {
            Some(Answer::Same | Answer::Seen(_)) => {
                if let Some(seen) = unacked {
                    self.seen.add_all(&seen);
                    self.has_confirmed = true;
                }
            }
            Some(Answer::Different) => self.is_different = true,
            // The peer may have restarted.
            Some(Answer::Behind) => self.seen = Seen::default(),
            None => {}
        }
    }
}
