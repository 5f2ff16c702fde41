//! Tests by which request headers the replies of the `Cache` plugin vary.

use std::assert_matches;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering::SeqCst};
use std::time::Duration;

use nebula::Service;
use nebula::plugin::{Inbound, Plugin, Refusal};
use nebula::plugins::Cache;
use nebula::prelude::*;
use nebula::testing::Cluster;

#[service(global)]
trait Prices {
    /// Reads the headers in `reads`, and returns the tenant if that is among them.
    #[api(idempotent)]
    async fn price(&self, cx: &Context, reads: Vec<String>) -> Result<Option<String>, String>;
}

struct Database(Arc<AtomicU32>);

impl Prices for Database {
    async fn price(&self, cx: &Context, reads: Vec<String>) -> Result<Option<String>, String> {
        self.0.fetch_add(1, SeqCst);
        tokio::time::sleep(Duration::from_millis(100)).await;
        let mut tenant = None;
        for key in reads {
            match key.as_str() {
                "fail" => return Err("failed".to_owned()),
                "tenant" => tenant = cx.header("tenant").map(str::to_owned),
                "login" => tenant = cx.extension::<Tenant>().map(|it| it.0.clone()),
                "*" => tenant = cx.headers().get("tenant").map(str::to_owned),
                key => drop(cx.header(key)),
            }
        }
        Ok(tenant)
    }
}

struct Tenant(String);

/// Passes the tenant to the method in an extension.
struct Login;

#[nebula::plugin]
impl Plugin for Login {
    fn before(&self, call: &mut Inbound<'_>) -> Result<(), Refusal> {
        let tenant = Tenant(call.header("tenant").unwrap().to_owned());
        call.insert_extension(tenant);
        Ok(())
    }
}

struct Shop {
    client: PricesClient,
    queries: Arc<AtomicU32>,
    requests: AtomicU32,
    _cluster: Cluster,
}

impl Shop {
    async fn start(configure: fn(Cache) -> Cache) -> Self {
        let mut cluster = Cluster::new(1);
        let server = cluster.node("server").start().await;
        let queries = Arc::<AtomicU32>::default();
        let cache = configure(Cache::ttl(Duration::from_secs(3600))).method("price");
        server
            .serve(Service::new(Database(queries.clone())).plugin(cache).plugin(Login))
            .await
            .unwrap();
        let client = PricesClient::new(&*cluster.node("web").start().await);
        cluster.settle().await;
        Self { client, queries, requests: AtomicU32::default(), _cluster: cluster }
    }

    /// Makes a call with a new request id, and checks that it gets no other tenant's reply.
    async fn call(&self, tenant: &str, reads: &[&str]) {
        let request = self.requests.fetch_add(1, SeqCst).to_string();
        let call = self.client.price(reads.iter().map(|key| key.to_string()).collect());
        match call.header("tenant", tenant).header("request-id", request).await {
            Ok(reply) => {
                let is_read = ["tenant", "login", "*"].iter().any(|it| reads.contains(it));
                assert_eq!(reply.as_deref(), is_read.then_some(tenant), "{reads:?}");
            }
            Err(error) => assert!(reads.contains(&"fail"), "{error}"),
        }
    }

    /// Returns the number of queries that six calls of two tenants cause.
    async fn count_queries(&self, reads: &[&str]) -> u32 {
        self.queries.store(0, SeqCst);
        for tenant in ["a", "b"].repeat(3) {
            self.call(tenant, reads).await;
        }
        self.queries.load(SeqCst)
    }
}

#[tokio::test(start_paused = true)]
async fn header_that_one_call_reads_does_not_affect_the_replies_of_others() {
    for rare in [&["request-id", "fail"][..], &["request-id"], &["*"]] {
        let shop = Shop::start(|cache| cache).await;
        assert_eq!(shop.count_queries(rare).await, 6, "{rare:?}");
        assert_eq!(shop.count_queries(&[]).await, 1, "{rare:?}");
        assert_eq!(shop.count_queries(&["tenant"]).await, 2, "{rare:?}");
        assert_eq!(shop.count_queries(rare).await, 6, "{rare:?}");
        assert_eq!(shop.count_queries(&[]).await + shop.count_queries(&["tenant"]).await, 0);
    }
}

#[tokio::test(start_paused = true)]
async fn header_that_a_before_hook_reads_counts_only_if_the_method_reads_an_extension() {
    let shop = Shop::start(|cache| cache).await;
    assert_eq!(shop.count_queries(&[]).await, 1);
    assert_eq!(shop.count_queries(&["login"]).await, 2);
}

#[tokio::test(start_paused = true)]
async fn ignored_header_is_not_part_of_the_key_unless_it_is_in_vary() {
    let shop = Shop::start(|cache| cache.ignore("request-id")).await;
    assert_eq!(shop.count_queries(&["request-id"]).await, 1);
    assert_eq!(shop.count_queries(&["request-id", "tenant"]).await, 2);
    assert_eq!(shop.count_queries(&["*"]).await, 2);
    let shop = Shop::start(|cache| cache.vary("tenant").ignore("tenant")).await;
    assert_eq!(shop.count_queries(&["tenant"]).await, 2);
}

#[tokio::test(start_paused = true)]
async fn tenants_stay_apart_with_many_different_sets_of_headers() {
    let shop = Shop::start(|cache| cache).await;
    for _ in 0..2 {
        for flag in 0..40 {
            let queries = shop.count_queries(&[&format!("flag-{flag}"), "tenant"]).await;
            // Beyond 32 keys in one set, replies vary by all headers.
            assert!(flag >= 7 || queries <= 2, "{flag}: {queries}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn header_that_defeats_the_cache_is_logged_once() {
    test_support::isolate!();
    let log = test_support::CapturedLog::default();
    tracing_subscriber::fmt().with_writer(log.clone()).init();
    let shop = Shop::start(|cache| cache).await;
    for _ in 0..30 {
        shop.count_queries(&["tenant", "request-id"]).await;
    }
    let warnings = log.lines("Cache::ignore");
    assert_matches!(&warnings[..], [only] if only.contains("request-id"), "{warnings:?}");
}
