use std::fs::File;
use std::io::Write;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread;
use std::time::{Duration, Instant};

/// A machine that has stood still for this time may have kept a node from renewing its locks: an election has several
/// steps, and each waits for a processor or a disk.
const LONG: Duration = Duration::from_millis(500);
const PAUSE: Duration = Duration::from_millis(10);

/// Measures how long the machine stands still, with a thread that writes to the disk again and again.
///
/// Locks are lost after 4.5 s and nodes are taken for dead soon after that, whatever the reason. So a test of real
/// processes that expects neither has to know whether the machine is the reason.
#[derive(Debug)]
pub struct Stalls(Arc<AtomicU64>);

impl Stalls {
    /// Begins to measure. It needs a file in this directory.
    ///
    /// # Panics
    /// If the system refuses the file.
    pub fn watch(dir: &Path) -> Self {
        let mut file = File::create(dir.join("stalls")).expect("a file");
        let longest = Arc::<AtomicU64>::default();
        let measured = Arc::downgrade(&longest);
        thread::spawn(move || {
            while let Some(longest) = measured.upgrade() {
                let began = Instant::now();
                thread::sleep(PAUSE);
                file.write_all(b"1").and_then(|()| file.sync_data()).expect("a disk with room");
                longest.fetch_max(began.elapsed().as_millis() as u64, Ordering::Relaxed);
            }
        });
        Self(longest)
    }

    /// Returns the longest time for which it has stood still.
    pub fn longest(&self) -> Duration {
        Duration::from_millis(self.0.load(Ordering::Relaxed))
    }

    /// Whether the machine may be the reason for a lock that was lost, or a node that was taken for dead.
    pub fn were_long(&self) -> bool {
        self.longest() > LONG
    }
}
