//! Tells a preempted thread from one that a handler blocks.

use std::time::Duration;

/// The total time for which this thread has waited for a CPU, if the OS reports it. Reading it takes
/// a few microseconds.
pub(super) fn run_queue_delay() -> Option<Duration> {
    if !cfg!(target_os = "linux") {
        return None;
    }
    let statistics = std::fs::read_to_string("/proc/thread-self/schedstat").ok()?;
    statistics.split(' ').nth(1)?.parse().ok().map(Duration::from_nanos)
}
