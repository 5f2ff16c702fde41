//! The main process: measures the metrics in sequence.

use std::time::Instant;

use harness::Failure;
use harness::machine::{self, Load};
use harness::table::{self, Row};

use crate::figures::{changes, idle, memory, newcomer, operations};
use crate::redis;

/// A benchmark step, which returns its table rows.
type Step = fn() -> Result<Vec<Row>, Failure>;

const STEPS: &[(&str, Step)] = &[
    ("changes seen by four nodes", changes::four_watchers),
    ("joining nodes", newcomer::measure),
    ("operations", operations::measure),
    ("idle nodes", idle::measure),
    ("memory", memory::measure),
    ("changes seen by one node", changes::one_watcher),
];

/// Runs all steps and prints the table.
///
/// # Errors
/// Some steps failed. The table still shows the other steps.
pub fn run() -> Result<(), Failure> {
    if redis::version().is_none() {
        eprintln!("skipping Redis: `redis-server` is not on the PATH");
    }
    let began = Instant::now();
    let (mut rows, mut loads, mut failed) = (Vec::new(), Vec::new(), Vec::new());
    for (title, step) in STEPS {
        eprintln!("{:4.0} s  {title}", began.elapsed().as_secs_f64());
        let load = Load::begin()?;
        match step() {
            Ok(measured) => rows.extend(measured),
            Err(error) => {
                eprintln!("        failed: {error}");
                failed.push(*title);
            }
        }
        loads.push(load.others()?);
    }
    print!("{}\n{}", machine::text(&loads), table::text(&rows));
    if failed.is_empty() { Ok(()) } else { Err(format!("failed: {}", failed.join(", ")).into()) }
}
