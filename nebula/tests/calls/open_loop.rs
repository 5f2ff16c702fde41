//! An open-loop load generator with Poisson arrivals.

use std::ops::Range;
use std::time::Duration;

use futures_util::future::join_all;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use tokio::time::{Instant, sleep_until};

/// The calls of one run.
pub(crate) struct Calls(Vec<Record>);

struct Record {
    /// Seconds since the start of the run.
    began: f64,
    took: Duration,
    succeeded: bool,
}

/// Starts `rate` calls per second for `seconds`, without waiting for earlier calls to finish.
pub(crate) async fn offer<F>(seed: u64, rate: f64, seconds: f64, call: impl Fn() -> F) -> Calls
where
    F: Future<Output = bool> + Send + 'static,
{
    let (mut rng, start, mut began) = (StdRng::seed_from_u64(seed), Instant::now(), 0.0);
    let mut calls = Vec::new();
    while began < seconds {
        sleep_until(start + Duration::from_secs_f64(began)).await;
        let (call, since) = (call(), Instant::now());
        calls.push(tokio::spawn(async move {
            let succeeded = call.await;
            Record { began, took: since.elapsed(), succeeded }
        }));
        began -= (1.0 - rng.random::<f64>()).ln() / rate;
    }
    Calls(join_all(calls).await.into_iter().map(Result::unwrap).collect())
}

impl Calls {
    fn within(&self, seconds: Range<f64>) -> impl Iterator<Item = &Record> {
        self.0.iter().filter(move |call| seconds.contains(&call.began))
    }

    /// The success rate of the calls that began at least `from` seconds into the run.
    pub(crate) fn success_rate(&self, from: f64) -> f64 {
        let successes = self.within(from..f64::MAX).filter(|call| call.succeeded).count();
        successes as f64 / self.within(from..f64::MAX).count() as f64
    }

    /// Successes per second.
    pub(crate) fn goodput(&self, seconds: Range<f64>) -> f64 {
        let length = seconds.end - seconds.start;
        self.within(seconds).filter(|call| call.succeeded).count() as f64 / length
    }

    /// The median latency of the failed calls that began at least `from` seconds into the run.
    pub(crate) fn time_to_fail(&self, from: f64) -> Duration {
        let failures = self.within(from..f64::MAX).filter(|call| !call.succeeded);
        percentile(failures.map(|call| call.took).collect(), 50)
    }

    /// A latency percentile of the successful calls that began at least `from` seconds into the
    /// run.
    pub(crate) fn latency(&self, from: f64, percent: usize) -> Duration {
        let successes = self.within(from..f64::MAX).filter(|call| call.succeeded);
        percentile(successes.map(|call| call.took).collect(), percent)
    }
}

fn percentile(mut times: Vec<Duration>, percent: usize) -> Duration {
    times.sort_unstable();
    times.get(times.len() * percent / 100).copied().unwrap_or(Duration::MAX)
}
