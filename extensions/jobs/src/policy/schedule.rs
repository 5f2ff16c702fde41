//! When a recurring job runs: at fixed intervals, or by a cron expression in a time zone.

#![deny(clippy::disallowed_methods, clippy::disallowed_types)]

use std::time::{Duration, SystemTime};

use croner::parser::{CronParser, FixedTimeRule, Year};
use jiff::Timestamp;
use jiff::tz::TimeZone;

use super::limits::since_epoch;

#[derive(Clone, Debug, Eq, PartialEq)]
pub(crate) enum Rule {
    Period(Duration),
    Cron { expression: String, time_zone: String },
}

#[derive(Clone, Debug, Eq, PartialEq)]
pub(crate) struct Schedule {
    pub(crate) rule: Rule,
    /// No run is earlier. Periods are counted from this time.
    pub(crate) origin: SystemTime,
}

/// A schedule that is about to be stored.
pub(crate) struct ScheduleUpdate {
    pub(crate) schedule: Schedule,
    /// When the job is due if it is new.
    pub(crate) due_if_new: SystemTime,
    /// When the job is due if it had a different schedule.
    pub(crate) due_if_changed: SystemTime,
}

impl Schedule {
    /// The first run that is later than `time`.
    pub(crate) fn next_after(&self, time: SystemTime) -> Result<SystemTime, String> {
        match (&self.rule, time.duration_since(self.origin)) {
            (Rule::Period(_), Err(_)) => Ok(self.origin),
            (Rule::Period(period), Ok(elapsed)) => {
                let phase = elapsed.as_nanos() % period.as_nanos().max(1);
                Ok(time + *period - Duration::from_nanos_u128(phase))
            }
            (Rule::Cron { expression, time_zone }, elapsed) => {
                let just_before = self.origin - Duration::from_micros(1);
                next_match(expression, time_zone, if elapsed.is_ok() { time } else { just_before })
            }
        }
    }

    /// Computes the schedule of a job that starts `at` a time or now, and whose stored schedule, if
    /// any, has `stored_origin`.
    pub(crate) fn replace(
        rule: Rule,
        at: Option<SystemTime>,
        stored_origin: Option<SystemTime>,
        now: SystemTime,
    ) -> Result<ScheduleUpdate, String> {
        let starts_now = at.is_none() && matches!(rule, Rule::Period(_));
        // A restart keeps the phase, but a start time that was dropped must not delay the job.
        let was_postponed = stored_origin.is_some_and(|origin| origin > now);
        let origin = at.or(stored_origin.filter(|_| !was_postponed)).unwrap_or(now);
        let mut schedule = Self { rule, origin };

        // A start time that moves no run is not a postponement, which would drop an overdue run.
        if let Some(stored) = stored_origin.filter(|_| origin > now && !was_postponed) {
            let continued = Self { origin: stored, ..schedule.clone() };
            if since_epoch(continued.next_after(now)?).as_secs()
                == since_epoch(schedule.next_after(now)?).as_secs()
            {
                schedule = continued;
            }
        }

        let next = schedule.next_after(now)?;
        Ok(ScheduleUpdate {
            schedule,
            due_if_new: if starts_now { now } else { next },
            due_if_changed: if starts_now && was_postponed { now } else { next },
        })
    }
}

