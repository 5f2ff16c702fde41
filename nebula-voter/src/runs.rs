//! The last runs of jobs, which are kept with their locks: [`KeptRun`] and [`RunTimes`].

#![deny(clippy::disallowed_methods, clippy::disallowed_types)]
#![deny(clippy::unwrap_used, clippy::expect_used, clippy::indexing_slicing)]

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use nebula::lock::contract::{JobRun, MAX_COUNT};
use serde::{Deserialize, Serialize};

/// A voter that has had everything within this time is up to date. The age of a run may be wrong by as much.
const MAX_LAG: Duration = Duration::from_secs(5);

/// The last run of a job, as all voters have it.
#[derive(Clone, Copy, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub(crate) struct KeptRun {
    /// The run, with its age when the leader wrote this.
    pub(crate) run: JobRun,
    /// The time of day when the leader wrote this, in milliseconds since 1970.
    pub(crate) written: u64,
    /// The id of the leader.
    pub(crate) by: u64,
}

impl KeptRun {
    /// The run with its present age. `since` is how long ago this `voter` has applied the entry, or zero if it does not
    /// know, and `was_new` whether the entry had been written just before.
    fn at(&self, time_of_day: u64, voter: u64, since: Duration, was_new: bool) -> JobRun {
        let since = u64::try_from(since.as_millis()).unwrap_or(u64::MAX);
        let passed = match was_new && self.by != voter && !cfg!(mutant = "clock_of_another_voter") {
            // The clocks of two voters may differ.
            true => since,
            // It got the entry late, or its timers stood still while its machine slept.
            false => since.max(time_of_day.saturating_sub(self.written)),
        };
        JobRun { ago: self.run.ago.saturating_add(passed), ..self.run }
    }
}

/// When a voter has applied the last runs of jobs. It is not agreed on, and begins anew with each start.
#[derive(Clone, Debug, Default)]
pub(crate) struct RunTimes {
    times: BTreeMap<String, RunTime>,
    /// The last entry of the log that was agreed on at this time, if it is not applied yet.
    told: Option<(u64, Instant)>,
    /// The same if it is applied.
    up_to_date: Option<(u64, Instant)>,
}

#[derive(Clone, Copy, Debug)]
struct RunTime {
    /// The number of its entry in the log.
    entry: u64,
    applied: Instant,
    /// Whether the run had been written just before. Otherwise, this voter may have been away then.
    was_new: bool,
}

impl RunTimes {
    /// Notes that a run of this job is applied now.
    pub(crate) fn applied(&mut self, name: &str, entry: u64, now: Instant) {
        if self.times.len() >= MAX_COUNT && !self.times.contains_key(name) {
            // The time of day must do for the others.
            self.times.clear();
        }
        self.times.insert(name.to_owned(), RunTime { entry, applied: now, was_new: true });
    }

    /// Records that everything up to the entry `agreed` is agreed on now. This voter has applied everything up to
    /// `applied`: under load, it is always a little behind.
    pub(crate) fn note_agreed(&mut self, agreed: u64, applied: u64, now: Instant) {
        if let Some((entry, time)) = self.told.take_if(|(entry, _)| *entry <= applied) {
            self.note_up_to_date(entry, time);
        }
        match agreed <= applied {
            true => self.note_up_to_date(agreed, now),
            false => drop(self.told.get_or_insert((agreed, now))),
        }
    }

    /// If this voter was away before, it may have got late what it has applied since then. The time of day in an entry
    /// does not tell this, since the clocks of voters may differ.
    fn note_up_to_date(&mut self, entry: u64, now: Instant) {
        let last = self.up_to_date.replace((entry, now));
        let was_there =
            last.is_some_and(|(_, last)| now.saturating_duration_since(last) <= MAX_LAG);
        if was_there || cfg!(mutant = "late_run_is_new") {
            return;
        }
        let known = last.map_or(0, |(entry, _)| entry);
        let late = self.times.values_mut().filter(|run| known < run.entry && run.entry <= entry);
        late.for_each(|run| run.was_new = false);
    }

