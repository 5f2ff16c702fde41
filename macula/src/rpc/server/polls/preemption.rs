//! Tells a preempted thread from one that a handler blocks.

use std::time::Duration;

/// The total time for which this thread has waited for a CPU, if the OS reports it.
pub(super) fn run_queue_delay() -> Option<Duration> {
    if !cfg!(target_os = "linux") {
        return None;
    }
    let statistics = std::fs::read_to_string("/proc/thread-self/schedstat").ok()?;
    Some(Duration::from_nanos(statistics.split(' ').nth(1)?.parse().ok()?))
}
