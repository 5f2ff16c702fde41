//! Streams that cross a bridge.

use std::future::poll_fn;
use std::sync::Arc;

use futures_util::{StreamExt as _, TryStreamExt as _};
use macula::rpc::admission::Gate;
use macula::rpc::{self, Handler, HandlerError, HandlerFuture, Method};
use nebula::extend::bridging::method_id;
use nebula::prelude::*;
use nebula::stream;
use nebula_federation::{BridgeError, Quota};
use tokio::time::{Instant, sleep};

use crate::fixture::{SECOND, Shop, World, offered, until};

#[tokio::test(start_paused = true)]
async fn items_arrive_in_order_in_both_directions() {
    let shop = Shop::start(1).await;
    for (count, length) in [(0, 0), (3, 1), (2000, 100), (3, 100_000)] {
        let pieces = shop.stock.pieces(count, length, true).await.unwrap();
        let numbers = pieces.map_ok(|piece| piece.trim().parse::<u32>().unwrap());
        assert_eq!(numbers.try_collect::<Vec<_>>().await.unwrap(), Vec::from_iter(0..count));
    }
    assert_eq!(shop.stock.sum(usize::MAX, stream::iter(1..=10_000)).await.unwrap(), 50_005_000);
    assert_eq!(
        shop.stock.sum(3, stream::iter(1..)).await.unwrap(),
        6,
        "the handler should stop reading"
    );
    let slow = stream::iter([1, 2]).then(async |number: u64| {
        sleep(10 * SECOND).await;
        number
    });
    let doubled = shop.stock.double(slow).timeout(SECOND).await.unwrap();
    assert_eq!(doubled.try_collect::<Vec<_>>().await.unwrap(), [2, 4]);
}

#[tokio::test(start_paused = true)]
async fn stalled_reader_backpressures_remote_handler_and_cancels_it_on_drop() {
    let shop = Shop::start(1).await;
    let pieces = shop.stock.pieces(u32::MAX, 10_000, true).await.unwrap();
    sleep(20 * SECOND).await;
    assert!(shop.far.runs() < 1000, "{} pieces were produced", shop.far.runs());
    drop(pieces);
    until(|| shop.far_node.mesh().serving() == 0).await;
}

#[tokio::test(start_paused = true)]
async fn remote_handler_does_not_finish_when_its_input_fails() {
    let shop = Shop::start(1).await;
    let input = stream::iter([Ok(1_u64), Err(std::io::Error::other("the disk"))]);
    let input = input.then(async |item| {
        sleep(SECOND).await;
        item
    });
    assert!(shop.stock.sum(9, input).await.is_err());
    until(|| shop.far_node.mesh().serving() == 0).await;
    assert_eq!(shop.far.runs(), 0);
}

#[tokio::test(start_paused = true)]
async fn stream_ends_with_an_error_when_a_bridge_stops_or_is_lost() {
    for is_killed in [false, true] {
        let shop = Shop::start(1).await;
        let mut pieces = shop.stock.pieces(1, 0, false).await.unwrap();
        assert_eq!(pieces.next().await.unwrap().unwrap(), "0");
        if is_killed {
            shop.world.kill_bridge(&shop.hq_bridges[0]);
        } else {
            let began = Instant::now();
            let error = shop.hq_bridges[0].shutdown().await.unwrap_err();
            let BridgeError::CallsCutOff(grace) = error else { panic!("{error}") };
            assert!((grace..grace + 5 * SECOND).contains(&began.elapsed()));
        }
        assert_eq!(pieces.next().await.unwrap().unwrap_err().executed(), Executed::Yes);
    }
}

#[tokio::test(start_paused = true)]
async fn stopping_bridge_waits_for_a_slow_stream() {
    let shop = Shop::start(1).await;
    let slow = stream::iter([0, 3, 3]).then(async |seconds: u64| {
        sleep(SECOND * seconds as u32).await;
        seconds
    });
    let doubled = shop.stock.double(slow).await.unwrap().try_collect::<Vec<_>>();

    let (doubled, stopped) = tokio::join!(doubled, shop.hq_bridges[0].shutdown());
    assert_eq!(doubled.unwrap(), [0, 6, 6]);
    stopped.unwrap();
}

#[tokio::test(start_paused = true)]
async fn bridge_stops_gracefully_although_the_caller_of_an_upload_is_lost() {
    let mut shop = Shop::start(1).await;
    let script = shop.world.node("shop", "script").hidden(true).start().await.unwrap();
    let stock = crate::fixture::StockClient::new(&script);
    let input = stream::iter([1]).chain(stream::pending());
    tokio::spawn(async move { stock.sum(9, input).await });
    until(|| shop.far_node.mesh().serving() == 1).await;
    sleep(SECOND).await;
    shop.world.kill(&script);
    shop.shop_bridges[0].shutdown().await.unwrap();
    until(|| shop.far_node.mesh().serving() == 0).await;
    assert_eq!(shop.far.runs(), 0, "the handler must not take its input for complete");
}

