//! Events that cross bridges.

use nebula::event;
use nebula::prelude::*;
use nebula::pubsub::Subscription;
use nebula_federation::{Bridge, Quota};
use serde::{Deserialize, Serialize};
use tokio::time::{sleep, timeout};

use crate::fixture::{SECOND, World, offered, until, with_id_of};

#[event(key = item)]
#[derive(Debug, Deserialize, Serialize)]
struct Price {
    item: String,
    cents: u32,
    note: String,
}

/// A price of almost the maximum size.
fn large_price(cents: u32) -> Price {
    Price { item: "tea".to_owned(), cents, note: " ".repeat(1_000_000) }
}

#[event]
#[derive(Debug, Deserialize, Serialize)]
struct Salary(u32);

async fn publish(node: &Node, item: &str, all: impl IntoIterator<Item = u32>) {
    for cents in all {
        node.publish(Price { item: item.to_owned(), cents, note: String::new() }).await.unwrap();
    }
}

/// Collects items until none arrives for two seconds. `Ok` holds an event's price in cents, and
/// `Err` a number of missed events.
async fn received(prices: &mut Subscription<Price>) -> Vec<Result<u32, u64>> {
    let mut all = Vec::new();
    while let Ok(Some(next)) = timeout(2 * SECOND, prices.next()).await {
        all.push(next.map(|price| price.cents).map_err(|missed| missed.count));
    }
    all
}

/// Two clusters with a node and two bridges each, which export and import prices both ways.
async fn start(world: &mut World) -> ([Node; 2], Vec<Bridge>) {
    let nodes = [world.start("hq", "office").await, world.start("shop", "till").await];
    let mut bridges = Vec::new();
    for (cluster, name) in [("hq", "hq-1"), ("hq", "hq-2"), ("shop", "shop-1"), ("shop", "shop-2")]
    {
        let bridge = world.bridge(cluster, name).export_events(["Price"]);
        bridges.push(bridge.import_events(["Price@*", "Salary@*"]).start().await.unwrap());
    }
    for node in &nodes {
        offered(node, "nebula.imports.Price@*", 2).await;
    }
    wait_until_streaming(&bridges[..2]).await;
    wait_until_streaming(&bridges[2..]).await;
    (nodes, bridges)
}

/// Waits until exactly one stream is being read from these bridges, and then two more seconds.
async fn wait_until_streaming(bridges: &[Bridge]) {
    let is_read =
        || bridges.iter().map(|bridge| bridge.outer().mesh().serving()).sum::<usize>() == 1;
    until(is_read).await;
    sleep(2 * SECOND).await;
    assert!(is_read());
}

#[tokio::test(start_paused = true)]
async fn event_arrives_once_and_in_order_with_two_bidirectional_bridges() {
    let ([office, till], _) = start(&mut World::new()).await;
    let mut own = office.subscribe::<Price>().await.unwrap();
    let mut all = till.subscribe::<Price>().await.unwrap();
    let mut tea = till.subscribe::<Price>().key("tea").await.unwrap();
    let mut salaries = till.subscribe::<Salary>().await.unwrap();
    publish(&office, "salt", 0..500).await;
    publish(&office, "tea", [500]).await;
    let salary = office.publish(Salary(1)).await.unwrap();
    assert_eq!(received(&mut all).await, Vec::from_iter((0..=500).map(Ok)));
    assert_eq!(received(&mut own).await.len(), 501, "no event should loop back");
    assert_eq!(received(&mut tea).await, [Ok(500)]);
    assert!(
        salary.nodes == 0 && timeout(SECOND, salaries.next()).await.is_err(),
        "an unexported event should not cross the bridge"
    );
}

#[tokio::test(start_paused = true)]
async fn events_resume_at_the_other_exporter_when_a_remote_bridge_is_killed() {
    let mut world = World::new();
    let ([office, till], bridges) = start(&mut world).await;
    let mut prices = till.subscribe::<Price>().await.unwrap();
    publish(&office, "tea", [1]).await;
    assert_eq!(received(&mut prices).await, [Ok(1)]);
    let used = bridges[..2].iter().position(|it| it.outer().mesh().serving() == 1).unwrap();
    world.kill_bridge(&bridges[used]);
    publish(&office, "tea", [2, 3, 4]).await;
    wait_until_streaming(&bridges[1 - used..=1 - used]).await;
    publish(&office, "tea", [5]).await;
    assert_eq!(received(&mut prices).await, [2, 3, 4, 5].map(Ok));
}

