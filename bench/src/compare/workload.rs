use super::super::peers::Candidate;

/// A workload that all systems under test run, interleaved.
#[derive(Clone, Copy, Debug)]
pub struct Workload {
    /// The name in results.
    pub id: &'static str,
    /// The name in tables.
    pub title: &'static str,
    /// Concurrent callers, each with one call at a time.
    pub callers: usize,
    /// Bytes of each request and each reply.
    pub bytes: usize,
    /// The body size of a concurrent bulk transfer, which sends two bodies at a time.
    pub beside: Option<usize>,
    /// Server and client share one core.
    pub pinned: bool,
}

/// The largest body: it fits into 16 MiB together with all headers.
const LARGE: usize = (16 << 20) - 1024;
/// The body size of the bulk transfer that runs alongside small calls. Below the limits of all
/// systems under test.
const BULK: usize = 512 << 10;

/// All workloads.
pub const WORKLOADS: [Workload; 9] = [
    calls("seq", "64 B, one at a time", 1, 64),
    calls("c64", "64 B, 64 callers", 64, 64),
    calls("c256", "64 B, 256 callers", 256, 64),
    calls("c64-4k", "4 KiB, 64 callers", 64, 4 << 10),
    calls("bulk", "64 KiB, 8 callers", 8, 64 << 10),
    calls("large", "16 MiB, one at a time", 1, LARGE),
    Workload {
        beside: Some(BULK),
        ..calls("beside", "64 B, one at a time, during a bulk transfer", 1, 64)
    },
    Workload { pinned: true, ..calls("pinned-seq", "64 B, one at a time, one core", 1, 64) },
    Workload { pinned: true, ..calls("pinned-c64", "64 B, 64 callers, one core", 64, 64) },
];

const fn calls(id: &'static str, title: &'static str, callers: usize, bytes: usize) -> Workload {
    Workload { id, title, callers, bytes, beside: None, pinned: false }
}

impl Workload {
    /// Whether the system under test supports this workload's body size.
    pub fn suits(&self, candidate: &Candidate) -> bool {
        self.bytes.max(self.beside.unwrap_or(0)) <= candidate.largest
    }

    /// The command for the client, with this duration.
    pub fn order(&self, millis: u128) -> String {
        let (callers, bytes) = (self.callers, self.bytes);
        match self.beside {
            Some(bulk) => format!("beside {bulk} {callers} {bytes} {millis}"),
            None => format!("run {callers} {bytes} {millis}"),
        }
    }
}
