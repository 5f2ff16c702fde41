//! Values that outlive the services of a node, with updates serialized across threads.
//!
//! The lock is only held for a read or a swap, never while application code runs. Instead, an
//! update holds a [`ValueUpdateGuard`] for its value: other writers of that value wait for it, and
//! readers do not. A thread that holds a guard never acquires or waits for another guard, so
//! updates cannot deadlock.

use std::cell::Cell;
use std::fmt;
use std::marker::PhantomData;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};

use nebula_util::panics::panic_message;

use super::error::ValueError;
use super::tables::{ErasedValue, ValuesByDomain};

/// A key-value namespace: see [`Registry::domain`](super::Registry::domain).
///
/// Values stay until they are removed or the node is [shut down](crate::Node::shutdown),
/// independent of the services that use them. They are local to this node and never sent. A clone
/// is another handle to the same domain.
///
/// A value keeps the type it was stored with: `put("hits", 0)` stores an `i32`.
///
/// ```
/// use nebula::registry::Registry;
///
/// # fn main() -> nebula::Result<()> {
/// let registry = Registry::default();             // or use a node's registry
/// let billing = registry.domain("billing");
///
/// billing.put_new("invoices", 0_i64);             // no-op if an earlier service has set it
/// assert_eq!(billing.increment("invoices", 2)?, 2);
///
/// billing.put("rates", vec![19_u32, 7]);
/// let rates = billing.update("rates", |rates: &mut Vec<u32>| {
///     rates.push(0);
///     rates.len()
/// })?;
/// assert_eq!(rates, 3);
/// assert_eq!(*billing.get::<Vec<u32>>("rates").unwrap(), [19, 7, 0]);
///
/// billing.insert_unique("countries", "de")?;
/// billing.insert_unique("countries", "fr")?;
/// assert!(!billing.insert_unique("countries", "de")?);
/// assert_eq!(*billing.get::<Vec<&str>>("countries").unwrap(), ["fr", "de"]);
/// # Ok(())
/// # }
/// ```
///
/// # Blocking
///
/// Reads never wait for application code; during an [`update`](Self::update) they return the
/// previous value. A write to a value that is being updated blocks its thread until the update
/// finishes; other values are not affected. The order in which blocked writers resume is
/// unspecified.
///
/// Inside an update, reads are allowed. Another update, [`increment`](Self::increment) or
/// [`insert_unique`](Self::insert_unique) is rejected with [`ValueError::Nested`];
/// [`put`](Self::put) and [`remove`](Self::remove) take effect immediately. If they change a value
/// that is being updated, on any thread, that update fails with [`ValueError::Overtaken`]. So a
/// running update never waits for another. An update that waits for a thread which writes the same
/// value deadlocks.
#[derive(Clone)]
pub struct Domain {
    pub(super) name: Arc<str>,
    pub(super) values: Arc<DomainStore>,
}

