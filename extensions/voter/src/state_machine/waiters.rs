//! Calls that wait for a lock to change holder: [`LockWaiters`].

use std::collections::BTreeMap;

use nebula::extend::locks::Claim;
use nebula::extend::util::Mutex;
use tokio::sync::oneshot;

use super::table::ChangedLock;

/// What a call waits for.
#[derive(Clone, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub(crate) enum AwaitedChange {
    /// The claim is granted its lock.
    Grant(Claim),
    /// The named lock changes holder.
    HolderChange(String),
    /// Any lock is released and has no waiters.
    AnyFree,
}

/// The calls waiting on this voter. A change wakes only the calls that it affects, because a lock
/// may have a thousand waiters.
#[derive(Debug, Default)]
pub(crate) struct LockWaiters(Mutex<BTreeMap<AwaitedChange, Vec<oneshot::Sender<()>>>>);

impl LockWaiters {
    /// Returns a receiver that resolves on the next such change. To avoid a lost wakeup, check the
    /// table after calling this and before awaiting.
    pub(crate) fn subscribe(&self, change: AwaitedChange) -> oneshot::Receiver<()> {
        let (sender, receiver) = oneshot::channel();
        self.0.lock().entry(change).or_default().push(sender);
        receiver
    }

    /// Wakes the calls that wait for these changes.
    pub(crate) fn notify(&self, changed: Vec<ChangedLock>) {
        let mut calls = self.0.lock();
        for ChangedLock { name, holder } in changed {
            // Dropping the senders wakes the receivers.
            calls.remove(&AwaitedChange::HolderChange(name));
            calls.remove(&holder.map_or(AwaitedChange::AnyFree, AwaitedChange::Grant));
        }
    }

    /// Wakes all calls, because the whole table has changed.
    pub(crate) fn notify_all(&self) {
        self.0.lock().clear();
    }

    /// Removes the calls that are no longer waiting.
    pub(crate) fn remove_closed(&self) {
        self.0.lock().retain(|_, calls| {
            calls.retain(|call| !call.is_closed());
            !calls.is_empty()
        });
    }
}
