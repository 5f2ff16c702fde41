//! apalis in several configurations, with one worker, `LISTEN` and no middleware except a
//! concurrency limit.

use std::fmt;
use std::time::{Duration, Instant};

use apalis::prelude::*;
use apalis_postgres::{Config, PgPool, PostgresStorage};
use harness::Failure;

use crate::probe::{Probe, connect, text};

#[derive(Clone, Copy)]
pub struct Setting {
    /// The number of jobs per fetch, and the concurrency limit.
    pub batch: usize,
    /// Whether apalis records that a job has started.
    lock_tasks: bool,
}

impl Setting {
    /// Batch sizes: the apalis default, the default job limit of a nebula runner, and a larger
    /// size.
    pub const ALL: [Self; 4] = [
        Self { batch: 10, lock_tasks: true },
        Self { batch: 256, lock_tasks: true },
        Self { batch: 256, lock_tasks: false },
        Self { batch: 1024, lock_tasks: false },
    ];
}

impl fmt::Display for Setting {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "`batch_size({})`, `lock_tasks({})`", self.batch, self.lock_tasks)
    }
}

async fn open(url: &str, setting: Setting) -> Result<(PgPool, PostgresStorage<String>), Failure> {
    let pool = PgPool::connect(url).await?;
    PostgresStorage::setup(&pool).await?;
    let config = Config::default().batch_size(setting.batch).lock_tasks(setting.lock_tasks);
    let storage = PostgresStorage::new(&pool).with_config(config);
    Ok((pool, storage))
}

/// Runs a worker until `measure` completes.
async fn with_worker<T>(
    (pool, storage): (PgPool, PostgresStorage<String>),
    setting: Setting,
    probe: Probe,
    measure: impl Future<Output = Result<T, Failure>>,
) -> Result<T, Failure> {
    let send = move |_: String| {
        probe.begin();
        async { Ok::<_, BoxDynError>(()) }
    };
    let backend = storage.with_pubsub().poll_with_interval(Duration::from_millis(50));
    let worker =
        WorkerBuilder::new("worker").backend(backend).concurrency(setting.batch).build(send);
    let mut worker = tokio::spawn(worker.run());
    let measured = tokio::select! {
        ended = &mut worker => Err(format!("the apalis worker exited: {ended:?}").into()),
        measured = measure => measured,
    };
    worker.abort();
    pool.close().await;
    measured
}

pub async fn throughput(url: &str, jobs: u64, setting: Setting) -> Result<f64, Failure> {
    let ((pool, mut storage), db) = (open(url, setting).await?, connect(url).await?);
    for first in (0..jobs).step_by(1000) {
        storage.push_bulk((first..jobs.min(first + 1000)).map(text).collect()).await?;
    }
    db.batch_execute("vacuum analyze").await?;
    let (probe, unfinished) =
        (Probe::new(jobs), "select from apalis.jobs where status <> 'Done' limit 1");
    let rate = probe.rate(Instant::now(), &db, unfinished);
    with_worker((pool, storage), setting, probe.clone(), rate).await
}

pub async fn delays(url: &str, samples: u64) -> Result<[f64; 2], Failure> {
    let (setting, probe) = (Setting::ALL[0], Probe::new(0));
    let (pool, storage) = open(url, setting).await?;
    let mut adder = storage.clone();
    let add = async |number| {
        let began = Instant::now();
        Ok(adder.push(text(number)).await.map(|()| began)?)
    };
    with_worker((pool, storage), setting, probe.clone(), probe.delays(samples, add)).await
}