#[tokio::test(start_paused = true)]
async fn event_import_fails_over_when_the_reading_bridge_stops() {
    let ([office, till], bridges) = start(&mut World::new()).await;
    let mut prices = till.subscribe::<Price>().await.unwrap();
    publish(&office, "tea", [1]).await;
    let first = prices.next().await.unwrap().unwrap();
    let reading = nebula::pubsub::Received::publisher(&first).id;
    bridges.iter().find(|it| it.inner().id() == reading).unwrap().shutdown().await.unwrap();
    wait_until_streaming(&bridges[..2]).await;
    publish(&office, "tea", [2]).await;
    assert_eq!(received(&mut prices).await, [Ok(2)]);
}

#[tokio::test(start_paused = true)]
async fn event_of_a_short_lived_publisher_crosses_the_bridge() {
    let mut world = World::new();
    let ([_, till], _) = start(&mut world).await;
    let mut prices = till.subscribe::<Price>().await.unwrap();
    let script = world.start("hq", "script").await;
    publish(&script, "tea", [1]).await;
    script.shutdown().await.unwrap();
    assert_eq!(received(&mut prices).await, [Ok(1)]);
}

#[tokio::test(start_paused = true)]
async fn import_is_reported_and_begins_later_when_the_record_of_the_bridge_is_full() {
    let mut world = World::new();
    let shop = world.bridge("shop", "shop-1").import_events(["Price@hq"]).start().await.unwrap();
    let mesh = shop.inner().mesh();
    let held = mesh.hold_services();
    let filler = |number| with_id_of(&format!("Filler{number}"), "Filler", &format!("m{number}"));
    assert!((0..1000).any(|number| mesh.serve(filler(number)).is_err()));
    drop(held);
    let hq = world.bridge("hq", "hq-1").export_events(["Price"]).start().await.unwrap();
    until(|| mesh.incidents().iter().any(|it| it.subject == "Price@hq")).await;
    // The import needs its marker, and the service of a publisher.
    mesh.remove_service("Filler0");
    mesh.remove_service("Filler1");
    wait_until_streaming(&[hq]).await;
}

#[event(key = tank, keep_last)]
#[derive(Debug, Deserialize, Serialize)]
struct Level {
    tank: u32,
    litres: u32,
}

#[tokio::test(start_paused = true)]
async fn group_gets_new_events_but_not_retained_events() {
    let mut world = World::new();
    let (office, till) = (world.start("hq", "office").await, world.start("shop", "till").await);
    office.publish(Level { tank: 1, litres: 0 }).await.unwrap();
    let (sender, mut handled) = tokio::sync::mpsc::unbounded_channel();
    let group = till.subscribe::<Level>().group("pumps");
    let work = move |level: nebula::pubsub::Received<Level>| {
        sender.send(level.tank).unwrap();
        async {}
    };
    group.each(work).await.unwrap();
    let hq = world.bridge("hq", "hq-1").export_events(["Level"]).start().await.unwrap();
    world.bridge("shop", "shop-1").import_events(["Level@hq"]).start().await.unwrap();
    wait_until_streaming(&[hq]).await;
    office.publish(Level { tank: 2, litres: 0 }).await.unwrap();
    assert_eq!(timeout(9 * SECOND, handled.recv()).await.unwrap(), Some(2));
}

/// The tanks and their litres, as a subscription yields them.
async fn levels(subscription: &mut Subscription<Level>) -> Vec<(u32, u32)> {
    let mut all = Vec::new();
    while let Ok(Some(level)) = timeout(2 * SECOND, subscription.next()).await {
        all.push(level.map(|level| (level.tank, level.litres)).unwrap());
    }
    all
}

