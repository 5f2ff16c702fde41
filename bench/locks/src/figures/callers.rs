//! Throughput of acquiring and releasing locks with many callers.

use harness::Failure;
use harness::table::Row;

use super::{ROUNDS, median_and_worst, rows};
use crate::servers;

const CALLERS: usize = 64;
/// The target in locks per second.
const TARGET: f64 = 5000.0;

/// Measures one client of each kind with many concurrent callers, each using its own lock.
///
/// # Errors
/// A process fails.
pub fn measure() -> Result<Vec<Row>, Failure> {
    let all = servers::start_all()?;
    let mut clients = Vec::new();
    for servers in &all {
        clients.push((servers.start_clients(1)?, Vec::new()));
    }
    for round in 0..=ROUNDS {
        for (client, rates) in &mut clients {
            let [rate] = client.order(&format!("callers {CALLERS}"))?;
            // The first round opens the sessions and the connections.
            if round > 0 {
                rates.push(rate);
            }
        }
    }
    let medians = clients.into_iter().map(|(_, rates)| {
        let [median, _] = median_and_worst(rates);
        [median]
    });
    let figure = format!("locks acquired and released by {CALLERS} callers");
    Ok(rows(&all, &figure, "/s", medians, |row| row.at_least([TARGET])))
}
