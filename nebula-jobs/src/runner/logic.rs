//! Runner policy: the concurrency window, call timeouts and retry backoff.

#![deny(clippy::disallowed_methods, clippy::disallowed_types)]

use std::time::Duration;

use nebula::{CallError, Executed};

/// How much longer a lease lasts than the timeout of its call. Half of the margin covers the claim
/// statement, and the other half covers the call's transit to its handler.
pub(crate) const LEASE_MARGIN: Duration = Duration::from_secs(1);
const MAX_BACKOFF: Duration = Duration::from_secs(3600);
/// Maximum backoff while no node accepts a call.
const MAX_REJECTED_BACKOFF: Duration = Duration::from_secs(60);
/// Maximum size of an error in a job's log, in bytes.
const MAX_ERROR_BYTES: usize = 1024;
/// Initial and minimum window size, unless the runner's concurrency is lower.
const INITIAL_WINDOW: usize = 32;
/// The window grows while results are stored within this time.
const FAST_STORE_LATENCY: Duration = Duration::from_millis(50);

#[derive(Clone, Copy, Debug)]
pub(crate) struct Settings {
    pub(crate) concurrency: usize,
    pub(crate) first_pause: Duration,
    pub(crate) give_up_after: Duration,
    pub(crate) poll_interval: Duration,
}

impl Default for Settings {
    fn default() -> Self {
        Self {
            concurrency: 256,
            first_pause: Duration::from_secs(1),
            give_up_after: Duration::from_secs(86_400),
            poll_interval: Duration::from_secs(1),
        }
    }
}

/// How long a call may run, measured from the lease request.
pub(crate) fn safe_time(timeout: Duration) -> Duration {
    timeout + LEASE_MARGIN / 2
}

/// Returns the timeout of a call whose lease was requested `elapsed` ago, or `None` if too little
/// time remains.
pub(crate) fn time_for_call(timeout: Duration, elapsed: Duration) -> Option<Duration> {
    Some(safe_time(timeout).saturating_sub(elapsed).min(timeout))
        .filter(|left| *left >= timeout / 2)
}

#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum Outcome {
    Done,
    /// The handler returned an error or panicked.
    Failed,
    /// The handler may still be running, so the job keeps its lease.
    Unknown,
    /// The handler did not start, so this does not count as an attempt.
    Refused,
}

impl Outcome {
    pub(crate) fn from_error(error: &CallError<String>) -> Self {
        match error {
            CallError::App(_) | CallError::Panicked { .. } => Self::Failed,
            _ if error.executed() == Executed::No => Self::Refused,
            _ => Self::Unknown,
        }
    }

    /// The outcome's name in the database and in metrics.
    pub(crate) fn as_str(self) -> &'static str {
        match self {
            Self::Done => "done",
            Self::Failed => "failed",
            Self::Unknown => "unknown",
            Self::Refused => "refused",
        }
    }
}

/// The retry history of a job.
#[derive(Clone, Copy, Debug)]
pub(crate) struct History {
    /// Attempts started, including the current one.
    pub(crate) attempts: u32,
    pub(crate) max_attempts: u32,
    /// How long the job's calls have been continuously rejected.
    pub(crate) refused_for: Duration,
}

impl History {
    /// Whether the runner was lost during the final attempt, possibly because the call crashed it.
    pub(crate) fn is_exhausted(&self) -> bool {
        self.attempts > self.max_attempts
    }

    /// Returns the backoff before the next attempt, if there is one. Jitter shortens it by up to
    /// 25%, scaled by `random` (0 to 1), so that jobs that failed together are not retried
    /// together.
    pub(crate) fn pause(
        &self,
        outcome: Outcome,
        settings: &Settings,
        random: f64,
    ) -> Option<Duration> {
        let pause = match outcome {
            Outcome::Done => return None,
            Outcome::Refused if self.is_exhausted() => return None,
            Outcome::Refused if self.refused_for >= settings.give_up_after => return None,
            Outcome::Refused => {
                self.refused_for.max(settings.first_pause).min(MAX_REJECTED_BACKOFF)
            }
            _ if self.attempts >= self.max_attempts => return None,
            Outcome::Failed | Outcome::Unknown => {
                let factor = 2_u32.saturating_pow(self.attempts.saturating_sub(1));
                settings.first_pause.saturating_mul(factor).min(MAX_BACKOFF)
            }
        };
        Some(pause.mul_f64(1.0 - random / 4.0))
    }
}

