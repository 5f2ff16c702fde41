//! Latency of acquiring an uncontended lock, for a client with an open session.

use harness::Failure;
use harness::delays::{ROUND, p50_p99};
use harness::table::Row;

use super::{ROUNDS, rows};
use crate::servers;

/// The targets in ms, for p50 and p99.
const TARGETS: [f64; 2] = [2.5, 10.0];

/// Measures one client of each kind, in interleaved rounds.
///
/// # Errors
/// A process fails.
pub fn measure() -> Result<Vec<Row>, Failure> {
    let all = servers::start_all()?;
    let mut clients = Vec::new();
    for servers in &all {
        let mut client = servers.start_clients(1)?;
        // Opens the session and the connections.
        client.order::<ROUND>("free")?;
        clients.push((client, Vec::new()));
    }
    for _ in 0..ROUNDS {
        for (client, times) in &mut clients {
            times.extend(client.order::<ROUND>("free")?);
        }
    }
    let times = clients.into_iter().map(|(_, times)| p50_p99(times));
    let figure = "acquiring a free lock with an open session: p50, p99";
    Ok(rows(&all, figure, "ms", times, |row| row.at_most(TARGETS)))
}
