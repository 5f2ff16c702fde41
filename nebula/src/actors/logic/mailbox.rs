//! The calls that wait for one actor, with deadline-aware admission.
//!
//! The mailbox measures the run time of each method. From those and the queued calls it estimates
//! how long a new call would wait, and rejects a call that would miss its deadline.
//!
//! A mailbox exists only while its actor is contended, so its estimates never outlive a backlog.

use std::collections::VecDeque;
use std::time::Duration;

use macula::rpc::admission::hold_time::{MeanHoldTime, fits};

/// The range of the delay that is suggested to a rejected call.
const MIN_RETRY_AFTER: Duration = Duration::from_millis(50);
const MAX_RETRY_AFTER: Duration = Duration::from_secs(10);

/// Each sample lowers a method's peak run time by `1 / PEAK_DECAY`.
const PEAK_DECAY: u32 = 512;

/// A call or a timer in a mailbox. Dropping it rejects the call.
pub(crate) trait Waiter {
    fn is_cancelled(&self) -> bool;

    /// The position of the called method, and the call's timeout. A waiter without them is always
    /// admitted.
    fn method_and_timeout(&self) -> Option<(u16, Duration)>;

    /// Whether its sender limits how many it sends, and its timeout starts with its method. Such a
    /// waiter is always admitted.
    fn has_backpressure(&self) -> bool {
        false
    }
}

pub(crate) struct Mailbox<W> {
    waiters: VecDeque<W>,
    methods: Vec<MethodLoad>,
    /// When cancelled waiters were last removed.
    purged_at: Option<Duration>,
    /// Whether a call has been rejected or aborted.
    is_overloaded: bool,
}

/// The queued calls and the measured run times of one method.
struct MethodLoad {
    method_index: u16,
    queued: u32,
    run_time: MeanHoldTime,
    /// The longest run time, which decays with each later sample.
    peak: Duration,
}

/// How long a method is expected to run.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct RunTime {
    pub(crate) mean: Duration,
    /// Zero unless the actor is overloaded. Only then does a rejection free time for another call.
    peak: Duration,
}

impl<W> Default for Mailbox<W> {
    fn default() -> Self {
        Self {
            waiters: VecDeque::new(),
            methods: Vec::new(),
            purged_at: None,
            is_overloaded: false,
        }
    }
}

impl<W> Mailbox<W> {
    pub(crate) fn len(&self) -> usize {
        self.waiters.len()
    }
}

impl<W: Waiter> Mailbox<W> {
    /// Appends a waiter, unless the mailbox is full or the call would miss its deadline. The error
    /// is the suggested delay before a retry.
    pub(super) fn admit(
        &mut self,
        waiter: W,
        capacity: usize,
        now: Duration,
    ) -> Result<(), Duration> {
        if let Some((method, timeout)) = waiter.method_and_timeout()
            && !waiter.has_backpressure()
        {
            // Make room by removing cancelled waiters, but only once per tick of `now`, because a
            // scan for each rejected call would make overload quadratic.
            if !self.has_capacity(method, timeout, capacity) && self.purged_at != Some(now) {
                self.purged_at = Some(now);
                let waiters = self.take_all().into_iter();
                let live = waiters.filter(|queued| !queued.is_cancelled());
                live.for_each(|queued| self.push_back(queued));
            }

            if !self.has_capacity(method, timeout, capacity) {
                self.is_overloaded = true;
                return Err(self.run_time(method).mean.clamp(MIN_RETRY_AFTER, MAX_RETRY_AFTER));
            }
        }

        self.push_back(waiter);
        Ok(())
    }

    /// Whether the mailbox has capacity, and a call would finish within `timeout` behind the backlog.
    fn has_capacity(&self, method: u16, timeout: Duration, capacity: usize) -> bool {
        let mean = |load: &MethodLoad| load.run_time.reliable_mean().unwrap_or_default();
        let own = self.methods.iter().find(|load| load.method_index == method);
        let method_mean = own.map(mean).unwrap_or_default();
        let backlog = self.methods.iter().map(|load| mean(load).saturating_mul(load.queued));
        let wait = backlog.fold(Duration::ZERO, Duration::saturating_add);
        self.len() < capacity && fits(wait, method_mean, timeout)
    }

    pub(super) fn push_back(&mut self, waiter: W) {
        self.adjust_queued(&waiter, 1);
        self.waiters.push_back(waiter);
    }

    pub(crate) fn push_front(&mut self, waiter: W) {
        self.adjust_queued(&waiter, 1);
        self.waiters.push_front(waiter);
    }

    /// Removes the oldest waiter that is not cancelled.
    pub(super) fn pop(&mut self) -> Option<W> {
        loop {
            let waiter = self.waiters.pop_front()?;
            self.adjust_queued(&waiter, -1);
            if !waiter.is_cancelled() {
                return Some(waiter);
            }
        }
    }

    pub(crate) fn take_all(&mut self) -> VecDeque<W> {
        self.methods.iter_mut().for_each(|load| load.queued = 0);
        std::mem::take(&mut self.waiters)
    }

    pub(crate) fn waiters(&self) -> impl Iterator<Item = &W> {
        self.waiters.iter()
    }

    /// Records how long a call of this method had the actor.
    pub(crate) fn add_run_time(&mut self, method: u16, elapsed: Duration, was_aborted: bool) {
        self.is_overloaded |= was_aborted;
        if let Some(load) = self.load_or_insert(method) {
            load.run_time.add(elapsed);
            load.peak = elapsed.max(load.peak - load.peak / PEAK_DECAY);
        }
    }

    pub(crate) fn run_time(&self, method: u16) -> RunTime {
        let load = self.methods.iter().find(|load| load.method_index == method);
        load.map_or_else(RunTime::default, |load| RunTime {
            mean: load.run_time.mean().unwrap_or_default(),
            peak: if self.is_overloaded { load.peak } else { Duration::ZERO },
        })
    }

    fn adjust_queued(&mut self, waiter: &W, change: i32) {
        if let Some(load) =
            waiter.method_and_timeout().and_then(|(method, _)| self.load_or_insert(method))
        {
            load.queued = load.queued.saturating_add_signed(change);
        }
    }

    fn load_or_insert(&mut self, method_index: u16) -> Option<&mut MethodLoad> {
        if self.methods.iter().all(|load| load.method_index != method_index) {
            self.methods.push(MethodLoad {
                method_index,
                queued: 0,
                run_time: MeanHoldTime::default(),
                peak: Duration::ZERO,
            });
        }
        self.methods.iter_mut().find(|load| load.method_index == method_index)
    }
}

impl RunTime {
    /// Whether a call that has waited should still start, with `remaining` of its `timeout` left.
    ///
    /// Aborting a method at its deadline may drop the actor, so a call that is unlikely to finish
    /// is rejected instead. A method that usually exceeds the whole timeout starts anyway, because
    /// it may extend its deadline.
    pub(crate) fn is_worth_starting(self, remaining: Duration, timeout: Duration) -> bool {
        let with_margin = |time: Duration| time.saturating_add(time / 4);
        // However long the peak, a call may wait for a quarter of its timeout.
        let needed = with_margin(self.peak).min(timeout - timeout / 4).max(with_margin(self.mean));
        needed <= remaining || self.mean > timeout
    }
}
