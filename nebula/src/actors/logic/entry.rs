//! The state of one key in the actor table.

use std::sync::Arc;
use std::time::Duration;

use super::deactivation::LeaveReason;
use super::mailbox::Mailbox;
use super::peers::Member;
use super::table::TICK;

/// Length of a statistics window. An actor's calls are counted for the current and the previous
/// window.
const WINDOW_SECONDS: u64 = 10;

/// `N` is a node id, `O` an actor, and `W` a queued call.
pub(crate) struct Entry<N: Member, O, W> {
    pub(crate) key: Arc<str>,
    pub(super) key_hash: N::KeyHash,
    /// `None` while a call, an activation or a deactivation has exclusive access.
    pub(super) actor: Option<O>,
    /// The nodes that have agreed to the claim. `None` once the actor may be activated.
    pub(super) claim_acks: Option<Vec<N>>,
    /// `None` unless a call has had to wait since the actor was last idle.
    pub(crate) mailbox: Option<Box<Mailbox<W>>>,
    /// Set once the actor is to be deactivated, which waits for its current call.
    pub(super) deactivation_reason: Option<LeaveReason>,
    /// A call or another node is waiting for the deactivation.
    pub(super) is_deactivation_awaited: bool,
    /// Whether the entry is in the table's idle list. It stays there while only timers run.
    pub(super) is_idle: bool,
    /// How many actors wait for the call that has exclusive access, or for which the loader runs.
    /// Only an exclusive service records it: see `held_shards.rs`.
    pub(super) chain_length: u8,
    pub(super) last_used: Duration,
    /// Call counts for the statistics window that contains `last_used`, and for the previous
    /// window.
    calls: [u32; 2],
}

impl<N: Member, O, W> Entry<N, O, W> {
    /// Creates the entry of a key that is about to be claimed.
    pub(super) fn new(key: Arc<str>, key_hash: N::KeyHash, now: Duration) -> Self {
        Self {
            key,
            key_hash,
            actor: None,
            claim_acks: Some(Vec::new()),
            mailbox: None,
            deactivation_reason: None,
            is_deactivation_awaited: false,
            is_idle: false,
            chain_length: 0,
            last_used: now,
            // Counts the call that creates the entry.
            calls: [1, 0],
        }
    }

    /// Number of running and queued calls.
    pub(crate) fn load(&self) -> usize {
        usize::from(self.actor.is_none()) + self.mailbox.as_ref().map_or(0, |calls| calls.len())
    }

    /// Time since a call last started or finished.
    pub(crate) fn idle_time(&self, now: Duration) -> Duration {
        now.saturating_sub(self.last_used)
    }

    /// Number of calls in the last 10 to 20 seconds, and the length of that window.
    pub(crate) fn recent_calls(&self, now: Duration) -> (u32, Duration) {
        let [current, previous] = self.calls_at(now);
        let window_start = Duration::from_secs(now.as_secs() / WINDOW_SECONDS * WINDOW_SECONDS);
        let span = now - window_start.saturating_sub(Duration::from_secs(WINDOW_SECONDS));
        (current.saturating_add(previous), span.max(TICK))
    }

    /// The counts for the window that contains `now`, and for the previous window.
    fn calls_at(&self, now: Duration) -> [u32; 2] {
        let [current, _] = self.calls;
        let window = |time: Duration| time.as_secs() / WINDOW_SECONDS;
        let elapsed_windows = window(now).wrapping_sub(window(self.last_used));
        match elapsed_windows {
            0 => self.calls,
            1 => [0, current],
            _ => [0, 0],
        }
    }

    /// Marks the actor as used at `now`, and counts this many new calls.
    pub(super) fn touch(&mut self, now: Duration, calls: u32) {
        let [current, previous] = self.calls_at(now);
        self.calls = [current.saturating_add(calls), previous];
        self.last_used = now;
    }
}
