//! Gives each public duration and size zero and its maximum. Each works or fails with a clear error.
//! [`Row::run`] and [`World::close`] check that nothing panics or spins.

mod calls;
mod companions;
mod fleet;
mod nodes;
mod services;

use std::fmt::Display;
use std::time::{Duration, SystemTime};

use crate::table::Row;
use crate::world::World;

/// The expected outcome of a row that returns `Ok`. Otherwise it is a part of the error message.
const WORKS: &str = "(works)";

const TABLES: [fn() -> Vec<Case>; 5] =
    [calls::rows, companions::rows, fleet::rows, nodes::rows, services::rows];

type Outcome = Result<(), Failure>;

/// The message of any error, so that rows can use `?`.
struct Failure(String);

impl<E: Display> From<E> for Failure {
    fn from(error: E) -> Self {
        Self(format!("{error:#}"))
    }
}

#[derive(Clone, Copy, Debug, Eq, PartialEq)]
enum Extreme {
    Zero,
    Max,
}

impl Extreme {
    fn pick<T>(self, zero: T, max: T) -> T {
        if self == Self::Zero { zero } else { max }
    }

    fn time(self) -> Duration {
        self.pick(Duration::ZERO, Duration::MAX)
    }

    fn size(self) -> usize {
        self.pick(0, usize::MAX)
    }

    fn u32(self) -> u32 {
        self.pick(0, u32::MAX)
    }

    fn u64(self) -> u64 {
        self.pick(0, u64::MAX)
    }

    fn f64(self) -> f64 {
        self.pick(0.0, f64::MAX)
    }

    fn probability(self) -> f64 {
        self.pick(0.0, 1.0)
    }

    /// The epoch, or the latest time of the platform, to within a second.
    fn date(self) -> SystemTime {
        let add = |time: SystemTime, bit: u32| time.checked_add(Duration::from_secs(1 << bit));
        let latest =
            (0..64).rev().fold(SystemTime::UNIX_EPOCH, |time, bit| add(time, bit).unwrap_or(time));
        self.pick(SystemTime::UNIX_EPOCH, latest)
    }
}

struct Case {
    row: Row<Extreme, Outcome>,
    /// The outcomes for zero and for the maximum.
    expected: [&'static str; 2],
}

fn row(
    items: &'static str,
    expected: [&'static str; 2],
    test: impl AsyncFn(&mut World, Extreme) -> Outcome + Copy + Send + Sync + 'static,
) -> Case {
    Case { row: Row::new(items, test), expected }
}

/// The Rust items that have a row. The names of other settings are in brackets.
pub(crate) fn covered() -> Vec<&'static str> {
    let rows = TABLES.iter().flat_map(|rows| rows()).map(|case| case.row.items);
    rows.filter(|items| !items.starts_with('[')).flat_map(str::split_whitespace).collect()
}

fn check(cases: Vec<Case>) {
    let mut failures = Vec::new();
    for Case { row, expected } in cases {
        for (extreme, expected) in [Extreme::Zero, Extreme::Max].into_iter().zip(expected) {
            let failure = match row.run(extreme) {
                Ok(Ok(())) if expected == WORKS => continue,
                Ok(Err(Failure(error))) if error.contains(expected) => continue,
                Ok(Ok(())) => format!("works, but should fail with {expected:?}"),
                Ok(Err(Failure(error))) => format!("expected {expected:?}, got {error:?}"),
                Err(panic) => panic,
            };
            failures.push(format!("{}, {extreme:?}: {failure}", row.items));
        }
    }
    assert!(failures.is_empty(), "{}", failures.join("\n"));
}

#[test]
fn options_of_calls_events_and_locks_work_or_fail_clearly() {
    check(calls::rows());
}

#[test]
fn settings_of_jobs_bridges_and_the_gateway_work_or_fail_clearly() {
    check(companions::rows());
}

#[test]
fn settings_of_nodes_and_networks_work_or_fail_clearly() {
    check(nodes::rows());
}

#[test]
fn settings_of_services_and_plugins_work_or_fail_clearly() {
    check(services::rows());
}

#[test]
fn settings_of_fleets_work_or_fail_clearly() {
    check(fleet::rows());
}
