//! The additions to calls, plugins and actors.

use std::sync::Arc;
use std::sync::atomic::AtomicU32;
use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;

use macula::MemoryNetwork;
use nebula::BehaviorVersion::V0_1_4;
use nebula::plugins::Cache;
use nebula::prelude::*;
use nebula::testing::run;
use nebula::{Limits, Service};
use nebula_federation::Bridge;
use released_70dcba00::{BasketClient, LOAD_ERROR, PATIENCE, SECOND, baskets, until};
use tokio::time::{Instant, sleep, timeout};

use crate::fixture::run_0_1_4;

#[service(global, timeout = "60s")]
trait Search {
    /// Returns the seconds that it has worked.
    #[api(idempotent)]
    async fn query(&self) -> u64;
    #[api(idempotent)]
    async fn greet(&self, cx: &Context) -> Option<String>;
    #[api]
    async fn index(&self);
    #[api(run_to_completion)]
    async fn commit(&self);
}

/// Works for `delay` in each method, and counts the runs that have finished.
#[derive(Clone)]
struct Index {
    delay: Duration,
    finished: Arc<AtomicU32>,
}

impl Index {
    fn new(delay: Duration) -> Self {
        Self { delay, finished: Arc::default() }
    }

    async fn work(&self) {
        sleep(self.delay).await;
        self.finished.fetch_add(1, SeqCst);
    }
}

impl Search for Index {
    async fn query(&self) -> u64 {
        self.work().await;
        self.delay.as_secs()
    }

    async fn greet(&self, cx: &Context) -> Option<String> {
        self.work().await;
        cx.header("request-id").and(cx.header("tenant")).map(str::to_owned)
    }

    async fn index(&self) {
        self.work().await;
    }

    async fn commit(&self) {
        self.work().await;
    }
}

#[test]
fn hedge_after_asks_another_node_after_its_delay() {
    run_0_1_4(async |mut cluster| {
        let slow = cluster.node("slow").serve(Index::new(30 * SECOND)).start().await;
        cluster.node("fast").serve(Index::new(Duration::ZERO)).start().await;
        cluster.settle().await;

        // The first attempt goes to the local provider.
        let began = Instant::now();
        assert_eq!(SearchClient::new(&slow).query().hedge_after(3 * SECOND).await, Ok(0));
        assert_eq!(began.elapsed().as_secs(), 3);
    });
}

#[test]
fn hedged_quorum_does_not_wait_for_a_slow_replica() {
    run_0_1_4(async |mut cluster| {
        let mut nodes = Vec::new();
        for (name, seconds) in [("slow", 30), ("fast-1", 0), ("fast-2", 0)] {
            let node = cluster.node(name).with(|it| it.replicas(3));
            nodes.push(node.serve(Index::new(seconds * SECOND)).start().await);
        }
        cluster.settle().await;

        let (search, began) = (SearchClient::new(&nodes[0]), Instant::now());
        let votes = search.query().quorum(majority()).hedge_after(3 * SECOND).await.unwrap();
        assert_eq!((votes.required(), votes.total()), (2, 3));
        assert!(began.elapsed() < 4 * SECOND, "{:?}", began.elapsed());
    });
}

#[test]
fn only_a_method_that_runs_to_completion_outlives_its_caller() {
    run(1, async |mut cluster| {
        let index = Index::new(5 * SECOND);
        let db = cluster.node("db").serve(index.clone()).start().await;
        let web = cluster.node("web").start().await;
        cluster.settle().await;

        for search in [SearchClient::new(&web), SearchClient::new(&db)] {
            timeout(SECOND, search.index()).await.unwrap_err();
            sleep(10 * SECOND).await;
            assert_eq!(index.finished.load(SeqCst), 0);

            timeout(SECOND, search.commit()).await.unwrap_err();
            sleep(10 * SECOND).await;
            assert_eq!(index.finished.swap(0, SeqCst), 1);
        }
    });
}

