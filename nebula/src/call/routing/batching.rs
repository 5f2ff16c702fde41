//! Call batching: sends near-simultaneous calls to the same node, so that they share packets.
//!
//! A call that shares its packets with fifteen others takes a fraction of the CPU time of a call
//! sent alone. But the node runs a batch sequentially while other nodes are idle, so only calls of
//! fast methods are batched. To identify fast methods, the caller periodically requests the
//! method's run time from the node.
//!
//! No call is held back for a batch. In a debug build, usually no method is fast enough.

// Latency would not identify a fast method, because it also grows with load and distance.

use std::sync::atomic::AtomicU32;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use macula::identity::NodeId;
use nebula_util::sync::Mutex;
use tokio::time::Instant;

/// How long a batch stays open after its first call.
const BATCH_WINDOW: Duration = Duration::from_millis(1);
/// The maximum number of calls in a batch. With more callers, several nodes work concurrently.
const MAX_CALLS: u32 = 64;
/// The longest run time of a method whose calls are batched, in microseconds.
const MAX_BATCHED_RUN_MICROS: u32 = 20;
/// One in this many calls requests the run time.
const CALLS_PER_RUN_TIME_SAMPLE: u32 = 64;

/// Batches the concurrent calls of one method. All calls in a batch go to the same node.
#[derive(Debug)]
pub(crate) struct CallBatcher {
    /// The last known run time of the method, in microseconds.
    run_time: AtomicU32,
    /// The number of calls eligible for run time sampling. Concurrent calls may lose increments.
    calls: AtomicU32,
    current: Mutex<Option<CallBatch>>,
}

/// The latest batch: its node, and the node's index among the first call's candidates.
#[derive(Clone, Copy, Debug)]
struct CallBatch {
    node: NodeId,
    index: usize,
    started_at: Instant,
    calls: u32,
}

impl Default for CallBatcher {
    fn default() -> Self {
        Self {
            run_time: AtomicU32::new(u32::MAX),
            calls: AtomicU32::new(0),
            current: Mutex::default(),
        }
    }
}

impl CallBatcher {
    /// Counts a call, and returns whether it must ask for the run time.
    pub(crate) fn requests_run_time(&self) -> bool {
        let calls = self.calls.load(Relaxed);
        self.calls.store(calls.wrapping_add(1), Relaxed);
        calls.is_multiple_of(CALLS_PER_RUN_TIME_SAMPLE)
    }

    /// Stores the method's run time on a node, in microseconds. `None` if the handler returned
    /// `Pending`.
    pub(crate) fn set_run_time(&self, micros: Option<u32>) {
        self.run_time.store(micros.unwrap_or(u32::MAX), Relaxed);
    }

    /// Whether the method is fast enough for batches.
    pub(crate) fn is_fast(&self) -> bool {
        self.run_time.load(Relaxed) <= MAX_BATCHED_RUN_MICROS
    }

    /// Adds a call that started at `began` to the current batch. Returns the batch's node and its
    /// index among the first call's candidates, or `None` if the call cannot join a batch.
    pub(crate) fn join(&self, began: Instant) -> Option<(NodeId, usize)> {
        let mut batch = self.current.lock();
        let open = batch.as_mut()?;
        // The call may predate the batch, if it had to wait for candidate nodes.
        let gap = began.saturating_duration_since(open.started_at)
            + open.started_at.saturating_duration_since(began);
        let is_open = open.calls < MAX_CALLS && gap <= BATCH_WINDOW;
        open.calls += u32::from(is_open);
        is_open.then_some((open.node, open.index))
    }

    /// Starts a batch with a call that began at this time and has chosen this node.
    pub(crate) fn start(&self, node: NodeId, index: usize, began: Instant) {
        let mut batch = self.current.lock();
        *batch = Some(CallBatch { node, index, started_at: began, calls: 1 });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[expect(clippy::disallowed_methods, reason = "the tests work with any start time")]
    fn start() -> Instant {
        Instant::now()
    }

    #[test]
    fn batch_accepts_calls_until_it_is_full_or_its_window_closes() {
        let (batcher, now, node) = (CallBatcher::default(), start(), NodeId::from_bytes([1; 32]));
        assert_eq!(batcher.join(now), None);
        batcher.start(node, 3, now);
        let joined = (0..100).filter(|_| batcher.join(now + BATCH_WINDOW).is_some()).count();
        assert_eq!(joined, 63);
        let later = now + 2 * BATCH_WINDOW;
        batcher.start(node, 3, later);
        assert_eq!(batcher.join(later + BATCH_WINDOW), Some((node, 3)));
        assert_eq!(batcher.join(later + 2 * BATCH_WINDOW), None);
        assert_eq!(
            batcher.join(later - BATCH_WINDOW),
            Some((node, 3)),
            "threads may read the clock out of order"
        );
        assert_eq!(batcher.join(now), None, "a call that began much earlier must not join");
    }

    #[test]
    fn method_is_quick_when_its_last_known_run_time_is_short() {
        let batcher = CallBatcher::default();
        assert!(!batcher.is_fast(), "the run time is not known yet");
        let asks = (0..128).filter(|_| batcher.requests_run_time()).count();
        assert_eq!(asks, 2);
        for (micros, is_fast) in
            [(Some(1), true), (Some(500), false), (Some(20), true), (None, false)]
        {
            batcher.set_run_time(micros);
            assert_eq!(batcher.is_fast(), is_fast, "{micros:?}");
        }
    }
}
