//! Records the work with one name on one node, such as all calls of `Users.find`.
//!
//! A *unit* is one call, job or event. The meter tracks a unit from `insert` to `remove`, and
//! `finish` counts its outcome in the current *window*. The node's monitor closes that window every
//! 5 s, and `report` summarizes the closed windows. The *backlog* is the units that wait to start,
//! and the *sources* are the services whose handlers cause the work.

mod calls;
#[cfg(feature = "locks")]
pub(crate) mod locks;
mod sampling;

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicU64, AtomicUsize};
use std::time::Duration;

use nebula_util::sync::Mutex;
use tokio::time::Instant;

use super::WorkName;
use super::logic::outcome::WorkOutcome;
use super::logic::samples::{SampleClass, SampleStore, Sampler};
use super::logic::series::Series;
use super::logic::served::ServedCalls;
use super::report::{WorkKind, WorkReport};
use super::running::{RunningSummary, RunningUnits, Unit, Waiter};
use crate::contract::context::current_service;

/// How long work without any activity is reported.
const IDLE_TIMEOUT: Duration = Duration::from_secs(600);
const MAX_SOURCES: usize = 16;
const SOURCE_RETENTION: Duration = Duration::from_secs(60);
/// A cancelled unit counts as failed if it has run for at least this time, and for at least
/// `ABANDONED_FACTOR` times the usual 99th percentile.
const MIN_ABANDONED_TIME: Duration = Duration::from_secs(1);
const ABANDONED_FACTOR: u32 = 10;

/// Returns the length of a backlog, and the age of its oldest unit. It runs under no lock.
type BacklogFn = dyn Fn(Instant) -> (u64, Duration) + Send + Sync;

/// Records the work with one name.
pub struct WorkMeter {
    name: WorkName,
    /// The node's samples. `None` if the work is not reported.
    store: Option<Arc<Mutex<SampleStore>>>,
    running: Mutex<RunningUnits>,
    /// The length of `running`. Written under its lock, and read without.
    running_count: AtomicUsize,
    /// The pending calls of a fast method, which are not among the `running` units.
    untracked_count: AtomicUsize,
    /// Successes without a duration, since the last window.
    deliveries: AtomicU64,
    /// How many sources were noted in this second.
    noted_sources: AtomicUsize,
    /// Errors returned to remote callers. The mesh cannot tell them from other replies.
    remote_errors: AtomicU64,
    state: Mutex<MeterState>,
}

#[derive(Default)]
struct MeterState {
    series: Series,
    served: ServedCalls,
    samplers: BTreeMap<SampleClass, Sampler>,
    /// When each source was last noted. `None` stands for code outside any handler.
    sources: BTreeMap<Option<&'static str>, Instant>,
    backlog: Option<Arc<BacklogFn>>,
    /// The end of the last window that had an outcome, a backlog or a source.
    last_active: Option<Instant>,
}

impl WorkMeter {
    pub(super) fn new(name: WorkName, store: Option<Arc<Mutex<SampleStore>>>) -> Arc<Self> {
        Arc::new(Self {
            name,
            store,
            running: Mutex::default(),
            running_count: AtomicUsize::new(0),
            untracked_count: AtomicUsize::new(0),
            deliveries: AtomicU64::new(0),
            noted_sources: AtomicUsize::new(0),
            remote_errors: AtomicU64::new(0),
            state: Mutex::default(),
        })
    }

    /// A meter for work without a node.
    pub(crate) fn unreported() -> Arc<Self> {
        Self::new((WorkKind::Other, Arc::default()), None)
    }

    pub(crate) fn is_reported(&self) -> bool {
        self.store.is_some()
    }

    pub(crate) fn kind(&self) -> WorkKind {
        self.name.0
    }

    pub(crate) fn name(&self) -> &str {
        &self.name.1
    }

    /// Counts a unit as running, until the returned entry is [removed](Self::remove) once.
    // This and `remove` are inlined, because benchmarks count the instructions of a pending call.
    #[inline(always)]
    pub(crate) fn insert(&self, unit: Unit) -> usize {
        let mut running = self.running.lock();
        let entry = running.insert(unit);
        self.running_count.store(running.len(), Relaxed);
        entry
    }

    #[inline(always)]
    pub(crate) fn remove(&self, entry: usize) -> Option<Unit> {
        let mut running = self.running.lock();
        let unit = running.remove(entry);
        self.running_count.store(running.len(), Relaxed);
        unit
    }

    pub(crate) fn running_count(&self) -> usize {
        self.running_count.load(Relaxed) + self.untracked_count.load(Relaxed)
    }

    /// Counts a running call that has no unit, until [`end_untracked`](Self::end_untracked).
    #[inline]
    pub(crate) fn begin_untracked(&self) {
        self.untracked_count.fetch_add(1, Relaxed);
    }

    #[inline]
    pub(crate) fn end_untracked(&self) {
        self.untracked_count.fetch_sub(1, Relaxed);
    }

    /// Summarizes all tracked units, including the calls that still wait in an actor's mailbox.
    pub(crate) fn running(&self, now: Instant) -> RunningSummary {
        self.running.lock().summary(|unit| Some(now.saturating_duration_since(unit.started)))
    }

    /// Counts and samples a finished unit.
    pub(crate) fn finish(&self, unit: Unit, outcome: WorkOutcome, error: &dyn fmt::Display) {
        if outcome != WorkOutcome::Cancelled {
            let window = &mut self.state.lock().series.current;
            window.count(outcome, 1);
            window.durations.record(unit.started.elapsed(), 1);
        }
        self.sample(unit, outcome, error);
    }