fn next_match(expression: &str, time_zone: &str, after: SystemTime) -> Result<SystemTime, String> {
    // Without years, a schedule that has one run always has a next one.
    let parser =
        CronParser::builder().year(Year::Disallowed).fixed_time_rule(FixedTimeRule::NoWildcard);
    let cron = parser.build().parse(expression).map_err(|error| {
        format!(
            "invalid cron expression {expression:?}: {error}; expected `minute hour day month \
             weekday`, such as `0 8 * * MON-FRI`"
        )
    })?;

    let zone =
        TimeZone::get(time_zone).ok().filter(|zone| !zone.is_unknown()).ok_or_else(|| {
            format!(
                "unknown time zone {time_zone:?}; expected an IANA name such as `Europe/Berlin`"
            )
        })?;

    let second =
        Timestamp::try_from(after).and_then(|time| Timestamp::from_second(time.as_second()));
    let after = second.map_err(|error| error.to_string())?.to_zoned_datetime(zone);
    let next = cron.find_next_occurrence(&after, false);
    next.map(|next| {
        SystemTime::UNIX_EPOCH + Duration::from_secs(next.timestamp().as_second().unsigned_abs())
    })
    .map_err(|error| format!("cron expression {expression:?} never matches: {error}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn time(text: &str) -> SystemTime {
        text.parse::<Timestamp>().unwrap().try_into().unwrap()
    }

    fn cron(expression: &str, time_zone: &str) -> Schedule {
        let rule = Rule::Cron { expression: expression.into(), time_zone: time_zone.into() };
        Schedule { rule, origin: SystemTime::UNIX_EPOCH }
    }

    /// Asserts the runs that follow the first of `times`.
    #[track_caller]
    fn assert_runs(schedule: &Schedule, times: &[&str]) {
        for pair in times.windows(2) {
            // A runner claims a job a moment after it is due.
            let next = schedule.next_after(time(pair[0]) + Duration::from_millis(3)).unwrap();
            assert_eq!(Timestamp::try_from(next).unwrap(), pair[1].parse().unwrap());
        }
    }

    #[test]
    fn time_of_day_follows_the_wall_clock_across_daylight_saving_changes() {
        let daily = cron("0 8 * * *", "America/New_York");
        assert_runs(&daily, &["2027-03-13T08:00-05", "2027-03-14T08:00-04"]);
        assert_runs(&daily, &["2027-11-06T08:00-04", "2027-11-07T08:00-05"]);
        let half_hour_shift = cron("0 8 * * *", "Australia/Lord_Howe");
        assert_runs(&half_hour_shift, &["2027-04-03T08:00+11", "2027-04-04T08:00+10:30"]);
    }

    #[test]
    fn skipped_time_runs_after_the_gap_and_repeated_time_runs_once() {
        let nightly = cron("30 2 * * *", "Europe/Berlin");
        let spring = ["2027-03-27T02:30+01", "2027-03-28T03:00+02", "2027-03-29T02:30+02"];
        let autumn = ["2027-10-30T02:30+02", "2027-10-31T02:30+02", "2027-11-01T02:30+01"];
        assert_runs(&nightly, &spring);
        assert_runs(&nightly, &autumn);
        // A retry in the repeated hour does not bring the run back.
        assert_runs(&nightly, &["2027-10-31T02:10+01", "2027-11-01T02:30+01"]);
        let twice = cron("30 2,14 * * *", "Europe/Berlin");
        assert_runs(&twice, &["2027-10-31T02:30+02", "2027-10-31T14:30+01"]);
    }

    #[test]
    fn hourly_job_runs_in_both_passes_of_a_repeated_hour() {
        let runs = ["2027-10-31T01:00+02", "2027-10-31T02:00+02", "2027-10-31T02:00+01"];
        assert_runs(&cron("0 * * * *", "Europe/Berlin"), &runs);
    }

    #[test]
    fn month_ends_leap_days_and_aliases_are_supported() {
        assert_runs(&cron("0 0 L * *", "UTC"), &["2028-01-31T00:00Z", "2028-02-29T00:00Z"]);
        assert_runs(&cron("0 0 29 2 *", "UTC"), &["2028-02-29T00:00Z", "2032-02-29T00:00Z"]);
        assert_runs(&cron("@monthly", "UTC"), &["2027-12-05T00:00Z", "2028-01-01T00:00Z"]);
    }

    #[test]
    fn invalid_schedule_is_explained() {
        for (expression, zone, reason) in [
            ("0 8 * *", "UTC", "invalid cron expression"),
            ("61 8 * * *", "UTC", "invalid cron expression"),
            ("0 0 8 * * * 2030", "UTC", "invalid cron expression"),
            ("0 0 30 2 *", "UTC", "never matches"),
            ("0 8 * * *", "Mars/Olympus", "unknown time zone"),
        ] {
            let error = cron(expression, zone).next_after(time("2027-01-01T00:00Z")).unwrap_err();
            assert!(error.contains(reason), "{error}");
        }
    }

    #[test]
    fn no_run_is_before_the_origin() {
        let origin = time("2030-01-01T08:00Z");
        let runs = ["2027-01-01T00:00Z", "2030-01-01T08:00Z", "2030-01-02T08:00Z"];
        assert_runs(&Schedule { origin, ..cron("0 8 * * *", "UTC") }, &runs);
        assert_runs(&Schedule { origin, rule: Rule::Period(Duration::from_secs(86_400)) }, &runs);
    }
}
