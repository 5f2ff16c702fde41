//! Retry policy: what becomes of a job after an attempt.

#![deny(clippy::disallowed_methods, clippy::disallowed_types)]

use std::time::Duration;

use nebula::CallError;
use nebula::call::{Executed, KEY_HEADER, Outcome as CallOutcome, StoredCall};
use nebula::extend::jobs::JobDecision;
use nebula::extend::util::backoff::{Backoff, jitter};

use super::isolation;
use super::settings::Settings;
use crate::policy::limits::clamp_to_millis;

/// The time that a statement, and then a call or its cancellation, may take to arrive.
pub(crate) const LEASE_MARGIN: Duration = Duration::from_secs(1);
/// A recurring job is reported as failing after this many unsuccessful attempts in a row.
pub(crate) const FAILING_THRESHOLD: u32 = 3;
const MAX_BACKOFF: Duration = Duration::from_secs(3600);
/// Maximum backoff while no node accepts a call.
const MAX_REJECTED_BACKOFF: Duration = Duration::from_secs(60);
/// Minimum backoff after a call was rejected as overloaded.
pub(crate) const MIN_BUSY_BACKOFF: Duration = Duration::from_millis(50);
/// Maximum size of an error in a job's log, in bytes.
const MAX_ERROR_BYTES: usize = 1024;
/// The HTTP statuses that ask for a retry.
const TRANSIENT_STATUSES: [u16; 5] = [408, 429, 502, 503, 504];

/// The lease of a job with this timeout, on a runner whose setting is `max_lease`.
pub(crate) fn lease_for(timeout: Duration, max_lease: Duration) -> Duration {
    max_lease.min(timeout + LEASE_MARGIN)
}

/// The backoff after the `nth` failure.
pub(crate) fn exponential_backoff(initial: Duration, nth: u32) -> Duration {
    Backoff::new(initial, MAX_BACKOFF).delay(nth.saturating_sub(1))
}

#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum Outcome {
    Done,
    /// The handler returned an error or panicked, or its actor's loader returned a permanent error.
    Failed,
    Discarded,
    Snoozed(Duration),
    TimedOut,
    /// The handler's node or the runner's lease was lost, so the handler may still be running.
    Lost,
    /// No node accepts the call.
    Rejected,
    /// Like `Rejected`, but by the access policy.
    Denied,
    /// The service had no capacity. Holds the delay that it asked for.
    Busy(Duration),
    /// The call was cancelled, or its handler stopped, through no fault of the job.
    Released,
    /// Like `Released`, but the handler may not have been told.
    Interrupted,
}

impl Outcome {
    /// Classifies the result of a call. The handler's `decision` takes precedence.
    pub(crate) fn from_call(
        result: &Result<(), CallError<String>>,
        decision: Option<JobDecision>,
        call: &StoredCall,
    ) -> Self {
        match decision {
            Some(JobDecision::Discard) => return Self::Discarded,
            Some(JobDecision::Snooze(delay)) => return Self::Snoozed(clamp_to_millis(delay)),
            None => {}
        }

        let Err(error) = result else { return Self::Done };
        match (error, error.executed(), error.attempts().last().map(|last| &last.outcome)) {
            (CallError::App(_) | CallError::Panicked { .. }, ..) => Self::Failed,
            (CallError::Overloaded { retry_after, .. }, Executed::No, _) => {
                Self::Busy(*retry_after)
            }
            (CallError::Deadline(_), Executed::No, _) => Self::Busy(Duration::ZERO),
            (_, Executed::No, _) if error.is_denied_by_policy() => Self::Denied,
            // This is how a loader reports, for example, that its actor was deleted.
            (.., Some(CallOutcome::Denied(Some(status))))
                if call.header(KEY_HEADER).is_some()
                    && !TRANSIENT_STATUSES.contains(&status.http()) =>
            {
                Self::Failed
            }
            (_, Executed::No, _) => Self::Rejected,
            // Providers omit the value, so the reply of a `Result` was its error.
            (.., Some(CallOutcome::ReplyTooLarge | CallOutcome::ReplyUnwritable(_))) => {
                if call.is_fallible() { Self::Failed } else { Self::Done }
            }
            (.., Some(CallOutcome::Stopped)) => Self::Released,
            (CallError::Deadline(_), ..) => Self::TimedOut,
            _ => Self::Lost,
        }
    }

    /// The outcome's name in the database and in metrics.
    pub(crate) fn as_str(self) -> &'static str {
        match self {
            Self::Done => "done",
            Self::Failed => "failed",
            Self::Discarded => "discarded",
            Self::Snoozed(_) => "snoozed",
            Self::TimedOut | Self::Lost => "unknown",
            Self::Rejected | Self::Denied | Self::Busy(_) => "refused",
            Self::Released | Self::Interrupted => "released",
        }
    }

    /// The most that the job keeps of its lease, because the handler may still be running.
    pub(crate) fn max_retained_lease(self) -> Option<Duration> {
        match self {
            Self::TimedOut | Self::Released => Some(LEASE_MARGIN),
            Self::Lost | Self::Interrupted => Some(clamp_to_millis(Duration::MAX)),
            _ => None,
        }
    }
}

/// The retry history of a claimed job.
#[derive(Clone, Copy, Debug)]
pub(crate) struct RetryHistory {
    /// Attempts started, including the current one.
    pub(crate) attempts: u32,
    pub(crate) max_attempts: u32,
    /// Attempts in a row during which a process was lost.
    pub(crate) losses: u32,
    /// Unsuccessful attempts since the last success.
    pub(crate) failures: u32,
    /// How long the job's calls have been continuously rejected.
    pub(crate) rejected_for: Duration,
}

