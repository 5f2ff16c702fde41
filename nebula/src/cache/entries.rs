//! The entries of one node's cache.
//!
//! They belong to one tenure of the lease, so a lapse discards them all.
//!
//! A load could read the old value, and store it after the invalidation (the fill race). So a read
//! first inserts an empty entry, and then fills that. If an invalidation has removed the entry
//! meanwhile, no later read finds it.

use std::borrow::Borrow;
use std::hash::Hash;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use arc_swap::ArcSwapOption;
use futures_util::FutureExt as _;
use futures_util::future::{BoxFuture, WeakShared};
use nebula_util::sync::Mutex;
use quick_cache::sync::Cache;
use serde::de::DeserializeOwned;

use super::invalidation::{Evict, Invalidation};
use crate::lease::handle::Lease;
use crate::lease::tenure::Tenure;

pub(super) type Loader<K, V, E> = Box<dyn Fn(K) -> BoxFuture<'static, Result<V, E>> + Send + Sync>;
/// Errors need not be `Clone`, so only the first reader of a failed load gets its error.
type Load<V, E> = BoxFuture<'static, Result<V, Arc<Mutex<Option<E>>>>>;

#[derive(Clone, Copy, Debug)]
pub(super) struct Limits {
    pub(super) capacity: usize,
    pub(super) max_age: Duration,
}

pub(super) struct Entries<K, V, E> {
    load: Loader<K, V, E>,
    limits: Limits,
    current: ArcSwapOption<Generation<K, V, E>>,
    /// Held while `current` is replaced.
    renewal: Mutex<()>,
}

struct Generation<K, V, E> {
    tenure: Arc<Tenure>,
    entries: Cache<K, Arc<Entry<V, E>>>,
}

struct Entry<V, E> {
    /// By the clock of the lease.
    expires_at: Duration,
    value: OnceLock<V>,
    /// Any reader drives the load, and the last one to leave cancels it.
    load: Mutex<Option<WeakShared<Load<V, E>>>>,
}

impl<K, V, E> Entries<K, V, E>
where
    K: Clone + Eq + Hash,
    V: Clone + Send + Sync + 'static,
    E: Send + 'static,
{
    pub(super) fn new(load: Loader<K, V, E>, limits: Limits) -> Self {
        Self { load, limits, current: ArcSwapOption::empty(), renewal: Mutex::default() }
    }

    #[inline]
    pub(super) fn hit<Q>(&self, key: &Q) -> Option<V>
    where
        K: Borrow<Q>,
        Q: Eq + Hash + ?Sized,
    {
        let current = self.current.load();
        let Generation { tenure, entries } = current.as_deref()?;
        let now = tenure.now_if_held()?;
        entries.get(key).filter(|entry| now < entry.expires_at)?.value.get().cloned()
    }

    /// Joins or starts the load of the key. Without the lease, nothing is shared or stored.
    pub(super) async fn miss(&self, key: K, lease: &Lease) -> Result<V, E> {
        if let Some(entry) = self.entry(&key, lease)
            && let Some(result) = entry.fill(|| (self.load)(key.clone())).await
        {
            return result;
        }
        (self.load)(key).await
    }

    fn entry(&self, key: &K, lease: &Lease) -> Option<Arc<Entry<V, E>>> {
        let generation = self.generation(lease)?;
        let Generation { tenure, entries } = &*generation;
        let now = tenure.now_if_held()?;

        entries.remove_if(key, |entry| now >= entry.expires_at);
        let expires_at = now.saturating_add(self.limits.max_age);
        let empty = || {
            Ok::<_, ()>(Arc::new(Entry {
                expires_at,
                value: OnceLock::new(),
                load: Mutex::default(),
            }))
        };
        entries.get_or_insert_with(key, empty).ok()
    }

    /// The entries of the open tenure, if there is one.
    fn generation(&self, lease: &Lease) -> Option<Arc<Generation<K, V, E>>> {
        let valid = || self.current.load_full().filter(|generation| generation.tenure.is_held());
        valid().or_else(|| {
            let _renewal = self.renewal.lock();
            let next = valid().or_else(|| {
                let tenure = lease.open_tenure()?;
                Some(Arc::new(Generation { tenure, entries: Cache::new(self.limits.capacity) }))
            });
            self.current.store(next.clone());
            next
        })
    }
}

impl<V: Clone + Send + Sync + 'static, E: Send + 'static> Entry<V, E> {
    /// Returns `None` if the shared load has failed, and another reader has its error.
    async fn fill(
        &self,
        start: impl FnOnce() -> BoxFuture<'static, Result<V, E>>,
    ) -> Option<Result<V, E>> {
        let shared = {
            let mut load = self.load.lock();
            if let Some(value) = self.value.get() {
                return Some(Ok(value.clone()));
            }

            // A load that has failed is not joined, although some of its readers are still there.
            let running = load.as_ref().and_then(WeakShared::upgrade);
            running.filter(|load| !matches!(load.peek(), Some(Err(_)))).unwrap_or_else(|| {
                let share_error = |error| Arc::new(Mutex::new(Some(error)));
                let started =
                    start().map(move |loaded| loaded.map_err(share_error)).boxed().shared();
                *load = started.downgrade();
                started
            })
        };

        match shared.clone().await {
            Ok(value) => {
                self.value.get_or_init(|| value.clone());
                Some(Ok(value))
            }
            Err(error) => error.lock().take().map(Err),
        }
    }
}

impl<K, V, E> Evict for Entries<K, V, E>
where
    K: Clone + Eq + Hash + DeserializeOwned + Send + Sync,
    V: Send + Sync,
    E: Send,
{
    fn evict(&self, invalidation: &Invalidation) {
        match invalidation.key::<K>() {
            Some(key) => {
                drop(self.current.load().as_ref().map(|current| current.entries.remove(&key)))
            }
            None => {
                let _renewal = self.renewal.lock();
                self.current.store(None);
            }
        }
    }
}
