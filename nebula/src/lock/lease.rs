//! How long a node may count on its session: [`Lease`].
//!
//! The node gives up earlier than the voters end the session. So if no clock runs more than a fifth faster than
//! another one, no node counts on a session that is over.

#![deny(clippy::disallowed_methods, clippy::disallowed_types)]
#![deny(clippy::unwrap_used, clippy::expect_used, clippy::indexing_slicing)]

use std::time::Duration;

use super::contract::LEASE_DURATION;

/// The node's side of a session. Times are those of its own clock, since some fixed moment.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct Lease {
    until: Duration,
}

impl Lease {
    /// A session that was opened by a request which was first sent at this time.
    pub fn new(sent: Duration) -> Self {
        Self { until: sent + LEASE_DURATION }
    }

    /// Whether the node may count on the session.
    pub fn is_held(&self, now: Duration) -> bool {
        now < self.until
    }

    /// The time for which the node may still count on the session.
    pub fn remaining(&self, now: Duration) -> Duration {
        self.until.saturating_sub(now)
    }

    /// A renewal that was sent at this time was answered. An answer that comes too late does not revive the
    /// session.
    pub fn renew(&mut self, sent: Duration, now: Duration) {
        if self.is_held(now) {
            self.until = self.until.max(sent + LEASE_DURATION);
        }
    }
}
