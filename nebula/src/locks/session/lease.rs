//! The client-side lease on a session: [`Lease`].
//!
//! The lease expires on the node before the voters expire the session. So if no clock runs more
//! than 20% faster than another, no node relies on an expired session.

#![deny(clippy::disallowed_methods, clippy::disallowed_types)]
#![deny(clippy::unwrap_used, clippy::expect_used, clippy::indexing_slicing)]

use std::time::Duration;

use super::LEASE_DURATION;

/// The node's side of a session. Times are on the node's own clock, relative to a fixed origin.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) struct Lease {
    expires_at: Duration,
}

impl Lease {
    /// Creates the lease for a new session. `sent_at` is when its `open` request was first sent.
    pub(crate) fn new(sent_at: Duration) -> Self {
        Self { expires_at: sent_at + LEASE_DURATION }
    }

    /// Whether the lease is still valid.
    pub(crate) fn is_held(&self, now: Duration) -> bool {
        now < self.expires_at
    }

    /// Time until the lease expires.
    pub(crate) fn remaining(&self, now: Duration) -> Duration {
        self.expires_at.saturating_sub(now)
    }

    /// Extends the lease after a renewal sent at `sent_at` was acknowledged. A late reply does not
    /// revive an expired lease.
    pub(crate) fn renew(&mut self, sent_at: Duration, now: Duration) {
        if self.is_held(now) {
            self.expires_at = self.expires_at.max(sent_at + LEASE_DURATION);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    #[test]
    fn lease_runs_from_when_its_latest_renewal_was_sent() {
        let mut lease = Lease::new(SECOND);
        assert_eq!(lease.remaining(SECOND), LEASE_DURATION);
        lease.renew(3 * SECOND, 4 * SECOND);
        lease.renew(2 * SECOND, 4 * SECOND);
        assert_eq!(lease.remaining(3 * SECOND), LEASE_DURATION);
    }

    #[test]
    fn expired_lease_is_not_revived() {
        let mut lease = Lease::new(Duration::ZERO);
        assert!(lease.is_held(LEASE_DURATION - SECOND));
        lease.renew(SECOND, LEASE_DURATION);
        assert!(!lease.is_held(LEASE_DURATION));
    }
}