    /// A run of this job with its present age, as this `voter` knows it.
    pub(crate) fn present(
        &self,
        name: &str,
        kept: KeptRun,
        now: Instant,
        time_of_day: u64,
        voter: u64,
    ) -> JobRun {
        let applied = self.times.get(name);
        let applied = applied.map(|run| (now.saturating_duration_since(run.applied), run.was_new));
        let (since, was_new) = applied.unwrap_or_default();
        kept.at(time_of_day, voter, since, was_new)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    enum Step {
        /// The voter is told that everything up to this entry is agreed on.
        Told(u64),
        Applies(u64),
    }

    /// Whether the run in the entry 5 was new, after these steps at their times in seconds.
    #[expect(clippy::disallowed_methods, reason = "any moment would do")]
    fn was_new(steps: impl IntoIterator<Item = (u64, Step)>) -> bool {
        let (start, mut times, mut applied) = (Instant::now(), RunTimes::default(), 4);
        for (seconds, step) in steps {
            let now = start + Duration::from_secs(seconds);
            match step {
                Step::Told(agreed) => times.note_agreed(agreed, applied, now),
                Step::Applies(entry) => {
                    applied = entry;
                    if entry == 5 {
                        times.applied("job", entry, now);
                    }
                }
            }
        }
        times.times["job"].was_new
    }

    #[test]
    fn run_is_new_only_if_the_voter_was_up_to_date() {
        use Step::{Applies, Told};
        assert!(was_new([(10, Told(4)), (12, Applies(5)), (13, Told(5)), (14, Told(5))]));
        // It reads its log after a restart, and then gets the rest.
        assert!(!was_new([(9, Applies(5)), (10, Told(5)), (11, Told(5))]));
        assert!(!was_new([(9, Told(5)), (10, Applies(5)), (11, Told(5))]));
        // The run is written as soon as it has the rest.
        assert!(was_new([(9, Told(4)), (10, Applies(5)), (11, Told(5))]));
        // It was away when the run was written, or before that, or later.
        assert!(!was_new([(10, Told(4)), (69_999, Applies(5)), (70_000, Told(5))]));
        assert!(!was_new([
            (10, Told(4)),
            (70_000, Told(5)),
            (70_000, Applies(5)),
            (70_001, Told(5))
        ]));
        assert!(was_new([
            (10, Told(4)),
            (70_000, Told(4)),
            (70_002, Applies(5)),
            (70_003, Told(5))
        ]));
        assert!(was_new([(10, Told(4)), (11, Applies(5)), (12, Told(5)), (70_000, Told(5))]));
        // Something is written all the time, so that it is always a little behind.
        let load = (5..50).flat_map(|entry| [(entry, Told(entry)), (entry, Applies(entry))]);
        assert!(was_new([(4, Told(4))].into_iter().chain(load)));
    }

    #[test]
    fn age_of_a_run_does_not_depend_on_the_clock_of_another_voter() {
        const HOUR: u64 = 3_600_000;
        let (now, run) = (500_000 * HOUR, JobRun { began: 5, ago: 100 });
        let minute = Duration::from_secs(60);
        for (by, ahead, since, was_new, ago) in [
            (2, 0, minute, true, 60_100),
            // The clock of the voter that wrote it is behind or ahead.
            (2, -2, minute, true, 60_100),
            (2, 2, minute, true, 60_100),
            // This voter was away when it was written.
            (2, -20, minute, false, 20 * HOUR + 100),
            (2, 2, minute, false, 60_100),
            (2, -2, Duration::ZERO, false, 2 * HOUR + 100),
            (2, 2, Duration::ZERO, false, 100),
            // It wrote this itself, and its machine has slept.
            (1, -2, minute, true, 2 * HOUR + 100),
            (1, 0, minute, true, 60_100),
        ] {
            let written = now.saturating_add_signed(ahead * HOUR.cast_signed());
            let kept = KeptRun { run, written, by };
            let aged = kept.at(now, 1, since, was_new);
            assert_eq!(aged, JobRun { began: 5, ago }, "{kept:?}, {since:?}, {was_new}");
        }
    }
}
