//! [`Key`], the input to the activation of an actor.

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use crate::lock::FencingToken;

/// The key of an actor, with related state that the actor may need. The factory of
/// [`Service::keyed`](nebula::Service::keyed) takes this or a `String`. Clones refer to the same
/// actor.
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
    /// Creates a key without a node or fencing token, for an actor that a test constructs directly.
    #[inline]
    pub fn detached(text: &str) -> Self {
        Self::new(text.into(), None)
    }

    #[inline]
    pub(super) fn new(text: Arc<str>, token: Option<FencingToken>) -> Self {
        Self { text, token, is_discarded: Arc::default() }
    }

    /// The string that callers passed to `key(..)`.
    #[inline]
    pub fn as_str(&self) -> &str {
        &self.text
    }

    /// The fencing token of the actor's lock, if the service is
    /// [exclusive](nebula::Service::exclusive).
    ///
    /// A later activation of this key has an equal or greater token, and a strictly greater one if
    /// it is on another node.
    #[inline]
    pub fn token(&self) -> Option<FencingToken> {
        self.token
    }

    /// Drops the actor without calling `on_leave`, after the current call or else before the next,
    /// which reactivates it.
    ///
    /// Use it when the actor has failed to save, or has found that another activation saved in the
    /// meantime.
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
