//! A node-local registry of named values. Each node stores a registry in its
//! [extensions](crate::Node::extensions).
//!
//! ```
//! use nebula::registry::Registry;
//!
//! let registry = Registry::default();             // or use a node's registry
//! registry.domain("billing").put("rate", 19_u32);
//! assert_eq!(*registry.domain("billing").get_or("rate", 0_u32), 19);
//! ```
//!
//! Guarantee: the three tables are local to this node and never sent. A *name* maps to one value
//! and is released when its guard is dropped. A *key* maps to any number of values, each of which
//! is removed when its guard is dropped. A *domain* keeps values by key until the node is shut
//! down. Lookups must use the value's exact type.
//!
//! Limits: none. The registry grows with what the program stores, so code that derives names from
//! peer data must bound them. Any string is a valid name, key or domain, including the empty
//! string.

// Each table is behind a lock that is only held for a read or a swap. No application code runs
// under a lock: values are created before locking and dropped after unlocking. An update of a
// domain's value holds an update guard for that value while application code runs.

mod domain;
mod error;
mod tables;

use std::fmt;
use std::ops::Deref;
use std::sync::Arc;

use macula::sync::Mutex;

pub use domain::Domain;
use domain::DomainStore;
pub use error::{NameTaken, ValueError};
pub(crate) use tables::ErasedValue;
use tables::{SharedNameTable, UniqueNameTable};

/// Named values, shared by all code that runs on a node.
///
/// Each node has a registry among its [extensions](crate::Node::extensions). A clone is another
/// handle to the same registry; [`Registry::default`] creates one without a node, for tests.
///
/// Values of a single service are better kept in its
/// [extensions](crate::ServiceHandle::extensions).
///
/// ```
/// use nebula::registry::Registry;
///
/// # fn main() -> nebula::Result<()> {
/// let registry = Registry::default();             // or use a node's registry
///
/// // A name belongs to one value, until the guard that `register` returns is dropped.
/// let pool = registry.register("pool", vec![1, 2, 3])?;
/// assert_eq!(registry.register("pool", "another").unwrap_err().name(), "pool");
/// assert_eq!(registry.get::<Vec<i32>>("pool").unwrap().len(), 3);
/// drop(pool);
/// assert!(!registry.contains("pool"));
///
/// // A key is shared.
/// let one = registry.add("workers", "ada");
/// let two = registry.add("workers", "grace");
/// let workers = registry.values::<&str>("workers");
/// assert_eq!((*workers[0], *workers[1]), ("ada", "grace"));
/// drop(one);
/// assert_eq!((registry.count("workers"), two.len()), (1, 5));
///
/// // A domain keeps its values.
/// registry.domain("billing").put("rate", 19_u32);
/// assert_eq!(*registry.domain("billing").get_or("rate", 0_u32), 19);
/// # Ok(())
/// # }
/// ```
///
/// Names, keys and domains are three separate tables. Names are shared by the whole node, so
/// services should prefix theirs, as in `users/pool`. To tie a guard to a service's lifetime, store
/// it in the service's extensions, which are dropped when the service is
/// [stopped](crate::ServiceHandle::stop).
///
/// No lock is held while a value is dropped or application code runs, so a destructor may read and
/// write the registry; for updates see [`Domain`]. A value that holds this registry, or its node,
/// keeps it alive until the value is removed.
#[derive(Clone, Default)]
pub struct Registry {
    names: Arc<Mutex<UniqueNameTable>>,
    groups: Arc<Mutex<SharedNameTable>>,
    domains: Arc<DomainStore>,
}

