//! The last run of each periodic job, stored with the job's lock: [`KeptRun`] and [`RunTimes`].

#![deny(clippy::disallowed_methods, clippy::disallowed_types)]
#![deny(clippy::unwrap_used, clippy::expect_used, clippy::indexing_slicing)]

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use nebula::extend::locks::{JobRun, MAX_COUNT};
use serde::{Deserialize, Serialize};

/// A voter counts as up to date if it was caught up within this time. The age of a run may be off
/// by the same amount.
const MAX_LAG: Duration = Duration::from_secs(5);

/// The last run of a periodic job, as replicated to all voters.
#[derive(Clone, Copy, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub(crate) struct KeptRun {
    /// The run, with its age at the time the leader wrote the entry.
    pub(crate) run: JobRun,
    /// Wall-clock time at which the leader wrote the entry, in milliseconds since the Unix epoch.
    pub(crate) written: u64,
    /// The id of the leader.
    pub(crate) by: u64,
}

impl KeptRun {
    /// Returns the run with its current age. `since_applied` is the time since `voter` applied the
    /// entry, or zero if unknown. `applied_without_lag` means that it was applied just after it was
    /// written.
    fn with_current_age(
        &self,
        wall_clock_ms: u64,
        voter: u64,
        since_applied: Duration,
        applied_without_lag: bool,
    ) -> JobRun {
        let since_applied = u64::try_from(since_applied.as_millis()).unwrap_or(u64::MAX);
        let elapsed = if applied_without_lag && self.by != voter {
            // Use only the monotonic clock, because wall clocks may be skewed between voters.
            since_applied
        } else {
            // This voter received the entry late, or its timers were paused while the machine was
            // suspended.
            since_applied.max(wall_clock_ms.saturating_sub(self.written))
        };
        JobRun { ago: self.run.ago.saturating_add(elapsed), ..self.run }
    }
}

/// When a voter applied the last run of each periodic job. This state is not replicated, and resets
/// on restart.
#[derive(Clone, Debug, Default)]
pub(crate) struct RunTimes {
    times: BTreeMap<String, AppliedRun>,
    /// A commit index that is not applied yet, and when it was observed.
    pending_commit: Option<(u64, Instant)>,
    /// The latest applied commit index, and when it was observed.
    caught_up: Option<(u64, Instant)>,
}

#[derive(Clone, Copy, Debug)]
struct AppliedRun {
    /// The index of the run's log entry.
    log_index: u64,
    applied_at: Instant,
    /// Whether the run was applied just after it was written. Otherwise, this voter may have been
    /// offline at the time.
    applied_without_lag: bool,
}

impl RunTimes {
    /// Records that a run of job `name` is applied now.
    pub(crate) fn record_applied(&mut self, name: &str, log_index: u64, now: Instant) {
        if self.times.len() >= MAX_COUNT && !self.times.contains_key(name) {
            // The other jobs fall back to the wall clock.
            self.times.clear();
        }
        self.times.insert(
            name.to_owned(),
            AppliedRun { log_index, applied_at: now, applied_without_lag: true },
        );
    }

    /// Records that the commit index is now `committed`. This voter has applied the log up to
    /// `applied`, which always lags slightly under load.
    pub(crate) fn record_commit_index(&mut self, committed: u64, applied: u64, now: Instant) {
        if let Some((log_index, time)) =
            self.pending_commit.take_if(|(log_index, _)| *log_index <= applied)
        {
            self.record_caught_up(log_index, time);
        }
        if committed <= applied {
            self.record_caught_up(committed, now);
        } else {
            self.pending_commit.get_or_insert((committed, now));
        }
    }

    /// Records that this voter was caught up to `log_index` at `now`. If it had been offline, marks
    /// the entries applied since then as possibly late. An entry's wall-clock time cannot reveal
    /// that, because of clock skew between voters.
    fn record_caught_up(&mut self, log_index: u64, now: Instant) {
        let last = self.caught_up.replace((log_index, now));
        let was_caught_up =
            last.is_some_and(|(_, last)| now.saturating_duration_since(last) <= MAX_LAG);
        if was_caught_up {
            return;
        }
        let last_caught_up = last.map_or(0, |(log_index, _)| log_index);
        let late = self
            .times
            .values_mut()
            .filter(|run| last_caught_up < run.log_index && run.log_index <= log_index);
        late.for_each(|run| run.applied_without_lag = false);
    }

