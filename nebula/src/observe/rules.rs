//! Health rules: pure functions that decide from `WorkReport`s whether work is unhealthy.
//!
//! A *unit* is one call, job or event. The rules compare three sets of finished units: `recent`
//! (the last 30 s), `baseline` (what was usual before) and `streak` (all since the last success).
//! A *failure*, such as a timeout or a panic, is never expected. An *error* is an `Err` without a
//! status, which may be normal for its method, so errors count only if they are unusual. *Routine
//! errors* are "not found" and client errors.
//!
//! Methods with `&self` judge one node. Functions that take `reports` judge one name on all nodes.

#![deny(clippy::disallowed_methods, clippy::disallowed_types)]

use std::time::Duration;

use super::logic::outcome::PARTIAL;
use super::report::{WorkCounts, WorkKind, WorkReport};

/// Fewer failures, or a smaller share, are noise.
const MIN_FAILURES: u64 = 3;
const MIN_FAILURE_SHARE: f64 = 0.05;
/// Work has recovered if nothing has failed for this long.
const RECOVERY_TIME: Duration = Duration::from_secs(15);
/// A baseline with fewer units is too small to compare with.
const MIN_BASELINE: u64 = 10;
/// The fewest recent units that are judged by their 75th percentile: see `is_slower_than`.
const MIN_COMPARED: u64 = 8;
/// A shorter streak is a burst, such as during a failover.
const MIN_STREAK_TIME: Duration = Duration::from_secs(10);
const MIN_STREAK_FAILURES: u64 = 5;
const MIN_STREAK_ERRORS: u64 = 10;
const MIN_STUCK_AGE: Duration = Duration::from_secs(15);
const STUCK_FACTOR: u32 = 20;
/// The last bucket of the histogram holds all longer durations.
const MAX_KNOWN_DURATION: Duration = Duration::from_secs(117);
/// Fewer long-running calls do not count as stuck: they may be long polls, and block no others.
const MIN_STUCK_CALLS: u32 = 3;
/// How long stuck work must block its backlog to count as stopped.
const MIN_BLOCKED_TIME: Duration = Duration::from_secs(30);
const MIN_BACKLOG_AGE: Duration = Duration::from_secs(15);
const MIN_STEADY_TIME: Duration = Duration::from_secs(60);
const SLOW_FACTOR: u32 = 3;
const MIN_SLOWDOWN: Duration = Duration::from_millis(50);
const MIN_RARE_SLOWDOWN: Duration = Duration::from_secs(1);
const SURGE_FACTOR: f64 = 3.0;
const MIN_SURGE_PER_SECOND: f64 = 5.0;
const DROP_FACTOR: f64 = 5.0;
/// At a lower rate, chance explains a drop.
const MIN_DROP_PER_SECOND: f64 = 1.0;
/// The fewest recent units that are also judged by their 90th percentile.
const MIN_TAIL_COMPARED: u64 = 30;
const MIN_TAIL_SLOWDOWN: Duration = Duration::from_millis(500);
const MIN_ROUTINE_ERROR_RISE: f64 = 0.2;

/// What is wrong with some work: see [`WorkReport::conditions`].
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
#[non_exhaustive]
pub enum WorkCondition {
    /// 5 % of the recent units failed, or the last three, or three of one actor, or the last run of
    /// a periodic job. Errors count only if they are far more frequent than in the baseline, or if
    /// nothing succeeds any more. "Not found" never counts.
    Failing,
    /// A unit has run for 15 s, and for 20 times the 99th percentile. Of calls, streams and HTTP
    /// requests, three must be running long. Streams count only if they usually end, and no work
    /// counts if it can take two minutes.
    Stuck,
    /// The oldest unit has waited for 15 s, and the backlog is not shrinking.
    Behind,
    /// A quarter of the recent units took three times the 90th percentile of the baseline, and at
    /// least 50 ms more. Or three times its 99th percentile was exceeded: by 500 ms in a tenth of at
    /// least 30 units, or by a second in half of fewer than eight. The baseline needs ten units.
    Slower,
}