    /// Returns the outcome and the error message for a unit that is dropped before it finishes.
    ///
    /// A caller that enforces its own timeout just cancels the call. A cancellation after an
    /// unusually long time therefore counts as a failure, once the usual time is known.
    pub(crate) fn dropped_outcome(&self, unit: &Unit) -> (WorkOutcome, &'static str) {
        let series = &self.state.lock().series;
        let limit = MIN_ABANDONED_TIME.max(series.usual_p99 * ABANDONED_FACTOR);
        if series.slow_threshold.is_some() && unit.started.elapsed() >= limit {
            (WorkOutcome::Failed("abandoned"), "cancelled after far more than the usual time")
        } else {
            (WorkOutcome::Cancelled, "")
        }
    }

    /// Counts events that were handed to subscriptions.
    pub(crate) fn count_deliveries(&self, events: u64) {
        self.deliveries.fetch_add(events, Relaxed);
    }

    /// Counts events that were lost before they could be handled.
    pub(crate) fn count_losses(&self, cause: &'static str, events: u64, error: &dyn fmt::Display) {
        if events > 0 {
            let outcome = WorkOutcome::Failed(cause);
            self.state.lock().series.current.count(outcome, events);
            self.sample(Unit::new(Instant::now(), Default::default()), outcome, error);
        }
    }

    /// Records the service of the current handler as a source of this work. Only the first 16 calls
    /// in each second do so, and the others take no lock.
    pub fn note_source(&self) {
        if self.noted_sources.load(Relaxed) < MAX_SOURCES {
            self.noted_sources.fetch_add(1, Relaxed);
            let sources = &mut self.state.lock().sources;
            let source = current_service();
            if sources.len() < MAX_SOURCES || sources.contains_key(&source) {
                sources.insert(source, Instant::now());
            }
        }
    }

    /// Sets the function that returns the length of the backlog, and the age of its oldest unit.
    /// The node keeps it, so it must hold only weak references.
    pub fn set_backlog(&self, read: impl Fn(Instant) -> (u64, Duration) + Send + Sync + 'static) {
        self.state.lock().backlog = Some(Arc::new(read));
    }

    /// Returns the length of the backlog, and the age of its oldest unit.
    fn backlog(&self, now: Instant) -> (u64, Duration) {
        let read = self.state.lock().backlog.clone();
        let (queued, oldest) = read.map(|read| read(now)).unwrap_or_default();
        if !matches!(self.kind(), WorkKind::Actor | WorkKind::Lock) {
            return (queued, oldest);
        }

        // Calls in a mailbox and requests for a lock are tracked in `running` while they wait.
        let waiting = self.running.lock().summary(|unit| {
            let (waited, ran) = unit.times(now);
            ran.is_none().then_some(waited)
        });
        (queued + u64::from(waiting.count), waiting.oldest)
    }

    /// Sets the period of a periodic job, so that its last run stays relevant until the next.
    pub(crate) fn set_period(&self, period: Duration) {
        self.state.lock().series.period = period;
    }

    /// Resets the per-second limits, and marks the running units to be checked for slowness when
    /// they finish: see `Unit::details`. Call once a second.
    pub(crate) fn tick(&self) {
        self.noted_sources.store(0, Relaxed);
        self.state.lock().served.classified.clear();
        if self.running_count() > 0 {
            for unit in self.running.lock().iter_mut() {
                unit.details.get_or_insert_default();
            }
        }
    }

    pub(super) fn close_window(&self, now: Instant) {
        let (backlog, _) = self.backlog(now);
        let state = &mut *self.state.lock();
        state.series.current.count(WorkOutcome::Succeeded, self.deliveries.swap(0, Relaxed));
        state.sources.retain(|_, at| now < *at + SOURCE_RETENTION);
        state.samplers.clear();
        if backlog > 0 || !state.series.current.outcomes.is_empty() || !state.sources.is_empty() {
            state.last_active = Some(now);
        }
        if state.last_active.is_some() {
            state.series.close_window(now, backlog);
        }
    }

    /// Whether the work has never been active, or has been idle for too long to be reported.
    pub(super) fn is_expired(&self, now: Instant) -> bool {
        let state = self.state.lock();
        let timeout = IDLE_TIMEOUT.max(state.series.relevance());
        state.last_active.is_none_or(|at| now.saturating_duration_since(at) > timeout)
    }

    /// The outcomes in the window that was just closed.
    pub(crate) fn last_outcomes(&self) -> BTreeMap<WorkOutcome, u64> {
        self.state
            .lock()
            .series
            .last_window()
            .map(|window| window.outcomes.clone())
            .unwrap_or_default()
    }

    /// Returns `None` for idle work.
    pub(crate) fn report(&self, now: Instant) -> Option<WorkReport> {
        let (backlog, oldest_waiting) = self.backlog(now);
        if self.running_count() == 0 && backlog == 0 && self.is_expired(now) {
            return None;
        }

        let running = self.running.lock().summary(|unit| {
            let (_waited, ran) = unit.times(now);
            ran
        });
        let examples = self.examples(now);
        let state = self.state.lock();
        let mut report = WorkReport {
            kind: self.kind(),
            name: self.name().to_owned(),
            running: running.count,
            long_running: running.long_running,
            oldest_running: running.oldest,
            backlog,
            oldest_waiting,
            sources: state.sources.keys().map(|source| source.map(str::to_owned)).collect(),
            examples,
            ..state.series.report(now)
        };
        drop(state);

        if self.kind() == WorkKind::Lock {
            let waiting_handlers = self.running.lock().summary(|unit| {
                (unit.waiter() == Some(Waiter::Handler)).then(|| {
                    let (waited, _ran) = unit.times(now);
                    waited
                })
            });
            report.excuse_long_holds(waiting_handlers.oldest);
        }
        Some(report)
    }
}

impl fmt::Debug for WorkMeter {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("WorkMeter").field(&self.name).finish()
    }
}
