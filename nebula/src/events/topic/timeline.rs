//! When this node published and subscribed to a type, which `subscribing/gaps.rs` needs to count
//! the events that a subscriber has missed before its first session.
//!
//! The subscriber tells the publisher for how long it has been subscribed, and the publisher
//! converts that age to a sequence number. Instead of reading the clock for each event, the
//! publisher periodically records a *checkpoint*: the time, and the number of its next event.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use nebula_util::sync::Mutex;
use tokio::time::Instant;

const MAX_CHECKPOINTS: usize = 256;

#[derive(Default)]
pub(crate) struct Timeline {
    /// The sequence number of the next event at various times, oldest first.
    checkpoints: Mutex<Vec<(Instant, u64)>>,
    /// The sequence number of the last checkpoint.
    checkpoint_seq: AtomicU64,
    /// When the receiving service was last started.
    pub(crate) receiver_started_at: Mutex<Option<Instant>>,
    /// When the first subscription of the receiving service was ready.
    pub(crate) subscribed_at: Mutex<Option<Instant>>,
}

impl Timeline {
    /// Records a checkpoint now. Returns whether it is the first, upon which the caller starts the
    /// task that records the others.
    pub(crate) fn record(&self, next_seq: u64) -> bool {
        let mut checkpoints = self.checkpoints.lock();
        let is_first = checkpoints.is_empty();
        // If nothing was published since the last checkpoint, the new one replaces it.
        checkpoints.pop_if(|(_, seq)| *seq == next_seq);
        if checkpoints.len() == MAX_CHECKPOINTS {
            // Drop every second checkpoint of the older half.
            let recent = checkpoints.split_off(MAX_CHECKPOINTS / 2);
            *checkpoints = checkpoints.iter().copied().step_by(2).chain(recent).collect();
        }
        checkpoints.push((Instant::now(), next_seq));
        self.checkpoint_seq.store(next_seq, Ordering::Relaxed);
        is_first
    }

    /// Gives the first event after a checkpoint its exact time. The outbox must be locked.
    #[inline]
    pub(crate) fn on_publish(&self, seq: u64) {
        if self.checkpoint_seq.load(Ordering::Relaxed) == seq {
            self.record(seq);
        }
    }

    /// The sequence number of the first event that is known to be younger than `age`.
    pub(crate) fn first_within(&self, age: Duration) -> Option<u64> {
        self.checkpoints.lock().iter().find(|(at, _)| at.elapsed() < age).map(|(_, seq)| *seq)
    }
}
