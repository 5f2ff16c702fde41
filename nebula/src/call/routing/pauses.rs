//! Detects that the calling process was frozen, from a gap between its ticks.

use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::{Acquire, Relaxed, Release};
use std::time::Duration;

use tokio::time::Instant;

/// The longest regular gap between ticks. Peers declare a node dead soon after.
const MAX_GAP: Duration = Duration::from_secs(3);
/// For how long after a pause the node may hold connections that its peers have closed.
const RECOVERY_PERIOD: Duration = Duration::from_secs(2);

/// The latest period in which the process has run without a pause, in milliseconds since `origin`.
#[derive(Debug)]
pub(super) struct PauseDetector {
    origin: Instant,
    running_since_ms: AtomicU64,
    /// This lies in the future, so that calls which resume before the next tick see the pause too.
    running_until_ms: AtomicU64,
}

impl PauseDetector {
    pub(super) fn new(origin: Instant) -> Self {
        Self {
            origin,
            running_since_ms: AtomicU64::new(0),
            running_until_ms: AtomicU64::new(u64::MAX),
        }
    }

    pub(super) fn tick(&self, now: Instant) {
        if self.millis(now) > self.running_until_ms.load(Relaxed) {
            self.running_since_ms.store(self.millis(now + RECOVERY_PERIOD), Relaxed);
        }
        self.expect_tick(now);
    }

    pub(super) fn expect_tick(&self, due: Instant) {
        self.running_until_ms.store(self.millis(due + MAX_GAP), Release);
    }

    /// Whether `time` is outside that period.
    pub(super) fn is_in_pause_or_recovery(&self, time: Instant) -> bool {
        let time = self.millis(time);
        time > self.running_until_ms.load(Acquire) || time < self.running_since_ms.load(Relaxed)
    }

    fn millis(&self, time: Instant) -> u64 {
        time.saturating_duration_since(self.origin).as_millis() as u64
    }
}
