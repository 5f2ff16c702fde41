//! Detects that the machine gave this process too little CPU time for its results to count.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::sync::mpsc;
use std::time::{Duration, Instant};
use std::{fs, thread};

const INTERVAL: Duration = Duration::from_millis(250);
/// Per interval. Nodes suspect a peer after about three times this delay.
const MAX_DELAY: Duration = Duration::from_millis(150);

/// Also returns whether the process was frozen meanwhile, or any thread waited long for a CPU.
pub(crate) fn watch<T>(work: impl FnOnce() -> T) -> (T, bool) {
    let (is_running, done) = mpsc::channel::<()>();
    let watchdog = thread::spawn(move || {
        let mut before = run_queue_delays();
        loop {
            let began = Instant::now();
            let is_done = done.recv_timeout(INTERVAL) != Err(mpsc::RecvTimeoutError::Timeout);
            let delays = run_queue_delays();
            let is_delayed = |(thread, total): (_, &Duration)| {
                *total > before.get(thread).copied().unwrap_or_default() + MAX_DELAY
            };
            let is_starved =
                began.elapsed() > INTERVAL + MAX_DELAY || delays.iter().any(is_delayed);
            if is_starved || is_done {
                return is_starved;
            }
            before = delays;
        }
    });
    let result = work();
    drop(is_running);
    (result, watchdog.join().unwrap())
}

/// For how long each thread has been runnable without running, if the kernel reports that.
fn run_queue_delays() -> BTreeMap<OsString, Duration> {
    let delay = |thread: fs::DirEntry| {
        let statistics = fs::read_to_string(thread.path().join("schedstat")).ok()?;
        let nanos = statistics.split(' ').nth(1)?.parse().ok()?;
        Some((thread.file_name(), Duration::from_nanos(nanos)))
    };
    fs::read_dir("/proc/self/task").into_iter().flatten().flatten().filter_map(delay).collect()
}
