use std::path::{Path, PathBuf};

use stats_alloc::Stats;

/// Returns the heap usage of a process, in KiB.
pub fn heap_kib(stats: &Stats) -> f64 {
    // Bytes added or removed by a reallocation are counted in both numbers.
    (stats.bytes_allocated as f64 - stats.bytes_deallocated as f64) / 1024.0
}

/// Returns the file to which the named server writes its heap usage, in KiB.
pub fn heap_file(dir: &Path, name: &str) -> PathBuf {
    dir.join("heap").join(name)
}
