//! The guard of a registered name.

use std::fmt;
use std::ops::Deref;
use std::sync::Arc;

use macula::sync::Mutex;

use super::names::UniqueNameTable;

/// A value that is registered under a name until this guard is dropped.
///
/// The name is free before the value is dropped; other owners may keep the `Arc` for longer. If the
/// guard is never dropped, for example after [`std::mem::forget`], the name stays taken.
#[must_use = "the name is free again once this is dropped"]
pub struct Registered<T> {
    pub(super) value: Arc<T>,
    pub(super) name: Box<str>,
    pub(super) names: Arc<Mutex<UniqueNameTable>>,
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
        // This is not the last `Arc` of the value, which is dropped after this, without any lock.
        self.names.lock().free(&self.name);
    }
}

impl<T: fmt::Debug> fmt::Debug for Registered<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Registered").field("name", &self.name).field("value", &self.value).finish()
    }
}
