//! The clock of the plugins.

use std::sync::OnceLock;

use tokio::time::Instant;

/// Measures time from its first use, so that it also works with tokio's paused clock.
#[derive(Debug, Default)]
pub(super) struct ElapsedClock(OnceLock<Instant>);

impl ElapsedClock {
    /// The time since the first use in nanoseconds, which lasts for 584 years.
    pub(super) fn nanos(&self) -> u64 {
        u64::try_from(self.0.get_or_init(Instant::now).elapsed().as_nanos()).unwrap_or(u64::MAX)
    }
}
