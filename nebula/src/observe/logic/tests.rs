#![allow(clippy::disallowed_methods, clippy::disallowed_types)]

use std::time::{Duration, SystemTime};

use macula::rpc::CallCounts;
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use tokio::time::Instant;

use super::outcome::WorkOutcome::{self, ClientError, Error, Failed, NotFound, Succeeded};
use super::samples::{MAX_SAMPLES, SampleClass, SampleStore, Sampler};
use super::series::{Series, WINDOW, Window};
use super::served::ServedCalls;
use crate::observe::report::{WorkKind, WorkReport, WorkSample};
use crate::observe::rules::WorkCondition::{Failing, Slower};

/// An outcome, its units per window, and their milliseconds.
type Load<'a> = &'a [(WorkOutcome, u64, u64)];

const HEALTHY: Load<'_> = &[(Succeeded, 10, 5)];
const BROKEN: Load<'_> = &[(Failed("timeout"), 10, 5)];

struct Run {
    series: Series,
    now: Instant,
}

impl Run {
    fn new() -> Self {
        Self { series: Series::default(), now: Instant::now() }
    }

    fn advance(&mut self, seconds: u64, load: Load<'_>) -> WorkReport {
        for _ in 0..seconds / WINDOW.as_secs() {
            for &(outcome, units, millis) in load {
                self.series.current.count(outcome, units);
                self.series.current.durations.record(Duration::from_millis(millis), units);
            }
            self.now += WINDOW;
            self.series.close_window(self.now, 0);
        }
        self.series.report(self.now)
    }
}

