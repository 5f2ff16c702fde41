//! One attempt of a job: runs the call for as long as the lease is valid.
//!
//! The lease is the runner's time-limited claim on the job, which `leases.rs` renews. Once it is
//! lost, another runner may claim the job, so the call is cancelled.
//!
//! `claim.rs` spawns `Attempt::run` for each claimed job. That decodes the stored call, makes it,
//! tells the scheduler how it went, and computes the verdict: whether and when to retry.
//! `results.rs` then writes the result to the database.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::pin::pin;
use std::sync::Arc;
use std::task::Poll;
use std::time::{Duration, SystemTime};

use futures_util::FutureExt as _;
use nebula::call::{StoredCall, TraceContext};
use nebula::codec::{self, Format};
use nebula::extend::NodeExt as _;
use nebula::extend::directory::NodeStatus;
use nebula::extend::jobs::{JobAttempt, limits_on, make_attempt, timeout_on};
use nebula::extend::util::Discard as _;
use nebula::extend::work::{TRACEPARENT_HEADER, WorkOutcome, WorkStart};
use nebula::{CallError, Node};
use tokio::time::Instant;
use tracing::Instrument as _;

use super::Runner;
use super::leases::{Lease, LeaseLoss};
use super::results::FinishedAttempt;
use super::scheduler::{Providers as _, Slot};
use crate::admin::DENIED_PREFIX;
use crate::policy::retry::{Outcome, sanitize_error};
use crate::policy::schedule::Schedule;
use crate::queue::Queue;
use crate::store::types::{AttemptResult, ClaimedJob};

/// The delay until the next run if this runner cannot evaluate a job's schedule, such as one with a
/// newer time zone.
const UNKNOWN_SCHEDULE_DELAY: Duration = Duration::from_secs(3600);

/// A job that this runner has claimed.
pub(super) struct Attempt {
    pub(super) job: ClaimedJob,
    /// The job's share of the runner's concurrency.
    pub(super) slot: Slot,
    pub(super) lease: Arc<Lease>,
}

impl Attempt {
    /// Always returns a result, which frees the job's slot.
    pub(super) async fn run(mut self, runner: &Runner) -> FinishedAttempt {
        let queue = &*runner.queue;
        let call = codec::decode::<StoredCall>(&std::mem::take(&mut self.job.call), Format::Cbor);
        let limits = call.as_ref().ok().map(|call| limits_on(&queue.node, call));
        let allows_more_claims = runner.scheduler.lock().record_started(&self.slot, limits);
        if allows_more_claims {
            runner.has_capacity.notify_one();
        }

        let parent =
            call.as_ref().ok().and_then(|call| call.header(TRACEPARENT_HEADER)?.parse().ok());
        let work = queue.metrics.meter(&self.slot.method).begin(WorkStart {
            parent,
            root: None,
            key: Some(self.job.id.to_string()),
            attempt: Some(self.job.history.attempts),
            queued: self.job.overdue,
        });

        // Catch panics, because the application's interceptors and metrics recorder run in this
        // task.
        let response = AssertUnwindSafe(async {
            queue.metrics.claimed(self.job.overdue);
            match &call {
                _ if self.job.history.is_exhausted() => {
                    (Outcome::Rejected, "the runner of the final attempt was lost".to_owned())
                }
                Ok(call) => self.call_under_lease(call, work.trace(), runner).await,
                // A runner of a newer release may be able to decode the call.
                Err(error) => {
                    (Outcome::Rejected, format!("cannot decode the stored call: {error}"))
                }
            }
        });
        let panicked = |_| (Outcome::Failed, "the call panicked on the runner".to_owned());
        let response = response.catch_unwind().instrument(work.span().clone());
        let (outcome, error) = response.await.unwrap_or_else(panicked);
        work.finish(work_outcome(outcome), &error);

        let Self { job, slot, .. } = self;
        // The scheduler learns of the outcomes that say something about the method's providers.
        match outcome {
            Outcome::Rejected if queue.node.provider_count(&slot.method) == 0 => {
                runner.scheduler.lock().record_no_provider(
                    &slot,
                    job.history.rejected_for,
                    Instant::now(),
                );
            }
            Outcome::Rejected | Outcome::Denied => runner.scheduler.lock().record_rejection(&slot),
            Outcome::Busy(delay) => {
                runner.scheduler.lock().record_overload(&slot, delay, Instant::now())
            }
            _ => {}
        }

        let is_recurring = job.schedule.is_some();
        let result = AttemptResult {
            id: job.id,
            token: job.token,
            has_ordering_key: job.has_ordering_key,
            deletes_job: outcome == Outcome::Done && !is_recurring,
            error: sanitize_error(&error),
            verdict: job.history.verdict(outcome, is_recurring, &queue.settings, rand::random()),
            next_run: job.schedule.as_ref().map(|schedule| next_run(queue, &job, schedule)),
        };

        catch_unwind(AssertUnwindSafe(|| report(queue, &slot.method, &result)))
            .discard("the panic hook has reported it");
        FinishedAttempt { result, slot, finished_at: Instant::now() }
    }

