use std::fs::File;
use std::io::Write;
use std::ops::Range;
use std::path::Path;
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::{Duration, Instant};

/// A machine stall this long may have kept a node from renewing its locks: an election has several
/// steps, and each waits for a CPU or a disk.
const LONG_STALL: Duration = Duration::from_millis(500);
const WRITE_INTERVAL: Duration = Duration::from_millis(10);
/// A healthy machine sleeps and writes within this time.
const NORMAL_PROBE_TIME: Duration = Duration::from_millis(50);

/// Measures machine stalls, with a thread that repeatedly writes to disk.
///
/// Locks are lost after 4.5 s and nodes are declared dead soon after that, regardless of the cause.
/// So a test of real processes that expects no lost locks and no dead nodes must be able to rule
/// out a machine stall.
#[derive(Debug)]
pub struct Stalls(Arc<Mutex<Probes>>);

/// A probe is one sleep and one write.
#[derive(Debug)]
struct Probes {
    current_began: Instant,
    longest: Duration,
    /// The times during which a probe was overdue.
    overdue: Vec<Range<Instant>>,
}

impl Probes {
    fn current_overdue(&self, now: Instant) -> Range<Instant> {
        self.current_began + NORMAL_PROBE_TIME..now
    }

    fn finish(&mut self, now: Instant) {
        let overdue = self.current_overdue(now);
        if !overdue.is_empty() {
            self.overdue.push(overdue);
        }
        self.longest = self.longest.max(now - self.current_began);
        self.current_began = now;
    }
}

impl Stalls {
    /// Starts measuring, with a file in this directory.
    ///
    /// # Panics
    /// If the file cannot be created.
    pub fn watch(dir: &Path) -> Self {
        let mut file = File::create(dir.join("stalls")).expect("cannot create the file");
        let probes = Arc::new(Mutex::new(Probes {
            current_began: Instant::now(),
            longest: Duration::ZERO,
            overdue: Vec::new(),
        }));
        let measured = Arc::downgrade(&probes);
        thread::spawn(move || {
            while let Some(probes) = measured.upgrade() {
                thread::sleep(WRITE_INTERVAL);
                file.write_all(b"1")
                    .and_then(|()| file.sync_data())
                    .expect("cannot write the file");
                probes.lock().unwrap().finish(Instant::now());
            }
        });
        Self(probes)
    }

    /// Returns the longest stall.
    pub fn longest(&self) -> Duration {
        self.0.lock().unwrap().longest
    }

    /// Returns for how much of this period the machine or its disk stalled.
    pub fn total_during(&self, period: Range<Instant>) -> Duration {
        let probes = self.0.lock().unwrap();
        let current = probes.current_overdue(Instant::now());
        let overlap = |stall: &Range<Instant>| {
            stall.end.min(period.end).saturating_duration_since(stall.start.max(period.start))
        };
        probes.overdue.iter().chain([&current]).map(overlap).sum()
    }

    /// Whether a stall may explain a lost lock, or a node that was declared dead.
    pub fn were_long(&self) -> bool {
        self.longest() > LONG_STALL
    }
}