fn after(phases: &[(u64, Load<'_>)]) -> WorkReport {
    let mut run = Run::new();
    phases.iter().fold(WorkReport::default(), |_, (seconds, load)| run.advance(*seconds, load))
}

#[test]
fn only_unusual_errors_are_failing_and_only_lasting_failures_have_stopped() {
    let some_errors: Load<'_> = &[(Succeeded, 6, 5), (Error, 4, 5)];
    let only_errors: Load<'_> = &[(Error, 10, 5)];
    let cases: [(&[(u64, Load<'_>)], _, _); 13] = [
        (&[(60, HEALTHY), (60, &[(NotFound, 10, 5)])], false, false),
        (&[(60, HEALTHY), (60, &[(Succeeded, 1, 5), (ClientError, 9, 5)])], false, false),
        (&[(60, &[(ClientError, 10, 5)])], false, false),
        (&[(60, HEALTHY), (60, &[(ClientError, 10, 5)])], true, false),
        (&[(600, some_errors)], false, false),
        (&[(60, HEALTHY), (60, some_errors)], true, false),
        (&[(60, only_errors)], true, false),
        (&[(60, HEALTHY), (7200, only_errors)], true, true),
        (&[(60, HEALTHY), (10, BROKEN)], true, false),
        (&[(60, HEALTHY), (15, BROKEN)], true, true),
        (&[(60, BROKEN), (5, HEALTHY)], true, false),
        (&[(60, BROKEN), (20, HEALTHY)], false, false),
        (&[(60, BROKEN), (35, &[])], false, false),
    ];
    for (phases, is_failing, has_stopped) in cases {
        let report = after(phases);
        let found = (report.conditions().contains(&Failing), WorkReport::has_stopped(&[&report]));
        assert_eq!(found, (is_failing, has_stopped), "{phases:?}");
    }
}

#[test]
fn work_has_not_stopped_while_another_node_succeeds() {
    let broken = after(&[(120, BROKEN)]);
    assert!(!WorkReport::has_stopped(&[&broken, &after(&[(100, HEALTHY), (20, &[])])]));
    assert!(WorkReport::has_stopped(&[&broken, &after(&[(60, HEALTHY), (60, &[])])]));
}

#[test]
fn slowdown_stays_out_of_the_baseline_until_it_is_the_new_normal() {
    let slow: Load<'_> = &[(Succeeded, 10, 200)];
    let mut run = Run::new();
    run.advance(10, HEALTHY);
    assert_eq!(run.advance(30, slow).conditions(), [Slower]);
    assert_eq!(run.advance(800, slow).conditions(), [Slower]);
    assert_eq!(run.advance(300, slow).conditions(), []);
}

#[test]
fn no_part_of_an_incident_enters_the_baseline() {
    let usual = after(&[(60, HEALTHY)]).baseline.p99;
    let slow: Load<'_> = &[(Succeeded, 10, 900)];
    let failing: Load<'_> = &[(Succeeded, 5, 900), (Failed("timeout"), 5, 900)];
    assert_eq!(after(&[(60, HEALTHY), (60, slow), (120, HEALTHY)]).baseline.p99, usual);
    assert_eq!(after(&[(60, failing), (120, HEALTHY)]).baseline.p99, usual);
}

#[test]
fn only_steady_work_goes_quiet_and_only_on_all_nodes() {
    let quiet = after(&[(60, HEALTHY), (300, &[])]);
    assert!(WorkReport::has_gone_quiet(&[&quiet]));
    assert!(!WorkReport::has_gone_quiet(&[&quiet, &after(&[(5, HEALTHY)])]));
    assert!(!WorkReport::has_gone_quiet(&[&after(&[(30, HEALTHY), (40, &[])].repeat(5))]));
}

#[test]
fn surge_and_slow_rare_work_stay_visible() {
    assert!(WorkReport::has_surged(&[&after(&[(120, HEALTHY), (300, &[(NotFound, 50, 5)])])]));
    assert!(!WorkReport::has_surged(&[
        &after(&[(120, HEALTHY)]),
        &after(&[(30, &[(Succeeded, 50, 5)])])
    ]));
    let mut run = Run::new();
    run.advance(60, &[(Succeeded, 1, 1000)]);
    for _ in 0..6 {
        run.advance(15, &[]);
        run.advance(5, &[(Succeeded, 1, 20_000)]);
    }
    assert_eq!(run.advance(5, &[]).conditions(), [Slower]);
}

#[test]
fn slow_tail_drop_and_shift_to_routine_errors_stay_visible() {
    let changed_to = |load| after(&[(120, HEALTHY), (300, load)]);
    assert_eq!(changed_to(&[(Succeeded, 12, 5), (Succeeded, 2, 900)]).conditions(), [Slower]);
    assert!(WorkReport::has_gone_quiet(&[&changed_to(&[(Succeeded, 1, 5)])]));
    assert!(!WorkReport::has_gone_quiet(&[&changed_to(&[(Succeeded, 4, 5)])]));
    let misses: Load<'_> = &[(Succeeded, 5, 5), (NotFound, 5, 5)];
    assert!(
        changed_to(misses).has_more_routine_errors() && changed_to(misses).conditions().is_empty()
    );
    assert!(!after(&[(300, misses)]).has_more_routine_errors());
}

#[test]
fn steady_random_work_is_hardly_ever_unhealthy() {
    let mut random = StdRng::seed_from_u64(1);
    for (units, miss_rate, error_rate) in
        [(2, 0.02, 0.05), (2, 0.3, 0.3), (20, 0.1, 0.5), (20, 0.5, 0.9)]
    {
        let mut run = Run::new();
        let unhealthy = (0..720).filter(|_| {
            let load = Vec::from_iter((0..units).map(|_| {
                let outcome = if random.random_bool(error_rate) { Error } else { Succeeded };
                (outcome, 1, if random.random_bool(miss_rate) { 300 } else { 1 })
            }));
            let report = run.advance(5, &load);
            assert!(!WorkReport::has_stopped(&[&report]), "{report:?}");
            !report.conditions().is_empty()
        });
        let unhealthy = unhealthy.count();
        assert!(unhealthy <= 7, "{unhealthy} of 720 with {units}, {miss_rate}, {error_rate}");
    }
}

#[test]
fn error_that_is_counted_a_window_late_is_no_success() {
    let mut served = ServedCalls::default();
    let mut totals = CallCounts::default();
    // The last errors are never counted, which must not hide later successes permanently.
    for (errors, replies, successes) in
        [(3, 2, None), (0, 1, None), (5, 0, None), (0, 0, None), (0, 2, Some(&2))]
    {
        let mut window = Window::default();
        served.errors.current += errors;
        totals.record(Duration::ZERO, replies);
        served.update(totals.clone(), false, &mut window);
        assert_eq!(window.outcomes.get(&Succeeded), successes);
    }
}

#[test]
fn sampler_is_bounded_even_for_chosen_trace_ids() {
    let mut sampler = Sampler::default();
    assert_eq!((0..100_000).filter(|_| sampler.admit(1 << 100)).count(), 32);
}

#[test]
fn frequent_samples_do_not_evict_a_rare_one() {
    let mut store = SampleStore::default();
    for name in std::iter::once("rare").chain(std::iter::repeat_n("frequent", 10 * MAX_SAMPLES)) {
        let sample = WorkSample {
            kind: WorkKind::Call,
            name: name.into(),
            trace_id: String::new(),
            span_id: None,
            parent_id: None,
            key: None,
            start: SystemTime::UNIX_EPOCH,
            queued: Duration::ZERO,
            duration: Duration::ZERO,
            outcome: String::new(),
            has_failed: true,
            error: String::new(),
        };
        store.insert(&(WorkKind::Call, name.into()), SampleClass::Failed, sample, Instant::now());
    }
    assert_eq!(
        [Some("rare"), None].map(|name| store.find(name, None).samples.len()),
        [1, MAX_SAMPLES]
    );
}
