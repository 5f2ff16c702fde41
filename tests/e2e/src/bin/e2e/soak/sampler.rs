//! Measurements that a process takes of itself.

use std::fs;
use std::io;
use std::path::Path;
use std::time::Duration;

use e2e::soak::layout::{VOTES_DIR, data_dir, runtime_dir};
use e2e::soak::records::{Record as _, Sample, now};
use tokio::runtime::Handle;
use tokio::time::{Instant, sleep};

use crate::HEAP;

const SAMPLE_INTERVAL: Duration = Duration::from_secs(1);
const STALL_CHECK_INTERVAL: Duration = Duration::from_millis(250);

/// Records the resources of this process until it exits. It needs a thread of its own, because its
/// directory buffers would fragment the arenas of the workers that it measures.
pub fn record_samples(runtime: &Handle, dir: &Path, node: &str) {
    let _entered = runtime.enter();
    loop {
        std::thread::sleep(SAMPLE_INTERVAL);
        let values = measure(dir, node).expect("cannot read /proc");
        Sample { node: node.into(), time: now(), values }.append(dir);
    }
}

/// Logs when this process did not run, so that the log next to a failed call shows it.
pub async fn log_stalls() {
    loop {
        let start = Instant::now();
        sleep(STALL_CHECK_INTERVAL).await;
        let late = start.elapsed().saturating_sub(STALL_CHECK_INTERVAL);
        if late > STALL_CHECK_INTERVAL {
            eprintln!("{:.3} the process stalled for {late:.2?}", now());
        }
    }
}

/// Returns a value per [`Resource`](e2e::soak::records::Resource).
fn measure(dir: &Path, node: &str) -> io::Result<Vec<f64>> {
    let heap = e2e::heap_kib(&HEAP.stats());
    let status = fs::read_to_string("/proc/self/status")?;
    let kib = |field: &str| {
        let line = status.lines().find_map(|line| line.strip_prefix(field));
        let value = line.and_then(|line| line.trim().strip_suffix(" kB")?.parse::<f64>().ok());
        value.ok_or(io::ErrorKind::InvalidData)
    };
    let tasks = Handle::current().metrics().num_alive_tasks();
    let descriptors = fs::read_dir("/proc/self/fd")?.count();
    let raft_log = size(&data_dir(dir, node).join(VOTES_DIR), None);
    let disk = size(&data_dir(dir, node), Some(VOTES_DIR)) + size(&runtime_dir(dir), None);
    let [disk, raft_log] = [disk, raft_log].map(|bytes| bytes as f64 / 1024.0);
    let (resident, anonymous) = (kib("VmRSS:")?, kib("RssAnon:")?);
    Ok(vec![heap, resident, anonymous, tasks as f64, descriptors as f64, disk, raft_log])
}

/// The total length of the files under `path`. A file may be removed while it is listed.
fn size(path: &Path, except: Option<&str>) -> u64 {
    if except.is_some_and(|name| path.ends_with(name)) {
        return 0;
    }
    match fs::read_dir(path) {
        Ok(entries) => entries.flatten().map(|entry| size(&entry.path(), except)).sum(),
        Err(_) => path.metadata().map_or(0, |file| file.len()),
    }
}
