//! Heap usage of entries. On the tracking node, this includes the handles that hold the entries.

use std::time::{Duration, Instant};

use harness::Failure;
use harness::table::Row;

use crate::cluster::FirstNode;

/// The number of entries.
const ENTRIES: usize = 100_000;
/// Timeout for the entries to arrive.
const SYNC_TIMEOUT: Duration = Duration::from_secs(60);
/// Time for the transfer buffers to be freed.
const SETTLE: Duration = Duration::from_secs(5);
/// The target in MiB.
const TARGET: f64 = 25.0;

const MIB: f64 = 1024.0 * 1024.0;

/// Measures a node that tracks entries, and one that receives them.
///
/// # Errors
/// A process fails, or the entries do not arrive.
pub fn measure() -> Result<Vec<Row>, Failure> {
    let mut tracker = FirstNode::start()?;
    let mut receiver = tracker.join()?;
    let [_, _] = tracker.process.order("sync presence")?;
    let [_, _] = receiver.order("sync presence")?;
    std::thread::sleep(SETTLE);
    let before = [tracker.process.order("heap")?, receiver.order("heap")?];
    let [] = tracker.process.order(&format!("track {ENTRIES}"))?;
    let began = Instant::now();
    loop {
        let [_, keys] = receiver.order("sync presence")?;
        if keys == ENTRIES as f64 {
            break;
        }
        if began.elapsed() > SYNC_TIMEOUT {
            return Err(format!("timed out: only {keys} entries have arrived").into());
        }
        std::thread::sleep(Duration::from_millis(100));
    }
    std::thread::sleep(SETTLE);
    let after = [tracker.process.order("heap")?, receiver.order("heap")?];
    let [tracks, receives] = [0, 1].map(|at: usize| {
        let ([before], [after]) = (before[at], after[at]);
        (after - before) / MIB
    });
    let row = |role: &str, heap| {
        let figure =
            format!("heap for 100,000 `Presence` entries of 64 B, on a node that {role} them");
        Row::new(figure, "MiB", [heap]).at_most([TARGET])
    };
    Ok(vec![row("receives", receives), row("tracks", tracks)])
}
