//! Tracks the running calls and the method errors of a service, for operators and load reports.
//!
//! Only calls that are pending after their first poll are tracked, and starting one reads no clock:
//! the node stamps new calls once a second, so ages are up to a second too low.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicU64, AtomicUsize};
use std::time::Duration;

use macula::sync::Mutex;
use tokio::time::Instant;

/// The age from which a running call counts as [long](RunningSummary::long_running).
const LONG_RUNNING_THRESHOLD: Duration = Duration::from_secs(10);

/// The activity of one service. Methods are identified by their position.
#[derive(Debug)]
pub(crate) struct ServiceActivity {
    running: Mutex<RunningSlab>,
    /// The entries of `running` by method. Written under its lock, and read without.
    counts: Box<[AtomicUsize]>,
    /// Errors returned to remote callers. The mesh cannot tell them from other replies.
    errors: Box<[AtomicU64]>,
}

/// Its size is bounded by the concurrency limits of the service.
#[derive(Debug, Default)]
struct RunningSlab {
    entries: Vec<Option<(u16, Option<Instant>)>>,
    free: Vec<usize>,
}

/// The running calls of one method.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
pub(crate) struct RunningSummary {
    pub(crate) count: u32,
    /// The calls that have run for at least 10 s.
    pub(crate) long_running: u32,
    pub(crate) oldest: Duration,
}

/// Counts a call as running until it is dropped.
pub(super) struct RunningGuard {
    activity: Arc<ServiceActivity>,
    entry: usize,
    method_index: u16,
}

impl ServiceActivity {
    pub(super) fn new(method_count: usize) -> Arc<Self> {
        let errors = (0..method_count).map(|_| AtomicU64::new(0)).collect();
        let counts = (0..method_count).map(|_| AtomicUsize::new(0)).collect();
        Arc::new(Self { running: Mutex::default(), counts, errors })
    }

    /// The running calls of a method.
    pub(super) fn count(&self, method_index: u16) -> usize {
        self.counts.get(usize::from(method_index)).map_or(0, |count| count.load(Relaxed))
    }

    #[inline]
    fn add_to_count(&self, method_index: u16, change: isize) {
        if let Some(count) = self.counts.get(usize::from(method_index)) {
            count.store(count.load(Relaxed).wrapping_add_signed(change), Relaxed);
        }
    }

    #[inline]
    pub(super) fn begin(self: &Arc<Self>, method_index: u16) -> RunningGuard {
        let mut slab = self.running.lock();
        let entry = slab.free.pop().unwrap_or_else(|| {
            slab.entries.push(None);
            slab.entries.len() - 1
        });
        slab.entries[entry] = Some((method_index, None));
        self.add_to_count(method_index, 1);
        RunningGuard { activity: Arc::clone(self), entry, method_index }
    }

    pub(super) fn count_error(&self, method_index: u16) {
        if let Some(errors) = self.errors.get(usize::from(method_index)) {
            errors.fetch_add(1, Relaxed);
        }
    }

    /// Returns and resets the error count of a method.
    pub(crate) fn take_errors(&self, method_index: u16) -> u64 {
        self.errors.get(usize::from(method_index)).map_or(0, |errors| errors.swap(0, Relaxed))
    }

    /// Returns the running calls by position, and stamps those that are new.
    pub(crate) fn running(&self, now: Instant) -> Vec<RunningSummary> {
        let mut methods = vec![RunningSummary::default(); self.errors.len()];
        for (method_index, since) in self.running.lock().entries.iter_mut().flatten() {
            let age = now.saturating_duration_since(*since.get_or_insert(now));
            if let Some(method) = methods.get_mut(usize::from(*method_index)) {
                method.count += 1;
                method.long_running += u32::from(age >= LONG_RUNNING_THRESHOLD);
                method.oldest = method.oldest.max(age);
            }
        }
        methods
    }
}

impl RunningGuard {
    pub(super) fn count_error(&self) {
        self.activity.count_error(self.method_index);
    }
}

impl Drop for RunningGuard {
    #[inline]
    fn drop(&mut self) {
        let mut slab = self.activity.running.lock();
        slab.entries[self.entry] = None;
        slab.free.push(self.entry);
        self.activity.add_to_count(self.method_index, -1);
    }
}
