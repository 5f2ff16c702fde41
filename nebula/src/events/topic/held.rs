//! A leaf's queues of the events that it holds for queue groups, which `leaves/held.rs` fills and
//! empties.
//!
//! A leaf uploads its events to a hub, which queues them for each group that has workers. The reply
//! names the groups. For a known group that the hub has skipped, the leaf *holds* the events, and
//! offers them again until a hub accepts them or the group has been absent for `RETENTION`.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use nebula_util::sync::Mutex;
use tokio::sync::Notify;
use tokio::time::Instant;

use super::logic::outbox::MAX_GROUPS;
use crate::cluster::logic::departures::RETENTION;
use crate::events::wire::frames::EncodedEvent;
use crate::events::wire::leaf_protocol::{Groups, MAX_NAME_BYTES};

/// The queue of each group that this leaf knows, by the group's name. A queue may be empty.
#[derive(Default)]
pub(crate) struct HeldEvents(pub(crate) Mutex<BTreeMap<String, HeldQueue>>);

#[derive(Default)]
pub(crate) struct HeldQueue {
    pub(crate) events: VecDeque<EncodedEvent>,
    /// The memory that `events` take.
    pub(crate) bytes: usize,
    /// The number of events that were taken from `events`, and are being offered to a hub.
    pub(crate) in_flight: usize,
    /// Dropped on overflow, and not yet reported.
    pub(crate) dropped: usize,
    /// Since when no hub has accepted events for the group. `None` while hubs accept them.
    pub(crate) absent_since: Option<Instant>,
    /// Wakes the task that offers the events, while there is one.
    pub(crate) sender: Option<Arc<Notify>>,
}

impl HeldQueue {
    pub(crate) fn has_expired(&self) -> bool {
        self.absent_since.is_some_and(|since| since.elapsed() >= RETENTION)
    }

    pub(crate) fn wake(&self) {
        self.sender.iter().for_each(|sender| sender.notify_one());
    }

    /// Drops all queued events. Returns the number of events that are lost and not yet reported.
    pub(crate) fn clear(&mut self) -> usize {
        self.bytes = 0;
        std::mem::take(&mut self.events).len() + std::mem::take(&mut self.dropped)
    }
}

impl HeldEvents {
    /// Calls `work` with the queue of a group, which is created if necessary.
    /// Returns `None` if the group is new and exceeds a limit.
    pub(crate) fn with<R>(&self, group: &str, work: impl FnOnce(&mut HeldQueue) -> R) -> Option<R> {
        let mut groups = self.0.lock();
        if !groups.contains_key(group) && groups.len() < MAX_GROUPS && group.len() <= MAX_NAME_BYTES
        {
            groups.insert(group.to_owned(), HeldQueue::default());
        }
        groups.get_mut(group).map(work)
    }

    /// Updates the known groups from a hub's reply to an upload. Returns those that the hub has
    /// skipped, and that therefore lack the upload's events.
    pub(crate) fn learn(&self, Groups { queued, absent }: &Groups) -> Vec<String> {
        for group in queued.iter().chain(absent) {
            self.with(group, |_| ());
        }

        let mut skipped = Vec::new();
        self.0.lock().retain(|group, queue| {
            if queued.contains(group) {
                // If the group has returned, its held events can be offered immediately.
                if queue.absent_since.take().is_some() {
                    queue.wake();
                }
            } else if !queue.has_expired() || absent.contains(group) {
                // An expired group starts a new period, because the hub still expects its workers.
                queue.absent_since = queue.absent_since.filter(|_| !queue.has_expired());
                queue.absent_since.get_or_insert_with(Instant::now);
                skipped.push(group.clone());
            }
            // An expired group is forgotten, but not before its task has reported the loss.
            !queue.has_expired() || queue.sender.is_some()
        });
        skipped
    }
}
