//! Which calls cross a bridge, and how they are routed.

use std::assert_matches;
use std::time::Duration;

use nebula::call::StoredCall;
use nebula::codec::{self, Format};
use nebula::prelude::*;
use nebula::{Options, Service};
use tokio::time::Instant;

use crate::fixture::{SECOND, Shelf, Shop, StockClient, World, offered, until};

#[tokio::test(start_paused = true)]
async fn call_crosses_bridge_only_when_no_local_node_is_left() {
    let mut shop = Shop::start(2).await;
    let (near, _) = shop.add_local_provider("near").await;
    for _ in 0..50 {
        assert_eq!(shop.stock.left(0).await.unwrap(), "near");
    }
    let why = shop.stock.left(0).why().to_string();
    assert!(why.contains("shop-1 → hq (is a bridge to a remote cluster, used only if"), "{why}");
    near.shutdown().await.unwrap();
    let reply = shop.stock.take(0, false).reply().await.unwrap();
    assert_eq!((&*reply.value, shop.far.runs()), ("far", 1));
    assert!(reply.node.name.ends_with(" → hq"), "{}", reply.node);
    shop.add_local_provider("again").await;
    assert_eq!(shop.stock.left(0).await.unwrap(), "again");
}

#[tokio::test(start_paused = true)]
async fn call_crosses_bridge_within_deadline_when_local_nodes_are_unresponsive() {
    for count in 1..=3 {
        let mut shop = Shop::start(1).await;
        let mut nodes = Vec::new();
        for name in &["near-1", "near-2", "near-3"][..count] {
            let (node, _) = shop.add_local_provider(name).await;
            shop.stock.left(0).to(node.id()).await.unwrap();
            nodes.push(node);
        }
        nodes.iter().for_each(|node| shop.world.kill(node));
        assert_eq!(shop.stock.left(0).timeout(3 * SECOND).await.unwrap(), "far", "{count}");
        // A non-idempotent call is not sent to a node that is known to be unresponsive.
        until(|| nodes.iter().all(|node| shop.till.mesh().peer(&node.id()).suspect)).await;
        assert_eq!(shop.stock.take(0, false).timeout(SECOND).await.unwrap(), "far");
    }
}

#[tokio::test(start_paused = true)]
async fn call_stays_local_when_only_the_next_node_is_unresponsive() {
    // The failover target is one of the two nodes that were not called, so test both.
    for silent in 0..2 {
        let mut shop = Shop::start(1).await;
        let mut near = Vec::new();
        for name in ["near-1", "near-2", "near-3"] {
            near.push(shop.add_local_provider(name).await);
        }
        let kill = async {
            until(|| near.iter().any(|(_, shelf)| shelf.runs() == 1)).await;
            let (asked, others): (Vec<_>, Vec<_>) = near.iter().partition(|it| it.1.runs() == 1);
            let (mesh, silent) = (shop.till.mesh(), &others[silent].0);
            mesh.probe(silent.id()).await;
            shop.world.kill(silent);
            mesh.probe(silent.id()).await;
            until(|| mesh.peer(&silent.id()).suspect).await;
            shop.world.kill(&asked[0].0);
        };
        let (result, ()) = tokio::join!(shop.stock.left(20_000).timeout(90 * SECOND), kill);
        assert!(result.unwrap().starts_with("near"), "{silent}");
    }
}

#[tokio::test(start_paused = true)]
async fn call_stays_local_when_it_may_have_run() {
    let mut shop = Shop::start(1).await;
    let (node, near) = shop.add_local_provider("near").await;
    let kill = async {
        until(|| near.runs() == 1).await;
        shop.world.kill(&node);
    };
    let (result, ()) = tokio::join!(shop.stock.take(1000, false).timeout(60 * SECOND), kill);
    assert_eq!((result.unwrap_err().executed(), shop.far.runs()), (Executed::Unknown, 0));
}

#[tokio::test(start_paused = true)]
async fn call_crosses_bridge_when_rejected_in_the_local_cluster() {
    let mut shop = Shop::start(1).await;
    let node = shop.world.start("shop", "near").await;
    let near = node.serve(Service::new(Shelf::new("near"))).await.unwrap();
    offered(&shop.till, "Stock", 1).await;
    assert_eq!(StockClient::new(&node).left(0).await.unwrap(), "near");
    // The calling node has not learned of the pause yet.
    near.pause("inventory").await.unwrap();
    assert_eq!(shop.stock.take(0, false).await.unwrap(), "far");
    assert_eq!(StockClient::new(&node).take(0, false).await.unwrap(), "far");
}

#[tokio::test(start_paused = true)]
async fn call_stays_in_its_cluster_when_it_is_near_only_or_names_nodes() {
    let shop = Shop::start(1).await;
    let client = shop.stock.with(|options| options.near_only());
    let results = [
        shop.stock.left(0).near_only().await,
        client.left(0).await,
        shop.stock.left(0).on(!tag("db")).await,
        shop.stock.left(0).to(shop.shop_bridges[0].inner().id()).await,
    ];
    for result in results {
        let text = format!("{:#}", result.unwrap_err());
        assert!(text.contains("this call stays in the local cluster"), "{text}");
    }
    assert_eq!(shop.far.runs(), 0);
}