    /// Returns a run of job `name` with its current age, as seen by `voter`.
    pub(crate) fn with_current_age(
        &self,
        name: &str,
        stored: KeptRun,
        now: Instant,
        wall_clock_ms: u64,
        voter: u64,
    ) -> JobRun {
        let applied = self.times.get(name);
        let applied = applied
            .map(|run| (now.saturating_duration_since(run.applied_at), run.applied_without_lag));
        let (since_applied, applied_without_lag) = applied.unwrap_or_default();
        stored.with_current_age(wall_clock_ms, voter, since_applied, applied_without_lag)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    enum Step {
        /// The voter learns that the log is committed up to this index.
        Committed(u64),
        Applies(u64),
    }

    /// Whether the run in entry 5 counts as new after these steps, each with its time in seconds.
    #[expect(clippy::disallowed_methods, reason = "any instant works")]
    fn applied_without_lag(steps: impl IntoIterator<Item = (u64, Step)>) -> bool {
        let (start, mut times, mut applied) = (Instant::now(), RunTimes::default(), 4);
        for (seconds, step) in steps {
            let now = start + Duration::from_secs(seconds);
            match step {
                Step::Committed(committed) => times.record_commit_index(committed, applied, now),
                Step::Applies(entry) => {
                    applied = entry;
                    if entry == 5 {
                        times.record_applied("job", entry, now);
                    }
                }
            }
        }
        times.times["job"].applied_without_lag
    }

    #[test]
    fn run_is_new_only_if_the_voter_was_caught_up() {
        use Step::{Applies, Committed};
        assert!(applied_without_lag([
            (10, Committed(4)),
            (12, Applies(5)),
            (13, Committed(5)),
            (14, Committed(5))
        ]));
        // The voter replays its log after a restart, and then catches up.
        assert!(!applied_without_lag([(9, Applies(5)), (10, Committed(5)), (11, Committed(5))]));
        assert!(!applied_without_lag([(9, Committed(5)), (10, Applies(5)), (11, Committed(5))]));
        // The run is written as soon as the voter has caught up.
        assert!(applied_without_lag([(9, Committed(4)), (10, Applies(5)), (11, Committed(5))]));
        // The voter was offline when the run was written, or before, or after.
        assert!(!applied_without_lag([
            (10, Committed(4)),
            (69_999, Applies(5)),
            (70_000, Committed(5))
        ]));
        assert!(!applied_without_lag([
            (10, Committed(4)),
            (70_000, Committed(5)),
            (70_000, Applies(5)),
            (70_001, Committed(5))
        ]));
        assert!(applied_without_lag([
            (10, Committed(4)),
            (70_000, Committed(4)),
            (70_002, Applies(5)),
            (70_003, Committed(5))
        ]));
        assert!(applied_without_lag([
            (10, Committed(4)),
            (11, Applies(5)),
            (12, Committed(5)),
            (70_000, Committed(5))
        ]));
        // Writes are continuous, so the voter always lags slightly.
        let load = (5..50).flat_map(|entry| [(entry, Committed(entry)), (entry, Applies(entry))]);
        assert!(applied_without_lag([(4, Committed(4))].into_iter().chain(load)));
    }

    #[test]
    fn age_of_a_run_does_not_depend_on_the_clock_of_another_voter() {
        const HOUR: u64 = 3_600_000;
        let (now, run) = (500_000 * HOUR, JobRun { began: 5, ago: 100 });
        let minute = Duration::from_secs(60);
        for (by, ahead, since_applied, applied_without_lag, ago) in [
            (2, 0, minute, true, 60_100),
            // The writer's clock is behind or ahead.
            (2, -2, minute, true, 60_100),
            (2, 2, minute, true, 60_100),
            // This voter was offline when the run was written.
            (2, -20, minute, false, 20 * HOUR + 100),
            (2, 2, minute, false, 60_100),
            (2, -2, Duration::ZERO, false, 2 * HOUR + 100),
            (2, 2, Duration::ZERO, false, 100),
            // This voter wrote the run itself, and its machine was suspended.
            (1, -2, minute, true, 2 * HOUR + 100),
            (1, 0, minute, true, 60_100),
        ] {
            let written = now.saturating_add_signed(ahead * HOUR.cast_signed());
            let stored = KeptRun { run, written, by };
            let aged = stored.with_current_age(now, 1, since_applied, applied_without_lag);
            assert_eq!(
                aged,
                JobRun { began: 5, ago },
                "{stored:?}, {since_applied:?}, {applied_without_lag}"
            );
        }
    }

    #[test]
    fn voter_that_always_lags_by_an_entry_still_notices_a_late_run() {
        use Step::{Applies, Committed};
        assert!(!applied_without_lag([(9, Committed(5)), (10, Applies(5)), (11, Committed(6))]));
    }

    #[test]
    #[expect(clippy::disallowed_methods, reason = "any instant works")]
    fn times_are_dropped_only_for_a_new_job_beyond_the_limit() {
        let now = Instant::now();
        let mut times = RunTimes::default();
        for job in (0..MAX_COUNT).chain([0]) {
            times.record_applied(&job.to_string(), 1, now);
        }
        assert_eq!(times.times.len(), MAX_COUNT);
        times.record_applied("new", 2, now);
        assert_eq!(times.times.len(), 1);
    }
}
