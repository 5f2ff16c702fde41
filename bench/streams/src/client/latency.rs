//! Measures the latency of calls and of the first items of streams.

use std::time::{Duration, Instant};

use harness::Failure;
use harness::delays::p50_p99;
use tokio::task::JoinSet;
use tokio::time::interval;

use super::busy_stream::BusyStream;
use crate::candidates::{Items, Peer, ReadItems};

/// The size of the single item of a stream, and of the argument of a call.
const SMALL: u64 = 64;
/// The interval between calls that run alongside streams.
const CALL_INTERVAL: Duration = Duration::from_millis(1);
/// The number of warm-up calls alongside streams, before the measurement.
const WARM_UP: u64 = 200;

/// Opens single-item streams sequentially for `lasts` milliseconds. Returns the latency from the
/// call to the item.
pub(super) async fn first_items(peer: &impl Peer, lasts: u64) -> Result<Vec<f64>, Failure> {
    let (until, mut times) = (Instant::now() + Duration::from_millis(lasts), Vec::new());
    while Instant::now() < until {
        let began = Instant::now();
        let mut reader = peer.download(Items { size: SMALL, count: 1 }).await?;
        if reader.read().await? == 0 {
            return Err("a stream is empty".into());
        }
        times.push(micros(began));
        while reader.read().await? > 0 {}
    }
    Ok(p50_p99(times).to_vec())
}

/// Makes sequential calls for `lasts` milliseconds.
pub(super) async fn calls(peer: &impl Peer, lasts: u64) -> Result<Vec<f64>, Failure> {
    let (until, mut times) = (Instant::now() + Duration::from_millis(lasts), Vec::new());
    while Instant::now() < until {
        let began = Instant::now();
        peer.call().await?;
        times.push(micros(began));
    }
    Ok(p50_p99(times).to_vec())
}

/// Makes 1,000 calls per second for `lasts` milliseconds, alongside one busy stream and `unread`
/// streams that are never read. The load is open-loop: a call does not wait for earlier calls.
pub(super) async fn mixed(
    peer: &impl Peer,
    unread: u64,
    size: u64,
    lasts: u64,
) -> Result<Vec<f64>, Failure> {
    let mut readers = Vec::new();
    for _ in 0..unread {
        readers.push(peer.download(Items { size, count: u64::MAX }).await?);
    }
    let stream = BusyStream::open(peer, size).await?;
    let (mut ticks, mut calls) = (interval(CALL_INTERVAL), JoinSet::new());
    let (mut from, mut began) = (0, Instant::now());
    for number in 0..WARM_UP + lasts {
        ticks.tick().await;
        if number == WARM_UP {
            (from, began) = (stream.bytes()?, Instant::now());
        }
        let (peer, called) = (peer.clone(), Instant::now());
        calls.spawn(async move { peer.call().await.map(|()| (number, micros(called))) });
    }
    let per_second = (stream.bytes()? - from) as f64 / began.elapsed().as_secs_f64();
    let ended: Result<Vec<_>, _> = calls.join_all().await.into_iter().collect();
    let measured = ended?.into_iter().filter(|(number, _)| *number >= WARM_UP);
    let [p50, p99] = p50_p99(measured.map(|(_, time)| time).collect());
    drop(readers);
    Ok(vec![p50, p99, per_second])
}

fn micros(began: Instant) -> f64 {
    began.elapsed().as_secs_f64() * 1e6
}
