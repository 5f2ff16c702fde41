//! The operation history of lock clients: [`LockLog`].
//!
//! Each client process has its own file, and writes each line in one system call, so that the line
//! survives SIGKILL. The first word is a timestamp from [`monotonic_us`](crate::monotonic_us).
//!
//! | line | meaning |
//! |---|---|
//! | `17 asks invoices` | the client requests this lock from this time on |
//! | `17 granted 5` | the client acquired the lock before this time, with this fencing token |
//! | `17 holds` | a check after this time found that the client still held the lock |
//! | `17 refused` | the lock's register rejected the client's token |
//! | `17 released` | the client released the lock before this time |
//! | `17 lost` | the client was notified before this time that it had lost the lock |
//! | `17 failed REASON` | the client did not acquire the lock |

use std::fmt;
use std::fs::{self, File};
use std::io::{self, Write};
use std::path::Path;

/// The voters of the test.
pub const VOTERS: [&str; 3] = ["voter-1", "voter-2", "voter-3"];
/// The locks that the clients take.
pub const LOCKS: [&str; 2] = ["invoices", "reports"];

/// While a file with this name exists, clients keep the locks that they hold.
pub const KEEP: &str = "keep";

/// The name of the directory with the logs.
const DIRECTORY: &str = "locks";

/// The log of a process.
#[derive(Debug)]
pub struct LockLog(File);

impl LockLog {
    /// Creates the log of this process.
    ///
    /// # Errors
    ///
    /// The directory or the file cannot be created.
    pub fn begin(dir: &Path, client: &str) -> io::Result<Self> {
        let dir = dir.join(DIRECTORY);
        fs::create_dir_all(&dir)?;
        File::create_new(dir.join(format!("{client}.{}", std::process::id()))).map(Self)
    }

    /// Appends a line.
    ///
    /// # Errors
    ///
    /// The disk is full.
    pub fn write(&self, time: u64, what: impl fmt::Display) -> io::Result<()> {
        (&self.0).write_all(format!("{time} {what}\n").as_bytes())
    }
}

/// A lock that a client acquired. Times are in microseconds.
#[derive(Clone, Debug, Default, Eq, PartialEq)]
pub struct Grant {
    /// The name and the id of the process, such as `client-1.42`.
    pub client: String,
    /// The name of the lock.
    pub lock: String,
    /// The fencing token.
    pub token: u64,
    /// The request time: a lower bound on when the client acquired the lock.
    pub asked: u64,
    /// An upper bound on when the client acquired the lock.
    pub granted: u64,
    /// A lower bound on the last time at which the client held the lock.
    pub held_until: u64,
    /// An upper bound on when the lock's register first rejected the token.
    pub refused: Option<u64>,
}

impl fmt::Display for Grant {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { client, lock, token, asked, granted, held_until, .. } = self;
        write!(
            f,
            "{client} requested `{lock}` at {asked} µs, acquired it with token {token} before \
             {granted} µs, and still held it at {held_until} µs"
        )
    }
}

/// The combined history of all clients of a test.
#[derive(Clone, Debug, Default, Eq, PartialEq)]
pub struct LockHistory {
    /// All locks that the clients acquired.
    pub grants: Vec<Grant>,
    /// The number of locks that were lost.
    pub lost: usize,
}

impl LockHistory {
    /// Reads the logs of all processes.
    ///
    /// A request without a result is skipped: whether or not it was granted, its token was never
    /// used.
    ///
    /// # Panics
    ///
    /// If there is no log, or a log contains an invalid line.
    pub fn read(dir: &Path) -> Self {
        let mut history = Self::default();
        for file in fs::read_dir(dir.join(DIRECTORY)).expect("cannot list the lock logs") {
            let path = file.expect("a file").path();
            let client = path.file_name().expect("a name").to_string_lossy();
            history.add(&client, &fs::read_to_string(&path).expect("cannot read a lock log"));
        }
        history
    }

    /// Adds the log of a process.
    pub(crate) fn add(&mut self, client: &str, log: &str) {
        let (mut asked, mut lock) = (0, "");
        for line in log.lines() {
            let (time, what) = line.split_once(' ').expect("invalid log line");
            let time = time.parse().expect("invalid timestamp");
            let (what, value) = what.split_once(' ').unwrap_or((what, ""));
            let last = self.grants.last_mut();
            match what {
                "asks" => (asked, lock) = (time, value),
                "granted" => self.grants.push(Grant {
                    client: client.to_owned(),
                    lock: lock.to_owned(),
                    token: value.parse().expect("invalid fencing token"),
                    asked,
                    granted: time,
                    held_until: asked,
                    refused: None,
                }),
                "holds" => last.expect("`holds` must follow a grant").held_until = time,
                "refused" => {
                    last.expect("`refused` must follow a grant").refused.get_or_insert(time);
                }
                "released" | "failed" => {}
                "lost" => self.lost += 1,
                _ => panic!("{client}: {line}"),
            }
        }
    }
}
