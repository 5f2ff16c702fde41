//! Handover latency: the time from a lock's release until the waiting client acquires it.

use std::thread;

use harness::Failure;
use harness::delays::{ROUND, p50_p99};
use harness::process::Process;
use harness::table::Row;

use super::{ROUNDS, rows};
use crate::servers;

/// The target in ms.
const TARGET: f64 = 5.0;

/// Measures two clients of each kind that repeatedly contend for the same lock.
///
/// # Errors
/// A process fails.
pub fn measure() -> Result<Vec<Row>, Failure> {
    let all = servers::start_all()?;
    let mut clients = Vec::new();
    for servers in &all {
        clients.push(([servers.start_clients(1)?, servers.start_clients(1)?], Vec::new()));
    }
    for round in 0..=ROUNDS {
        for (clients, delays) in &mut clients {
            let measured = contend(clients)?;
            // The first round opens the sessions and the connections.
            if round > 0 {
                delays.extend(measured);
            }
        }
    }
    let delays = clients.into_iter().map(|(_, delays)| p50_p99(delays));
    let figure = "lock handover to a waiting client: p50, p99";
    Ok(rows(&all, figure, "ms", delays, |row| row.at_most([TARGET; 2])))
}

/// Has both clients acquire the lock alternately. Returns the handover delays in ms.
fn contend(clients: &mut [Process; 2]) -> Result<Vec<f64>, Failure> {
    let take = |client: &mut Process| client.order::<{ 2 * ROUND }>("contend");
    let times = thread::scope(|scope| {
        let threads = clients.each_mut().map(|client| scope.spawn(move || take(client)));
        threads.map(|thread| thread.join().unwrap_or_else(|_| Err("a thread panicked".into())))
    });
    let mut holds = Vec::new();
    for (client, times) in times.into_iter().enumerate() {
        let times = times?;
        let (times, _) = times.as_chunks();
        holds.extend(times.iter().map(|[taken, released]| (*taken, *released, client)));
    }
    holds.sort_by(|(a, ..), (b, ..)| a.total_cmp(b));
    let changes = holds.array_windows().filter(|[(.., client), (.., next)]| client != next);
    Ok(changes.map(|[(_, released, _), (taken, ..)]| (taken - released) / 1e6).collect())
}
