//! A monotonic clock that includes system suspend: [`LeaseClock`].
//!
//! On Linux and macOS, `Instant` stops during suspend, so a lease would appear to be held after it
//! has moved to another node.

use std::fs;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::{Acquire, Release};
use std::time::{Duration, SystemTime};

use nebula_util::sync::Mutex;
use tokio::time::Instant;

/// If the wall clock and `Instant` diverge by this much, the machine may have been suspended.
const SUSPEND_THRESHOLD: Duration = Duration::from_millis(100);

/// Wall-clock time since the Unix epoch. Tests in virtual time can advance it with tokio's clock.
pub fn time_of_day() -> Duration {
    let now = Instant::now().into_std();
    let real = std::time::Instant::now();
    let time = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default();
    // Outside such tests, tokio's clock equals the real clock.
    (time + now.saturating_duration_since(real)).saturating_sub(real.saturating_duration_since(now))
}

/// Measures the time since its creation, including suspend. Only Linux reports suspended time.
/// Elsewhere, and whenever the report cannot be read, every forward jump of the wall clock counts
/// as suspend, so that a lease expires too early rather than too late.
///
/// Reading it takes no lock, unless the wall clock has jumped.
#[derive(Debug)]
pub(crate) struct LeaseClock {
    /// Tokio's clock, which tests can advance.
    started_at: Instant,
    started_at_real: std::time::Instant,
    suspended: Mutex<SuspendedTime>,
    /// The last result of `suspended`, in nanoseconds.
    suspended_nanos: AtomicU64,
    /// The [`offset`](Self::offset) at which that result applies, or 0 if it is uncertain.
    checked_offset: AtomicU64,
}

impl LeaseClock {
    pub(crate) fn new() -> Self {
        let clocks = SystemClocks::read();
        Self {
            started_at: Instant::now(),
            started_at_real: clocks.instant,
            suspended: Mutex::new(SuspendedTime::new(&clocks, uptime())),
            suspended_nanos: AtomicU64::new(0),
            checked_offset: AtomicU64::new(0),
        }
    }

    #[inline]
    pub(crate) fn now(&self) -> Duration {
        let now = Instant::now();
        // The two clocks differ only in a simulation.
        let real = if cfg!(feature = "testing") { std::time::Instant::now() } else { now.into() };
        let offset = self.offset(real, SystemTime::now());
        if offset.abs_diff(self.checked_offset.load(Acquire)) > nanos(SUSPEND_THRESHOLD) {
            self.check_for_suspend();
        }
        now - self.started_at + Duration::from_nanos(self.suspended_nanos.load(Acquire))
    }

    /// When this clock started according to the wall clock, in nanoseconds. A suspend changes it.
    #[inline]
    fn offset(&self, instant: std::time::Instant, wall_clock: SystemTime) -> u64 {
        let wall_clock = wall_clock.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
        nanos(wall_clock).wrapping_sub(nanos(instant - self.started_at_real))
    }

    #[cold]
    fn check_for_suspend(&self) {
        let mut suspended = self.suspended.lock();
        self.suspended_nanos.store(nanos(suspended.update(&SystemClocks::read(), uptime)), Release);

        let (instant, wall_clock) = suspended.last_in_sync;
        let offset = if suspended.last_read_failed { 0 } else { self.offset(instant, wall_clock) };
        self.checked_offset.store(offset, Release);
    }
}

#[inline]
pub(super) fn nanos(duration: Duration) -> u64 {
    duration.as_nanos().try_into().unwrap_or(u64::MAX)
}

/// System clocks that can be read without a system call.
struct SystemClocks {
    instant: std::time::Instant,
    wall_clock: SystemTime,
}

impl SystemClocks {
    fn read() -> Self {
        Self { instant: std::time::Instant::now(), wall_clock: SystemTime::now() }
    }
}

/// Time since boot, including suspend.
fn uptime() -> Option<Duration> {
    parse_uptime(&fs::read_to_string("/proc/uptime").ok()?)
}

/// Parses the first of the two fields in the uptime file, in seconds.
fn parse_uptime(text: &str) -> Option<Duration> {
    Duration::try_from_secs_f64(text.split_whitespace().next()?.parse().ok()?).ok()
}

/// How long the machine was suspended since the first reading.
#[derive(Debug)]
struct SuspendedTime {
    first_instant: std::time::Instant,
    first_uptime: Option<Duration>,
    /// When both clocks were last seen to agree.
    last_in_sync: (std::time::Instant, SystemTime),
    /// The suspended time according to the uptime.
    measured: Duration,
    /// The forward jumps of the wall clock while the uptime was unknown. They are added to
    /// `measured`, because a jump that was not a suspend must not hide a later suspend.
    assumed: Duration,
    /// Whether the last attempt to read the uptime failed, so that `measured` may be too low.
    last_read_failed: bool,
}

impl SuspendedTime {
    fn new(clocks: &SystemClocks, uptime: Option<Duration>) -> Self {
        let last_in_sync = (clocks.instant, clocks.wall_clock);
        Self {
            first_instant: clocks.instant,
            first_uptime: uptime,
            last_in_sync,
            measured: Duration::ZERO,
            assumed: Duration::ZERO,
            last_read_failed: false,
        }
    }