#[tokio::test(start_paused = true)]
async fn retained_events_cross_and_survive_a_failover_without_repeating() {
    let mut world = World::new();
    let (office, till) = (world.start("hq", "office").await, world.start("shop", "till").await);
    let mut early = till.subscribe::<Level>().await.unwrap();
    // Both predate the bridges, and the till's value of tank 3 is newer.
    for (node, tank, litres) in [(&office, 1, 10), (&office, 3, 30), (&till, 3, 31)] {
        node.publish(Level { tank, litres }).await.unwrap();
    }
    let hq = [world.bridge("hq", "hq-1").export_events(["Level"]).start().await.unwrap()];
    let first = world.bridge("shop", "shop-1").import_events(["Level@hq"]).start().await.unwrap();
    wait_until_streaming(&hq).await;
    world.bridge("shop", "shop-2").import_events(["Level@hq"]).start().await.unwrap();
    till.publish(Level { tank: 2, litres: 20 }).await.unwrap();
    office.publish(Level { tank: 2, litres: 21 }).await.unwrap();
    assert_eq!(levels(&mut early).await, [(3, 31), (1, 10), (2, 20), (2, 21)]);
    for name in ["before", "after"] {
        let mut late = world.start("shop", name).await.subscribe::<Level>().await.unwrap();
        let mut seen = levels(&mut late).await;
        seen.sort_unstable();
        assert_eq!(seen, [(1, 10), (2, 21), (3, 31)], "{name} the failover");
        world.kill_bridge(&first);
        sleep(20 * SECOND).await;
    }
    assert_eq!(levels(&mut early).await, []);
}

#[tokio::test(start_paused = true)]
async fn reader_is_elected_per_cluster_whatever_the_text_of_the_import() {
    let mut world = World::new();
    let office = world.start("hq", "office").await;
    let mut prices = office.subscribe::<Price>().await.unwrap();
    let mut partners = Vec::new();
    for (name, imports) in [("a", ["Price@*", "Price@a"]), ("b", ["Price:1@*", "Price@*"])] {
        let outer = format!("with-{name}");
        for import in imports {
            world.bridge_in(&outer, "hq", "hq").import_events([import]).start().await.unwrap();
        }
        world.bridge_in(&outer, name, name).export_events(["Price:1"]).start().await.unwrap();
        partners.push(world.start(name, name).await);
    }
    sleep(5 * SECOND).await;
    for (partner, cents) in partners.iter().zip([0..5, 5..10]) {
        publish(partner, "tea", cents.clone()).await;
        assert_eq!(received(&mut prices).await, Vec::from_iter(cents.map(Ok)));
    }
}

/// A till that subscribes to the prices of an office, over one bridge on each side.
async fn start_one_way(
    world: &mut World,
    quota: Quota,
) -> (Node, Subscription<Price>, [Bridge; 2]) {
    let (office, till) = (world.start("hq", "office").await, world.start("shop", "till").await);
    let hq =
        world.bridge("hq", "hq-1").export_events(["Price"]).quota(quota).start().await.unwrap();
    let shop = world.bridge("shop", "shop-1").import_events(["Price@hq"]).start().await.unwrap();
    let prices = till.subscribe::<Price>().buffer(100_000).await.unwrap();
    wait_until_streaming(std::slice::from_ref(&hq)).await;
    (office, prices, [hq, shop])
}

#[tokio::test(start_paused = true)]
async fn backlog_of_a_departed_publisher_crosses_within_the_quota() {
    let (mut world, mut quota) = (World::new(), Quota::default());
    quota.bytes_per_second = 100;
    let (office, mut prices, _) = start_one_way(&mut world, quota).await;
    publish(&office, "tea", 0..300).await;
    office.shutdown().await.unwrap();
    let began = tokio::time::Instant::now();
    assert_eq!(received(&mut prices).await, Vec::from_iter((0..300).map(Ok)));
    assert!(began.elapsed() > 40 * SECOND, "{:?}", began.elapsed());
}

