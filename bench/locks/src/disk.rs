//! The disk, on which the time of a lock depends.

use std::io::Write;
use std::time::Instant;

use harness::Failure;
use harness::delays::p50_p99;

/// The number of writes, and the bytes of each: about those of a lock.
const WRITES: usize = 500;
const BYTES: usize = 200;

/// How long it takes to append some bytes to a file and to wait for the disk: p50 and p99 in ms.
///
/// # Errors
/// There is no room for a temporary file.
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
