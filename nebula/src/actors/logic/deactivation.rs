//! Why actors are deactivated, and the queue in which they wait for `on_leave`.

use super::mailbox::Waiter;
use super::table::Table;

/// The reason for an actor's deactivation, passed to `on_leave`.
///
/// The hook runs for up to 5 s, after the actor's last call and before the key's next activation.
/// It is skipped after a crash, an interrupted `&mut self` method or timer,
/// [`Key::discard`](crate::keyed::Key::discard), or a lapse of the node's
/// [lease](crate::guide::leases).
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
#[non_exhaustive]
pub enum LeaveReason {
    /// The actor received no call within the [idle timeout](nebula::Service::idle_after).
    Idle,
    /// The node has [too many actors](nebula::Service::max_objects), and evicted the one that was
    /// idle longest.
    Crowded,
    /// The key moves to another node.
    Moved,
    /// The service no longer accepts calls on this node.
    Stopped,
}

impl LeaveReason {
    /// Whether queued calls must resolve the owner of the key again.
    #[inline]
    fn releases_key(self) -> bool {
        matches!(self, Self::Moved | Self::Stopped)
    }
}

impl<O, W: Waiter> Table<O, W> {
    /// Deactivates an actor after its current call.
    pub(crate) fn deactivate(&mut self, id: u32, reason: LeaveReason) {
        let Some(entry) = self.entry(id) else { return };
        let previous_reason = entry.deactivation_reason;
        let is_unused = entry.actor.is_some();

        // A reason that releases the key is never replaced.
        entry.deactivation_reason =
            previous_reason.filter(|previous| previous.releases_key()).or(Some(reason));
        // Dropping the waiters rejects their calls, which then try another node.
        if reason.releases_key() {
            entry.mailbox = None;
        }

        // An activation that waits for its key must wake up to see that it has failed.
        let is_waiting = !entry.is_admitted;
        self.needs_wakeup |= is_waiting;

        if previous_reason.is_none() {
            self.deactivating_count += 1;
            // Otherwise `finish` queues the deactivation when the actor is returned.
            if is_unused {
                self.deactivations.push_back(id);
            }
        }
        self.mark_used(id);
    }

    /// Moves a deactivation to the front of the queue, the first time that something waits for it.
    pub(super) fn prioritize_deactivation(&mut self, id: u32) {
        let Some(entry) = self.entry(id) else { return };
        if !entry.is_deactivation_awaited {
            entry.is_deactivation_awaited = true;
            self.deactivations.push_front(id);
        }
    }

    pub(crate) fn has_deactivations(&self) -> bool {
        !self.deactivations.is_empty()
    }

    /// Takes exclusive access to the next actor to deactivate. Release it by calling
    /// [`finish`](Self::finish) without the actor.
    pub(crate) fn next_deactivation(&mut self) -> Option<(u32, O, LeaveReason)> {
        loop {
            let id = self.deactivations.pop_front()?;
            if let Some(entry) = self.entry(id)
                && let Some(reason) = entry.deactivation_reason
                && let Some(actor) = entry.actor.take()
            {
                return Some((id, actor, reason));
            }
        }
    }
}
