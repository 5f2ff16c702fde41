//! The guard of a value that shares a key.

use std::fmt;
use std::ops::Deref;
use std::sync::Arc;

use macula::sync::Mutex;

use super::groups::SharedNameTable;

/// A value that is registered under a key until this guard is dropped.
///
/// The value is removed from the key before it is dropped; other owners may keep the `Arc` for
/// longer. If the guard is never dropped, for example after [`std::mem::forget`], the value stays
/// registered.
#[must_use = "the value is taken away once this is dropped"]
pub struct Added<T> {
    pub(super) value: Arc<T>,
    pub(super) key: Box<str>,
    pub(super) number: u64,
    pub(super) groups: Arc<Mutex<SharedNameTable>>,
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
        // This is not the last `Arc` of the value, which is dropped after this, without any lock.
        groups.remove(&self.key, self.number);
    }
}

impl<T: fmt::Debug> fmt::Debug for Added<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Added").field("key", &self.key).field("value", &self.value).finish()
    }
}
