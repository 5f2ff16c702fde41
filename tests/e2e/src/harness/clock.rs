/// Returns the time in microseconds on `CLOCK_MONOTONIC`, which all processes of this machine share
/// and which cannot be set.
#[cfg(unix)]
pub fn monotonic_us() -> u64 {
    use rustix::time::{ClockId, clock_gettime};

    let time = clock_gettime(ClockId::Monotonic);
    // Neither field is ever negative.
    time.tv_sec as u64 * 1_000_000 + time.tv_nsec as u64 / 1000
}

/// Returns the wall-clock time in microseconds, because `std` has no other clock that Windows
/// processes share.
#[cfg(windows)]
pub fn monotonic_us() -> u64 {
    std::time::UNIX_EPOCH.elapsed().unwrap_or_default().as_micros() as u64
}
