//! The job handler that all candidates share, and helpers that wait for it to run.

use std::sync::Arc;
use std::time::{Duration, Instant};

use harness::Failure;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};
use tokio_postgres::{Client, NoTls};

/// The number of callers that enqueue concurrently.
pub const CALLERS: u64 = 16;
/// The interval between latency samples, which lets the candidate become idle.
const SAMPLE_INTERVAL: Duration = Duration::from_millis(5);
/// The number of initial samples that are discarded, because they open connections.
const WARM_UP: u64 = 10;
const RUN_TIMEOUT: Duration = Duration::from_secs(600);

/// The arguments of each job.
pub fn text(number: u64) -> String {
    format!("customer-{number}@example.org")
}

/// Counts started handlers, and records the time at which the count reaches `wanted`.
#[derive(Clone)]
pub struct Probe(Arc<watch::Sender<Progress>>);

struct Progress {
    begun: u64,
    wanted: u64,
    at: Instant,
}

impl Probe {
    pub fn new(wanted: u64) -> Self {
        Self(Arc::new(watch::Sender::new(Progress { begun: 0, wanted, at: Instant::now() })))
    }

    pub fn begin(&self) {
        self.0.send_if_modified(|progress| {
            progress.begun += 1;
            let is_wanted = progress.begun == progress.wanted;
            if is_wanted {
                progress.at = Instant::now();
            }
            is_wanted
        });
    }

    async fn wanted(&self) -> Result<Instant, Failure> {
        let mut progress = self.0.subscribe();
        let reached = progress.wait_for(|progress| progress.begun >= progress.wanted);
        Ok(timeout(RUN_TIMEOUT, reached).await??.at)
    }

    /// Jobs per second, from `began` until all jobs have run and the `unfinished` query returns no
    /// row.
    pub async fn rate(
        &self,
        began: Instant,
        db: &Client,
        unfinished: &str,
    ) -> Result<f64, Failure> {
        self.wanted().await?;
        loop {
            // The query's duration does not count against the candidate.
            let took = began.elapsed();
            if db.query(unfinished, &[]).await?.is_empty() {
                return Ok(self.0.borrow().wanted as f64 / took.as_secs_f64());
            }
            if took > RUN_TIMEOUT {
                return Err("timed out waiting for the job results to be stored".into());
            }
            sleep(Duration::from_millis(2)).await;
        }
    }

    /// The p50 and p99 delay until the handler starts, in milliseconds. `add` returns the start
    /// time of its sample.
    pub async fn delays(
        &self,
        samples: u64,
        mut add: impl AsyncFnMut(u64) -> Result<Instant, Failure>,
    ) -> Result<[f64; 2], Failure> {
        let mut delays = Vec::new();
        for number in 1..=WARM_UP + samples {
            sleep(SAMPLE_INTERVAL).await;
            self.0.send_modify(|progress| progress.wanted = number);
            let began = add(number).await?;
            delays.push((self.wanted().await? - began).as_secs_f64() * 1000.0);
        }
        let delays = &mut delays[WARM_UP as usize..];
        delays.sort_by(f64::total_cmp);
        Ok([50, 99].map(|percent| delays[delays.len() * percent / 100]))
    }
}

pub async fn connect(url: &str) -> Result<Client, Failure> {
    let (client, connection) = tokio_postgres::connect(url, NoTls).await?;
    tokio::spawn(connection);
    Ok(client)
}