/// The state of a job after an attempt.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Verdict {
    pub(crate) outcome: Outcome,
    /// `None` if the job, or this run of a recurring job, is not retried.
    pub(crate) backoff: Option<Duration>,
    pub(crate) attempts: u32,
    pub(crate) losses: u32,
    pub(crate) failures: u32,
    /// Whether a recurring job is put on hold, because its next run would crash a process again.
    pub(crate) puts_on_hold: bool,
}

impl Verdict {
    pub(crate) fn is_retrying_rejection(&self) -> bool {
        matches!(self.outcome, Outcome::Rejected | Outcome::Denied) && self.backoff.is_some()
    }
}

impl RetryHistory {
    /// Whether the runner was lost during the final attempt, possibly because the call crashed it.
    pub(crate) fn is_exhausted(&self) -> bool {
        self.attempts > self.max_attempts
    }

    /// The job's share of the runner's budget for suspects.
    pub(crate) fn suspect_weight(&self) -> u32 {
        if self.is_exhausted() { 0 } else { isolation::weight(self.losses) }
    }

    /// Jitter shortens a backoff by up to 25%, scaled by `random` (0 to 1), so that jobs that
    /// failed together are not retried together.
    pub(crate) fn verdict(
        &self,
        outcome: Outcome,
        is_recurring: bool,
        settings: &Settings,
        random: f64,
    ) -> Verdict {
        use Outcome::*;

        let losses = match outcome {
            Done | Failed | Discarded | Snoozed(_) | TimedOut => 0,
            Lost => self.losses + 1,
            Rejected | Denied | Busy(_) | Released | Interrupted => self.losses,
        };
        let uses_attempt = match outcome {
            Done | Failed | Discarded | TimedOut => true,
            Lost => isolation::uses_attempt(losses),
            Snoozed(_) | Rejected | Denied | Busy(_) | Released | Interrupted => false,
        };
        let attempts = self.attempts.saturating_sub(u32::from(!uses_attempt));

        let jittered = |backoff: Duration| Some(jitter(backoff, 0.25, 1.0 - random));
        let backoff = match outcome {
            Done | Discarded => None,
            _ if attempts >= self.max_attempts => None,
            Snoozed(delay) => Some(delay),
            Released | Interrupted => Some(Duration::ZERO),
            Busy(delay) => Some(delay.clamp(MIN_BUSY_BACKOFF, MAX_REJECTED_BACKOFF)),
            Rejected | Denied if self.rejected_for >= settings.give_up_after => None,
            Rejected | Denied => {
                jittered(self.rejected_for.max(settings.initial_backoff).min(MAX_REJECTED_BACKOFF))
            }
            Failed | TimedOut | Lost => {
                jittered(exponential_backoff(settings.initial_backoff, attempts))
            }
        };

        let failures = match outcome {
            Done => 0,
            Snoozed(_) | Busy(_) | Released | Interrupted => self.failures,
            _ if backoff.is_none() => self.failures.max(FAILING_THRESHOLD),
            _ => (self.failures + 1).min(i32::MAX as u32 / 2),
        };

        let finishes_run = is_recurring && backoff.is_none();
        let puts_on_hold = finishes_run && isolation::isolated_losses(losses) > 0;
        let attempts = if finishes_run { 0 } else { attempts };
        Verdict { outcome, backoff, attempts, losses, failures, puts_on_hold }
    }
}

/// Truncates and sanitizes an error message so that Postgres can store it.
pub(crate) fn sanitize_error(error: &str) -> String {
    error[..error.floor_char_boundary(MAX_ERROR_BYTES)].replace('\0', " ")
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    fn history(attempts: u32, rejected_for: u32) -> RetryHistory {
        let rejected_for = rejected_for * SECOND;
        RetryHistory { attempts, max_attempts: 100, losses: 0, failures: 0, rejected_for }
    }

    fn backoff_secs(outcome: Outcome, attempts: u32, rejected_for: u32) -> Option<u64> {
        let verdict =
            history(attempts, rejected_for).verdict(outcome, false, &Settings::default(), 0.0);
        verdict.backoff.map(|backoff| backoff.as_secs())
    }

    #[test]
    fn backoff_doubles_up_to_an_hour_until_no_attempt_is_left() {
        let delays =
            [1, 2, 3, 13, 99, 100].map(|attempts| backoff_secs(Outcome::Failed, attempts, 0));
        assert_eq!(delays, [Some(1), Some(2), Some(4), Some(3600), Some(3600), None]);
    }

    #[test]
    fn rejection_uses_no_attempt_and_fails_the_job_after_a_day() {
        let delays =
            [0, 8, 500, 86_400].map(|seconds| backoff_secs(Outcome::Rejected, 100, seconds));
        assert_eq!(delays, [Some(1), Some(8), Some(60), None]);
        assert_eq!(backoff_secs(Outcome::Rejected, 101, 0), None);
    }

    #[test]
    fn waiting_never_fails_a_job() {
        use Outcome::*;
        for outcome in [Busy(SECOND), Snoozed(SECOND), Released, Interrupted] {
            assert!(backoff_secs(outcome, 100, 1_000_000).is_some(), "{outcome:?}");
        }
    }

    #[test]
    fn losses_that_isolate_a_suspect_use_no_attempt() {
        let attempts = [0, 1, 2, 3].map(|losses| {
            let history = RetryHistory { losses, ..history(5, 0) };
            history.verdict(Outcome::Lost, false, &Settings::default(), 0.0).attempts
        });
        assert_eq!(attempts, [5, 4, 4, 5]);
    }
}
