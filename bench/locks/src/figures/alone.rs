//! A single in-memory Raft voter, on the node that acquires the locks.

use harness::Failure;
use harness::delays::{ROUND, p50_p99};
use harness::process::Process;
use harness::table::Row;

use super::ROUNDS;

/// Measures a node that is the only voter.
///
/// # Errors
/// The process fails.
pub fn measure() -> Result<Vec<Row>, Failure> {
    let mut client = Process::start(&["client", "alone"])?;
    client.line()?;
    client.order::<ROUND>("free")?;
    let mut times = Vec::new();
    for _ in 0..ROUNDS {
        times.extend(client.order::<ROUND>("free")?);
    }
    let figure = "acquiring a free lock from a single local `Voter::in_memory()`: p50, p99";
    Ok(vec![Row::new(figure, "ms", p50_p99(times))])
}
