//! The workload of `e2e rolling`, whose nodes undergo a rolling restart.

use std::fs::{self, File};
use std::io::{self, Write};
use std::path::Path;
use std::time::Duration;

use nebula::lock::FencingToken;
use nebula::prelude::*;
use nebula::shared::{Counter, Key, Set};

use crate::monotonic_us;

/// Numbers that were written by [`Notes`].
pub const NOTES: Key<Set<u64>> = Key::new("notes");
/// How many short-lived programs have run.
pub const VISITS: Key<Counter> = Key::new("visits");
/// The periodic jobs and their intervals. The first runs only once per test.
pub const JOBS: [(&str, Duration); 2] =
    [("yearly", Duration::from_secs(365 * 24 * 3600)), ("often", Duration::from_secs(1))];

/// Writes to shared state. Every node serves this service.
#[service(global)]
pub trait Notes {
    /// Writes this number.
    #[api(idempotent)]
    async fn write(&self, number: u64) -> Result<(), String>;
}

/// Runs on one of the nodes.
#[service(global, singleton)]
pub trait Billing {
    /// Returns the fencing token of the singleton's lock.
    #[api(idempotent)]
    async fn token(&self, cx: &Context) -> Option<FencingToken>;
}

/// The start time of each run of a job, in one file per job.
#[derive(Debug)]
pub struct JobLog(File);

impl JobLog {
    /// Opens the file of a job.
    ///
    /// # Errors
    /// The file cannot be opened.
    pub fn open(dir: &Path, job: &str) -> io::Result<Self> {
        File::options().create(true).append(true).open(dir.join(format!("{job}.job"))).map(Self)
    }

    /// Records that a run starts now.
    ///
    /// # Errors
    /// The disk is full.
    pub fn begin(&self) -> io::Result<()> {
        (&self.0).write_all(format!("{}\n", monotonic_us()).as_bytes())
    }

    /// Returns the start times of a job's runs, in microseconds.
    ///
    /// # Panics
    /// If the file contains an invalid line.
    pub fn read(dir: &Path, job: &str) -> Vec<u64> {
        // The job may not have run yet.
        let text = fs::read_to_string(dir.join(format!("{job}.job"))).unwrap_or_default();
        text.lines().map(|line| line.parse().expect("invalid timestamp")).collect()
    }
}
