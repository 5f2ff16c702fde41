//! River's Rust client, with one queue and its shortest fetch cooldown.

use std::time::Instant;

use harness::Failure;
use riverqueue::migrate::PostgresMigrator;
use riverqueue::sqlx::PgPool;
use riverqueue::{
    BoxError, Client, FETCH_COOLDOWN_MIN, Job, JobArgs, QueueConfig, WorkContext, WorkOutcome,
    Workers,
};
use serde::{Deserialize, Serialize};

use crate::probe::{Probe, connect, text};

#[derive(Clone, Debug, Deserialize, JobArgs, Serialize)]
#[river(kind = "mail")]
struct Mail {
    to: String,
}

pub async fn throughput(url: &str, jobs: u64, concurrency: usize) -> Result<f64, Failure> {
    let (pool, db, probe) = (PgPool::connect(url).await?, connect(url).await?, Probe::new(jobs));
    PostgresMigrator::new(pool.clone()).migrate_up().await?;
    let (mut workers, own) = (Workers::new(), probe.clone());
    workers.add_fn(move |_: WorkContext, _: Job<Mail>| {
        own.begin();
        async { Ok::<_, BoxError>(WorkOutcome::Complete) }
    })?;
    let client = Client::builder(pool.clone())
        .workers(workers)
        .fetch_cooldown(FETCH_COOLDOWN_MIN)
        .queue("default", QueueConfig::new(concurrency))
        .build()?;
    for first in (0..jobs).step_by(1000) {
        client.insert_many((first..jobs.min(first + 1000)).map(|n| Mail { to: text(n) })).await?;
    }
    db.batch_execute("vacuum analyze").await?;
    let began = Instant::now();
    let mut run = client.start()?;
    let rate = probe.rate(began, &db, "select from river_job where state <> 'completed' limit 1");
    let rate = rate.await?;
    run.stop().await?;
    pool.close().await;
    Ok(rate)
}
