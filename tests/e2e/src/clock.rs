/// Returns the time in microseconds on a clock that all processes of this machine share, and that
/// nobody can set: `CLOCK_MONOTONIC`.
#[cfg(unix)]
pub fn monotonic_us() -> u64 {
    use rustix::time::{ClockId, clock_gettime};

    let time = clock_gettime(ClockId::Monotonic);
    // Neither part is ever negative.
    time.tv_sec as u64 * 1_000_000 + time.tv_nsec as u64 / 1000
}

/// Returns the time of day in microseconds, since `std` has no other clock that the processes of Windows share.
#[cfg(windows)]
pub fn monotonic_us() -> u64 {
    std::time::UNIX_EPOCH.elapsed().unwrap_or_default().as_micros() as u64
}