impl WorkCondition {
    pub(crate) const ALL: [Self; 4] = [Self::Failing, Self::Stuck, Self::Behind, Self::Slower];

    /// The name in JSON and metrics.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Failing => "failing",
            Self::Stuck => "stuck",
            Self::Behind => "behind",
            Self::Slower => "slower",
        }
    }
}

impl WorkReport {
    /// What is wrong on this node, most serious first. Later releases may change the thresholds.
    pub fn conditions(&self) -> Vec<WorkCondition> {
        let holds = |condition: &WorkCondition| match condition {
            WorkCondition::Failing => self.has_failures() || self.has_unusual_errors(),
            WorkCondition::Stuck => self.is_stuck(),
            WorkCondition::Behind => {
                self.oldest_waiting >= MIN_BACKLOG_AGE
                    && self.backlog >= self.previous_backlog.max(1)
            }
            WorkCondition::Slower => self.recent.is_slower_than(&self.baseline),
        };
        WorkCondition::ALL.into_iter().filter(holds).collect()
    }

    /// Whether the work has stopped succeeding altogether, given the reports of all its nodes: it
    /// has only failed for 10 s, or stuck units have blocked its backlog for 30 s. Idle work has
    /// not stopped.
    pub fn has_stopped(reports: &[&Self]) -> bool {
        // The reports of a lock hide their successes, so one failing node would look like all.
        if reports.iter().any(|report| report.kind == WorkKind::Lock) {
            return false;
        }

        let since_success = reports.iter().filter_map(|report| report.since_success).min();

        // Count only the units since the last success on any node. If a node's streak began before
        // that success, its recent units stand in for it, provided that they all came later.
        let streaks = Vec::from_iter(reports.iter().filter_map(|report| {
            let is_after_success = |counts: &&WorkCounts| {
                report.streak.finished() > 0
                    && since_success.is_none_or(|since| counts.window <= since)
            };
            [&report.streak, &report.recent].into_iter().find(is_after_success)
        }));
        let total = |count: fn(&WorkCounts) -> u64| {
            streaks.iter().map(|streak| count(streak)).fold(0, u64::saturating_add)
        };

        let is_periodic = reports.iter().any(|report| report.kind == WorkKind::Periodic);
        let min_failures = if is_periodic { MIN_FAILURES } else { MIN_STREAK_FAILURES };
        // A call that reaches some of its nodes has not stopped, as while one of them is drained.
        let partial = total(|counts| counts.failures.get(PARTIAL).copied().unwrap_or(0));
        let failures = total(WorkCounts::failed).saturating_sub(partial);
        let mostly_fails = failures >= min_failures.max(total(WorkCounts::finished) / 2);
        let has_unusual_errors = total(|counts| counts.errors) >= MIN_STREAK_ERRORS
            && reports.iter().any(|report| report.baseline.mostly_succeeds());
        let keeps_failing = mostly_fails || has_unusual_errors;
        let is_lasting = reports.iter().any(|report| report.streak.window >= MIN_STREAK_TIME)
            && since_success.is_none_or(|since| since >= MIN_STREAK_TIME);

        let is_blocked = since_success.is_some_and(|since| since >= MIN_BLOCKED_TIME)
            && reports
                .iter()
                .any(|report| report.is_stuck() && report.oldest_running >= MIN_BLOCKED_TIME)
            && reports.iter().any(|report| report.oldest_waiting >= MIN_BACKLOG_AGE);
        (keeps_failing && is_lasting) || is_blocked
    }

    /// Whether work that arrived steadily for at least a minute has not arrived for 30 s, or has
    /// dropped to a fifth of a rate of at least one per second, given the reports of all its nodes.
    pub fn has_gone_quiet(reports: &[&Self]) -> bool {
        let baselines =
            reports.iter().map(|report| &report.baseline).filter(|report| report.is_steady());
        let usual: f64 = baselines.map(WorkCounts::rate).sum();
        let is_idle =
            reports.iter().all(|report| report.recent.active.is_zero() && report.running == 0);
        let has_ceased = is_idle && usual > 0.0;
        let rate: f64 = reports.iter().map(|report| report.recent.rate()).sum();
        reports.iter().all(|report| report.backlog == 0) && (has_ceased || has_dropped(rate, usual))
    }