#[test]
fn cache_shares_a_reply_between_the_values_of_an_ignored_header() {
    run(1, async |mut cluster| {
        let (node, index) = (cluster.node("db").start().await, Index::new(Duration::ZERO));
        let cache = Cache::ttl(PATIENCE).method("greet").ignore("request-id");
        node.serve(Service::new(index.clone()).plugin(cache)).await.unwrap();

        let search = SearchClient::new(&node);
        for (id, tenant) in [("1", "acme"), ("2", "acme"), ("3", "hooli"), ("4", "hooli")] {
            let reply = search.greet().header("request-id", id).header("tenant", tenant).await;
            assert_eq!(reply.unwrap().as_deref(), Some(tenant));
        }
        assert_eq!(index.finished.load(SeqCst), 2);
    });
}

#[test]
fn activation_failure_has_the_message_of_the_loader() {
    run(1, async |mut cluster| {
        let web = cluster.node("web").start().await;
        let error = BasketClient::new(&web).key("ada").items().no_wait().await.unwrap_err();
        assert_eq!(error.activation_failure(), None);

        cluster.node("db").serve_fresh(baskets).start().await;
        cluster.settle().await;
        let error = BasketClient::new(&web).key("broken").items().await.unwrap_err();
        assert_eq!(error.activation_failure(), Some(LOAD_ERROR));
    });
}

#[test]
fn call_survives_only_an_acceptable_pause() {
    for (acceptable_pause, survives) in
        [(Limits::default().acceptable_pause, false), (30 * SECOND, true)]
    {
        run_0_1_4(async |mut cluster| {
            let mut limits = Limits::default();
            limits.acceptable_pause = acceptable_pause;
            let db = cluster.node("db").with(|it| it.limits(limits.clone()));
            let db = db.serve(Index::new(25 * SECOND)).start().await;
            let web = cluster.node("web").with(|it| it.limits(limits.clone())).start().await;
            cluster.settle().await;

            let pause = async {
                sleep(SECOND).await;
                cluster.pause(&db);
                sleep(20 * SECOND).await;
                cluster.resume(&db);
            };
            let search = SearchClient::new(&web);
            let (result, ()) = tokio::join!(search.index().into_future(), pause);
            assert_eq!(result.is_ok(), survives, "{result:?}");
        });
    }
}

#[service(global)]
trait Orders {
    /// Casts `Search::index` back to the shop.
    #[api]
    async fn place(&self);
}

struct Office(SearchClient);

impl Orders for Office {
    async fn place(&self) {
        self.0.index().cast().await.unwrap();
    }
}

#[test]
fn handler_can_reply_by_a_cast_to_the_cluster_of_the_sender() {
    for has_version in [false, true] {
        run(1, async |_| {
            let network = MemoryNetwork::new(1);
            let node = |realm: &str, name: &str, host: u8| {
                let node =
                    Node::builder(name).realm(realm).cookie(format!("the secret of {realm}"));
                let node = if has_version { node.behavior_version(V0_1_4) } else { node };
                node.memory(network.clone(), ([10, 0, 0, host], 7000).into())
            };
            let index = Index::new(Duration::ZERO);
            let shop = node("shop", "shop", 1).serve(index.clone()).start().await.unwrap();
            let office = node("hq", "office", 2).start().await.unwrap();
            office.serve(Office(SearchClient::new(&office))).await.unwrap();

            let inner = node("hq", "hq-1", 3).seed("10.0.0.2:7000");
            let bridge = Bridge::builder("hq", inner, node("world", "hq-1", 4));
            let _hq = bridge.export(["Orders"]).import(["Search@shop"]).start().await.unwrap();
            let inner = node("shop", "shop-1", 5).seed("10.0.0.1:7000");
            let outer = node("world", "shop-1", 6).seed("10.0.0.4:7000");
            let bridge = Bridge::builder("shop", inner, outer);
            let _shop = bridge.export(["Search"]).import(["Orders@hq"]).start().await.unwrap();
            sleep(5 * SECOND).await;

            OrdersClient::new(&shop).place().cast().await.unwrap();
            until("the reply", async || index.finished.load(SeqCst) == 1).await;
        });
    }
}
