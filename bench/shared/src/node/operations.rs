//! Latency of CRDT reads and writes.

use std::hint::black_box;
use std::time::{Duration, Instant};

use harness::Failure;
use nebula::Node;
use nebula::shared::SharedError;
use tokio::time::sleep;

use super::{HITS, ONLINE, PRICES, value};

/// The number of calls per measured batch, and the number of batches.
const CALLS: u64 = 1_000;
const BATCHES: usize = 100;
/// The interval between batches, in which the changes are replicated.
const BATCH_INTERVAL: Duration = Duration::from_millis(20);
/// The stride between keys. Visits all keys if it is coprime with the number of keys.
const STRIDE: u64 = 7_919;

/// Measures, in this order: `Counter::get`, `Counter::add`, `Presence::get`, `Map::get` and
/// `Map::insert`, the last three on existing keys. Returns the median of each in nanoseconds.
pub(super) async fn measure(node: &Node) -> Result<Vec<f64>, Failure> {
    let (hits, online, prices) = (node.shared(HITS), node.shared(ONLINE), node.shared(PRICES));
    let (present, priced) = (online.len() as u64, prices.len() as u64);
    if present == 0 || priced == 0 {
        return Err("the CRDTs must not be empty".into());
    }
    let value = value();
    Ok(vec![
        nanoseconds(|_| {
            black_box(hits.get());
            Ok(())
        })
        .await?,
        nanoseconds(|_| hits.add(black_box(1)).map(drop)).await?,
        nanoseconds(|call| {
            black_box(online.get(call * STRIDE % present));
            Ok(())
        })
        .await?,
        nanoseconds(|call| {
            black_box(prices.get(call * STRIDE % priced));
            Ok(())
        })
        .await?,
        nanoseconds(|call| prices.insert(call * STRIDE % priced, value.clone()).map(drop)).await?,
    ])
}

async fn nanoseconds(mut call: impl FnMut(u64) -> Result<(), SharedError>) -> Result<f64, Failure> {
    let mut times = Vec::new();
    for batch in 0..BATCHES as u64 {
        let began = Instant::now();
        for number in 0..CALLS {
            call(batch * CALLS + number)?;
        }
        times.push(began.elapsed());
        sleep(BATCH_INTERVAL).await;
    }
    times.sort_unstable();
    let median = times.get(BATCHES / 2).copied().unwrap_or_default();
    Ok(median.as_secs_f64() * 1e9 / CALLS as f64)
}
