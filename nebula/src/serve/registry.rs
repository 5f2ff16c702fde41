//! A node-local registry of named values. Each node has one in its
//! [extensions](crate::Node::extensions).
//!
//! Guarantee: a name maps to one value, and is released when its guard is dropped. Values never
//! leave the process, and no application code runs under the registry's lock.
//!
//! Limits: none. Code that derives names from the data of peers must bound them.

use std::any::{Any, type_name};
use std::collections::BTreeMap;
use std::fmt;
use std::ops::Deref;
use std::sync::Arc;

use nebula_util::sync::Mutex;

use crate::contract::error::Error;

/// Named values, shared by all code that runs on a node.
///
/// A clone is another handle to the same registry. [`Registry::default`] creates one without a
/// node, for tests.
///
/// ```
/// use nebula::registry::Registry;
///
/// # fn main() -> nebula::Result<()> {
/// let registry = Registry::default();             // or `node.extensions().get::<Registry>()`
///
/// // A name belongs to one value, until the guard that `register` returns is dropped.
/// let pool = registry.register("pool", vec![1, 2, 3])?;
/// assert!(registry.register("pool", "another").is_err());
/// assert_eq!(registry.get::<Vec<i32>>("pool").unwrap().len(), 3);
/// drop(pool);
/// assert_eq!(registry.get::<Vec<i32>>("pool"), None);
/// # Ok(())
/// # }
/// ```
///
/// Names are shared by the whole node, so services should prefix theirs, as in `users/pool`. To tie
/// a name to the lifetime of a service or of the node, store its guard in their
/// [extensions](crate::ServiceHandle::extensions).
#[derive(Clone, Debug, Default)]
pub struct Registry(Arc<Mutex<BTreeMap<Box<str>, ErasedValue>>>);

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
        // Declared before the lock's guard, so that a rejected value is dropped after it.
        let value = Arc::new(value);
        let mut names = self.0.lock();
        if let Some(holder) = names.get(name) {
            return Err(NameTaken { name: name.into(), holder: holder.type_name });
        }

        names.insert(name.into(), ErasedValue::new(Arc::clone(&value)));
        Ok(Registered { value, name: name.into(), registry: self.clone() })
    }

    /// Returns the value registered under this name, if it exists and has exactly the type `T`.
    pub fn get<T: Send + Sync + 'static>(&self, name: &str) -> Option<Arc<T>> {
        self.0.lock().get(name)?.get()
    }
}

/// A value that is registered under a name until this guard is dropped.
///
/// The name is released before the value is dropped; other owners may keep the `Arc` for longer.
#[must_use = "dropping this guard releases the name"]
pub struct Registered<T> {
    value: Arc<T>,
    name: Box<str>,
    registry: Registry,
}

impl<T> Deref for Registered<T> {
    type Target = Arc<T>;

    fn deref(&self) -> &Arc<T> {
        &self.value
    }
}

impl<T> Drop for Registered<T> {
    fn drop(&mut self) {
        // `self.value` outlives this, so the value's destructor runs outside the lock.
        self.registry.0.lock().remove(&self.name);
    }
}

impl<T: fmt::Debug> fmt::Debug for Registered<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Registered").field("name", &self.name).field("value", &self.value).finish()
    }
}

/// The name is used by another value. Nothing was registered.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "name `{name}` is already registered for a value of type `{holder}`; choose another \
     name, or drop the existing registration first"
)]
pub struct NameTaken {
    name: Box<str>,
    holder: &'static str,
}

impl From<NameTaken> for Error {
    fn from(error: NameTaken) -> Self {
        Self::from_display(&error).with_origin(error)
    }
}

/// A shared value of any type. `Debug` shows the name of that type.
pub(crate) struct ErasedValue {
    value: Arc<dyn Any + Send + Sync>,
    pub(crate) type_name: &'static str,
}

impl ErasedValue {
    pub(crate) fn new<T: Send + Sync + 'static>(value: Arc<T>) -> Self {
        Self { value, type_name: type_name::<T>() }
    }

    /// The value, if it is of this type.
    pub(crate) fn get<T: Send + Sync + 'static>(&self) -> Option<Arc<T>> {
        Arc::clone(&self.value).downcast().ok()
    }
}

impl fmt::Debug for ErasedValue {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.type_name)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Barrier;
    use std::thread;

    use super::*;

    /// KV.2: a registered name resolves to its value, and dropping the guard frees the name.
    #[test]
    fn name_belongs_to_one_value() {
        let registry = Registry::default();
        let first = registry.register("pool", 1_u8).unwrap();
        assert!(Arc::ptr_eq(&first, &registry.get("pool").unwrap()));
        assert_eq!(
            registry.register("pool", "another").unwrap_err().to_string(),
            "name `pool` is already registered for a value of type `u8`; choose another name, or \
             drop the existing registration first"
        );

        let kept = registry.get::<u8>("pool").unwrap();
        drop(first);
        assert_eq!(registry.get::<u8>("pool"), None);
        let second = registry.register("pool", "another").unwrap();
        assert_eq!((*kept, **second), (1, "another"));
    }

    #[test]
    fn named_value_is_found_only_by_its_exact_type() {
        let registry = Registry::default();
        let _guard = registry.register("pool", 1_u8).unwrap();
        assert_eq!(registry.get::<u16>("pool"), None);
        assert_eq!(registry.get::<u8>("Pool"), None);
    }

    #[test]
    fn panic_of_a_thread_frees_its_name() {
        let registry = Registry::default();
        let theirs = registry.clone();
        let died = thread::spawn(move || {
            let _name = theirs.register("pool", ()).unwrap();
            panic!("on purpose");
        });
        assert!(died.join().is_err());
        assert_eq!(registry.get::<()>("pool"), None);
    }

    #[tokio::test(start_paused = true)]
    async fn aborted_task_frees_its_name() {
        let registry = Registry::default();
        let theirs = registry.clone();
        let task = tokio::spawn(async move {
            let _name = theirs.register("pool", ()).unwrap();
            std::future::pending::<()>().await;
        });
        tokio::task::yield_now().await;
        assert!(registry.get::<()>("pool").is_some());
        task.abort();
        assert!(task.await.unwrap_err().is_cancelled());
        assert_eq!(registry.get::<()>("pool"), None);
    }

    #[test]
    fn concurrent_registrations_have_one_winner() {
        let registry = Registry::default();
        let start = Barrier::new(8);
        let register = || {
            start.wait();
            registry.register("leader", ())
        };
        let results = thread::scope(|scope| {
            [(); 8].map(|()| scope.spawn(register)).map(|thread| thread.join().unwrap())
        });
        assert_eq!(results.iter().flatten().count(), 1);
    }

    #[test]
    fn destructors_may_use_the_registry() {
        struct Reentrant(Registry);
        impl Drop for Reentrant {
            fn drop(&mut self) {
                drop(self.0.register("other", ()).unwrap());
            }
        }
        let registry = Registry::default();
        let first = registry.register("pool", Reentrant(registry.clone()));
        assert!(registry.register("pool", Reentrant(registry.clone())).is_err());
        drop(first);
    }
}