/// Reads one item, and then rejects the call as not executed.
struct RejectsLate;

impl Handler for RejectsLate {
    fn handle(&self, call: rpc::Incoming) -> HandlerFuture {
        Box::pin(async move {
            let mut items = call.lease.input_items().unwrap();
            poll_fn(|task| items.poll_next(task)).await.unwrap();
            Err(HandlerError::Draining)
        })
    }

    fn passes_calls_on(&self) -> bool {
        true
    }
}

#[tokio::test(start_paused = true)]
async fn call_does_not_fail_over_after_its_input_was_read() {
    let mut shop = Shop::start(1).await;
    let (id, node) = (method_id("Stock", "sum"), shop.world.start("hq", "late").await);
    let key = shop.far_node.mesh().view().providers(id)[0].key;
    let method = Method::new("sum", id, key, Gate::new(1, 0));
    node.mesh().serve(rpc::Service::new("Stock", [method], Arc::new(RejectsLate))).unwrap();
    offered(shop.hq_bridges[0].inner(), "Stock", 2).await;
    sleep(SECOND).await;
    let mut refused = 0;
    for _ in 0..24 {
        if let Err(error) = shop.stock.sum(9, stream::iter([1, 2])).await {
            assert!(
                error.attempts()[0].to_string().contains("aborted before it returned"),
                "{error:#}"
            );
            refused += 1;
        }
    }
    assert!((1..24).contains(&refused), "both nodes must get calls");
    assert_eq!(shop.far.runs(), 24 - refused);
}

#[service(global)]
trait Scale {
    #[api(idempotent)]
    async fn total(&self, weights: Incoming<u64>) -> u64;
}

struct Pan;

impl Scale for Pan {
    async fn total(&self, weights: Incoming<u64>) -> u64 {
        weights.fold(0, async |total, weight| total + weight).await
    }
}

#[tokio::test(start_paused = true)]
async fn node_that_recovers_does_not_take_the_upload_from_its_rival() {
    let mut world = World::new();
    let stalling = world.node("hq", "stalling").serve(Pan).start().await.unwrap();
    let _healthy = world.node("hq", "healthy").serve(Pan).start().await.unwrap();
    let till = world.start("shop", "till").await;
    let hq = world.bridge("hq", "hq-1").export(["Scale"]).start().await.unwrap();
    let _shop = world.bridge("shop", "shop-1").import(["Scale@hq"]).start().await.unwrap();
    offered(&till, "Scale@hq", 1).await;

    let scale = ScaleClient::new(&till);
    let upload_all = || {
        futures_util::future::join_all((0..8).map(async |_| {
            let weights = stream::iter(1..=8).then(async |weight: u64| {
                sleep(SECOND).await;
                weight
            });
            tokio::time::timeout(60 * SECOND, scale.total(weights).into_future()).await.unwrap()
        }))
    };
    assert_eq!(upload_all().await, vec![Ok(36); 8]);

    world.network.partition(stalling.local_addr(), hq.inner().local_addr());
    let heal = async {
        sleep(2 * SECOND).await;
        world.network.heal();
    };
    assert_eq!(tokio::join!(upload_all(), heal).0, vec![Ok(36); 8]);
}

#[service(global, max_concurrent = 2048)]
trait Chat {
    #[api]
    async fn echo(&self, lines: Incoming<u32>) -> impl Stream<Item = u32>;
}

struct Room;

impl Chat for Room {
    async fn echo(&self, lines: Incoming<u32>) -> impl Stream<Item = u32> {
        lines
    }
}

#[tokio::test(start_paused = true)]
async fn declared_streams_cross_both_bridges() {
    let mut world = World::new();
    let far = world.node("hq", "far").serve(Room).start().await.unwrap();
    let till = world.start("shop", "till").await;
    let mut quota = Quota::default();
    quota.calls = 2048;
    let _hq = world.bridge("hq", "hq-1").export(["Chat"]).quota(quota).start().await.unwrap();
    let shop = world.bridge("shop", "shop-1").import(["Chat@hq"]).start().await.unwrap();
    offered(&till, "Chat@hq", 1).await;
    offered(shop.outer(), "Chat@hq", 1).await;

    let chat = ChatClient::new(&till);
    let open = async |line: u32| {
        let mut lines = chat.echo(stream::iter([line]).chain(stream::pending())).await.unwrap();
        assert_eq!(lines.next().await, Some(Ok(line)));
        lines
    };
    // More than the default limits of a connection and of the quota.
    let _open = futures_util::future::join_all((0..1100).map(open)).await;
    assert_eq!(far.mesh().serving(), 1100);
}
