//! Measures the latency of sequential round trips.

use std::time::{Duration, Instant};

use harness::Failure;
use tokio::time::timeout;

/// Timeout of one attempt to get the first reply. The other process may not be listening yet.
const FIRST_REPLY_TIMEOUT: Duration = Duration::from_millis(100);
/// The number of attempts to get the first reply.
const ATTEMPTS: usize = 100;
/// Reply timeout. The measurement fails if it expires.
const REPLY_TIMEOUT: Duration = Duration::from_secs(10);

/// A request/reply exchange with another process.
pub trait RoundTrip: Send + 'static {
    /// Sends a request and waits for the reply.
    fn run(&mut self) -> impl Future<Output = Result<(), Failure>> + Send;
}

/// The results of a measurement.
#[derive(Clone, Copy, Debug)]
pub struct Measured {
    /// All round trips, including those of the warm-up.
    pub count: usize,
    /// Round trips per second.
    pub per_second: f64,
    /// The median in microseconds.
    pub p50: f64,
    /// The 99th percentile in microseconds.
    pub p99: f64,
}

/// Runs round trips for `warm_up`, and then measures them for `slice`.
///
/// # Errors
/// A round trip failed or timed out.
pub async fn measure(
    round_trip: &mut impl RoundTrip,
    warm_up: Duration,
    slice: Duration,
) -> Result<Measured, Failure> {
    let mut attempts = 0;
    loop {
        match timeout(FIRST_REPLY_TIMEOUT, round_trip.run()).await {
            Ok(done) => break done?,
            Err(_) if attempts == ATTEMPTS => return Err("no reply from the subscriber".into()),
            Err(_) => attempts += 1,
        }
    }
    let all = async {
        let warm = repeat(round_trip, warm_up).await?;
        let began = Instant::now();
        let mut times = repeat(round_trip, slice).await?;
        let per_second = times.len() as f64 / began.elapsed().as_secs_f64();
        times.sort_unstable();
        Ok(Measured {
            count: warm.len() + times.len(),
            per_second,
            p50: percentile(&times, 50),
            p99: percentile(&times, 99),
        })
    };
    timeout(warm_up + slice + REPLY_TIMEOUT, all)
        .await
        .map_err(|_| "timed out waiting for a reply")?
}

async fn repeat(
    round_trip: &mut impl RoundTrip,
    lasts: Duration,
) -> Result<Vec<Duration>, Failure> {
    let began = Instant::now();
    let mut times = Vec::new();
    while began.elapsed() < lasts {
        let from = Instant::now();
        round_trip.run().await?;
        times.push(from.elapsed());
    }
    Ok(times)
}

/// A percentile of sorted durations, in microseconds; zero if there are none.
fn percentile(times: &[Duration], of_hundred: usize) -> f64 {
    let at = times.len() * of_hundred / 100;
    times.get(at).map_or(0.0, |time| time.as_secs_f64() * 1e6)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn percentiles_are_in_microseconds() {
        let times: Vec<_> = (0..100).map(Duration::from_micros).collect();
        assert_eq!((percentile(&times, 50), percentile(&times, 99)), (50.0, 99.0));
        assert_eq!(percentile(&[], 50), 0.0);
    }
}
