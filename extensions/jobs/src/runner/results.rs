//! Stores the results of attempts.
//!
//! A job completes twice if its runner is killed after the call finishes but before the statement
//! is sent (Postgres finishes any statement it has received). To keep that gap short, a result
//! never waits for a batch to fill, the statement commits asynchronously, and each runner has two
//! connections for results.

use std::time::Duration;

use tokio::sync::{Mutex, mpsc};
use tokio::time::{Instant, sleep, timeout_at};

use super::Runner;
use super::scheduler::Slot;
use crate::error::JobsError;
use crate::policy::limits::RETRY_DELAY;
use crate::store::types::AttemptResult;

const MAX_BATCH: usize = 256;
/// Results that the database keeps rejecting for this long are dropped, and their jobs run again.
const REJECTION_TIMEOUT: Duration = Duration::from_secs(60);
const STORE_RESULTS_ACTIVITY: &str = "store job results";

/// An attempt whose result is not stored yet.
pub(super) struct FinishedAttempt {
    pub(super) result: AttemptResult,
    pub(super) slot: Slot,
    pub(super) finished_at: Instant,
}

impl Runner {
    /// Returns when all senders are dropped. The runner's concurrency bounds the number of queued
    /// results.
    pub(super) async fn store_results(
        &self,
        connection_index: usize,
        attempts: &Mutex<mpsc::UnboundedReceiver<FinishedAttempt>>,
    ) {
        // A rejected result is retried alone, so that it delays no other job.
        let mut rejected = Vec::new();
        let mut retry_at = Instant::now();
        loop {
            let mut batch = Vec::new();
            let receive = async { attempts.lock().await.recv_many(&mut batch, MAX_BATCH).await };
            let is_closed = if rejected.is_empty() {
                receive.await == 0
            } else {
                timeout_at(retry_at, receive).await == Ok(0)
            };

            if !batch.is_empty() && self.store(connection_index, &batch).await.is_err() {
                rejected.append(&mut batch);
            }
            if !rejected.is_empty() && (is_closed || Instant::now() >= retry_at) {
                rejected = self.store_each(connection_index, rejected, is_closed).await;
                retry_at = Instant::now() + RETRY_DELAY;
            }
            if is_closed {
                return;
            }
        }
    }

    /// Returns the results that were rejected again and are to be retried.
    async fn store_each(
        &self,
        connection_index: usize,
        attempts: Vec<FinishedAttempt>,
        is_last_try: bool,
    ) -> Vec<FinishedAttempt> {
        let mut rejected = Vec::new();
        let mut outcome = Ok(());
        for attempt in attempts {
            let single = std::slice::from_ref(&attempt);
            let Err(error) = self.store(connection_index, single).await else { continue };
            if is_last_try || attempt.finished_at.elapsed() > REJECTION_TIMEOUT {
                self.drop_results(single, &error);
            } else {
                rejected.push(attempt);
                outcome = Err(error);
            }
        }
        self.queue.record("store the result of a job", &outcome);
        rejected
    }

    /// Stores the results and frees their slots, waiting for the database if it is unreachable.
    /// Fails only if the database rejects the statement.
    async fn store(
        &self,
        connection_index: usize,
        attempts: &[FinishedAttempt],
    ) -> Result<(), JobsError> {
        let queue = &*self.queue;
        let results = Vec::from_iter(attempts.iter().map(|attempt| &attempt.result));
        let is_outage = |stored: &Result<usize, JobsError>| {
            stored.as_ref().is_err_and(|error| !matches!(error, JobsError::Refused { .. }))
        };

        let mut stored = queue.store.finish(connection_index, &results).await;
        if is_outage(&stored) {
            self.scheduler.lock().stalled_writes += 1;
            let mut is_last_try = false;
            while is_outage(&stored) && !is_last_try {
                queue.record(STORE_RESULTS_ACTIVITY, &stored);
                is_last_try = self.stop.is_cancelled();
                sleep(RETRY_DELAY).await;
                stored = queue.store.finish(connection_index, &results).await;
            }

            if !is_outage(&stored) {
                queue.record(STORE_RESULTS_ACTIVITY, &Ok::<_, JobsError>(()));
            }
            self.scheduler.lock().stalled_writes -= 1;
            self.has_capacity.notify_one();
        }

        match stored {
            Err(error @ JobsError::Refused { .. }) => return Err(error),
            Err(error) => self.drop_results(attempts, &error),
            Ok(stored_count) => {
                self.free_slots(attempts);
                if stored_count < attempts.len() {
                    let stale = attempts.len() - stored_count;
                    tracing::warn!(
                        target: "nebula_jobs::runner::ends",
                        queue = queue.name,
                        ends = stale,
                        "discarding stale results: jobs were reclaimed before their attempts finished"
                    );
                    queue.metrics.stale_results(stale as u64);
                }
            }
        }
        Ok(())
    }

    fn drop_results(&self, attempts: &[FinishedAttempt], error: &JobsError) {
        tracing::warn!(
            target: "nebula_jobs::runner::ends",
            queue = self.queue.name,
            jobs = attempts.len(),
            %error,
            "cannot store job results; the jobs may run again"
        );
        self.free_slots(attempts);
    }

    fn free_slots(&self, attempts: &[FinishedAttempt]) {
        self.leases.remove(attempts.iter().map(|attempt| attempt.result.token));
        let mut scheduler = self.scheduler.lock();
        for FinishedAttempt { result, slot, .. } in attempts {
            scheduler.release(slot, result.verdict.outcome);
        }
        drop(scheduler);
        self.has_capacity.notify_one();
        if attempts
            .iter()
            .any(|attempt| attempt.result.has_ordering_key || !attempt.result.deletes_job)
        {
            self.has_work.notify_one();
        }
    }
}
