//! What may cross a bridge, caller identity, quotas and hop limits.

use std::assert_matches;
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use futures_util::TryStreamExt as _;
use macula::rpc::{DeadlineBudget, Headers, Request, RpcError};
use nebula::extend::bridging::{CLUSTERS_METADATA, method_id};
use nebula::prelude::*;
use nebula_federation::{Bridge, BridgeError, Quota};
use tokio::time::{Instant, sleep};

use crate::fixture::{OUTER, SECOND, Shop, StockClient, World, offered, until, with_id_of};

#[service(global)]
trait Payroll {
    #[api]
    async fn total(&self) -> u32;
}

struct Books;

impl Payroll for Books {
    async fn total(&self) -> u32 {
        unreachable!("`Payroll` is never both exported and imported")
    }
}

#[tokio::test(start_paused = true)]
async fn service_can_be_neither_listed_nor_called_unless_both_sides_name_it() {
    let mut world = World::new();
    world.stock("hq", "far").await;
    world.node("hq", "books").serve(Books).start().await.unwrap();
    let till = world.start("shop", "till").await;
    let hq = world.bridge("hq", "hq-1").export(["Stock"]).start().await.unwrap();
    let shop = world.bridge("shop", "shop-1").import(["Payroll@*"]).start().await.unwrap();
    offered(hq.inner(), "Payroll", 1).await;
    offered(shop.outer(), "Stock@hq", 1).await;
    assert_eq!(shop.outer().cluster().services(), ["Stock@hq", "nebula.bridge"]);
    assert_matches!(PayrollClient::new(&till).total().await, Err(CallError::NoProvider(_)));
    assert_matches!(StockClient::new(&till).left(0).await, Err(CallError::NoProvider(_)));
    assert_eq!(till.cluster().services(), ["nebula.bridge"]);

    // Simulates a bridge that sends calls without a directory lookup.
    for (service, method) in [
        ("Payroll", "total"),
        ("Payroll@hq", "total"),
        ("nebula.bridged.Payroll", "total"),
        ("nebula.node@hq", "report"),
        ("nebula.locks", "held"),
        ("nebula.publisher", "subscribe"),
    ] {
        let request = Request {
            method: method_id(service, method),
            key: [0; 8],
            body: Bytes::new(),
            headers: Headers::new(),
            term: DeadlineBudget::fixed(Instant::now() + SECOND),
            moved: None,
            sent: None,
            leave_if_silent: false,
            is_paced: false,
        };
        let response = shop.outer().mesh().call_to(hq.outer().id(), request).await;
        assert_eq!(response.result, Err(RpcError::UnknownMethod), "{service}");
    }
}

#[tokio::test(start_paused = true)]
async fn bridge_does_not_start_when_it_would_export_an_import_or_a_part_of_nebula() {
    for name in ["nebula.replica", "nebula.locks", "event:Price", "Stock@us"] {
        let started = World::new().bridge("hq", "hq-1").export([name]).start().await;
        assert_eq!(started.unwrap_err(), BridgeError::Export(name.to_owned()));
    }
}

#[tokio::test(start_paused = true)]
async fn bridge_does_not_start_when_the_outer_node_has_the_realm_or_the_cookie_of_the_cluster() {
    for (realm, cookie) in [("hq", "the secret of others"), (OUTER, "the secret of hq")] {
        let mut world = World::new();
        let (inner, outer) = (world.node("hq", "in"), world.node(OUTER, "out"));
        let started = Bridge::builder("hq", inner, outer.realm(realm).cookie(cookie)).start().await;
        assert_eq!(started.unwrap_err(), BridgeError::SameRealm);
    }
}

#[tokio::test(start_paused = true)]
async fn bridge_keeps_its_offers_when_another_cluster_drains_its_outer_node() {
    let shop = Shop::start(1).await;
    let (asking, asked) = (shop.shop_bridges[0].outer(), shop.hq_bridges[0].outer());
    asking.cluster().drain(asked.id(), SECOND).await.unwrap();
    sleep(5 * SECOND).await;
    assert_eq!(shop.stock.left(0).await.unwrap(), "far");
}

#[tokio::test(start_paused = true)]
async fn method_is_not_imported_when_its_id_collides_with_a_local_service() {
    let shop = Shop::start(1).await;
    shop.till.mesh().serve(with_id_of("Near", "Stock@hq", "take")).unwrap();
    let nodes = || shop.till.mesh().view().providers(method_id("Stock@hq", "take")).len();
    assert_eq!(nodes(), 2);
    until(|| nodes() == 1).await;
    assert_eq!(shop.stock.left(0).await.unwrap(), "far");
}

#[tokio::test(start_paused = true)]
async fn call_does_not_cross_when_another_import_has_its_id() {
    let shop = Shop::start(1).await;
    let offer = with_id_of("Other@hq", "nebula.bridged.Payroll", "total");
    shop.shop_bridges[0].inner().mesh().serve(offer.metadata(CLUSTERS_METADATA, "hq")).unwrap();
    offered(&shop.till, "Other@hq", 1).await;
    let error = shop.till.call_raw("Payroll", "total", serde_json::json!([])).await.unwrap_err();
    assert_matches!(error, CallError::NoProvider(_), "{error:#}");
}

