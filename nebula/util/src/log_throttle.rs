//! Rate limit for a log line, with a fixed window.

use std::mem;
use std::time::Duration;

use tokio::time::Instant;

/// Allows some lines per window, and counts the suppressed ones. A window starts with its first
/// line.
#[derive(Clone, Debug)]
pub struct LogThrottle {
    max_lines: u32,
    window: Duration,
    window_start: Option<Instant>,
    logged: u32,
    suppressed: u64,
}

impl LogThrottle {
    /// Allows `max_lines` lines per `window`.
    pub const fn new(max_lines: u32, window: Duration) -> Self {
        Self { max_lines, window, window_start: None, logged: 0, suppressed: 0 }
    }

    /// Returns `None` if the line must be suppressed, or else how many lines were suppressed since
    /// the last logged one.
    pub fn may_log(&mut self, now: Instant) -> Option<u64> {
        if self.is_expired(now) {
            self.window_start = Some(now);
            self.logged = 0;
        }
        if self.logged >= self.max_lines {
            self.suppressed += 1;
            return None;
        }
        self.logged += 1;
        Some(mem::take(&mut self.suppressed))
    }

    /// Whether the next line starts a new window.
    pub fn is_expired(&self, now: Instant) -> bool {
        self.window_start.is_none_or(|start| now.saturating_duration_since(start) >= self.window)
    }

    /// The number of lines that were suppressed since the last logged one.
    pub fn suppressed(&self) -> u64 {
        self.suppressed
    }
}

/// One line per minute.
impl Default for LogThrottle {
    fn default() -> Self {
        Self::new(1, Duration::from_secs(60))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn first_line_of_a_window_reports_the_suppressed_lines() {
        let mut throttle = LogThrottle::new(2, Duration::from_secs(10));
        let start = Instant::now();
        let lines = [0, 1, 2, 9, 10, 11, 19]
            .map(|seconds| throttle.may_log(start + Duration::from_secs(seconds)));
        assert_eq!(lines, [Some(0), Some(0), None, None, Some(2), Some(0), None]);
    }
}
