use std::sync::atomic::{AtomicU16, AtomicU64, Ordering};

use tokio::time::Instant;

use super::Channel;

/// The time for which a reported load is valid, in milliseconds.
const LOAD_VALID_MS: u64 = 2000;

/// The last reported load of a peer.
#[derive(Debug, Default)]
pub(super) struct PeerLoad {
    all: AtomicU16,
    /// The part of it that was not caused by this node.
    foreign: AtomicU16,
    /// The time of the report, in milliseconds since the link was created.
    at: AtomicU64,
}

impl Channel {
    /// Stores the load that the peer reported while it had `ours` calls of this node.
    pub(in crate::rpc) fn set_load(&self, load: u16, ours: usize, now: Instant) {
        let ours = u16::try_from(ours).unwrap_or(u16::MAX);
        self.load.all.store(load, Ordering::Relaxed);
        self.load.foreign.store(load.saturating_sub(ours), Ordering::Relaxed);
        self.load.at.store(self.link.age_at(now), Ordering::Relaxed);
    }

    /// The last reported load of the peer, and the part of it that this node did not cause. An old
    /// report is ignored: it would keep callers away, so that no reply could bring a new one.
    pub(crate) fn recent_load(&self) -> (u16, u16) {
        let age = self.link.age_ms().saturating_sub(self.load.at.load(Ordering::Relaxed));
        if age >= LOAD_VALID_MS {
            return (0, 0);
        }
        (self.load.all.load(Ordering::Relaxed), self.load.foreign.load(Ordering::Relaxed))
    }
}
