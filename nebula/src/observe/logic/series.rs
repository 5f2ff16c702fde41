//! The statistics of the work with one name: a sliding window, and the baseline before it.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use macula::rpc::CallCounts;
use nebula_util::collect::CollectMap as _;
use tokio::time::Instant;

use super::outcome::WorkOutcome;
use crate::observe::report::{WorkCounts, WorkReport};

/// The interval at which the sliding window advances.
pub(crate) const WINDOW: Duration = Duration::from_secs(5);
const RECENT_WINDOWS: u32 = 6;
/// The baseline consists of two generations. One is full when it has both this time and these units.
const GENERATION_TIME: Duration = Duration::from_secs(600);
const GENERATION_UNITS: u64 = 100;
/// A deviation that lasts this long is the new normal.
const MAX_DEVIATION_TIME: Duration = Duration::from_secs(900);

/// The units that finished in some time.
#[derive(Clone, Debug, Default)]
pub(in crate::observe) struct Window {
    length: Duration,
    pub(in crate::observe) outcomes: BTreeMap<WorkOutcome, u64>,
    pub(in crate::observe) durations: CallCounts,
    /// The part of `length` in which units finished.
    active: Duration,
    /// The backlog at the end.
    backlog: u64,
    /// Whether the work deviated from its baseline at the end.
    is_unusual: bool,
}

impl Window {
    pub(in crate::observe) fn count(&mut self, outcome: WorkOutcome, units: u64) {
        if units > 0 {
            let count = self.outcomes.entry(outcome).or_default();
            *count = count.saturating_add(units);
        }
    }

    fn add(&mut self, other: &Self) {
        self.length += other.length;
        self.active += other.active;
        self.durations.add(&other.durations);
        other.outcomes.iter().for_each(|(outcome, units)| self.count(*outcome, *units));
    }

    fn sum<'w>(windows: impl IntoIterator<Item = &'w Self>) -> WorkCounts {
        let mut sum = Self::default();
        windows.into_iter().for_each(|window| sum.add(window));
        let count = |outcome| sum.outcomes.get(&outcome).copied().unwrap_or(0);
        let failures =
            sum.outcomes.iter().filter(|(outcome, _)| matches!(outcome, WorkOutcome::Failed(_)));
        let [p50, p75, p90, p99] = [50, 75, 90, 99].map(|rank| sum.durations.percentile(rank));
        WorkCounts {
            window: sum.length,
            active: sum.active,
            succeeded: count(WorkOutcome::Succeeded),
            not_found: count(WorkOutcome::NotFound),
            client_errors: count(WorkOutcome::ClientError),
            errors: count(WorkOutcome::Error),
            rejected: count(WorkOutcome::Rejected),
            failures: failures
                .map(|(cause, units)| (cause.as_str().to_owned(), *units))
                .collect_map(),
            p50,
            p75,
            p90,
            p99,
        }
    }
}

#[derive(Debug, Default)]
pub(in crate::observe) struct Series {
    pub(in crate::observe) current: Window,
    /// The period of a periodic job, for which its streak outlasts the sliding window.
    pub(in crate::observe) period: Duration,
    /// The duration from which a unit is slow, once there is a baseline.
    pub(in crate::observe) slow_threshold: Option<Duration>,
    /// The 99th percentile of the baseline.
    pub(in crate::observe) usual_p99: Duration,
    recent: VecDeque<Window>,
    /// The previous and the current generation.
    baseline: [Window; 2],
    deviating_since: Option<Instant>,
    /// The units since the last success, and when the latest of them finished.
    streak: Option<(Window, Instant)>,
    last_success: Option<Instant>,
    last_failure: Option<Instant>,
}

impl Series {
    pub(in crate::observe) fn close_window(&mut self, now: Instant, backlog: u64) {
        let active = if self.current.outcomes.is_empty() { Duration::ZERO } else { WINDOW };
        let window =
            Window { length: WINDOW, active, backlog, ..std::mem::take(&mut self.current) };
        let counts = Window::sum([&window]);
        if counts.failed() > 0 {
            self.last_failure = Some(now);
        }
        if counts.succeeded > 0 || counts.not_found > 0 {
            self.last_success = Some(now);
            self.streak = None;
        } else if counts.finished() > 0 {
            let (mut streak, last) = self.streak.take().unwrap_or((Window::default(), now));
            streak.add(&Window { length: now.saturating_duration_since(last), ..window.clone() });
            self.streak = Some((streak, now));
        }
        self.recent.push_back(window);
        // A window by itself may have too few units, and leaving out each slow one would bias the
        // baseline. So it is judged with the windows before it, and then with those after it.
        let is_unusual = self.deviates(now);
        if let Some(newest) = self.recent.back_mut() {
            newest.is_unusual = is_unusual || counts.has_many_failures();
        }
        if self.recent.len() > RECENT_WINDOWS as usize
            && let Some(oldest) =
                self.recent.pop_front().filter(|window| !window.is_unusual && !is_unusual)
        {
            self.add_to_baseline(&oldest);
        }
    }

    fn deviates(&mut self, now: Instant) -> bool {
        let recent = Window::sum(&self.recent);
        let baseline = Window::sum(&self.baseline);
        let differs = recent.is_slower_than(&baseline)
            || recent.has_more_errors_than(&baseline)
            || recent.has_more_routine_errors_than(&baseline)
            || recent.has_other_rate_than(&baseline);
        self.deviating_since = differs.then(|| self.deviating_since.unwrap_or(now));
        // An outage never becomes the new normal.
        recent.finished() > 0 && recent.succeeded == 0 && recent.not_found == 0
            || self.deviating_since.is_some_and(|since| now < since + MAX_DEVIATION_TIME)
    }

    fn add_to_baseline(&mut self, window: &Window) {
        let [previous, current] = &mut self.baseline;
        current.add(window);
        if window.outcomes.is_empty() {
            return;
        }
        if current.length >= GENERATION_TIME
            && Window::sum([&*current]).finished() >= GENERATION_UNITS
        {
            *previous = std::mem::take(current);
        }
        let baseline = Window::sum(&self.baseline);
        self.slow_threshold = baseline.slow_threshold();
        self.usual_p99 = baseline.p99;
    }

    /// For how long a finished unit says something about the present.
    pub(in crate::observe) fn relevance(&self) -> Duration {
        self.period.saturating_add(WINDOW * RECENT_WINDOWS)
    }

    pub(in crate::observe) fn last_window(&self) -> Option<&Window> {
        self.recent.back()
    }

    /// Returns the parts of a report that concern finished units.
    pub(in crate::observe) fn report(&self, now: Instant) -> WorkReport {
        let since = |time| now.saturating_duration_since(time);
        let streak = self.streak.iter().filter(|(_, last)| since(*last) <= self.relevance());
        WorkReport {
            recent: Window::sum(&self.recent),
            baseline: Window::sum(&self.baseline),
            streak: Window::sum(streak.map(|(streak, _)| streak)),
            since_success: self.last_success.map(since),
            since_failure: self.last_failure.map(since),
            previous_backlog: self.recent.front().map_or(0, |window| window.backlog),
            ..WorkReport::default()
        }
    }
}
