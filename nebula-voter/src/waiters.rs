//! The calls that wait until a lock has another holder: [`LockWaiters`].

use std::collections::BTreeMap;

use macula::sync::Mutex;
use nebula::lock::contract::Claim;
use tokio::sync::oneshot;

use crate::table::ChangedLock;

/// What a call waits for.
#[derive(Clone, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub(crate) enum AwaitedChange {
    /// The claim holds its lock.
    Grant(Claim),
    /// The lock of this name has another holder.
    Change(String),
    /// Some lock is given back, and nobody waits for it.
    AnyFree,
}

/// The calls that wait at this voter. Only those are woken that a change is for: a lock may have a thousand of them.
#[derive(Debug, Default)]
pub(crate) struct LockWaiters(Mutex<BTreeMap<AwaitedChange, Vec<oneshot::Sender<()>>>>);

impl LockWaiters {
    /// Returns what is ready after the next such change. Look at the table after calling this, and before awaiting.
    pub(crate) fn next(&self, change: AwaitedChange) -> oneshot::Receiver<()> {
        let (sender, receiver) = oneshot::channel();
        self.0.lock().entry(change).or_default().push(sender);
        receiver
    }

    /// Wakes those who wait for these changes.
    pub(crate) fn notify(&self, changed: Vec<ChangedLock>) {
        let mut calls = self.0.lock();
        for ChangedLock { name, holder } in changed {
            // Dropping the senders wakes the receivers.
            calls.remove(&AwaitedChange::Change(name));
            calls.remove(&holder.map_or(AwaitedChange::AnyFree, AwaitedChange::Grant));
        }
    }

    /// Wakes everybody, since the whole table has changed.
    pub(crate) fn notify_all(&self) {
        self.0.lock().clear();
    }

    /// Forgets the calls that do not wait any more.
    pub(crate) fn remove_closed(&self) {
        self.0.lock().retain(|_, calls| {
            calls.retain(|call| !call.is_closed());
            !calls.is_empty()
        });
    }
}
