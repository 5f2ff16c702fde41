//! Events that cross bridges.

use nebula::event;
use nebula::prelude::*;
use nebula::pubsub::Subscription;
use nebula_federation::Bridge;
use serde::{Deserialize, Serialize};
use tokio::time::{sleep, timeout};

use crate::fixture::{SECOND, World, offered, until, with_id_of};

#[event(key = item)]
#[derive(Debug, Deserialize, Serialize)]
struct Price {
    item: String,
    cents: u32,
}

#[event]
#[derive(Debug, Deserialize, Serialize)]
struct Salary(u32);

async fn publish(node: &Node, item: &str, all: impl IntoIterator<Item = u32>) {
    for cents in all {
        node.publish(Price { item: item.to_owned(), cents }).await.unwrap();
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
async fn subscription_reports_missed_events_when_a_remote_bridge_is_killed() {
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
    assert_eq!(received(&mut prices).await, [Err(3), Ok(5)]);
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
    mesh.remove_service("Filler0");
    wait_until_streaming(&[hq]).await;
}

#[event(key = tank, keep_last)]
#[derive(Debug, Deserialize, Serialize)]
struct Level {
    tank: u32,
}

#[tokio::test(start_paused = true)]
async fn group_gets_new_events_but_not_retained_events() {
    let mut world = World::new();
    let (office, till) = (world.start("hq", "office").await, world.start("shop", "till").await);
    office.publish(Level { tank: 1 }).await.unwrap();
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
    office.publish(Level { tank: 2 }).await.unwrap();
    assert_eq!(timeout(9 * SECOND, handled.recv()).await.unwrap(), Some(2));
}
