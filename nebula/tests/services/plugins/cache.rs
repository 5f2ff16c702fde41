//! Tests the `Cache` plugin.

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering::SeqCst};
use std::time::Duration;

use nebula::Service;
use nebula::plugins::{Cache, CacheConfig};
use nebula::prelude::*;

use crate::services::fixture::{Site, SumsClient};
use crate::services::plugins::local_and_remote::{Fixture, refused};

const SECOND: Duration = Duration::from_secs(1);

#[tokio::test(start_paused = true)]
async fn cached_reply_is_reused_until_its_ttl_expires() {
    let both = Fixture::start(|service| service.plugin(Cache::ttl(SECOND).method("add"))).await;
    for client in both.each() {
        both.notes.take();
        for _ in 0..3 {
            assert_eq!(client.add(1.0, 2.0).await.unwrap(), 3.0);
        }
        assert_eq!(client.add(2.0, 2.0).await.unwrap(), 4.0);
        assert_eq!(both.notes.take(), ["add", "add"], "one for each pair of arguments");
        tokio::time::sleep(SECOND).await;
        assert_eq!(client.add(1.0, 2.0).await.unwrap(), 3.0);
        assert_eq!(both.notes.take(), ["add"]);
        tokio::time::sleep(SECOND).await;
    }
}

#[tokio::test(start_paused = true)]
async fn new_ttl_applies_to_cached_replies() {
    let both =
        Fixture::start(|service| service.plugin(Cache::ttl(60 * SECOND).method("add"))).await;
    let add = async || {
        both.far.add(1.0, 2.0).await.unwrap();
        both.notes.take().len()
    };
    assert_eq!((add().await, add().await), (1, 0));
    tokio::time::sleep(2 * SECOND).await;
    assert_eq!(add().await, 0);
    both.service.reconfigure("plugins.cache.ttl_ms = 1000").await.unwrap();
    assert_eq!((add().await, add().await), (1, 0));
    both.service.reconfigure("plugins.cache.ttl_ms = 60000").await.unwrap();
    tokio::time::sleep(2 * SECOND).await;
    assert_eq!(add().await, 0);
}

#[tokio::test(start_paused = true)]
async fn cache_drops_replies_on_clear_over_capacity_and_on_deactivation() {
    let cache = Cache::ttl(SECOND).method("add").capacity(2);
    let handle = cache.clone();
    let both = Fixture::start(|service| service.plugin(cache)).await;
    let add = async |left| {
        both.far.add(left, 0.0).await.unwrap();
        both.notes.take().len()
    };
    assert_eq!((add(1.0).await, add(1.0).await), (1, 0));
    handle.clear();
    assert!(handle.is_empty());
    assert_eq!((add(1.0).await, add(1.0).await), (1, 0));
    assert_eq!((add(2.0).await, add(3.0).await, handle.len()), (1, 1, 2));
    assert_eq!(
        (add(3.0).await, add(2.0).await, add(1.0).await),
        (0, 0, 1),
        "the oldest reply is evicted"
    );
    both.service.reconfigure("plugins.cache.capacity = 1").await.unwrap();
    assert_eq!(handle.len(), 1);
    both.service.deactivate("move").await.unwrap();
    assert!(handle.is_empty());
}

#[tokio::test(start_paused = true)]
async fn callers_share_cached_replies_unless_configured_per_caller() {
    for (cache, times) in
        [(Cache::ttl(SECOND).method("add"), 1), (Cache::ttl(SECOND).method("add").per_caller(), 2)]
    {
        let both = Fixture::start(|service| service.plugin(cache)).await;
        for client in both.each() {
            client.add(1.0, 2.0).await.unwrap();
            client.add(1.0, 2.0).await.unwrap();
        }
        assert_eq!(both.notes.take().len(), times);
    }
}

