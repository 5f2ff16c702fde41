//! The handler's view of its job.
//!
//! The runner sends the header `nebula-job: ID ATTEMPT MAX_ATTEMPTS`. The handler may reply with
//! the same header, whose value is then `discard` or `snooze MILLISECONDS`.

use std::time::Duration;

use nebula::Context;
use nebula::extend::jobs::{JOB_HEADER, clear_reply_headers};
use nebula::server::ReplyHeaderError;

use crate::id::JobId;

pub(crate) const DISCARD: &str = "discard";
pub(crate) const SNOOZE_PREFIX: &str = "snooze ";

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
    id: JobId,
    attempt: u32,
    max_attempts: u32,
}

impl<'a> CurrentJob<'a> {
    /// Returns the job, or `None` for an ordinary call.
    ///
    /// The values come from a header, which any caller can set: do not base authorization on them.
    pub fn from_context(cx: &'a Context) -> Option<Self> {
        let mut words = cx.header(JOB_HEADER)?.split(' ');
        // A context sets up its shared state on the first clone, which must happen where the
        // handler runs. Cloning here lets `discard` and `snooze` work from other threads too.
        drop(cx.clone());
        Some(Self {
            cx,
            id: words.next()?.parse().ok()?,
            attempt: words.next()?.parse().ok()?,
            max_attempts: words.next()?.parse().ok()?,
        })
    }

    /// The id that `add` returned. It is the same in each attempt, and in each run of a recurring
    /// job.
    pub fn id(&self) -> JobId {
        self.id
    }

    /// The number of this attempt, starting at 1. A snoozed or released attempt is repeated with
    /// the same number.
    pub fn attempt(&self) -> u32 {
        self.attempt
    }

    /// The number of attempts after which the job fails permanently.
    pub fn max_attempts(&self) -> u32 {
        self.max_attempts
    }

    /// Fails the job permanently when the method returns, whatever it returns. Its error is stored
    /// with the job. A recurring job waits for its next run.
    ///
    /// Of several calls of `discard` and [`snooze`](Self::snooze), the last one applies. Neither
    /// has an effect if the method panics or times out. If the
    /// [reply headers](Context::reply_header) are full, they are dropped: a runner reads no others.
    pub fn discard(&self) {
        self.send_decision(DISCARD);
    }

    /// Runs the job again `delay` after the method returns, whatever it returns. This uses no
    /// attempt, so a job can snooze indefinitely.
    pub fn snooze(&self, delay: Duration) {
        self.send_decision(&format!(
            "{SNOOZE_PREFIX}{}",
            u64::try_from(delay.as_millis()).unwrap_or(u64::MAX)
        ));
    }

    fn send_decision(&self, decision: &str) {
        let mut sent = self.cx.reply_header(JOB_HEADER, decision);
        // The decision takes priority over the handler's other reply headers.
        if let Err(ReplyHeaderError::Bounds(_)) = sent {
            clear_reply_headers(self.cx);
            sent = self.cx.reply_header(JOB_HEADER, decision);
        }

        if let Err(error) = sent {
            tracing::warn!(
                target: "nebula_jobs::handler",
                job = self.id,
                decision,
                %error,
                "cannot send the handler's decision to the runner"
            );
        }
    }
}
