//! What an object is made from: [`Key`].

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use crate::lock::FencingToken;

/// The key of an object, with what else the object may need. The function of
/// [`Service::keyed`](nebula::Service::keyed) takes this or a `String`. Clones belong to the same object.
///
/// ```
/// # use nebula::keyed::Key;
/// # async fn update(user: &str, version: u64) -> bool { true }
/// async fn save(key: &Key, version: u64) -> Result<(), String> {
///     if update(key.as_str(), version).await {
///         return Ok(());
///     }
///     key.discard(); // The database has a newer version, which the next call loads.
///     Err("try again".into())
/// }
/// ```
#[derive(Clone, Debug)]
pub struct Key {
    text: Arc<str>,
    token: Option<FencingToken>,
    is_discarded: Arc<AtomicBool>,
}

impl Key {
    /// A key without a node and a token, for an object that a test makes itself.
    #[inline]
    pub fn detached(text: &str) -> Self {
        Self::new(text.into(), None)
    }

    #[inline]
    pub(super) fn new(text: Arc<str>, token: Option<FencingToken>) -> Self {
        Self { text, token, is_discarded: Arc::default() }
    }

    /// The text that callers have given to `key(..)`.
    #[inline]
    pub fn as_str(&self) -> &str {
        &self.text
    }

    /// The token of the lock under which the object lives, if the service is [exclusive](nebula::Service::exclusive). A
    /// later object of this key has the same token or a greater one, and a greater one if it is on another node.
    #[inline]
    pub fn token(&self) -> Option<FencingToken> {
        self.token
    }

    /// Drops the object without `on_leave` when the running call has ended, or else before the next one, which makes it
    /// anew. It is for an object that has failed to save, or has found that another one has saved meanwhile.
    #[inline]
    pub fn discard(&self) {
        self.is_discarded.store(true, Ordering::Relaxed);
    }

    /// Whether [`discard`](Self::discard) was called.
    #[inline]
    pub fn is_discarded(&self) -> bool {
        self.is_discarded.load(Ordering::Relaxed)
    }
}

impl fmt::Display for Key {
    #[inline]
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(&self.text)
    }
}

impl From<Key> for String {
    #[inline]
    fn from(key: Key) -> Self {
        key.as_str().to_owned()
    }
}
