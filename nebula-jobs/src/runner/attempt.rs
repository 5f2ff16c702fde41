//! One attempt of a job: runs the call for as long as the lease is valid.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::time::Duration;

use futures_util::FutureExt as _;
use nebula::call::StoredCall;
use nebula::codec::{self, Format};
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Instant, sleep_until, timeout_at};
use tokio_postgres::Row;

use super::ends::AttemptResult;
use super::leases::Renewal;
use super::logic::{History, Outcome, safe_time, sanitize_error, time_for_call};
use crate::jobs::Queue;
use crate::{JobId, metrics};

/// Minimum interval between renewals of a lease.
const MIN_RENEWAL_INTERVAL: Duration = Duration::from_millis(100);

/// A job that this runner has claimed.
pub(super) struct Attempt {
    id: JobId,
    token: i64,
    call: Vec<u8>,
    timeout: Duration,
    history: History,
    has_key: bool,
    is_recurring: bool,
    /// How long the job was overdue, in seconds.
    late: f64,
    /// When the lease was requested: a lower bound for its start in the database.
    asked: Instant,
}

impl Attempt {
    /// Reads a row of `nebula_jobs_take`.
    pub(super) fn new(row: &Row, asked: Instant) -> Self {
        let count = |column: usize| row.get::<_, i32>(column).try_into().unwrap_or(0);
        let refused_for = Duration::try_from_secs_f64(row.get(8)).unwrap_or_default();
        Self {
            id: row.get(0),
            token: row.get(1),
            call: row.get(2),
            timeout: Duration::from_millis(row.get::<_, i64>(3).try_into().unwrap_or(0)),
            history: History { attempts: count(4), max_attempts: count(5), refused_for },
            has_key: row.get(6),
            is_recurring: row.get(7),
            late: row.get(9),
            asked,
        }
    }

    /// Always returns a result, which frees the job's slot in the concurrency window.
    pub(super) async fn run(
        mut self,
        queue: &Queue,
        renewals: &mpsc::UnboundedSender<Renewal>,
    ) -> AttemptResult {
        let call = codec::decode::<StoredCall>(&std::mem::take(&mut self.call), Format::Cbor);
        // Catch panics, because the application's interceptors and metrics recorder run in this
        // task.
        let made = AssertUnwindSafe(async {
            metrics::taken(queue, self.late);
            match &call {
                Ok(call) => self.make(call, queue, renewals).await,
                // A runner of a newer release may be able to decode the call.
                Err(error) => (Outcome::Refused, format!("cannot decode the stored call: {error}")),
            }
        });
        let panicked = |_| (Outcome::Unknown, "the call panicked on the runner".to_owned());
        let (outcome, error) = made.catch_unwind().await.unwrap_or_else(panicked);
        let pause = self.history.pause(outcome, &queue.settings, rand::random());
        let Self { id, token, has_key, is_recurring, .. } = self;
        let (is_finished, error) =
            (outcome == Outcome::Done && !is_recurring, sanitize_error(&error));
        let end = AttemptResult {
            id,
            token,
            has_key,
            is_finished,
            outcome,
            error,
            pause,
            at: Instant::now(),
        };
        // The process's panic hook has already reported any panic.
        let _ = catch_unwind(AssertUnwindSafe(|| {
            report(queue, call.as_ref().ok(), &end, is_recurring)
        }));
        end
    }

    async fn make(
        &self,
        call: &StoredCall,
        queue: &Queue,
        renewals: &mpsc::UnboundedSender<Renewal>,
    ) -> (Outcome, String) {
        if self.history.is_exhausted() {
            return (Outcome::Refused, "the runner of the final attempt was lost".to_owned());
        }
        let Some(timeout) = time_for_call(self.timeout, self.asked.elapsed()) else {
            return (
                Outcome::Refused,
                "the lease had nearly expired when the job arrived".to_owned(),
            );
        };
        tokio::select! {
            // Check the lease first, so that a handler does not resume after the process was
            // frozen.
            biased;
            () = self.keep_lease(renewals) => {
                (Outcome::Unknown, "the call was cancelled because its lease was not renewed".into())
            }
            made = call.make(&queue.node, timeout) => match made {
                Ok(()) => (Outcome::Done, String::new()),
                Err(error) => (Outcome::from_error(&error), error.to_string()),
            },
        }
    }

    /// Renews the lease, for handlers that extend their deadline. Returns when the call must be
    /// cancelled.
    async fn keep_lease(&self, renewals: &mpsc::UnboundedSender<Renewal>) {
        let Self { id, token, timeout, asked, .. } = *self;
        let (mut until, mut next) = (asked + safe_time(timeout), asked + timeout / 2);
        loop {
            sleep_until(until.min(next.max(Instant::now() + MIN_RENEWAL_INTERVAL))).await;
            let (asked, (reply, renewed)) = (Instant::now(), oneshot::channel());
            if asked >= until || renewals.send(Renewal { id, token, timeout, reply }).is_err() {
                return;
            }
            match timeout_at(until, renewed).await {
                Ok(Ok(true)) => (until, next) = (asked + safe_time(timeout), asked + timeout / 2),
                Ok(Ok(false)) | Err(_) => return,
                // Database error: retry the renewal.
                Ok(Err(_)) => {}
            }
        }
    }
}

fn report(queue: &Queue, call: Option<&StoredCall>, end: &AttemptResult, is_recurring: bool) {
    if let Some(call) = call {
        metrics::ended(queue, call, end.outcome.as_str());
    }
    let (queue, job, error) = (&queue.name, end.id, &end.error);
    match (end.outcome, end.pause) {
        (Outcome::Done, _) => {}
        (_, Some(pause)) => tracing::debug!(
            target: "nebula_jobs::runner::attempt",
            queue,
            job,
            error,
            ?pause,
            "job attempt did not succeed; retrying"
        ),
        (_, None) if is_recurring => tracing::warn!(
            target: "nebula_jobs::runner::attempt",
            queue,
            job,
            error,
            "recurring job failed; it runs again at its next scheduled time"
        ),
        (_, None) => tracing::warn!(
            target: "nebula_jobs::runner::attempt",
            queue,
            job,
            error,
            "job failed; no retries left"
        ),
    }
}