    /// Whether "not found" and client errors have tripled their share of steady work, and raised it
    /// by 20 points. That is no [condition](Self::conditions), because the callers may be at fault.
    pub fn has_more_routine_errors(&self) -> bool {
        self.recent.has_more_routine_errors_than(&self.baseline)
    }

    /// Whether steady work now arrives three times as often, and at least five times per second,
    /// given the reports of all its nodes.
    pub fn has_surged(reports: &[&Self]) -> bool {
        // A restarted node has no baseline yet, so its calls would look like a surge.
        let steady = reports.iter().filter(|report| report.baseline.is_steady());
        let rate: f64 = steady.clone().map(|report| report.recent.rate()).sum();
        let usual: f64 = steady.map(|report| report.baseline.rate()).sum();
        rate >= MIN_SURGE_PER_SECOND.max(SURGE_FACTOR * usual)
    }

    /// The actor key that at least three of the failed `examples` share.
    pub fn failing_key(&self) -> Option<&str> {
        let failed = self
            .examples
            .iter()
            .filter(|example| example.has_failed && example.kind == WorkKind::Actor);
        let keys = failed.filter_map(|example| example.key.as_deref());
        let is_frequent =
            |key: &&str| keys.clone().filter(|other| other == key).count() as u64 >= MIN_FAILURES;
        // A report has at most four failures, so a key that three share is among the first two.
        keys.clone().take(2).find(is_frequent)
    }

    /// Clears what would make the holder of a lock look stuck, unless its holds are usually short.
    /// The node edits its report, because only it knows which of the waiters are handlers.
    pub(super) fn excuse_long_holds(&mut self, oldest_waiting_handler: Duration) {
        // Even after many short holds, this one may be that of a leader which has finally started.
        self.since_success = None;

        let is_short = self.baseline.p50.max(self.recent.p50) < MIN_STUCK_AGE;
        let holds = self.baseline.succeeded.saturating_add(self.recent.succeeded);
        if is_short && holds >= MIN_BASELINE {
            return;
        }
        self.long_running = 0;
        self.oldest_running = Duration::ZERO;
        self.oldest_waiting = if is_short { oldest_waiting_handler } else { Duration::ZERO };
    }

    /// Whether recent units have often failed and not recovered, or the streak mostly has failed.
    fn has_failures(&self) -> bool {
        let failed = self.recent.failed();
        let is_frequent = failed >= MIN_FAILURES
            && (self.recent.share(failed) >= MIN_FAILURE_SHARE || self.failing_key().is_some());
        let min_streak = if self.kind == WorkKind::Periodic { 1 } else { MIN_FAILURES };
        let is_ongoing = self.since_failure.is_some_and(|since| since <= RECOVERY_TIME);
        let is_streak_failing = self.streak.failed() >= min_streak.max(self.streak.finished() / 2);
        (is_frequent && is_ongoing) || is_streak_failing
    }

    fn has_unusual_errors(&self) -> bool {
        let Self { streak, baseline, recent, .. } = self;
        // A streak of errors is unusual if the work normally succeeds. If no success is known at
        // all, it is unusual too, but client errors do not count.
        let unusual = if baseline.mostly_succeeds() {
            streak.errors.saturating_add(streak.client_errors)
        } else if self.since_success.is_none() {
            streak.errors
        } else {
            0
        };
        let has_long_streak = unusual >= MIN_STREAK_ERRORS && streak.window >= MIN_STREAK_TIME;
        has_long_streak || recent.has_more_errors_than(baseline)
    }

