//! Values that a node stores by name: each node has one among its [extensions](crate::Node::extensions).
//!
//! ```
//! use nebula::Registry;
//!
//! let registry = Registry::default();             // or that of a node
//! registry.domain("billing").put("rate", 19_u32);
//! assert_eq!(*registry.domain("billing").get_or("rate", 0_u32), 19);
//! ```
//!
//! Promise: three tables that are local to this node and never sent. A *name* belongs to one value
//! and is free again when its guard is dropped. A *key* is shared by any number of values, each
//! until its guard is dropped. A *domain* keeps values by key until the node is shut down. A value
//! is only found with its exact type.
//!
//! Protocol: the tables are plain values (`names`, `groups`, `values`), each behind a lock that is
//! only held for a read or a swap. No application code runs under a lock: a value is created before
//! and dropped after. An update of a domain's value holds an update guard for that value
//! (`shared_values`) while application code runs.
//!
//! Limits: none of its own. It grows with what the program stores; names that are made from data of
//! a peer need a limit where they are made. Any text is a valid name, key or domain, including the
//! empty one.

mod added;
mod any_value;
mod domain;
mod error;
mod groups;
mod names;
mod registered;
mod shared_values;
#[cfg(test)]
mod tests;
mod values;

use std::fmt;
use std::sync::Arc;

use macula::sync::Mutex;

pub use added::Added;
pub(crate) use any_value::ErasedValue;
pub use domain::Domain;
pub use error::{NameTaken, ValueError};
use groups::SharedNameTable;
use names::UniqueNameTable;
pub use registered::Registered;
use shared_values::DomainStore;

/// Values by name, for all code that runs on a node: each node has one among its [extensions](crate::Node::extensions). A
/// clone is another handle of the same registry; [`Registry::default`] creates one without a node,
/// for tests.
///
/// Values of a single service are better kept in its
/// [extensions](crate::ServiceHandle::extensions).
///
/// ```
/// use nebula::Registry;
///
/// # fn main() -> nebula::Result<()> {
/// let registry = Registry::default();             // or that of a node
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
/// services should prefix theirs, as in `users/pool`. A guard that should end with a service is
/// best kept in its extensions, which [stopping](crate::ServiceHandle::stop) drops.
///
/// No lock is held while a value is dropped or application code runs, so a destructor may read and
/// write the registry; for updates see [`Domain`]. A value that holds this registry, or its node,
/// keeps it alive until the value is removed.
#[derive(Clone, Default)]
pub struct Registry {
    names: Arc<Mutex<UniqueNameTable>>,
    groups: Arc<Mutex<SharedNameTable>>,
    values: Arc<DomainStore>,
}

impl Registry {
    /// Registers a value under a unique name, until the returned guard is dropped; that includes a
    /// task that is aborted or panics.
    ///
    /// # Errors
    ///
    /// Another value, of any type, has the name. Nothing has changed, and `value` is dropped.
    pub fn register<T: Send + Sync + 'static>(
        &self,
        name: &str,
        value: T,
    ) -> Result<Registered<T>, NameTaken> {
        let value = Arc::new(value);
        let taken = self.names.lock().take(name, ErasedValue::new(Arc::clone(&value)));
        taken.map_err(|holder| NameTaken { name: name.into(), holder })?;
        Ok(Registered { value, name: name.into(), names: Arc::clone(&self.names) })
    }

    /// The value that has this name, if there is one and it is of this type.
    pub fn get<T: Send + Sync + 'static>(&self, name: &str) -> Option<Arc<T>> {
        self.names.lock().get(name)?.get()
    }

    /// Whether a value has this name, of whatever type.
    pub fn contains(&self, name: &str) -> bool {
        self.names.lock().get(name).is_some()
    }

    /// Adds a value to a key, after the others, until the returned guard is dropped.
    pub fn add<T: Send + Sync + 'static>(&self, key: &str, value: T) -> Added<T> {
        let value = Arc::new(value);
        let number = self.groups.lock().add(key, ErasedValue::new(Arc::clone(&value)));
        Added { value, key: key.into(), number, groups: Arc::clone(&self.groups) }
    }

    /// The values of a key that are of this type, in the order in which they were added.
    pub fn values<T: Send + Sync + 'static>(&self, key: &str) -> Vec<Arc<T>> {
        self.groups.lock().values(key).filter_map(ErasedValue::get).collect()
    }

    /// The number of values of a key, of all types.
    pub fn count(&self, key: &str) -> usize {
        self.groups.lock().count(key)
    }

    /// The domain with this name. It is created with its first value.
    pub fn domain(&self, name: impl Into<Arc<str>>) -> Domain {
        Domain { name: name.into(), values: Arc::clone(&self.values) }
    }

    /// Removes the values of all domains, which only the node keeps.
    pub(crate) fn clear(&self) {
        let all = self.values.now().clear();
        // Dropped without the lock, since destructors may use the registry.
        drop(all);
    }
}

impl fmt::Debug for Registry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Registry")
            .field("names", &*self.names.lock())
            .field("groups", &*self.groups.lock())
            .field("values", &self.values)
            .finish()
    }
}
