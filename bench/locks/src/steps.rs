//! The main process: measures the metrics in sequence.

use std::time::Instant;

use harness::Failure;
use harness::machine::{self, Load};
use harness::table::{self, Row};

use crate::figures::{alone, callers, free, holder_killed, idle, leader_killed, next_holder};
use crate::{disk, servers};

/// A benchmark step, which returns its table rows.
type Step = fn() -> Result<Vec<Row>, Failure>;

const STEPS: &[(&str, Step)] = &[
    ("free locks", free::measure),
    ("handover", next_holder::measure),
    ("64 callers", callers::measure),
    ("killed holders", holder_killed::measure),
    ("killed leaders", leader_killed::measure),
    ("idle nodes", idle::measure),
    ("in-memory voter", alone::measure),
];

/// Runs all steps and prints the table.
///
/// # Errors
/// Some steps failed. The table still shows the other steps.
pub fn run() -> Result<(), Failure> {
    if servers::etcd::version().is_none() {
        eprintln!("skipping etcd: `etcd` is not on the PATH");
    }
    let began = Instant::now();
    let (mut rows, mut loads, mut failed) = (Vec::new(), Vec::new(), Vec::new());
    let only = std::env::var("ONLY").unwrap_or_default();
    for (title, step) in STEPS.iter().filter(|(title, _)| title.contains(&only)) {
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
    let [p50, p99] = disk::sync_times()?;
    print!("{}", machine::text(&loads));
    println!("A write with fsync takes {p50:.2} ms (p99 {p99:.2} ms) on this disk.\n");
    print!("{}", table::text(&rows));
    if failed.is_empty() { Ok(()) } else { Err(format!("failed: {}", failed.join(", ")).into()) }
}