#[tokio::test(start_paused = true)]
async fn cached_reply_is_reused_only_for_equal_vary_headers() {
    let cache = Cache::ttl(60 * SECOND).method("add").vary("tenant").vary("to");
    let both = Fixture::start(|service| service.plugin(cache)).await;
    let headers: [&[(&str, &str)]; 7] = [
        &[],
        &[("tenant", "")],
        &[("tenant", "a")],
        &[("tenant", "b")],
        &[("to", "a")],
        &[("tenant", "ab"), ("to", "c")],
        &[("tenant", "a"), ("to", "bc")],
    ];
    let add = async |client: &SumsClient, headers: &[(&str, &str)]| {
        let call = client.add(1.0, 2.0);
        headers.iter().fold(call, |call, (key, value)| call.header(key, value)).await.unwrap();
        both.notes.take().len()
    };
    for (at, client) in both.each().into_iter().enumerate() {
        for headers in headers {
            let runs = add(client, headers).await;
            assert_eq!(runs, 1 - at, "{headers:?}: callers with these headers share one reply");
            assert_eq!(add(client, headers).await, 0);
            let other = [headers, &[("other", "x")]].concat();
            assert_eq!(add(client, &other).await, 0, "other headers are not part of the key");
        }
    }
    // Replies that were stored with other `vary` headers are not used.
    both.service.reconfigure("plugins.cache.vary = ['other']").await.unwrap();
    assert_eq!(add(&both.near, &[("other", "a")]).await, 1);
    both.service.reconfigure("plugins.cache.vary = []").await.unwrap();
    assert_eq!((add(&both.near, headers[2]).await, add(&both.near, headers[3]).await), (1, 0));
}

#[tokio::test(start_paused = true)]
async fn invalid_cache_configuration_is_rejected() {
    let ttl = || Cache::ttl(SECOND);
    for (cache, why) in [
        (ttl(), "has no methods to cache; list the read-only methods"),
        (ttl().method("divide"), "cannot cache `divide`: the method is not idempotent"),
        (ttl().method("ad"), "unknown method `ad`"),
        (Cache::ttl(Duration::ZERO).method("add"), "must be between 1 and"),
        (ttl().method("add").capacity(0), "must be between 1 and"),
        (ttl().method("add").max_bytes(0), "4 KiB"),
        (ttl().method("add").vary("Tenant"), "`a`-`z`"),
        (ttl().ignore("Request-Id").method("add"), "`Cache::ignore(\"Request-Id\")` is invalid"),
    ] {
        let refused = refused(|service| service.plugin(cache)).await;
        assert!(refused.contains(why), "{refused}");
    }
    let both = Fixture::start(|service| service.plugin(ttl().method("add"))).await;
    let refused = both.service.reconfigure("plugins.cache.methods = ['divide']").await;
    assert!(refused.unwrap_err().to_string().contains("is not idempotent"));
    let config = both.service.plugin_config::<CacheConfig>("cache").unwrap();
    assert_eq!(config.methods, ["add"]);
    both.far.divide(1.0, 2.0).await.unwrap();
    both.far.add(1.0, 2.0).await.unwrap();
    both.far.add(1.0, 2.0).await.unwrap();
    assert_eq!(both.notes.take(), ["add"]);
}

#[service(global)]
trait Slow {
    /// Takes a second, and fails the first `failures` times.
    #[api(idempotent)]
    async fn slow(&self, failures: u32) -> Result<u32, u32>;
}

#[derive(Clone, Default)]
struct Count(Arc<AtomicU32>);

impl Slow for Count {
    async fn slow(&self, failures: u32) -> Result<u32, u32> {
        let count = self.0.fetch_add(1, SeqCst);
        tokio::time::sleep(SECOND).await;
        if count < failures { Err(count) } else { Ok(count) }
    }
}

#[tokio::test(start_paused = true)]
async fn reply_is_not_cached_when_the_cache_was_cleared_during_its_call() {
    let mut site = Site::new();
    let node = site.node("server").await;
    let cache = Cache::ttl(60 * SECOND).method("slow");
    let handle = cache.clone();
    node.serve(Service::new(Count::default()).plugin(cache)).await.unwrap();
    let client = SlowClient::new(&node);
    let clear = async {
        tokio::time::sleep(SECOND / 2).await;
        handle.clear();
    };
    let (reply, ()) = tokio::join!(client.slow(0).into_future(), clear);
    assert_eq!(reply, Ok(0));
    assert_eq!(client.slow(0).await, Ok(1));
    assert_eq!(client.slow(0).await, Ok(1));
}

/// Reply headers belong to the call that received them, and are not stored.
#[tokio::test(start_paused = true)]
async fn reply_headers_are_not_cached() {
    #[service(global)]
    trait Rows {
        #[api(idempotent)]
        async fn count(&self, cx: &Context) -> u32;
    }
    struct Says;
    impl Rows for Says {
        async fn count(&self, cx: &Context) -> u32 {
            cx.reply_header("read", "12").unwrap();
            12
        }
    }
    let mut site = Site::new();
    let node = site.node("server").await;
    let service = Service::new(Says).plugin(Cache::ttl(SECOND).method("count"));
    node.serve(service).await.unwrap();
    let rows = RowsClient::new(&node);
    for said in [Some("12"), None] {
        let reply = rows.count().reply().await.unwrap();
        assert_eq!((reply.value, reply.headers.get("read")), (12, said));
    }
}