#[tokio::test(start_paused = true)]
async fn bridge_is_no_replica_for_a_fan_out_or_a_quorum() {
    let mut shop = Shop::start(2).await;
    assert!(shop.stock.left(0).first().await.is_err());
    let near = shop.world.node("shop", "near").replicas(1).serve(Shelf::new("near"));
    let _near = near.start().await.unwrap();
    offered(&shop.till, "Stock", 1).await;
    assert_eq!(shop.stock.left(0).all().await.unwrap().len(), 1);
    assert!(shop.stock.left(0).quorum(at_least(2)).await.is_err());
    assert_eq!(shop.stock.left(0).quorum(available_majority()).await.unwrap().total(), 1);
    assert_eq!(shop.stock.left(0).quorum(majority()).await.unwrap().total(), 1);
    assert_eq!(shop.far.runs(), 0);
    let named = StockClient::named(&shop.till, "Stock@hq").unwrap();
    assert_eq!(named.left(0).all().await.unwrap().len(), 1);
    assert_eq!(shop.far.runs(), 1, "two bridges should not run it twice");
    // The bridges lack the wire id of the method.
    let view = shop.till.mesh().view();
    assert_eq!(view.providers(nebula::extend::bridging::method_id("Stock", "left")).len(), 1);
}

#[tokio::test(start_paused = true)]
async fn call_goes_to_the_closest_cluster_unless_it_names_one() {
    let mut world = World::new();
    let (till, mut bridges) = (world.start("shop", "till").await, Vec::new());
    let own = world.bridge("shop", "bridge").import(["Stock@*"]).start().await.unwrap();
    for (cluster, millis) in [("asia", 80), ("eu", 10), ("us", 40)] {
        let (node, _) = world.stock(cluster, cluster).await;
        let bridge = world.bridge(cluster, cluster).export(["Stock"]).start().await.unwrap();
        let (here, there) = (own.outer().local_addr(), bridge.outer().local_addr());
        world.network.link_delay(here, there, Duration::from_millis(millis));
        offered(&till, &format!("Stock@{cluster}"), 1).await;
        bridges.push((node, bridge));
    }
    let trip = |at: usize| own.outer().mesh().peer(&bridges[at].1.outer().id()).round_trip;
    until(|| trip(1).is_some() && trip(1) < trip(2) && trip(2) < trip(0)).await;
    assert_eq!(StockClient::new(&till).left(0).await.unwrap(), "eu");
    assert_eq!(StockClient::named(&till, "Stock@asia").unwrap().left(0).await.unwrap(), "asia");
    bridges[1].0.shutdown().await.unwrap();
    assert_eq!(StockClient::new(&till).left(0).await.unwrap(), "us");
}

#[tokio::test(start_paused = true)]
async fn deadline_and_its_extension_hold_when_the_call_crosses() {
    let shop = Shop::start(1).await;
    let began = Instant::now();
    let late = shop.stock.take(1500, false).timeout(SECOND).await.unwrap_err();
    assert!(matches!(late, CallError::Deadline(_)) && began.elapsed() < SECOND * 11 / 10, "{late}");
    assert_eq!(shop.stock.take(1500, true).timeout(SECOND).await.unwrap(), "far");
}

#[tokio::test(start_paused = true)]
async fn remote_handler_is_cancelled_with_its_caller() {
    let shop = Shop::start(1).await;
    tokio::select! {
        result = shop.stock.left(3_600_000).timeout(3600 * SECOND) => panic!("{result:?}"),
        () = until(|| shop.far_node.mesh().serving() == 1) => {}
    }
    until(|| shop.far_node.mesh().serving() == 0).await;
}

#[tokio::test(start_paused = true)]
async fn version_requirement_applies_to_the_remote_service() {
    let shop = Shop::start(1).await;
    let wanting = |text: &str| shop.stock.with(|options| options.version(text.parse().unwrap()));
    assert_eq!(wanting("^1.1").left(0).await.unwrap(), "far");
    assert_matches!(wanting("^2").left(0).await, Err(CallError::NoProvider(_)));
}

#[tokio::test(start_paused = true)]
async fn stored_call_keeps_near_only() {
    let shop = Shop::start(1).await;
    let near = shop.stock.with(Options::near_only);
    for (call, crosses) in
        [(shop.stock.left(0), true), (shop.stock.left(0).near_only(), false), (near.left(0), false)]
    {
        let bytes = codec::encode(&StoredCall::try_from(call).unwrap(), Format::Cbor).unwrap();
        let stored: StoredCall = codec::decode(&bytes, Format::Cbor).unwrap();
        assert_eq!(stored.make(&shop.till, SECOND).await.is_ok(), crosses);
        // The entry as the protocol specifies it.
        assert_eq!(bytes.windows(11).any(|it| it == b"\x69near_only\xf5"), !crosses);
    }
    assert_eq!(shop.far.runs(), 1);
}

#[tokio::test(start_paused = true)]
async fn stalled_attempt_behind_a_bridge_is_kept_and_raced() {
    for (has_rival, resumes, expected) in
        [(false, true, "far"), (true, true, "far"), (true, false, "rival")]
    {
        let mut shop = Shop::start(2).await;
        let call = shop.stock.left(10_000).timeout(12 * SECOND).into_future();
        let (reply, _rival) = tokio::join!(call, async {
            until(|| shop.far.runs() == 1).await;
            let mut rival = None;
            if has_rival {
                rival = Some(shop.world.stock("hq", "rival").await);
            }
            shop.world.network.pause(shop.far_node.local_addr());
            tokio::time::sleep(2 * SECOND).await;
            if resumes {
                shop.world.network.resume(shop.far_node.local_addr());
            }
            rival
        });
        assert_eq!(reply.unwrap(), expected);
    }
}