    fn is_stuck(&self) -> bool {
        let usual = self.baseline.p99.max(self.recent.p99);
        let succeeded = self.baseline.succeeded.saturating_add(self.recent.succeeded);
        let has_enough = match self.kind {
            // Streams that are not known to end may be endless by design.
            WorkKind::Stream if succeeded < MIN_BASELINE => false,
            WorkKind::Call | WorkKind::Stream | WorkKind::Http => {
                self.long_running >= MIN_STUCK_CALLS
            }
            _ => true,
        };
        has_enough
            && usual < MAX_KNOWN_DURATION
            && self.oldest_running >= MIN_STUCK_AGE.max(usual.saturating_mul(STUCK_FACTOR))
    }
}

impl WorkCounts {
    fn share(&self, count: u64) -> f64 {
        count as f64 / self.finished().max(1) as f64
    }

    fn rate(&self) -> f64 {
        self.finished() as f64 / self.window.as_secs_f64().max(1.0)
    }

    /// Whether steady work has paused, surged or dropped.
    pub(super) fn has_other_rate_than(&self, baseline: &Self) -> bool {
        baseline.is_steady()
            && (self.active.is_zero()
                || self.rate() >= SURGE_FACTOR * baseline.rate()
                || has_dropped(self.rate(), baseline.rate()))
    }

    pub(super) fn has_many_failures(&self) -> bool {
        self.share(self.failed().saturating_add(self.rejected)) >= MIN_FAILURE_SHARE
    }

    /// Whether units have finished in at least 90 % of a window of at least a minute.
    fn is_steady(&self) -> bool {
        self.window >= MIN_STEADY_TIME && self.active >= self.window / 10 * 9
    }

    fn mostly_succeeds(&self) -> bool {
        self.finished() >= MIN_BASELINE
            && self.share(self.succeeded.saturating_add(self.not_found)) > 0.5
    }

    /// The duration from which a unit is slow by this baseline, if it has enough units.
    pub(super) fn slow_threshold(&self) -> Option<Duration> {
        let threshold =
            self.p90.saturating_mul(SLOW_FACTOR).max(self.p90.saturating_add(MIN_SLOWDOWN));
        (self.finished() >= MIN_BASELINE).then_some(threshold)
    }

    /// See `WorkCondition::Slower`. The fewer units there are, the more of them must be slow.
    pub(super) fn is_slower_than(&self, baseline: &Self) -> bool {
        let beyond_tail = |margin| baseline.p99.saturating_mul(SLOW_FACTOR).saturating_add(margin);
        baseline.slow_threshold().is_some_and(|threshold| match self.finished() {
            0 => false,
            MIN_TAIL_COMPARED.. if self.p90 >= beyond_tail(MIN_TAIL_SLOWDOWN) => true,
            MIN_COMPARED.. => self.p75 >= threshold,
            _ => self.p50 >= beyond_tail(MIN_RARE_SLOWDOWN),
        })
    }

    pub(super) fn has_more_routine_errors_than(&self, baseline: &Self) -> bool {
        let count = |counts: &Self| counts.not_found.saturating_add(counts.client_errors);
        let usual = baseline.share(count(baseline));
        // A few errors are discounted as chance.
        let share = self.share(count(self).saturating_sub(MIN_STREAK_FAILURES));
        baseline.is_steady() && share >= (SURGE_FACTOR * usual).max(usual + MIN_ROUTINE_ERROR_RISE)
    }

    /// Whether the share of errors has doubled and risen by 5 points, beyond what chance explains.
    pub(super) fn has_more_errors_than(&self, baseline: &Self) -> bool {
        // A short baseline may have had no errors by chance.
        let usual = baseline.share(baseline.errors.saturating_add(1));
        let share = self.share(self.errors.saturating_sub(MIN_STREAK_FAILURES));
        baseline.finished() >= MIN_BASELINE && share >= (2.0 * usual).max(usual + MIN_FAILURE_SHARE)
    }
}

fn has_dropped(rate: f64, usual: f64) -> bool {
    usual >= MIN_DROP_PER_SECOND.max(DROP_FACTOR * rate)
}
