//! The handler's view of its job.
//!
//! The runner sends a [`JobAttempt`] with its call, and the handler may reply with a [`JobDecision`].

use std::time::Duration;

use nebula::Context;
use nebula::extend::jobs::{JobAttempt, JobDecision, current_attempt, send_decision};

use crate::id::JobId;

/// The background job for which a handler runs.
///
/// ```
/// use std::time::Duration;
///
/// use nebula::prelude::*;
/// use nebula_jobs::CurrentJob;
///
/// fn on_smtp_error(cx: &Context, code: u16) -> Result<(), String> {
///     match (CurrentJob::from_context(cx), code) {
///         (Some(job), 550) => job.discard(),
///         (Some(job), 421) => job.snooze(Duration::from_secs(60)),
///         _ => {}
///     }
///     Err(format!("SMTP error {code}"))
/// }
/// ```
#[derive(Clone, Copy, Debug)]
pub struct CurrentJob<'a> {
    cx: &'a Context,
    job: JobAttempt,
}

impl<'a> CurrentJob<'a> {
    /// Returns the job, or `None` for an ordinary call.
    ///
    /// The values come from the caller, and are not verified: do not base authorization on them.
    pub fn from_context(cx: &'a Context) -> Option<Self> {
        let job = current_attempt(cx)?;
        // A context sets up its shared state on the first clone, which must happen where the
        // handler runs. Cloning here lets `discard` and `snooze` work from other threads too.
        drop(cx.clone());
        Some(Self { cx, job })
    }

    /// The id that `add` returned. It is the same in each attempt, and in each run of a recurring
    /// job.
    pub fn id(&self) -> JobId {
        self.job.id
    }

    /// The number of this attempt, starting at 1. A snoozed or released attempt is repeated with
    /// the same number.
    pub fn attempt(&self) -> u32 {
        self.job.attempt
    }

    /// The number of attempts after which the job fails permanently.
    pub fn max_attempts(&self) -> u32 {
        self.job.max_attempts
    }

    /// Fails the job permanently when the method returns, whatever it returns. Its error is stored
    /// with the job. A recurring job waits for its next run.
    ///
    /// Of several calls of `discard` and [`snooze`](Self::snooze), the last one applies. Neither
    /// has an effect if the method panics or times out.
    pub fn discard(&self) {
        self.decide(JobDecision::Discard);
    }

    /// Runs the job again `delay` after the method returns, whatever it returns. This uses no
    /// attempt, so a job can snooze indefinitely.
    pub fn snooze(&self, delay: Duration) {
        self.decide(JobDecision::Snooze(delay));
    }

    fn decide(&self, decision: JobDecision) {
        if let Err(error) = send_decision(self.cx, decision) {
            tracing::warn!(
                target: "nebula_jobs::handler",
                job = self.job.id,
                ?decision,
                %error,
                "cannot send the handler's decision to the runner"
            );
        }
    }
}