impl Registry {
    /// Registers a value under a unique name until the returned guard is dropped, which also
    /// happens when its task is aborted or panics.
    ///
    /// # Errors
    ///
    /// The name is already registered, with a value of any type. Nothing has changed, and `value`
    /// is dropped.
    pub fn register<T: Send + Sync + 'static>(
        &self,
        name: &str,
        value: T,
    ) -> Result<Registered<T>, NameTaken> {
        let value = Arc::new(value);
        let inserted = self.names.lock().register(name, ErasedValue::new(Arc::clone(&value)));
        inserted.map_err(|holder| NameTaken { name: name.into(), holder })?;
        Ok(Registered { value, name: name.into(), names: Arc::clone(&self.names) })
    }

    /// Returns the value registered under this name, if it exists and has type `T`.
    pub fn get<T: Send + Sync + 'static>(&self, name: &str) -> Option<Arc<T>> {
        self.names.lock().get(name)?.get()
    }

    /// Whether a value of any type is registered under this name.
    pub fn contains(&self, name: &str) -> bool {
        self.names.lock().get(name).is_some()
    }

    /// Appends a value to a key, until the returned guard is dropped.
    pub fn add<T: Send + Sync + 'static>(&self, key: &str, value: T) -> Added<T> {
        let value = Arc::new(value);
        let id = self.groups.lock().add(key, ErasedValue::new(Arc::clone(&value)));
        Added { value, key: key.into(), id, groups: Arc::clone(&self.groups) }
    }

    /// Returns the values of type `T` under a key, in insertion order.
    pub fn values<T: Send + Sync + 'static>(&self, key: &str) -> Vec<Arc<T>> {
        self.groups.lock().values(key).filter_map(ErasedValue::get).collect()
    }

    /// The number of values of a key, of all types.
    pub fn count(&self, key: &str) -> usize {
        self.groups.lock().count(key)
    }

    /// The domain with this name. It is created with its first value.
    pub fn domain(&self, name: impl Into<Arc<str>>) -> Domain {
        Domain { name: name.into(), values: Arc::clone(&self.domains) }
    }

    /// Removes the values of all domains. Unlike names and keys, domain values have no guards that
    /// would remove them.
    pub(crate) fn clear(&self) {
        let all = self.domains.lock().clear();
        // Dropped without the lock, since destructors may use the registry.
        drop(all);
    }
}

impl fmt::Debug for Registry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Registry")
            .field("names", &*self.names.lock())
            .field("groups", &*self.groups.lock())
            .field("values", &self.domains)
            .finish()
    }
}

/// A value that is registered under a name until this guard is dropped.
///
/// The name is released before the value is dropped; other owners may keep the `Arc` for longer. If
/// the guard is never dropped, for example after [`std::mem::forget`], the name stays taken.
#[must_use = "dropping this guard releases the name"]
pub struct Registered<T> {
    value: Arc<T>,
    name: Box<str>,
    names: Arc<Mutex<UniqueNameTable>>,
}

impl<T> Registered<T> {
    /// The name.
    pub fn name(&self) -> &str {
        &self.name
    }
}

impl<T> Deref for Registered<T> {
    type Target = Arc<T>;

    fn deref(&self) -> &Arc<T> {
        &self.value
    }
}

impl<T> Drop for Registered<T> {
    fn drop(&mut self) {
        // This does not drop the value's last `Arc`; the value is dropped later, outside the lock.
        self.names.lock().unregister(&self.name);
    }
}

impl<T: fmt::Debug> fmt::Debug for Registered<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Registered").field("name", &self.name).field("value", &self.value).finish()
    }
}

/// A value that is registered under a key until this guard is dropped.
///
/// The value is removed from the key before it is dropped; other owners may keep the `Arc` for
/// longer. If the guard is never dropped, for example after [`std::mem::forget`], the value stays
/// registered.
#[must_use = "dropping this guard removes the value"]
pub struct Added<T> {
    value: Arc<T>,
    key: Box<str>,
    id: u64,
    groups: Arc<Mutex<SharedNameTable>>,
}

impl<T> Added<T> {
    /// The key.
    pub fn key(&self) -> &str {
        &self.key
    }
}

impl<T> Deref for Added<T> {
    type Target = Arc<T>;

    fn deref(&self) -> &Arc<T> {
        &self.value
    }
}

impl<T> Drop for Added<T> {
    fn drop(&mut self) {
        let mut groups = self.groups.lock();
        // This does not drop the value's last `Arc`; the value is dropped later, outside the lock.
        groups.remove(&self.key, self.id);
    }
}

impl<T: fmt::Debug> fmt::Debug for Added<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Added").field("key", &self.key).field("value", &self.value).finish()
    }
}

#[cfg(test)]
mod tests;
