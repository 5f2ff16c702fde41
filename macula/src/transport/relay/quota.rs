//! How much a relay passes on for one node: [`RelayQuota`].
#![deny(clippy::disallowed_methods, clippy::disallowed_types)]
#![deny(clippy::expect_used, clippy::indexing_slicing, clippy::unwrap_used)]

use std::time::Duration;

use tokio::time::Instant;

/// The time for which a node may save up what it has not used.
const BURST: Duration = Duration::from_millis(100);

/// The bytes that a relay still passes on for one node at this moment.
#[derive(Debug)]
pub(super) struct RelayQuota {
    left: f64,
    at: Instant,
}

impl RelayQuota {
    /// A full one.
    pub(super) fn new(bytes_per_second: u64, now: Instant) -> Self {
        Self { left: burst(bytes_per_second), at: now }
    }

    /// Takes these bytes, or returns false if there are too few. So QUIC sees a loss, and sends more slowly.
    pub(super) fn take(&mut self, bytes: usize, bytes_per_second: u64, now: Instant) -> bool {
        let earned = now.saturating_duration_since(self.at).as_secs_f64() * bytes_per_second as f64;
        self.left = (self.left + earned).min(burst(bytes_per_second));
        self.at = now;
        let has_room = self.left >= bytes as f64;
        if has_room {
            self.left -= bytes as f64;
        }
        has_room
    }
}

/// At least one large batch of packets.
fn burst(bytes_per_second: u64) -> f64 {
    (bytes_per_second as f64 * BURST.as_secs_f64()).max(f64::from(1 << 16))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    #[expect(clippy::disallowed_methods, reason = "any point in time will do")]
    fn quota_passes_what_is_allowed_per_second_however_much_is_sent() {
        const RATE: u64 = 10 << 20;
        let (start, mut passed) = (Instant::now(), 0);
        let mut quota = RelayQuota::new(RATE, start);
        for millis in 0..10_000 {
            let now = start + Duration::from_millis(millis);
            // Twice as much as is allowed.
            for _ in 0..20 {
                passed += if quota.take(1100, RATE, now) { 1100 } else { 0 };
            }
        }
        let share = f64::from(passed) / (10 * RATE) as f64;
        assert!((0.99..1.02).contains(&share), "{share}");
    }
}