    /// Reading the uptime file takes microseconds, so it is read only if the wall clock has
    /// diverged, which also happens when the clock is set.
    fn update(
        &mut self,
        clocks: &SystemClocks,
        uptime: impl FnOnce() -> Option<Duration>,
    ) -> Duration {
        let monotonic_elapsed = clocks.instant - self.last_in_sync.0;
        let expected = self.last_in_sync.1 + monotonic_elapsed;
        let ahead = clocks.wall_clock.duration_since(expected).unwrap_or_default();
        let behind = expected.duration_since(clocks.wall_clock).unwrap_or_default();

        let has_diverged = ahead.max(behind) > SUSPEND_THRESHOLD;
        if has_diverged {
            self.last_in_sync = (clocks.instant, clocks.wall_clock);
        }

        if has_diverged || self.last_read_failed {
            let elapsed = self.first_uptime.and_then(|first| Some(uptime()?.saturating_sub(first)));
            self.last_read_failed = self.first_uptime.is_some() && elapsed.is_none();
            if let Some(elapsed) = elapsed {
                let awake = clocks.instant - self.first_instant;
                self.measured = self.measured.max(elapsed.saturating_sub(awake));
            } else if has_diverged {
                self.assumed += ahead;
            }
        }
        self.measured + self.assumed
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR: Duration = Duration::from_secs(3600);

    #[test]
    fn clock_counts_the_time_in_which_the_machine_was_suspended() {
        let start = SystemClocks::read();
        let after = |awake: Duration, wall_clock: Duration| SystemClocks {
            instant: start.instant + awake,
            wall_clock: start.wall_clock + wall_clock,
        };
        let mut suspended = SuspendedTime::new(&start, Some(HOUR));
        let second = Duration::from_secs(1);
        let unread = || panic!("the uptime must not be read");
        assert_eq!(suspended.update(&after(second, second), unread), Duration::ZERO);
        // The wall clock is stepped.
        let uptime = || Some(HOUR + 2 * second);
        assert_eq!(suspended.update(&after(2 * second, HOUR), uptime), Duration::ZERO);
        // The machine sleeps for 10 s.
        let clocks = after(3 * second, HOUR + 11 * second);
        let uptime = || Some(HOUR + 13 * second);
        assert_eq!(suspended.update(&clocks, uptime), 10 * second);
        let clocks = after(4 * second, HOUR + 12 * second);
        assert_eq!(suspended.update(&clocks, unread), 10 * second);
    }

    #[test]
    fn clock_counts_forward_wall_clock_jumps_when_the_uptime_is_unknown() {
        let start = SystemClocks::read();
        let mut suspended = SuspendedTime::new(&start, None);
        let mut after = |awake: u32, wall_clock: u32| {
            let instant = start.instant + awake * HOUR;
            let wall_clock = start.wall_clock + wall_clock * HOUR;
            suspended.update(&SystemClocks { instant, wall_clock }, || None)
        };
        assert_eq!(after(1, 1), Duration::ZERO);
        assert_eq!(after(2, 5), 3 * HOUR);
        assert_eq!(after(3, 6), 3 * HOUR);
        // The wall clock is set back, and then the machine sleeps again.
        assert_eq!(after(4, 0), 3 * HOUR);
        assert_eq!(after(5, 2), 4 * HOUR);
    }

    #[test]
    fn clock_misses_no_suspend_when_the_uptime_is_temporarily_unreadable() {
        let start = SystemClocks::read();
        let mut suspended = SuspendedTime::new(&start, Some(HOUR));
        let mut after = |wall_clock: u32, uptime: Option<u32>| {
            let wall_clock = start.wall_clock + wall_clock * HOUR;
            let clocks = SystemClocks { instant: start.instant, wall_clock };
            suspended.update(&clocks, || uptime.map(|hours| hours * HOUR))
        };
        // The clock cannot tell whether this jump is a suspend.
        assert_eq!(after(10, None), 10 * HOUR);
        // It was not, and it does not hide the shorter suspend that follows.
        assert_eq!(after(12, Some(3)), 12 * HOUR);
        // The machine sleeps for an hour, and wakes with its wall clock set back.
        assert_eq!(after(5, None), 12 * HOUR);
        assert_eq!(after(5, Some(4)), 13 * HOUR);
    }

    #[test]
    fn uptime_is_the_first_number_of_the_file() {
        assert_eq!(parse_uptime("350735.47 234388.90\n"), Some(Duration::from_millis(350_735_470)));
        for text in ["", "x 1", "-1 1", "nan"] {
            assert_eq!(parse_uptime(text), None, "{text:?}");
        }
        assert_eq!(uptime().is_some(), cfg!(target_os = "linux"));
    }

    #[tokio::test(start_paused = true)]
    async fn clock_follows_virtual_time() {
        let clock = LeaseClock::new();
        tokio::time::advance(HOUR).await;
        assert!(clock.now() >= HOUR && clock.now() < HOUR + Duration::from_secs(10));
    }
}
