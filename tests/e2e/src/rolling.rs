//! What the nodes of the program `rolling` do, which are restarted one after the other.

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
/// How many short programs have run.
pub const VISITS: Key<Counter> = Key::new("visits");
/// The jobs, with their periods. The first one runs only once in each test.
pub const JOBS: [(&str, Duration); 2] =
    [("yearly", Duration::from_secs(365 * 24 * 3600)), ("often", Duration::from_secs(1))];

/// Writes to shared state. Each node serves it.
#[service(global)]
pub trait Notes {
    /// Writes this number.
    #[api(idempotent)]
    async fn write(&self, number: u64) -> Result<(), String>;
}

/// Runs on one of the nodes.
#[service(global, singleton)]
pub trait Billing {
    /// Returns the token of its lock.
    #[api(idempotent)]
    async fn token(&self, cx: &Context) -> Option<FencingToken>;
}

/// The begin of each run of a job, in a file for each job.
#[derive(Debug)]
pub struct JobLog(File);

impl JobLog {
    /// Opens the file of a job.
    ///
    /// # Errors
    /// The system refuses the file.
    pub fn open(dir: &Path, job: &str) -> io::Result<Self> {
        File::options().create(true).append(true).open(dir.join(format!("{job}.job"))).map(Self)
    }

    /// A run begins now.
    ///
    /// # Errors
    /// The disk is full.
    pub fn begin(&self) -> io::Result<()> {
        (&self.0).write_all(format!("{}\n", monotonic_us()).as_bytes())
    }

    /// Returns when the runs of a job have begun, in microseconds.
    ///
    /// # Panics
    /// If there is another line in the file.
    pub fn read(dir: &Path, job: &str) -> Vec<u64> {
        // The job may not have run yet.
        let text = fs::read_to_string(dir.join(format!("{job}.job"))).unwrap_or_default();
        text.lines().map(|line| line.parse().expect("a time")).collect()
    }
}
