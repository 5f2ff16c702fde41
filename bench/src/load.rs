//! Closed-loop load generator: each caller starts its next call when the previous response arrives.

use std::time::Duration;

use bytes::Bytes;
use harness::Failure;
use tokio::time::Instant;

use crate::peers::Peer;

/// Load generator parameters.
#[derive(Clone, Copy, Debug)]
pub struct Load {
    /// Concurrent callers.
    pub callers: usize,
    /// Bytes of each request and each reply.
    pub bytes: usize,
    /// The duration.
    pub lasts: Duration,
}

/// The latencies of all calls.
#[derive(Clone, Debug, Default)]
pub struct Times(Vec<Duration>);

/// Runs calls until the duration has elapsed. Each caller makes at least one call.
///
/// # Errors
/// A call failed, or its reply differs in length from its request.
pub async fn run<P: Peer>(peer: &P, load: Load) -> Result<Times, Failure> {
    let payload = Bytes::from(vec![7; load.bytes]);
    let began = Instant::now();
    let callers: Vec<_> = (0..load.callers)
        .map(|_| tokio::spawn(call(peer.clone(), payload.clone(), began, load.lasts)))
        .collect();
    let mut times = Vec::new();
    for caller in callers {
        times.extend(caller.await??);
    }
    Ok(Times::new(times))
}

async fn call<P: Peer>(
    peer: P,
    payload: Bytes,
    began: Instant,
    lasts: Duration,
) -> Result<Vec<Duration>, Failure> {
    let mut times = Vec::new();
    loop {
        let from = Instant::now();
        let reply = peer.echo(payload.clone()).await?;
        times.push(from.elapsed());
        if reply.len() != payload.len() {
            return Err("the reply differs in length from the request".into());
        }
        if began.elapsed() >= lasts {
            return Ok(times);
        }
    }
}

impl Times {
    /// Creates the list from unsorted durations.
    pub fn new(mut times: Vec<Duration>) -> Self {
        times.sort_unstable();
        Self(times)
    }

    /// The number of calls.
    pub fn count(&self) -> usize {
        self.0.len()
    }

    /// A percentile in microseconds; zero if there are no calls.
    pub fn percentile(&self, of_hundred: usize) -> f64 {
        let at = (self.0.len() * of_hundred / 100).min(self.0.len().saturating_sub(1));
        self.0.get(at).map_or(0.0, |time| time.as_secs_f64() * 1e6)
    }
}
