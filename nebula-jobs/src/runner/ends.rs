//! Stores the results of attempts.
//!
//! A job completes twice if its runner is killed after the call finishes but before the statement
//! is sent (Postgres finishes any statement it has received). To keep that gap short, a result
//! never waits for a batch to fill, the statement commits asynchronously, and each runner has two
//! connections for results.

use std::time::Duration;

use tokio::sync::{Mutex, mpsc};
use tokio::time::{Instant, sleep};
use tokio_postgres::types::{ToSql, Type};

use super::logic::Outcome;
use super::{RETRY_DELAY, Runner};
use crate::add::millis;
use crate::connection::Connection;
use crate::error::JobsError;
use crate::{JobId, metrics};

const MAX_BATCH: usize = 256;
/// Results that the database keeps rejecting for this long are dropped, and their jobs run again.
const REJECTION_TIMEOUT: Duration = Duration::from_secs(60);

pub(super) struct AttemptResult {
    pub(super) id: JobId,
    pub(super) token: i64,
    pub(super) has_key: bool,
    /// The job is to be deleted.
    pub(super) is_finished: bool,
    pub(super) outcome: Outcome,
    pub(super) error: String,
    pub(super) pause: Option<Duration>,
    pub(super) at: Instant,
}

impl Runner {
    /// Returns when all senders are dropped. The concurrency window bounds the number of queued
    /// results.
    pub(super) async fn store_results(&self, ends: &Mutex<mpsc::UnboundedReceiver<AttemptResult>>) {
        let (connection, mut batch) = (self.queue.database.connection(), Vec::new());
        while ends.lock().await.recv_many(&mut batch, MAX_BATCH).await > 0 {
            let queue = &self.queue.name;
            match self.store(&connection, &batch).await {
                Ok(valid) if valid >= batch.len() => {}
                Ok(valid) => {
                    let ends = batch.len() - valid;
                    tracing::warn!(
                        target: "nebula_jobs::runner::ends",
                        queue,
                        ends,
                        "discarding stale results: jobs were reclaimed before their attempts finished"
                    );
                    metrics::stale_results(&self.queue, ends);
                }
                Err(error) => {
                    let jobs = batch.len();
                    tracing::warn!(
                        target: "nebula_jobs::runner::ends",
                        queue,
                        jobs,
                        %error,
                        "cannot store job results; the jobs may run again"
                    );
                }
            }
            let waited = batch.iter().map(|end| end.at).min().map(|oldest| oldest.elapsed());
            self.window.lock().ended(batch.len(), waited.unwrap_or_default());
            self.has_room.notify_one();
            if batch.drain(..).any(|end| end.has_key || !end.is_finished) {
                self.has_work.notify_one();
            }
            batch.clear();
        }
    }

    /// Stores the results, with retries. Returns how many had a valid token.
    async fn store(
        &self,
        connection: &Connection,
        ends: &[AttemptResult],
    ) -> Result<usize, JobsError> {
        let mut stored = send(connection, ends).await;
        if stored.is_ok() {
            return stored;
        }
        self.window.lock().set_stuck(true);
        let began = Instant::now();
        while let Err(error) = &stored {
            let is_hopeless =
                matches!(error, JobsError::Refused { .. }) && began.elapsed() > REJECTION_TIMEOUT;
            let is_last = self.stop.is_cancelled();
            sleep(RETRY_DELAY).await;
            stored = send(connection, ends).await;
            if is_hopeless || is_last {
                break;
            }
        }
        self.window.lock().set_stuck(false);
        stored
    }
}

async fn send(connection: &Connection, ends: &[AttemptResult]) -> Result<usize, JobsError> {
    let (done, others): (Vec<&AttemptResult>, Vec<&AttemptResult>) =
        ends.iter().partition(|end| end.is_finished);
    let ids = |ends: &[&AttemptResult]| Vec::from_iter(ends.iter().map(|end| end.id));
    let tokens = |ends: &[&AttemptResult]| Vec::from_iter(ends.iter().map(|end| end.token));
    let params: [(&(dyn ToSql + Sync), Type); 8] = [
        (&done.iter().any(|end| end.has_key), Type::BOOL),
        (&ids(&done), Type::INT8_ARRAY),
        (&tokens(&done), Type::INT8_ARRAY),
        (&ids(&others), Type::INT8_ARRAY),
        (&tokens(&others), Type::INT8_ARRAY),
        (&Vec::from_iter(others.iter().map(|end| end.outcome.as_str())), Type::TEXT_ARRAY),
        (&Vec::from_iter(others.iter().map(|end| end.error.as_str())), Type::TEXT_ARRAY),
        (&Vec::from_iter(others.iter().map(|end| end.pause.map(millis))), Type::INT8_ARRAY),
    ];
    let sql = "select nebula_jobs_end($1, $2, $3, $4, $5, $6, $7, $8)";
    let rows = connection.query(sql, &params).await?;
    Ok(rows.first().map_or(0, |row| row.get::<_, i32>(0).unsigned_abs() as usize))
}
