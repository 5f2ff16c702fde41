use std::fs::File;
use std::io::Write;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread;
use std::time::{Duration, Instant};

/// A machine stall this long may have kept a node from renewing its locks: an election has several
/// steps, and each waits for a CPU or a disk.
const LONG_STALL: Duration = Duration::from_millis(500);
const WRITE_INTERVAL: Duration = Duration::from_millis(10);

/// Measures machine stalls, with a thread that repeatedly writes to disk.
///
/// Locks are lost after 4.5 s and nodes are declared dead soon after that, regardless of the cause.
/// So a test of real processes that expects no lost locks and no dead nodes must be able to rule
/// out a machine stall.
#[derive(Debug)]
pub struct Stalls(Arc<AtomicU64>);

impl Stalls {
    /// Starts measuring, with a file in this directory.
    ///
    /// # Panics
    /// If the file cannot be created.
    pub fn watch(dir: &Path) -> Self {
        let mut file = File::create(dir.join("stalls")).expect("cannot create the file");
        let longest = Arc::<AtomicU64>::default();
        let measured = Arc::downgrade(&longest);
        thread::spawn(move || {
            while let Some(longest) = measured.upgrade() {
                let began = Instant::now();
                thread::sleep(WRITE_INTERVAL);
                file.write_all(b"1")
                    .and_then(|()| file.sync_data())
                    .expect("cannot write the file");
                longest.fetch_max(began.elapsed().as_millis() as u64, Ordering::Relaxed);
            }
        });
        Self(longest)
    }

    /// Returns the longest stall.
    pub fn longest(&self) -> Duration {
        Duration::from_millis(self.0.load(Ordering::Relaxed))
    }

    /// Whether a stall may explain a lost lock, or a node that was declared dead.
    pub fn were_long(&self) -> bool {
        self.longest() > LONG_STALL
    }
}
