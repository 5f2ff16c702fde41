//! A map of values by type, shared by a service and its plugins.

use std::any::TypeId;
use std::fmt;
use std::sync::Arc;

use macula::sorted::SortedMap;
use macula::sync::RwLock;

use super::lifecycle::hooks::log_panic;
use crate::registry::ErasedValue;

/// A map with one value of each type, shared by a service and its plugins. Use your own types as
/// keys to avoid conflicts.
///
/// It lives as long as the service. Pausing the service and stopping plugins do not change it;
/// [`ServiceHandle::stop`](crate::ServiceHandle::stop) drops all values.
///
/// ```
/// use nebula::Extensions;
///
/// struct Hits(std::sync::atomic::AtomicU64);
/// let extensions = Extensions::default();
/// let hits = extensions.get_or_insert_with(|| Hits(0.into()));
/// hits.0.fetch_add(1, std::sync::atomic::Ordering::Relaxed);
/// assert_eq!(extensions.get::<Hits>().unwrap().0.load(std::sync::atomic::Ordering::Relaxed), 1);
/// ```
#[derive(Default)]
pub struct Extensions(RwLock<SortedMap<TypeId, ErasedValue>>);

impl Extensions {
    /// Returns the value of this type.
    pub fn get<T: Send + Sync + 'static>(&self) -> Option<Arc<T>> {
        self.0.read().get(&TypeId::of::<T>())?.get()
    }

    /// Inserts a value, and returns the previous value of this type.
    pub fn insert<T: Send + Sync + 'static>(&self, value: T) -> Option<Arc<T>> {
        let before = self.0.write().insert(TypeId::of::<T>(), ErasedValue::new(Arc::new(value)));
        before?.get()
    }

    /// Returns the value of this type, and creates it with `make` if there is none. `make` runs
    /// once, even if several tasks call this at once, and must not access these extensions.
    pub fn get_or_insert_with<T: Send + Sync + 'static>(&self, make: impl FnOnce() -> T) -> Arc<T> {
        if let Some(value) = self.get() {
            return value;
        }
        let mut values = self.0.write();
        if let Some(value) = values.get(&TypeId::of::<T>()).and_then(ErasedValue::get) {
            return value;
        }
        let value = Arc::new(make());
        values.insert(TypeId::of::<T>(), ErasedValue::new(Arc::clone(&value)));
        value
    }

    /// Removes the value of this type, and returns it.
    pub fn remove<T: Send + Sync + 'static>(&self) -> Option<Arc<T>> {
        let before = self.0.write().remove(&TypeId::of::<T>())?;
        before.get()
    }

    /// Removes all values.
    pub(crate) fn clear(&self) {
        // The destructors may access these extensions, and may panic.
        let all = std::mem::take(&mut *self.0.write());
        for value in all.into_values() {
            log_panic("drop what a service shared", || drop(value));
        }
    }
}

impl fmt::Debug for Extensions {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list().entries(self.0.read().values().map(ErasedValue::type_name)).finish()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn extensions_hold_one_value_per_type() {
        let extensions = Extensions::default();
        assert_eq!(extensions.get::<u8>(), None);
        assert_eq!(extensions.insert(1_u8), None);
        assert_eq!(extensions.insert(2_u8).as_deref(), Some(&1));
        assert_eq!(*extensions.get_or_insert_with(|| 3_u8), 2);
        assert_eq!(*extensions.get_or_insert_with(|| "text"), "text");
        assert_eq!(extensions.remove::<u8>().as_deref(), Some(&2));
        assert_eq!(extensions.get::<u8>(), None);
        assert_eq!(format!("{extensions:?}"), r#"["&str"]"#);
        extensions.clear();
        assert_eq!(extensions.get::<&str>(), None);
    }

    #[test]
    fn clear_does_not_deadlock_when_a_destructor_reads_extensions() {
        struct Curious(Arc<Extensions>);
        impl Drop for Curious {
            fn drop(&mut self) {
                assert!(self.0.get::<u8>().is_none());
            }
        }
        let extensions = Arc::new(Extensions::default());
        extensions.insert(Curious(Arc::clone(&extensions)));
        extensions.clear();
    }
}
