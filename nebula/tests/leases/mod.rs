//! Coherent caches, and the arbiters of leases.

mod arbiters;
mod cache;
mod postgres;

use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::time::Duration;

use nebula::Node;
use nebula::cache::{CacheBuilder, CoherentCache};
use tokio::time::{sleep, timeout};

const SECOND: Duration = Duration::from_secs(1);
const LOAD_TIME: Duration = Duration::from_millis(20);

type Flags = CoherentCache<String, u64, String>;

/// A database in which all keys have the same value.
#[derive(Default)]
struct Source {
    value: AtomicU64,
    loads: AtomicU64,
    is_down: AtomicBool,
}

impl Source {
    fn cache(self: &Arc<Self>, node: &Node) -> CacheBuilder<String, u64, String> {
        let source = Arc::clone(self);
        node.cache("flags", move |_: String| {
            source.loads.fetch_add(1, SeqCst);
            let value = source.value.load(SeqCst);
            let is_down = source.is_down.load(SeqCst);
            async move {
                sleep(LOAD_TIME).await;
                if is_down { Err("the database is down".to_owned()) } else { Ok(value) }
            }
        })
    }

    fn loads(&self) -> u64 {
        self.loads.load(SeqCst)
    }

    /// Writes the next value, and returns it once it is invalidated through this cache.
    async fn write(&self, cache: &Flags) -> u64 {
        let value = self.value.fetch_add(1, SeqCst) + 1;
        cache.invalidate("beta").await.unwrap();
        value
    }

    async fn is_caching(&self, cache: &Flags) -> bool {
        cache.get("beta").await.unwrap();
        let loads = self.loads();
        cache.get("beta").await.unwrap();
        self.loads() == loads
    }

    /// Waits until each cache has a hit, or until it reads through.
    async fn until_caching(&self, caches: &[Flags], is_expected: bool) {
        let wait = async {
            for cache in caches {
                while self.is_caching(cache).await != is_expected {
                    sleep(LOAD_TIME).await;
                }
            }
        };
        timeout(60 * SECOND, wait).await.expect("a cache has not reached the expected state");
    }

    /// Checks that a write through each cache reaches the others.
    async fn assert_coherent(&self, caches: &[Flags]) {
        for writer in caches {
            self.until_caching(caches, true).await;
            let value = self.write(writer).await;
            for reader in caches {
                assert_eq!(reader.get("beta").await, Ok(value));
            }
        }
    }
}
