//! The values of all domains, which several threads update one after the other.
//!
//! The lock is only held for a read or a swap, never while application code runs. Instead, an
//! update holds a [`ValueUpdateGuard`] for its value: other writers of that value wait for it, and
//! readers do not. A thread holds at most one guard and waits for none while it holds one, so
//! updates cannot deadlock.

use std::cell::Cell;
use std::fmt;
use std::marker::PhantomData;
use std::sync::{Condvar, Mutex, MutexGuard, PoisonError};

use super::any_value::ErasedValue;
use super::values::ValuesByDomain;

thread_local! {
    /// Whether this thread runs an update, in any registry.
    static IS_UPDATING: Cell<bool> = const { Cell::new(false) };
}

/// The values, and a condition variable for waiting writers.
#[derive(Default)]
pub(crate) struct DomainStore {
    values: Mutex<ValuesByDomain>,
    /// Notified when an update ends.
    ended: Condvar,
}

/// The exclusive right to update a value, until dropped.
#[must_use]
pub(crate) struct ValueUpdateGuard<'t> {
    store: &'t DomainStore,
    domain: &'t str,
    key: &'t str,
    number: u64,
    /// Makes the guard `!Send`: it must be dropped in the thread that created it.
    thread: PhantomData<*const ()>,
}

impl DomainStore {
    /// Locks the values without waiting for updates.
    pub(crate) fn now(&self) -> MutexGuard<'_, ValuesByDomain> {
        self.values.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Locks the values after the update of this one, if any, has ended. A thread that runs an
    /// update does not wait.
    pub(crate) fn wait_until_idle(
        &self,
        domain: &str,
        key: &str,
    ) -> MutexGuard<'_, ValuesByDomain> {
        let values = self.now();
        if is_updating() {
            return values;
        }
        self.ended
            .wait_while(values, |values| values.is_changing(domain, key))
            .unwrap_or_else(PoisonError::into_inner)
    }

    /// Waits for other updates of a value and starts one; `None` if there is no value. The thread
    /// must not run an update.
    pub(crate) fn begin<'t>(
        &'t self,
        domain: &'t str,
        key: &'t str,
    ) -> Option<(ErasedValue, ValueUpdateGuard<'t>)> {
        debug_assert!(!is_updating());
        let (value, number) = self.wait_until_idle(domain, key).begin(domain, key)?;
        IS_UPDATING.set(true);
        Some((value, ValueUpdateGuard { store: self, domain, key, number, thread: PhantomData }))
    }
}

impl ValueUpdateGuard<'_> {
    /// Ends the update with a new value. Returns `false`, and changes nothing, if the update was
    /// overtaken.
    pub(crate) fn commit(self, value: ErasedValue) -> bool {
        let Self { store, domain, key, number, .. } = self;
        let left = store.now().commit(domain, key, number, value);
        // The remaining value is dropped after the guard, when the thread may write again.
        drop(self);
        left.is_ok()
    }
}

impl Drop for ValueUpdateGuard<'_> {
    fn drop(&mut self) {
        self.store.now().end(self.domain, self.key, self.number);
        self.store.ended.notify_all();
        IS_UPDATING.set(false);
    }
}

/// Whether this thread runs an update.
pub(crate) fn is_updating() -> bool {
    IS_UPDATING.get()
}

impl fmt::Debug for DomainStore {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.now().fmt(f)
    }
}