/// Truncates and sanitizes an error message so that Postgres can store it.
pub(crate) fn sanitize_error(error: &str) -> String {
    error[..error.floor_char_boundary(MAX_ERROR_BYTES)].replace('\0', " ")
}

/// Adaptive limit on claimed jobs whose results are not stored yet. A crash reruns at most these
/// jobs.
#[derive(Debug)]
pub(crate) struct Window {
    used: usize,
    size: usize,
    most: usize,
    /// Number of result statements waiting for the database to recover.
    stuck: usize,
}

impl Window {
    pub(crate) fn new(most: usize) -> Self {
        Self { used: 0, size: INITIAL_WINDOW.min(most), most, stuck: 0 }
    }

    /// How many jobs to claim next. At most half the window, so that the database finds the next
    /// jobs while these run. Zero while results are stuck, because their jobs would be claimed
    /// again.
    pub(crate) fn room(&self) -> usize {
        let free = self.size.saturating_sub(self.used);
        if self.stuck > 0 { 0 } else { free.min(self.size.div_ceil(2)) }
    }

    pub(crate) fn taken(&mut self, jobs: usize) {
        self.used += jobs;
    }

    /// Records that a batch of `jobs` results was stored or dropped. `waited` is the age of its
    /// oldest result.
    pub(crate) fn ended(&mut self, jobs: usize, waited: Duration) {
        self.used -= jobs;
        let size = if waited <= FAST_STORE_LATENCY { self.size + jobs } else { self.size / 2 };
        self.size = size.max(INITIAL_WINDOW).min(self.most);
    }

    pub(crate) fn set_stuck(&mut self, is_stuck: bool) {
        self.stuck = if is_stuck { self.stuck + 1 } else { self.stuck - 1 };
    }
}

#[cfg(test)]
mod tests {
    use rand::rngs::StdRng;
    use rand::{RngExt as _, SeedableRng as _};

    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    fn pause(outcome: Outcome, attempts: u32, refused_for: u32) -> Option<u64> {
        let history = History { attempts, max_attempts: 100, refused_for: refused_for * SECOND };
        history.pause(outcome, &Settings::default(), 0.0).map(|pause| pause.as_secs())
    }

    #[test]
    fn backoff_doubles_up_to_an_hour_until_no_attempt_is_left() {
        let pauses = [1, 2, 3, 13, 99, 100].map(|attempts| pause(Outcome::Failed, attempts, 0));
        assert_eq!(pauses, [Some(1), Some(2), Some(4), Some(3600), Some(3600), None]);
    }

    #[test]
    fn rejection_uses_no_attempt_and_fails_the_job_after_a_day() {
        let pauses = [0, 8, 500, 86_400].map(|seconds| pause(Outcome::Refused, 100, seconds));
        assert_eq!(pauses, [Some(1), Some(8), Some(60), None]);
        assert_eq!(pause(Outcome::Refused, 101, 0), None);
    }

    #[test]
    fn call_times_out_before_its_lease_expires() {
        let timeout = 4 * SECOND;
        assert_eq!(time_for_call(timeout, SECOND / 2), Some(timeout));
        assert_eq!(time_for_call(timeout, 3 * SECOND), None);
        for elapsed in (0..6000).map(Duration::from_millis) {
            let end = time_for_call(timeout, elapsed).map(|time| elapsed + time);
            assert!(end.is_none_or(|end| end + LEASE_MARGIN / 2 <= timeout + LEASE_MARGIN));
        }
    }

    #[test]
    fn window_grows_only_while_results_are_stored_quickly() {
        let mut window = Window::new(256);
        let mut round = |waited| {
            let jobs = window.room();
            window.taken(jobs);
            window.ended(jobs, waited);
            window.size
        };
        assert_eq!([SECOND; 2].map(&mut round), [32, 32]);
        assert_eq!([FAST_STORE_LATENCY; 7].map(&mut round), [48, 72, 108, 162, 243, 256, 256]);
        assert_eq!([SECOND; 4].map(&mut round), [128, 64, 32, 32]);
    }

    #[test]
    fn window_keeps_its_limit_and_never_starves_for_any_seed() {
        for seed in 0..200 {
            let mut random = StdRng::seed_from_u64(seed);
            let most = random.random_range(1..300);
            let mut window = Window::new(most);
            for _ in 0..200 {
                window.taken(random.random_range(0..=window.room()));
                assert!(window.used <= most, "seed {seed}");
                let waited = Duration::from_millis(random.random_range(0..70));
                window.ended(random.random_range(0..=window.used), waited);
                assert!(window.used > 0 || window.room() > 0, "seed {seed}");
            }
        }
    }
}
