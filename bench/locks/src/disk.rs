//! Disk sync latency, on which lock latency depends.

use std::io::Write;
use std::time::Instant;

use harness::Failure;
use harness::delays::p50_p99;

/// The number of writes, and the size of each in bytes: roughly what a lock writes.
const WRITES: usize = 500;
const BYTES: usize = 200;

/// The latency of a small append followed by a sync to disk: p50 and p99 in ms.
///
/// # Errors
/// There is no space for a temporary file.
pub fn sync_times() -> Result<[f64; 2], Failure> {
    let mut file = tempfile::tempfile()?;
    let mut times = Vec::new();
    for _ in 0..WRITES {
        let began = Instant::now();
        file.write_all(&[7; BYTES])?;
        file.sync_data()?;
        times.push(began.elapsed().as_secs_f64() * 1e3);
    }
    Ok(p50_p99(times))
}
