//! [`CoherentCache`].

use std::borrow::Borrow;
use std::convert::Infallible;
use std::fmt;
use std::hash::Hash;
use std::sync::Arc;

use serde::Serialize;
use serde::de::DeserializeOwned;

use super::entries::Entries;
use super::invalidation::{Invalidation, InvalidationError, Invalidator};

/// One node's part of a read-through cache that all nodes invalidate together: see
/// [`Node::cache`](crate::Node::cache). `E` is the loader's error.
///
/// **Guarantee:** a [`get`](Self::get) that begins after an [`invalidate`](Self::invalidate) has
/// returned `Ok`, on any node, returns a value whose load began after that invalidation began. This
/// holds through crashes, pauses and partitions, under the assumptions of the
/// [lease](crate::guide::leases).
///
/// Clones share the entries. When the last one is dropped, the node leaves the cache.
pub struct CoherentCache<K, V, E = Infallible> {
    entries: Arc<Entries<K, V, E>>,
    invalidator: Arc<Invalidator>,
}

impl<K, V, E> CoherentCache<K, V, E>
where
    K: Clone + Eq + Hash + Serialize + DeserializeOwned,
    V: Clone + Send + Sync + 'static,
    E: Send + 'static,
{
    pub(super) fn new(entries: Arc<Entries<K, V, E>>, invalidator: Arc<Invalidator>) -> Self {
        Self { entries, invalidator }
    }

    /// Returns the value of the key, and loads it if necessary. A hit clones the value, so put a
    /// large one into an `Arc`.
    ///
    /// Concurrent reads of a key share one load, which has no timeout of its own. While this node has
    /// no lease, and after its shutdown, each read calls the loader.
    ///
    /// # Errors
    ///
    /// The loader's error, which is not cached. If a shared load fails, one reader gets its error,
    /// and each of the others calls the loader itself.
    ///
    /// # Panics
    ///
    /// If the loader panics, so do the reads that share that load.
    ///
    /// # Cancel safety
    ///
    /// A shared load continues while any reader waits for it.
    pub async fn get<Q>(&self, key: &Q) -> Result<V, E>
    where
        K: Borrow<Q>,
        Q: Eq + Hash + ToOwned<Owned = K> + ?Sized,
    {
        match self.entries.hit(key) {
            Some(value) => Ok(value),
            None => self.entries.miss(key.to_owned(), self.invalidator.lease()).await,
        }
    }

    /// Removes the key on all nodes, and returns once none can serve its old value. Call it after
    /// the write to the source of truth has been committed.
    ///
    /// That takes one round trip, or about 10 s if a node has just been lost, because its lease must
    /// expire. A node whose key type has another name drops all its entries, and so do all nodes if
    /// the key has over 64 KiB, or is not equal to itself after serialization.
    ///
    /// # Errors
    ///
    /// It was not confirmed within six [lease durations](crate::NodeBuilder::lease_duration), which
    /// is 30 s by default, or the node has stopped. Some nodes may then serve the old value until
    /// its [maximum age](super::CacheBuilder::max_age), so retry.
    ///
    /// # Cancel safety
    ///
    /// Once the future has been polled, the invalidation continues even if the future is dropped. A
    /// shutdown waits for it as for a cast.
    pub async fn invalidate<Q>(&self, key: &Q) -> Result<(), InvalidationError>
    where
        K: Borrow<Q>,
        Q: ToOwned<Owned = K> + ?Sized,
    {
        let invalidation = Invalidation::for_key(&key.to_owned());
        self.invalidator.invalidate(invalidation).await
    }

    /// Like [`invalidate`](Self::invalidate), for all keys.
    ///
    /// # Errors
    ///
    /// The same as for one key.
    ///
    /// # Cancel safety
    ///
    /// Once the future has been polled, the invalidation continues even if the future is dropped.
    pub async fn invalidate_all(&self) -> Result<(), InvalidationError> {
        self.invalidator.invalidate(Invalidation::All).await
    }
}

impl<K, V, E> Clone for CoherentCache<K, V, E> {
    fn clone(&self) -> Self {
        Self { entries: Arc::clone(&self.entries), invalidator: Arc::clone(&self.invalidator) }
    }
}

impl<K, V, E> fmt::Debug for CoherentCache<K, V, E> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("CoherentCache").field(&self.invalidator.name).finish()
    }
}
