//! Failover time from killing a lock holder's process until the waiting client acquires the lock.

use std::thread;
use std::time::Duration;

use harness::Failure;
use harness::delays::now;
use harness::table::Row;

use super::{ROUNDS, median_and_worst, rows};
use crate::servers;
use crate::servers::{LockServers, kill_process};

/// Time for the second client to queue on the lock.
const QUEUE_DELAY: Duration = Duration::from_secs(1);
/// Staggers the kills, so that each occurs at a different offset from the last session renewal.
const STEP: Duration = Duration::from_millis(200);
/// The target in seconds.
const TARGET: f64 = 6.0;

/// Measures several pairs of clients concurrently, each pair with its own lock.
///
/// # Errors
/// A process fails.
pub fn measure() -> Result<Vec<Row>, Failure> {
    let all = servers::start_all()?;
    let mut delays = Vec::new();
    for servers in &all {
        let measured: Result<_, Failure> = thread::scope(|scope| {
            let pair = |number| scope.spawn(move || kill_holder(&**servers, number));
            let pairs: Vec<_> = (0..ROUNDS).map(pair).collect();
            let ended = |pair: thread::ScopedJoinHandle<'_, Result<f64, Failure>>| {
                pair.join().unwrap_or_else(|_| Err("a thread panicked".into()))
            };
            pairs.into_iter().map(ended).collect()
        });
        delays.push(median_and_worst(measured?));
    }
    let figure =
        format!("holder crash until the next client acquires the lock: median, worst of {ROUNDS}");
    Ok(rows(&all, &figure, "s", delays, |row| row.at_most([TARGET; 2])))
}

/// Returns the delay in seconds.
fn kill_holder(servers: &dyn LockServers, number: usize) -> Result<f64, Failure> {
    let (mut holder, mut next) = (servers.start_clients(1)?, servers.start_clients(1)?);
    let take = format!("take held-{number}");
    let [_] = holder.order(&take)?;
    thread::scope(|scope| {
        let waits = scope.spawn(|| next.order(&take));
        thread::sleep(QUEUE_DELAY + STEP * u32::try_from(number)?);
        let killed = now()? as f64;
        kill_process(holder.id())?;
        let [taken] = waits.join().unwrap_or_else(|_| Err("a thread panicked".into()))?;
        Ok((taken - killed) / 1e9)
    })
}