#[tokio::test(start_paused = true)]
async fn overflow_of_the_log_during_an_outage_is_counted_exactly() {
    let mut world = World::new();
    let (office, mut prices, bridges) = start_one_way(&mut world, Quota::default()).await;
    world.cut_link(&bridges[..1], &bridges[1..]);
    // The log holds 16 MiB. This publisher's first and last events are all evicted.
    let script = world.start("hq", "script").await;
    publish(&script, "tea", 100..103).await;
    script.shutdown().await.unwrap();
    for cents in 0..20 {
        office.publish(large_price(cents)).wait().await.unwrap();
    }
    sleep(20 * SECOND).await;
    world.network.heal();
    // The subscription's own buffer is smaller than the log.
    let mut all = Vec::new();
    while let Ok(Some(next)) = timeout(40 * SECOND, prices.next()).await {
        all.push(next.map(|price| price.cents).map_err(|missed| missed.count));
    }
    let arrived = Vec::from_iter(all.iter().flatten().copied());
    let missed: u64 = all.iter().filter_map(|item| item.err()).sum();
    assert_eq!((arrived.len() as u64 + missed, arrived.last()), (23, Some(&19)), "{all:?}");
    assert!(arrived.is_sorted() && missed >= 5, "{all:?}");
}

#[tokio::test(start_paused = true)]
async fn last_events_are_counted_as_missed_when_the_only_exporter_was_down() {
    let mut world = World::new();
    let (office, mut prices, [hq, _]) = start_one_way(&mut world, Quota::default()).await;
    world.kill_bridge(&hq);
    publish(&office, "tea", 0..3).await;
    world.bridge("hq", "hq-2").export_events(["Price"]).start().await.unwrap();
    sleep(30 * SECOND).await;
    assert_eq!(received(&mut prices).await, [Err(3)]);
}

#[tokio::test(start_paused = true)]
async fn import_resumes_when_the_only_importing_bridge_is_replaced() {
    for is_killed in [false, true] {
        let mut world = World::new();
        let (office, mut prices, [_, shop]) = start_one_way(&mut world, Quota::default()).await;
        publish(&office, "tea", 0..3).await;
        sleep(SECOND / 10).await;
        if is_killed {
            world.kill_bridge(&shop)
        } else {
            shop.shutdown().await.unwrap()
        }
        publish(&office, "tea", 3..6).await;
        sleep(20 * SECOND).await;
        world.bridge("shop", "shop-2").import_events(["Price@*"]).start().await.unwrap();
        sleep(5 * SECOND).await;
        assert_eq!(received(&mut prices).await, Vec::from_iter((0..6).map(Ok)), "{is_killed}");
    }
}

#[tokio::test(start_paused = true)]
async fn events_from_before_an_import_are_neither_delivered_nor_missed() {
    let mut world = World::new();
    let (office, till) = (world.start("hq", "office").await, world.start("shop", "till").await);
    let mut prices = till.subscribe::<Price>().await.unwrap();
    publish(&office, "tea", 0..3).await;
    world.bridge("hq", "hq-1").export_events(["Price"]).start().await.unwrap();
    publish(&office, "tea", 3..6).await;
    sleep(SECOND).await;
    world.bridge("shop", "shop-1").import_events(["Price@hq"]).start().await.unwrap();
    publish(&office, "tea", [6]).await;
    sleep(5 * SECOND).await;
    assert_eq!(received(&mut prices).await, [Ok(6)]);
}

#[tokio::test(start_paused = true)]
async fn subscriber_that_is_cut_off_does_not_stall_the_others() {
    let mut world = World::new();
    let (office, mut prices, [_, shop]) = start_one_way(&mut world, Quota::default()).await;
    let frozen = world.start("shop", "frozen").await;
    let _unread = frozen.subscribe::<Price>().await.unwrap();
    publish(&office, "tea", [100]).await;
    assert_eq!(received(&mut prices).await, [Ok(100)]);
    // It stays a member, because the other nodes reach it.
    world.network.partition(shop.inner().local_addr(), frozen.local_addr());
    for cents in 0..8 {
        office.publish(large_price(cents)).await.unwrap();
        assert_eq!(
            timeout(4 * SECOND, prices.next()).await.unwrap().unwrap().unwrap().cents,
            cents
        );
    }
}