impl Domain {
    /// The name of the domain.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Returns the value, if it exists and has type `T`.
    pub fn get<T: Send + Sync + 'static>(&self, key: &str) -> Option<Arc<T>> {
        self.values.lock().get(&self.name, key)?.get()
    }

    /// Returns the value, or `default` without storing it.
    pub fn get_or<T: Send + Sync + 'static>(&self, key: &str, default: T) -> Arc<T> {
        self.get(key).unwrap_or_else(|| Arc::new(default))
    }

    /// Whether the key has a value of any type.
    pub fn contains(&self, key: &str) -> bool {
        self.values.lock().get(&self.name, key).is_some()
    }

    /// Stores a value, replacing any previous value of any type. Returns the previous value if it
    /// has the same type.
    pub fn put<T: Send + Sync + 'static>(&self, key: &str, value: T) -> Option<Arc<T>> {
        let value = ErasedValue::new(Arc::new(value));
        let previous = self.values.wait_until_idle(&self.name, key).put(&self.name, key, value);
        previous?.get()
    }

    /// Stores a value unless the key already has a value of any type. Returns whether it was
    /// stored.
    pub fn put_new<T: Send + Sync + 'static>(&self, key: &str, value: T) -> bool {
        self.insert_if_absent(key, ErasedValue::new(Arc::new(value)))
    }

    /// Removes a value. Returns whether there was one.
    pub fn remove(&self, key: &str) -> bool {
        let removed = self.values.wait_until_idle(&self.name, key).remove(&self.name, key);
        removed.is_some()
    }

    /// Adds to a number, and returns the sum.
    ///
    /// # Errors
    ///
    /// There is no value, it is not an `i64`, or the sum overflows; or this was called inside an
    /// update. The value is unchanged.
    pub fn increment(&self, key: &str, by: i64) -> Result<i64, ValueError> {
        self.reject_nested(key)?;
        let mut values = self.values.wait_until_idle(&self.name, key);
        let any_value = values.get(&self.name, key).ok_or_else(|| self.missing(key))?;
        let value =
            *any_value.get::<i64>().ok_or_else(|| self.wrong_type::<i64>(key, any_value))?;
        let sum = value.checked_add(by).ok_or_else(|| {
            let (domain, key) = self.error_location(key);
            ValueError::Overflow { domain, key, value, by }
        })?;
        values.put(&self.name, key, ErasedValue::new(Arc::new(sum)));
        Ok(sum)
    }

    /// Updates a value, and returns the result of `change`. Updates of one value are serialized;
    /// see [Blocking](Self#blocking).
    ///
    /// `change` works on a clone, which replaces the value at the end. It should be short, since
    /// other threads may wait for it.
    ///
    /// ```
    /// use nebula::registry::{Registry, ValueError};
    ///
    /// let domain = Registry::default().domain("stock");
    /// domain.put("pears", 2_u32);
    ///
    /// let error = domain.update("pears", |pears: &mut u32| {
    ///     *pears = 0;
    ///     assert!(*pears > 0, "sold out");
    /// });
    /// assert!(matches!(error, Err(ValueError::Panicked { .. })));
    /// assert_eq!(*domain.get::<u32>("pears").unwrap(), 2);
    /// ```
    ///
    /// # Errors
    ///
    /// The value is missing or has another type; `change` or the cloning panicked; the value was
    /// replaced or removed during the update, or this was called inside an update. The value is
    /// unchanged, or as the concurrent write left it.
    pub fn update<T, R>(&self, key: &str, change: impl FnOnce(&mut T) -> R) -> Result<R, ValueError>
    where
        T: Clone + Send + Sync + 'static,
    {
        self.read_modify_write(key, |value: &T| {
            let mut value = value.clone();
            let result = change(&mut value);
            (Some(value), result)
        })
    }

    /// Prepends a value to a `Vec<T>` unless the list already contains it. Returns whether the
    /// value was inserted. Creates the list if the key has no value yet.
    ///
    /// This compares and copies all elements, so use it for short lists only.
    ///
    /// # Errors
    ///
    /// The value is not a `Vec<T>`; comparing or cloning panicked; the value was replaced or
    /// removed during the update, or this was called inside an update. The list is unchanged, or as
    /// the concurrent write left it.
    pub fn insert_unique<T>(&self, key: &str, value: T) -> Result<bool, ValueError>
    where
        T: Clone + PartialEq + Send + Sync + 'static,
    {
        self.reject_nested(key)?;
        let list = self.catch_panic(key, || ErasedValue::new(Arc::new(vec![value.clone()])))?;
        loop {
            if self.insert_if_absent(key, list.clone()) {
                return Ok(true);
            }
            let inserted = self.read_modify_write(key, |list: &Vec<T>| {
                if list.contains(&value) {
                    return (None, false);
                }
                let mut extended = Vec::with_capacity(list.len() + 1);
                extended.push(value.clone());
                extended.extend_from_slice(list);
                (Some(extended), true)
            });
            // `Missing` means that a concurrent removal won the race, so retry.
            if !matches!(inserted, Err(ValueError::Missing { .. })) {
                return inserted;
            }
        }
    }

    fn insert_if_absent(&self, key: &str, value: ErasedValue) -> bool {
        // An existing value is left unchanged, so there is no need to wait for its update.
        let mut values = self.values.lock();
        let is_new = values.get(&self.name, key).is_none();
        if is_new {
            values.put(&self.name, key, value);
        }
        is_new
    }

    /// Read-modify-write, serialized with other updates of the value. `work` returns the new value,
    /// or `None` to keep the current value.
    fn read_modify_write<T: Send + Sync + 'static, R>(
        &self,
        key: &str,
        work: impl FnOnce(&T) -> (Option<T>, R),
    ) -> Result<R, ValueError> {
        self.reject_nested(key)?;
        // Declared in this order so that the old value, if this is its last `Arc`, is dropped after
        // the guard.
        let (any_value, guard) =
            self.values.begin(&self.name, key).ok_or_else(|| self.missing(key))?;
        let previous = any_value.get::<T>().ok_or_else(|| self.wrong_type::<T>(key, &any_value))?;
        let (value, result) = self.catch_panic(key, || work(&previous))?;
        if value.is_none_or(|value| guard.commit(ErasedValue::new(Arc::new(value)))) {
            return Ok(result);
        }
        let (domain, key) = self.error_location(key);
        Err(ValueError::Overtaken { domain, key })
    }

    fn catch_panic<R>(&self, key: &str, work: impl FnOnce() -> R) -> Result<R, ValueError> {
        // A panic can only leave the clone in an invalid state, and the clone is discarded.
        catch_unwind(AssertUnwindSafe(work)).map_err(|panic| {
            let (domain, key) = self.error_location(key);
            ValueError::Panicked { domain, key, message: panic_message(panic) }
        })
    }

    fn reject_nested(&self, key: &str) -> Result<(), ValueError> {
        if is_updating() {
            let (domain, key) = self.error_location(key);
            return Err(ValueError::Nested { domain, key });
        }
        Ok(())
    }

    fn missing(&self, key: &str) -> ValueError {
        let (domain, key) = self.error_location(key);
        ValueError::Missing { domain, key }
    }

    fn wrong_type<T>(&self, key: &str, any_value: &ErasedValue) -> ValueError {
        let (domain, key) = self.error_location(key);
        let found = any_value.type_name();
        let expected = std::any::type_name::<T>();
        ValueError::WrongType { domain, key, found, expected }
    }

    fn error_location(&self, key: &str) -> (Box<str>, Box<str>) {
        (Box::from(&*self.name), key.into())
    }
}