#[tokio::test(start_paused = true)]
async fn callee_sees_the_bridge_as_caller_and_the_origin_as_its_claim() {
    let mut shop = Shop::start(1).await;
    assert_eq!(shop.stock.origin().await.unwrap(), ("hq-1".into(), Some("shop".into())));
    // A node of the outer realm that is not a bridge has no cluster, and so no quota.
    let stranger = shop.world.start(OUTER, "stranger").await;
    offered(&stranger, "Stock@hq", 1).await;
    let stock = StockClient::named(&stranger, "Stock@hq").unwrap();
    let error = stock.origin().header("nebula-via", "shop").await.unwrap_err();
    assert_eq!(error.executed(), Executed::No);
}

#[tokio::test(start_paused = true)]
async fn quota_rejects_or_throttles_only_the_cluster_that_exceeds_it() {
    let mut world = World::new();
    let (_, far) = world.stock("hq", "far").await;
    let mut quota = Quota::default();
    (quota.calls, quota.bytes_per_second) = (1, 100_000);
    world.bridge("hq", "hq-1").export(["Stock"]).quota(quota).start().await.unwrap();
    let mut clients = Vec::new();
    for cluster in ["busy", "calm"] {
        let till = world.start(cluster, "till").await;
        world.bridge(cluster, cluster).import(["Stock@hq"]).start().await.unwrap();
        offered(&till, "Stock@hq", 1).await;
        clients.push(StockClient::new(&till));
    }
    let others = async {
        until(|| far.runs() == 1).await;
        let refused = clients[0].left(0).await.unwrap_err();
        assert_matches!(refused, CallError::Overloaded { .. }, "{refused}");
        clients[1].left(0).await.unwrap();
    };
    tokio::join!(clients[0].left(1000), others).0.unwrap();

    let began = Instant::now();
    let pieces = clients[0].pieces(50, 10_000, true).await.unwrap();
    assert_eq!(pieces.try_collect::<Vec<_>>().await.unwrap().len(), 50);
    assert!((3..6).contains(&began.elapsed().as_secs()), "{:?}", began.elapsed());
}

#[service(global)]
trait Ring {
    /// Calls the next cluster, and returns the call's path and outcome.
    #[api(idempotent)]
    async fn pass(&self) -> String;
}

struct Link {
    cluster: &'static str,
    next: Arc<OnceLock<RingClient>>,
}

impl Ring for Link {
    async fn pass(&self) -> String {
        let rest = self.next.get().unwrap().pass().await;
        let end = |error: CallError| {
            format!("{}: {}", error.executed(), error.denial().unwrap().message())
        };
        format!("{} {}", self.cluster, rest.unwrap_or_else(end))
    }
}

/// Forwards a call around this ring of clusters, each of which imports from all others.
async fn call_around_ring(clusters: &[&'static str]) -> String {
    let (mut world, mut nodes) = (World::new(), Vec::new());
    for (at, cluster) in clusters.iter().enumerate() {
        let next = Arc::new(OnceLock::new());
        let link = Link { cluster, next: Arc::clone(&next) };
        let node = world.node(cluster, "link").serve(link).start().await.unwrap();
        let name = format!("Ring@{}", clusters[(at + 1) % clusters.len()]);
        next.get_or_init(|| RingClient::named(&node, &name).unwrap());
        world.bridge(cluster, cluster).export(["Ring"]).import(["Ring@*"]).start().await.unwrap();
        nodes.push((node, name));
    }
    for (node, name) in &nodes {
        offered(node, name, 1).await;
    }
    RingClient::new(&nodes[0].0).pass().await.unwrap()
}

#[tokio::test(start_paused = true)]
async fn call_is_rejected_on_routing_loop_or_hop_limit() {
    assert_eq!(
        call_around_ring(&["a", "b", "c"]).await,
        "a b c did not run: routing loop: the call has already left cluster `a`"
    );
    assert_eq!(
        call_around_ring(&["a", "b", "c", "d", "e", "f"]).await,
        "a b c d e did not run: hop limit reached: the call has already left 4 clusters"
    );
}

#[tokio::test(start_paused = true)]
async fn import_is_not_exported_again_when_three_clusters_name_it_both_ways() {
    let (mut world, mut tills) = (World::new(), Vec::new());
    let (node, _) = world.stock("a", "only").await;
    for cluster in ["a", "b", "c"] {
        tills.push(world.start(cluster, "till").await);
        world.bridge(cluster, cluster).export(["Stock"]).import(["Stock@*"]).start().await.unwrap();
    }
    for till in &tills {
        assert_eq!(StockClient::new(till).left(0).wait_for_provider().await.unwrap(), "only");
    }
    node.shutdown().await.unwrap();
    for till in &tills {
        until(|| till.cluster().services() == ["nebula.bridge"]).await;
        assert_matches!(StockClient::new(till).left(0).await, Err(CallError::NoProvider(_)));
    }
}
