//! An import gets every event that the log of any exporter still holds.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use nebula::event;
use nebula::prelude::*;
use nebula::pubsub::{Received, Subscription};
use nebula_federation::Bridge;
use serde::{Deserialize, Serialize};
use tokio::time::{advance, sleep, timeout};

use crate::fixture::{SECOND, World, until};

#[event]
#[derive(Debug, Deserialize, Serialize)]
struct Order(u32, String);

type Handled = Arc<Mutex<Vec<u32>>>;

/// An office whose orders reach a queue group and a subscription of a till.
struct Sites {
    world: World,
    office: Node,
    exporters: Vec<Bridge>,
    importer: Bridge,
    handled: Handled,
    orders: Subscription<Order>,
}

impl Sites {
    /// The importer reads the first exporter.
    async fn start(exporter_count: usize) -> Self {
        let mut world = World::new();
        let office = world.start("hq", "office").await;
        let till = world.start("shop", "till").await;
        let importer = start_importer(&mut world).await;
        let mut exporters = Vec::new();
        for _ in 0..exporter_count {
            exporters.push(start_exporter(&mut world, "hq").await);
            sleep(3 * SECOND).await;
        }

        let handled = work(&till, Duration::ZERO).await;
        let orders = till.subscribe::<Order>().await.unwrap();
        sleep(3 * SECOND).await;
        Self { world, office, exporters, importer, handled, orders }
    }

    /// Publishes one order per second.
    async fn publish(&self, numbers: impl IntoIterator<Item = u32>) {
        for number in numbers {
            self.office.publish(Order(number, String::new())).await.unwrap();
            sleep(SECOND).await;
        }
    }

    fn isolate_exporter(&self, index: usize) {
        let isolated = self.exporters[index].inner().local_addr();
        let members = self.exporters.iter().map(Bridge::inner).chain([&self.office]);
        for member in members.map(Node::local_addr).filter(|member| *member != isolated) {
            self.world.network.partition(isolated, member);
        }
    }

    fn cut_link(&self) {
        self.world.cut_link(&self.exporters, std::slice::from_ref(&self.importer));
    }

    /// Asserts that both receivers get these orders once and in order, and nothing else.
    async fn assert_received(&mut self, count: u32) {
        let mut received = Vec::new();
        while let Ok(Some(next)) = timeout(60 * SECOND, self.orders.next()).await {
            received.push(next.map(|order| order.0).map_err(|missed| missed.count));
        }
        assert_eq!(received, Vec::from_iter((0..count).map(Ok)));
        assert_eq!(*self.handled.lock().unwrap(), Vec::from_iter(0..count));
    }
}

async fn start_exporter(world: &mut World, cluster: &str) -> Bridge {
    world.bridge(cluster, "exporter").export_events(["Order"]).start().await.unwrap()
}

async fn start_importer(world: &mut World) -> Bridge {
    world.bridge("shop", "importer").import_events(["Order@*"]).start().await.unwrap()
}

/// Starts the only worker of a group.
async fn work(node: &Node, time_per_order: Duration) -> Handled {
    let handled = Handled::default();
    let log = Arc::clone(&handled);
    let handle = move |order: Received<Order>| {
        log.lock().unwrap().push(order.0);
        sleep(time_per_order)
    };
    node.subscribe::<Order>().group("books").each(handle).await.unwrap();
    handled
}

#[tokio::test(start_paused = true)]
async fn import_leaves_an_exporter_that_has_lost_its_cluster() {
    let mut sites = Sites::start(2).await;
    sites.isolate_exporter(0);
    sites.publish(0..20).await;
    assert_eq!(sites.handled.lock().unwrap().len(), 20);

    sites.world.network.heal();
    sites.publish(20..30).await;
    sites.assert_received(30).await;
}

#[tokio::test(start_paused = true)]
async fn import_merges_logs_that_each_have_a_gap() {
    let mut sites = Sites::start(2).await;
    for index in 0..2 {
        sites.cut_link();
        sites.isolate_exporter(index);
        let first = 40 * index as u32;
        sites.publish(first..first + 20).await;

        sites.world.network.heal();
        sites.cut_link();
        sites.publish(first + 20..first + 40).await;
    }

    sites.world.network.heal();
    sites.assert_received(80).await;
}

#[tokio::test(start_paused = true)]
async fn position_outlasts_an_outage_of_days() {
    let mut sites = Sites::start(1).await;
    sites.publish([0]).await;
    sites.cut_link();
    sleep(30 * SECOND).await;
    for day in 1..=3 {
        sites.publish([day]).await;
        advance(24 * 3600 * SECOND).await;
        sleep(9 * SECOND).await;
    }

    sites.world.network.heal();
    sites.assert_received(4).await;
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn import_resumes_in_a_full_log_that_keeps_evicting() {
    let sites = Sites::start(1).await;
    let order = |number| Order(number, "x".repeat(20_000));
    sites.cut_link();
    for number in 0..900 {
        sites.office.publish(order(number)).wait().await.unwrap();
    }

    // From now on, each round trip evicts an event.
    sites.world.network.heal();
    let outer = [&sites.exporters[0], &sites.importer].map(|bridge| bridge.outer().local_addr());
    sites.world.network.link_delay(outer[0], outer[1], SECOND / 10);
    for number in 900..1200 {
        sites.office.publish(order(number)).wait().await.unwrap();
        sleep(SECOND / 20).await;
    }
    assert!(!sites.handled.lock().unwrap().is_empty(), "the import has not resumed");
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn slow_group_gets_all_events_of_several_clusters_while_its_bridge_restarts() {
    let mut world = World::new();
    let till = world.start("shop", "till").await;
    let importer = start_importer(&mut world).await;
    let mut offices = Vec::new();
    for cluster in ["north", "south", "west"] {
        offices.push((
            world.start(cluster, "office").await,
            start_exporter(&mut world, cluster).await,
        ));
    }
    let handled = work(&till, SECOND / 2).await;
    sleep(5 * SECOND).await;

    // Three times the capacity of the group's queue.
    for number in 0..120 {
        let (office, _) = &offices[number as usize % offices.len()];
        office.publish(Order(number, "x".repeat(100_000))).wait().await.unwrap();
    }
    sleep(10 * SECOND).await;
    let _successor = start_importer(&mut world).await;
    importer.shutdown().await.unwrap();

    sleep(10 * SECOND).await;
    until(|| handled.lock().unwrap().len() >= 120).await;
    let mut handled = handled.lock().unwrap().clone();
    handled.sort_unstable();
    assert_eq!(handled, Vec::from_iter(0..120));
}