impl fmt::Debug for Domain {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Domain").field(&self.name).finish()
    }
}

thread_local! {
    /// Whether this thread runs an update, in any registry.
    static IS_UPDATING: Cell<bool> = const { Cell::new(false) };
}

/// The values, and a condition variable for waiting writers.
#[derive(Default)]
pub(crate) struct DomainStore {
    values: Mutex<ValuesByDomain>,
    /// Notified when an update ends.
    update_finished: Condvar,
}

/// A guard that grants exclusive update access to a value.
#[must_use]
pub(crate) struct ValueUpdateGuard<'t> {
    store: &'t DomainStore,
    domain: &'t str,
    key: &'t str,
    update_id: u64,
    /// Makes the guard `!Send`: it must be dropped in the thread that created it.
    thread: PhantomData<*const ()>,
}

impl DomainStore {
    /// Locks the values without waiting for updates.
    pub(crate) fn lock(&self) -> MutexGuard<'_, ValuesByDomain> {
        self.values.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Locks the values once any update of this value has finished. A thread that is running an
    /// update does not wait.
    pub(crate) fn wait_until_idle(
        &self,
        domain: &str,
        key: &str,
    ) -> MutexGuard<'_, ValuesByDomain> {
        let values = self.lock();
        if is_updating() {
            return values;
        }
        self.update_finished
            .wait_while(values, |values| values.has_update_in_progress(domain, key))
            .unwrap_or_else(PoisonError::into_inner)
    }

    /// Waits for other updates of a value, then starts a new update; `None` if there is no value.
    /// Must not be called from inside an update.
    pub(crate) fn begin<'t>(
        &'t self,
        domain: &'t str,
        key: &'t str,
    ) -> Option<(ErasedValue, ValueUpdateGuard<'t>)> {
        debug_assert!(!is_updating());
        let (value, update_id) = self.wait_until_idle(domain, key).begin(domain, key)?;
        IS_UPDATING.set(true);
        Some((value, ValueUpdateGuard { store: self, domain, key, update_id, thread: PhantomData }))
    }
}

impl ValueUpdateGuard<'_> {
    /// Commits the update. Returns `false`, and changes nothing, if a concurrent write superseded
    /// it.
    pub(crate) fn commit(self, value: ErasedValue) -> bool {
        let Self { store, domain, key, update_id, .. } = self;
        let displaced = store.lock().commit(domain, key, update_id, value);
        // The displaced or rejected value is dropped after the guard, once this thread may write
        // again.
        drop(self);
        displaced.is_ok()
    }
}

impl Drop for ValueUpdateGuard<'_> {
    fn drop(&mut self) {
        self.store.lock().end(self.domain, self.key, self.update_id);
        self.store.update_finished.notify_all();
        IS_UPDATING.set(false);
    }
}

/// Whether this thread runs an update.
pub(crate) fn is_updating() -> bool {
    IS_UPDATING.get()
}

impl fmt::Debug for DomainStore {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.lock().fmt(f)
    }
}
