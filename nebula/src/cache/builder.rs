//! Creates a [`CoherentCache`].

use std::convert::Infallible;
use std::fmt;
use std::hash::Hash;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use nebula_util::discard::Discard as _;
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::time::timeout;

use super::entries::{Entries, Limits, Loader};
use super::handle::CoherentCache;
use super::invalidation::Invalidator;
use crate::contract::error::{Error, Result};
use crate::node::Node;
use crate::node::support::run_in_task;

const DEFAULT_LIMITS: Limits = Limits { capacity: 10_000, max_age: Duration::from_secs(300) };
const MAX_CAPACITY: usize = 1 << 30;
/// How long the creation waits for the lease, so that the first reads are usually cached.
const LEASE_WAIT: Duration = Duration::from_secs(1);

impl Node {
    /// Creates this node's part of the [coherent cache](crate::guide::caches) with this name. Await
    /// the result.
    ///
    /// `load` reads the value of a key from the source of truth. It must read the primary, because a
    /// lagging replica would refill the cache with the old value. To cache the absence of a key,
    /// return an `Option`.
    ///
    /// ```
    /// # async fn select(name: &str) -> std::io::Result<Option<String>> { Ok(None) }
    /// # async fn update(name: &str, value: &str) -> std::io::Result<()> { Ok(()) }
    /// # async fn example(node: &nebula::Node) -> nebula::Result<()> {
    /// let flags = node.cache("flags", async |name: String| select(&name).await).await?;
    /// let beta = flags.get("beta").await?;
    ///
    /// update("beta", "on").await?;
    /// flags.invalidate("beta").await?;
    /// # Ok(())
    /// # }
    /// ```
    pub fn cache<K, V, E, F>(
        &self,
        name: impl Into<String>,
        load: impl Fn(K) -> F + Send + Sync + 'static,
    ) -> CacheBuilder<K, V, E>
    where
        F: Future<Output = Result<V, E>> + Send + 'static,
    {
        let load = Box::new(move |key| load(key).boxed());
        CacheBuilder { node: self.clone(), name: name.into(), load, limits: DEFAULT_LIMITS }
    }
}

/// The settings of a [`CoherentCache`]. Awaiting it creates the cache.
///
/// # Errors
///
/// - The node has no [arbiter](crate::guide::leases), or another than the other nodes.
/// - The arbiter has not answered for 10 s, unless it is the Raft voters.
/// - The node already has a cache with this name, is hidden or a leaf, or has stopped.
/// - The name is not 1 to 115 bytes long, or a setting is out of range.
///
/// # Cancel safety
///
/// If the future is dropped, the cache is created and dropped in the background.
#[must_use = "the cache is not created until this is awaited"]
pub struct CacheBuilder<K, V, E = Infallible> {
    node: Node,
    name: String,
    load: Loader<K, V, E>,
    limits: Limits,
}

impl<K, V, E> CacheBuilder<K, V, E> {
    /// Sets the maximum number of entries on this node, from 1 to 2³⁰: 10,000 by default. At the
    /// limit, entries that are rarely read are evicted first.
    pub fn capacity(mut self, entries: usize) -> Self {
        self.limits.capacity = entries;
        self
    }

    /// Sets how long a value is served after its load has begun: 5 minutes by default.
    ///
    /// That bounds how long a value stays stale if its writer crashes before the invalidation, or
    /// bypasses the cache.
    pub fn max_age(mut self, max_age: Duration) -> Self {
        self.limits.max_age = max_age;
        self
    }
}

impl<K, V, E> IntoFuture for CacheBuilder<K, V, E>
where
    K: Clone + Eq + Hash + Serialize + DeserializeOwned + Send + Sync + 'static,
    V: Clone + Send + Sync + 'static,
    E: Send + 'static,
{
    type Output = Result<CoherentCache<K, V, E>>;
    type IntoFuture = BoxFuture<'static, Self::Output>;

    fn into_future(self) -> Self::IntoFuture {
        let Self { node, name, load, limits } = self;
        Box::pin(async move {
            if !(1..=MAX_CAPACITY).contains(&limits.capacity) {
                return Err(Error::msg(format!(
                    "the capacity of `{name}` must be 1 to {MAX_CAPACITY}"
                )));
            }

            let entries = Arc::new(Entries::new(load, limits));
            let invalidator = run_in_task(&node, open(node.clone(), name, entries.clone())).await?;
            Ok(CoherentCache::new(entries, invalidator))
        })
    }
}

async fn open(
    node: Node,
    name: String,
    entries: Arc<dyn super::invalidation::Evict>,
) -> Result<Arc<Invalidator>> {
    let invalidator = Invalidator::open(&node, name, entries).await?;
    let mut states = invalidator.lease().watch();
    let opened = states.wait_for(|state| state.is_open).map(drop);
    timeout(LEASE_WAIT, opened).await.discard("until then, the cache reads through");
    Ok(invalidator)
}

impl<K, V, E> fmt::Debug for CacheBuilder<K, V, E> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("CacheBuilder").field("name", &self.name).finish_non_exhaustive()
    }
}
