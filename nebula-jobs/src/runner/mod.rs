//! The runner: claims due jobs and makes their calls.
//!
//! Claiming a job assigns it a random token and a lease that outlasts the timeout of its call.
//! Every later statement checks the token, so a runner that has lost a job cannot modify it.

mod attempt;
mod ends;
mod leases;
pub(crate) mod logic;

use std::borrow::Cow;
use std::future::pending;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt as _;
use macula::sync::Mutex;
use nebula::plugin::{Host, Plugin};
use nebula::{Children, Restart, plugin};
use tokio::sync::{Notify, mpsc};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};
use tokio_postgres::types::{ToSql, Type};
use tokio_util::sync::CancellationToken;

use self::attempt::Attempt;
use self::ends::AttemptResult;
use self::leases::Renewal;
use self::logic::{LEASE_MARGIN, Window};
use crate::add::millis;
use crate::connection::Connection;
use crate::error::JobsError;
use crate::jobs::{Jobs, Queue};
use crate::metrics;
use crate::writer::JobsChanged;

/// Grace period for the in-flight calls of a stopping runner.
const GRACE: Duration = Duration::from_secs(30);
/// Retry delay after a database error.
const RETRY_DELAY: Duration = Duration::from_millis(500);
/// Retry delay when a due job could not be claimed, usually because another runner is claiming it.
const CONTENDED_RETRY_DELAY: Duration = Duration::from_millis(10);

/// Runs jobs for the lifetime of its service.
pub(crate) struct RunnerPlugin(pub(crate) Jobs);

#[plugin]
impl Plugin for RunnerPlugin {
    fn name(&self) -> Cow<'static, str> {
        "runner".into()
    }

    async fn start(&self, _: &Host) -> nebula::Result<Children> {
        let jobs = self.0.clone();
        let run = move |stop| run(jobs.clone(), stop).boxed();
        Ok(Children::new().child("runner", Restart::OnFailure, run).grace(GRACE))
    }
}

struct Runner {
    queue: Arc<Queue>,
    stop: CancellationToken,
    window: Mutex<Window>,
    has_room: Notify,
    has_work: Notify,
}

async fn run(jobs: Jobs, stop: CancellationToken) {
    let queue = Arc::clone(&jobs.0);
    let window = Mutex::new(Window::new(queue.settings.concurrency));
    let runner = Runner { queue, stop, window, has_room: Notify::new(), has_work: Notify::new() };
    let ((ended, ends), (renew, renewals)) = (mpsc::unbounded_channel(), mpsc::unbounded_channel());
    let ends = tokio::sync::Mutex::new(ends);
    let work = async {
        tokio::join!(
            runner.store_results(&ends),
            runner.store_results(&ends),
            runner.take(ended, renew)
        )
    };
    let support = async {
        let renew = leases::renew(runner.queue.database.connection(), renewals);
        tokio::join!(renew, runner.listen(), metrics::report_counts(&jobs))
    };
    tokio::select! {
        biased;
        _ = work => {}
        _ = support => {}
    }
}

impl Runner {
    /// Claims jobs until the runner stops, then waits for the in-flight calls.
    async fn take(
        &self,
        ended: mpsc::UnboundedSender<AttemptResult>,
        renew: mpsc::UnboundedSender<Renewal>,
    ) {
        let Queue { node, name, database, .. } = &*self.queue;
        let (connection, mut running, mut is_failing) =
            (database.connection(), JoinSet::new(), false);
        while !self.stop.is_cancelled() && !node.mesh().is_draining() {
            while running.try_join_next().is_some() {}
            let room = self.window.lock().room();
            if room == 0 {
                self.stop.run_until_cancelled(self.has_room.notified()).await;
                continue;
            }
            let start = |attempt: Attempt| {
                let (queue, ended, renew) = (Arc::clone(&self.queue), ended.clone(), renew.clone());
                let run = async move { drop(ended.send(attempt.run(&queue, &renew).await)) };
                running.spawn(run.boxed());
            };
            match self.claim_batch(&connection, room, start).await {
                Ok(pause) => {
                    if std::mem::take(&mut is_failing) {
                        tracing::info!(
                            target: "nebula_jobs::runner",
                            queue = name,
                            "resumed claiming jobs"
                        );
                    }
                    if let Some(pause) = pause {
                        self.stop
                            .run_until_cancelled(timeout(pause, self.has_work.notified()))
                            .await;
                    }
                }
                Err(error) => {
                    if !std::mem::replace(&mut is_failing, true) {
                        tracing::warn!(
                            target: "nebula_jobs::runner",
                            queue = name,
                            %error,
                            "cannot claim jobs; retrying"
                        );
                    }
                    self.stop.run_until_cancelled(sleep(RETRY_DELAY)).await;
                }
            }
        }
        while running.join_next().await.is_some() {}
    }

    /// Starts at most `room` jobs. Returns how long to wait if no more are due.
    async fn claim_batch(
        &self,
        connection: &Connection,
        room: usize,
        mut start: impl FnMut(Attempt),
    ) -> Result<Option<Duration>, JobsError> {
        // Each job's token is this seed XOR the job id.
        let seed: i64 = if cfg!(mutant = "token_used_again") { 0 } else { rand::random() };
        let params: [(&(dyn ToSql + Sync), Type); 4] = [
            (&(room as i32), Type::INT4),
            (&seed, Type::INT8),
            (&self.queue.node.name(), Type::TEXT),
            (&millis(LEASE_MARGIN), Type::INT8),
        ];
        let asked = Instant::now();
        // Two transactions in one round trip, so that the key-ordering lock is not held while the
        // jobs are sent to a runner that may not read them.
        let (turns, rows) = tokio::join!(
            biased;
            connection.query("select nebula_jobs_give_turns()", &[]),
            connection.query("select * from nebula_jobs_take($1, $2, $3, $4) order by place", &params),
        );
        let rows = rows?;
        self.window.lock().taken(rows.len());
        rows.iter().for_each(|row| start(Attempt::new(row, asked)));
        if rows.len() == room {
            return Ok(None);
        }
        turns?;
        if self.has_work.notified().now_or_never().is_some() {
            return Ok(None);
        }
        let next = connection.query("select nebula_jobs_next_due()", &[]).await?;
        let seconds = next.first().and_then(|row| row.get::<_, Option<f64>>(0));
        let pause = match seconds {
            Some(..=0.0) => Some(CONTENDED_RETRY_DELAY),
            seconds => seconds.and_then(|seconds| Duration::try_from_secs_f64(seconds).ok()),
        };
        Ok(Some(pause.unwrap_or(Duration::MAX).min(self.queue.settings.poll_interval)))
    }

    /// Wakes the runner when a node has enqueued jobs. Never returns.
    async fn listen(&self) {
        let Queue { node, name, .. } = &*self.queue;
        match node.subscribe::<JobsChanged>().key(name.as_str()).await {
            Ok(mut changes) => loop {
                self.has_work.notify_one();
                if changes.next().await.is_none() {
                    break;
                }
            },
            Err(_) if node.mesh().is_draining() => {}
            Err(error) => {
                tracing::warn!(
                    target: "nebula_jobs::runner",
                    queue = name,
                    %error,
                    "cannot subscribe to job notifications; relying on polling"
                )
            }
        }
        pending().await
    }
}
