//! [`Tenure`]: an uninterrupted period in which a node holds a lease.

use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::{Acquire, Release};
use std::time::Duration;

use tokio_util::sync::CancellationToken;

use super::clock::{LeaseClock, nanos};

/// State that depends on a lease belongs to one tenure, and is discarded with it.
#[derive(Debug)]
pub(crate) struct Tenure {
    clock: Arc<LeaseClock>,
    /// The end of the lease, in nanoseconds of the clock.
    until: AtomicU64,
    ended: CancellationToken,
}

impl Tenure {
    pub(super) fn new(clock: Arc<LeaseClock>) -> Self {
        Self { clock, until: AtomicU64::new(0), ended: CancellationToken::new() }
    }

    /// Whether the lease is held. This reads the clock, because a node that has stalled may get
    /// work before any timer has fired. It takes no lock.
    #[inline]
    pub(crate) fn is_held(&self) -> bool {
        self.now_if_held().is_some()
    }

    /// The time of the lease's clock, if the lease is held.
    #[inline]
    pub(crate) fn now_if_held(&self) -> Option<Duration> {
        let now = self.clock.now();
        (nanos(now) < self.until.load(Acquire)).then_some(now)
    }

    /// Resolves once the end has been noticed, which can be later than `is_held` says so.
    pub(crate) async fn ended(&self) {
        self.ended.cancelled().await;
    }

    pub(super) fn extend(&self, until: Duration) {
        self.until.store(nanos(until), Release);
    }

    pub(super) fn end(&self) {
        self.until.store(0, Release);
        self.ended.cancel();
    }
}