    /// Makes the call, and cancels it if the lease is lost or the runner's grace period ends.
    /// Returns the outcome and the error message, which is empty if there is no error.
    async fn call_under_lease(
        &self,
        call: &StoredCall,
        trace: Option<TraceContext>,
        runner: &Runner,
    ) -> (Outcome, String) {
        let node = &runner.queue.node;
        let ClaimedJob { id, history, .. } = &self.job;
        let lease_lost = |loss| match loss {
            LeaseLoss::Revoked => (Outcome::Released, "the job's lease was revoked".to_owned()),
            LeaseLoss::Expired => (
                if runner.leases.is_waiting_for_database() {
                    Outcome::Interrupted
                } else {
                    Outcome::Lost
                },
                "the call was cancelled because its lease was not renewed".to_owned(),
            ),
        };
        let released = || (Outcome::Released, "the runner stopped during the call".to_owned());

        // If the claim was slow, little of the lease may be left. Renew it before the call, rather
        // than releasing the job and claiming it again.
        if !self.lease.is_fresh() {
            let arrived = Instant::now();
            runner.leases.renew_now();
            match runner.cancel_calls.run_until_cancelled(self.lease.renewed_after(arrived)).await {
                Some(Ok(())) => {}
                Some(Err(loss)) => return lease_lost(loss),
                None => return released(),
            }
        }

        // The claim or the renewal may have been slow, and the grace period may be over.
        if runner.is_stopping() {
            return (Outcome::Released, "the runner stopped before the call".to_owned());
        }

        let job =
            JobAttempt { id: *id, attempt: history.attempts, max_attempts: history.max_attempts };
        let mut response = pin!(make_attempt(node, call, timeout_on(node, call), job, trace));

        // Many calls finish in their first poll, and need no timer.
        let first_poll = std::future::poll_fn(|cx| Poll::Ready(response.as_mut().poll(cx))).await;
        let (result, decision) = match first_poll {
            Poll::Ready(response) => response,
            Poll::Pending => tokio::select! {
                // Check the lease first, so that a handler does not resume after the process was
                // frozen.
                biased;
                loss = self.lease.lost() => return lease_lost(loss),
                response = response => response,
                () = runner.cancel_calls.cancelled() => return released(),
            },
        };

        let outcome = Outcome::from_call(&result, decision, call);
        match (outcome, result) {
            (Outcome::Done, _) => (Outcome::Done, String::new()),
            (Outcome::Discarded, Ok(())) => (Outcome::Discarded, "discarded by its handler".into()),
            (outcome, Ok(())) => (outcome, String::new()),
            (Outcome::Lost, Err(error)) if was_shut_down(node, &error) => {
                (Outcome::Interrupted, error.to_string())
            }
            (Outcome::Denied, Err(error)) => (Outcome::Denied, format!("{DENIED_PREFIX}{error}")),
            (outcome, Err(error)) => (outcome, error.to_string()),
        }
    }
}

fn work_outcome(outcome: Outcome) -> WorkOutcome {
    match outcome {
        Outcome::Done => WorkOutcome::Succeeded,
        // The handler has decided that the job itself is invalid.
        Outcome::Discarded => WorkOutcome::ClientError,
        Outcome::Failed => WorkOutcome::Failed("handler_error"),
        Outcome::TimedOut => WorkOutcome::Failed("timeout"),
        Outcome::Lost => WorkOutcome::Failed("lost"),
        Outcome::Rejected => WorkOutcome::Failed("not_accepted"),
        Outcome::Denied => WorkOutcome::Failed("denied"),
        Outcome::Busy(_) => WorkOutcome::Rejected,
        Outcome::Snoozed(_) | Outcome::Released | Outcome::Interrupted => WorkOutcome::Cancelled,
    }
}

/// Whether the call was lost because its provider was shutting down, rather than crashing.
fn was_shut_down(node: &Node, error: &CallError<String>) -> bool {
    let provider = error.attempts().last().and_then(|attempt| attempt.node);
    let record = provider.and_then(|id| node.membership().record(&id));
    record.is_some_and(|record| record.status != NodeStatus::Serving)
}

/// The next run of a recurring job. It is computed from the time of the claim, so that a scheduled
/// time that passes during the attempt still causes a run.
fn next_run(queue: &Queue, job: &ClaimedJob, schedule: &Schedule) -> SystemTime {
    schedule.next_after(job.claimed_at).unwrap_or_else(|error| {
        tracing::warn!(
            target: "nebula_jobs::runner::attempt",
            queue = queue.name,
            job = job.id,
            error,
            "cannot compute the next run of a recurring job; it runs again in an hour"
        );
        job.claimed_at + UNKNOWN_SCHEDULE_DELAY
    })
}

/// Counts the finished attempt in the metrics, and logs it unless it has succeeded.
fn report(queue: &Queue, method: &str, result: &AttemptResult) {
    let AttemptResult { id: job, error, verdict, next_run, .. } = result;
    queue.metrics.attempt_finished(method, verdict.outcome.as_str());

    let queue = &queue.name;
    match (verdict.outcome, verdict.backoff) {
        (Outcome::Done, _) => {}
        (_, Some(backoff)) => tracing::debug!(
            target: "nebula_jobs::runner::attempt",
            queue,
            job,
            error,
            pause = ?backoff,
            "job attempt did not succeed; retrying"
        ),
        (_, None) if verdict.puts_on_hold => tracing::warn!(
            target: "nebula_jobs::runner::attempt",
            queue,
            job,
            error,
            "recurring job keeps crashing its process; it is held until `nebula jobs retry`"
        ),
        (_, None) if next_run.is_some() => tracing::warn!(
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
