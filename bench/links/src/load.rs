//! Closed-loop load: each caller sends its next call when it has the previous reply.

use std::time::{Duration, Instant};

use bytes::Bytes;
use harness::Failure;
use harness::delays::p50_p99;
use tokio::task::JoinSet;

use crate::candidates::Peer;

/// Calls per second, and the median and 99th percentile of their latency in microseconds.
pub type Sample = [f64; 3];

/// One workload, for one slice of time.
#[derive(Clone)]
pub struct Load {
    /// Zero stands for one download of items.
    pub callers: usize,
    pub payload: Bytes,
    pub time: Duration,
}

impl Load {
    pub async fn call<P: Peer>(self, peer: P) -> Result<Sample, Failure> {
        let (began, mut callers) = (Instant::now(), JoinSet::new());
        for _ in 0..self.callers {
            let (peer, Self { payload, time, .. }) = (peer.clone(), self.clone());
            callers.spawn(async move {
                let (mut latencies, mut last) = (Vec::new(), Instant::now());
                while last < began + time {
                    if peer.echo(payload.clone()).await?.len() != payload.len() {
                        return Err(Failure::from("the reply has a different length"));
                    }
                    let sent = std::mem::replace(&mut last, Instant::now());
                    latencies.push(last - sent);
                }
                Ok(latencies)
            });
        }
        let latencies: Result<Vec<_>, _> = callers.join_all().await.into_iter().collect();
        Ok(sample(&latencies?.concat(), began))
    }

    /// Reads items until the time is over.
    pub async fn download<E: Into<Failure>>(
        &self,
        mut items: impl futures_util::Stream<Item = Result<Bytes, E>> + Unpin,
    ) -> Result<Sample, Failure> {
        let (began, mut count) = (Instant::now(), 0);
        while began.elapsed() < self.time {
            let item = futures_util::StreamExt::next(&mut items).await.ok_or("the stream ended")?;
            count += usize::from(item.map_err(Into::into)?.len() == self.payload.len());
        }
        Ok([count as f64 / began.elapsed().as_secs_f64(), 0.0, 0.0])
    }
}

/// Summarizes the calls since `began`.
pub fn sample(latencies: &[Duration], began: Instant) -> Sample {
    let rate = latencies.len() as f64 / began.elapsed().as_secs_f64();
    let [p50, p99] = p50_p99(latencies.iter().map(|time| time.as_secs_f64() * 1e6).collect());
    [rate, p50, p99]
}
