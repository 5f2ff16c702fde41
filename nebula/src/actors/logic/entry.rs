//! The state of one key in the actor table.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;

use super::deactivation::LeaveReason;
use super::mailbox::Mailbox;
use super::table::TICK;
use crate::contract::info::sticky_key::StickyKey;

/// Length of a statistics window. An actor's calls are counted for the current and the previous
/// window.
const WINDOW_SECONDS: u64 = 10;

/// `O` is an actor, and `W` a queued call.
pub(crate) struct Entry<O, W> {
    pub(crate) key: Arc<str>,
    pub(super) key_hash: StickyKey,
    /// `None` while a call, an activation or a deactivation has exclusive access.
    pub(super) actor: Option<O>,
    /// Whether this node may have the key's actor, so that no other node may.
    pub(super) is_admitted: bool,
    /// Whether it is admitted although the current view gives the key to no node or another.
    pub(super) is_misplaced: bool,
    /// Set while the key's owner waits for the deactivation. Dropped once that is done.
    pub(super) released: Option<watch::Sender<()>>,
    /// `None` unless a call has had to wait since the actor was last idle.
    pub(crate) mailbox: Option<Box<Mailbox<W>>>,
    /// Set once the actor is to be deactivated, which waits for its current call.
    pub(super) deactivation_reason: Option<LeaveReason>,
    /// A call or another node is waiting for the deactivation.
    pub(super) is_deactivation_awaited: bool,
    /// Whether the entry is in the table's idle list. It stays there while only timers run.
    pub(super) is_idle: bool,
    pub(super) last_used: Duration,
    /// Call counts for the statistics window that contains `last_used`, and for the previous
    /// window.
    calls: [u32; 2],
}

impl<O, W> Entry<O, W> {
    /// Creates the entry of a key that is about to be activated.
    pub(super) fn new(key: Arc<str>, key_hash: StickyKey, now: Duration) -> Self {
        Self {
            key,
            key_hash,
            actor: None,
            is_admitted: false,
            is_misplaced: false,
            released: None,
            mailbox: None,
            deactivation_reason: None,
            is_deactivation_awaited: false,
            is_idle: false,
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
