//! Subscribers and queue groups keep their positions while the bridges between them change.

use std::sync::{Arc, Mutex};

use nebula::event;
use nebula::prelude::*;
use nebula::pubsub::{Event, Received, Subscription};
use nebula_federation::Bridge;
use serde::{Deserialize, Serialize};
use tokio::time::{sleep, timeout};

use crate::fixture::{SECOND, World};

#[event]
#[derive(Debug, Deserialize, Serialize)]
struct Order(u32);

#[event(idempotent)]
#[derive(Debug, Deserialize, Serialize)]
struct Receipt(u32);

#[event(key = item, keep_last)]
#[derive(Debug, Deserialize, Serialize)]
struct Shelf {
    item: String,
}

const EVENTS: [&str; 3] = ["Order", "Receipt", "Shelf"];
type Handled = Arc<Mutex<Vec<u32>>>;

struct Sites {
    world: World,
    office: Node,
    till: Node,
    exporters: Vec<Bridge>,
    importers: Vec<Bridge>,
    is_cut: bool,
}

impl Sites {
    /// The first importer reads the first exporter.
    async fn start(exporters: usize, importers: usize) -> Self {
        let mut world = World::new();
        let office = world.start("hq", "office").await;
        let till = world.start("shop", "till").await;
        let bridges = Vec::new;
        let mut sites =
            Self { world, office, till, exporters: bridges(), importers: bridges(), is_cut: false };
        for index in 0..exporters.max(importers) {
            if index < exporters {
                sites.add_exporter().await;
            }
            if index < importers {
                sites.add_importer().await;
            }
            sleep(3 * SECOND).await;
        }
        sites
    }

    async fn add_exporter(&mut self) {
        let bridge = self.world.bridge("hq", "hq").export_events(EVENTS);
        self.cut_newest_from(&self.importers);
        self.exporters.push(bridge.start().await.unwrap());
    }

    async fn add_importer(&mut self) {
        let imports = EVENTS.map(|event| format!("{event}@hq"));
        let bridge = self.world.bridge("shop", "shop").import_events(imports);
        self.cut_newest_from(&self.exporters);
        self.importers.push(bridge.start().await.unwrap());
    }

    fn cut_newest_from(&self, others: &[Bridge]) {
        for other in others.iter().filter(|_| self.is_cut) {
            self.world.network.partition(self.world.last_addr(), other.outer().local_addr());
        }
    }

    fn cut(&mut self) {
        self.is_cut = true;
        self.world.cut_link(&self.exporters, &self.importers);
    }

    fn heal(&mut self) {
        self.is_cut = false;
        self.world.network.heal();
    }

    async fn publish(&self, orders: impl IntoIterator<Item = u32>) {
        for order in orders {
            self.office.publish(Order(order)).wait().await.unwrap();
            self.office.publish(Receipt(order)).wait().await.unwrap();
        }
    }

    /// Waits for 80 s, and returns the losses of orders and receipts that the group has shown.
    async fn watch_losses(&self) -> [u64; 2] {
        let mut losses = [0; 2];
        for _ in 0..16 {
            sleep(5 * SECOND).await;
            for node in self.importers.iter().map(Bridge::inner) {
                let work = node.cluster().report(node.id()).await.unwrap().work;
                for (lost, name) in losses.iter_mut().zip(["Order@books", "Receipt@books"]) {
                    let reports = work.iter().filter(|it| it.name == name);
                    *lost = reports.map(|it| it.recent.failed()).fold(*lost, u64::max);
                }
            }
        }
        losses
    }
}

/// Starts a worker that takes 100 ms per event.
async fn work<E: Event>(node: &Node, handled: &Handled, number: fn(&E) -> u32) {
    let handled = Arc::clone(handled);
    let handle = move |event: Received<E>| {
        handled.lock().unwrap().push(number(&event));
        sleep(SECOND / 10)
    };
    node.subscribe::<E>().group("books").each(handle).await.unwrap();
}

fn sorted(handled: &Handled) -> Vec<u32> {
    let mut all = handled.lock().unwrap().clone();
    all.sort_unstable();
    all
}

/// The numbers of received and of missed events, once none has arrived for 30 s.
async fn count<E: Event>(subscription: &mut Subscription<E>) -> (u64, u64) {
    let (mut received, mut missed) = (0, 0);
    while let Ok(Some(next)) = timeout(30 * SECOND, subscription.next()).await {
        match next {
            Ok(_) => received += 1,
            Err(gap) => missed += gap.count,
        }
    }
    (received, missed)
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn group_handles_its_backlog_once_when_the_reading_bridge_stops_or_crashes() {
    for (importers, is_killed) in [(2, false), (1, false), (2, true), (1, true)] {
        let mut sites = Sites::start(1, importers).await;
        let handled = Handled::default();
        work(&sites.till, &handled, |it: &Order| it.0).await;
        sites.publish(0..600).await;
        sleep(2 * SECOND).await;
        let reader = sites.importers.remove(0);
        if is_killed {
            sites.world.kill_bridge(&reader);
        } else {
            timeout(5 * SECOND, reader.shutdown()).await.unwrap().unwrap();
        }
        sites.add_importer().await;
        sites.publish(600..610).await;
        let losses = sites.watch_losses().await;
        let case = format!("{importers} importers, is_killed: {is_killed}");
        assert_eq!(sorted(&handled), Vec::from_iter(0..610), "{case}");
        assert_eq!(losses, [0, 0], "{case}");
    }
}

#[tokio::test(start_paused = true)]
async fn group_keeps_its_position_when_its_worker_and_the_bridge_restart_together() {
    let mut sites = Sites::start(1, 1).await;
    let handled = Handled::default();
    work(&sites.till, &handled, |it: &Order| it.0).await;
    sites.publish(0..200).await;
    sleep(2 * SECOND).await;
    sites.importers.remove(0).shutdown().await.unwrap();
    sites.till.shutdown().await.unwrap();
    sites.add_importer().await;
    sleep(10 * SECOND).await;
    work(&sites.world.start("shop", "till").await, &handled, |it: &Order| it.0).await;
    sleep(30 * SECOND).await;
    assert_eq!(sorted(&handled), Vec::from_iter(0..200));
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn group_gets_the_events_of_an_outage_in_which_its_only_bridge_restarts() {
    for is_source_lost in [false, true] {
        let mut sites = Sites::start(2, 1).await;
        let handled = Handled::default();
        work(&sites.till, &handled, |it: &Order| it.0).await;
        sites.publish(0..50).await;
        sleep(2 * SECOND).await;
        sites.cut();
        sites.publish(50..100).await;
        sleep(3 * SECOND).await;
        sites.importers.remove(0).shutdown().await.unwrap();
        sites.add_importer().await;
        if is_source_lost {
            sites.world.kill_bridge(&sites.exporters[0]);
        }
        sites.heal();
        sleep(60 * SECOND).await;
        assert_eq!(sorted(&handled), Vec::from_iter(0..100), "{is_source_lost}");
    }
}

#[tokio::test(start_paused = true)]
async fn crash_of_a_bridge_and_a_worker_is_counted_unless_the_events_are_idempotent() {
    let mut sites = Sites::start(1, 2).await;
    let (orders, receipts) = (Handled::default(), Handled::default());
    let spare = sites.world.start("shop", "spare").await;
    for node in [&sites.till, &spare] {
        work(node, &orders, |it: &Order| it.0).await;
        work(node, &receipts, |it: &Receipt| it.0).await;
    }
    sites.publish(0..200).await;
    sleep(3 * SECOND).await;
    sites.world.kill_bridge(&sites.importers.remove(0));
    sites.world.kill(&spare);
    let [lost, lost_receipts] = sites.watch_losses().await;
    let orders = sorted(&orders);
    assert!(orders.is_sorted_by(|a, b| a < b), "handled twice: {orders:?}");
    assert!(orders.len() as u64 + lost >= 200 && lost < 200, "{} + {lost}", orders.len());
    let mut receipts = sorted(&receipts);
    receipts.dedup();
    assert_eq!((receipts, lost_receipts), (Vec::from_iter(0..200), 0));
}

#[tokio::test(start_paused = true)]
async fn group_loses_nothing_when_a_stalled_reader_returns_and_takes_its_import_back() {
    let sites = Sites::start(1, 2).await;
    let handled = Handled::default();
    work(&sites.till, &handled, |it: &Order| it.0).await;
    let stalled = [sites.importers[0].inner(), sites.importers[0].outer()].map(Node::local_addr);
    stalled.iter().for_each(|addr| sites.world.network.pause(*addr));
    sleep(25 * SECOND).await;
    sites.publish(0..200).await;
    sleep(2 * SECOND).await;
    assert!(!sorted(&handled).is_empty(), "the other bridge has not taken over");
    stalled.iter().for_each(|addr| sites.world.network.resume(*addr));
    sleep(60 * SECOND).await;
    let mut handled = sorted(&handled);
    // Both bridges may have read for a moment.
    handled.dedup();
    assert_eq!(handled, Vec::from_iter(0..200));
}

#[tokio::test(start_paused = true)]
async fn worker_skips_the_replayed_backlog_of_a_stalled_reader_that_returns() {
    let sites = Sites::start(1, 2).await;
    let handled = Handled::default();
    work(&sites.till, &handled, |it: &Order| it.0).await;
    sites.publish(0..100).await;
    sleep(2 * SECOND).await;
    let stalled = [sites.importers[0].inner(), sites.importers[0].outer()].map(Node::local_addr);
    stalled.iter().for_each(|addr| sites.world.network.pause(*addr));
    sleep(35 * SECOND).await;
    assert_eq!(sorted(&handled), Vec::from_iter(0..100));
    stalled.iter().for_each(|addr| sites.world.network.resume(*addr));
    sleep(60 * SECOND).await;
    assert_eq!(sorted(&handled), Vec::from_iter(0..100));
}

#[tokio::test(start_paused = true)]
async fn event_of_a_draining_worker_is_not_handled_again_after_a_crash() {
    let mut sites = Sites::start(1, 2).await;
    let slow = sites.till.subscribe::<Order>().group("books").each(|_| sleep(600 * SECOND));
    let slow = slow.await.unwrap();
    sites.publish([0]).await;
    sleep(SECOND).await;
    let handled = Handled::default();
    work(&sites.world.start("shop", "spare").await, &handled, |it: &Order| it.0).await;
    tokio::spawn(async move { slow.stop().await });
    sleep(3 * SECOND).await;
    sites.world.kill_bridge(&sites.importers.remove(0));
    sleep(30 * SECOND).await;
    sites.publish([1]).await;
    sleep(SECOND).await;
    assert_eq!(sorted(&handled), [1]);
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn unreachable_subscriber_learns_of_its_gap_after_a_handover() {
    // Neither an earlier nor a later event of the publisher is needed to reveal the gap.
    for (before, after, is_killed) in [(5, 5, false), (5, 0, true), (0, 0, false), (0, 5, true)] {
        let mut sites = Sites::start(1, 2).await;
        let mut orders = sites.till.subscribe::<Order>().await.unwrap();
        sleep(SECOND).await;
        sites.publish(0..before).await;
        sleep(SECOND).await;
        sites.world.network.pause(sites.till.local_addr());
        sleep(30 * SECOND).await;
        sites.publish(0..40).await;
        sleep(3 * SECOND).await;
        let reader = sites.importers.remove(0);
        if is_killed {
            sites.world.kill_bridge(&reader);
        } else {
            reader.shutdown().await.unwrap();
        }
        sleep(20 * SECOND).await;
        sites.world.network.resume(sites.till.local_addr());
        sleep(30 * SECOND).await;
        sites.publish(0..after).await;
        let expected = (u64::from(before + after), 40);
        assert_eq!(count(&mut orders).await, expected, "{before}, {after}, {is_killed}");
    }
}

#[tokio::test(start_paused = true)]
async fn late_subscriber_misses_nothing_when_bridges_hand_over() {
    let mut sites = Sites::start(1, 2).await;
    sites.publish(0..40).await;
    sleep(2 * SECOND).await;
    let mut orders = sites.till.subscribe::<Order>().await.unwrap();
    sites.importers.remove(0).shutdown().await.unwrap();
    sites.publish(0..3).await;
    assert_eq!(count(&mut orders).await, (3, 0));
}

#[tokio::test(start_paused = true)]
async fn takeover_is_not_counted_as_a_published_event() {
    let mut sites = Sites::start(1, 2).await;
    let mut orders = sites.till.subscribe::<Order>().await.unwrap();
    sites.importers.remove(0).shutdown().await.unwrap();
    sites.publish(0..3).await;
    assert_eq!(count(&mut orders).await, (3, 0));
    let report = sites.till.cluster().report(sites.importers[0].inner().id()).await.unwrap();
    let orders = report.events.iter().find(|it| it.name == "Order");
    assert_eq!(orders.map(|it| it.published), Some(3));
}

#[tokio::test(start_paused = true)]
async fn log_and_position_survive_a_rolling_restart_of_both_sides_during_an_outage() {
    let mut sites = Sites::start(2, 1).await;
    let mut orders = sites.till.subscribe::<Order>().await.unwrap();
    sites.publish(0..10).await;
    sleep(2 * SECOND).await;
    sites.cut();
    for _ in 0..3 {
        sites.publish(0..10).await;
        sites.exporters.remove(0).shutdown().await.unwrap();
        sites.add_exporter().await;
    }
    sites.importers.remove(0).shutdown().await.unwrap();
    sites.add_importer().await;
    sites.heal();
    sleep(30 * SECOND).await;
    assert_eq!(count(&mut orders).await, (40, 0));
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn evicted_keys_are_reported_after_bridges_restart() {
    for (publishers, restarts_exporter) in [(2, false), (1, true)] {
        let mut sites = Sites::start(1, 1).await;
        let offices = [sites.office.clone(), sites.world.start("hq", "branch").await];
        for item in 0..1200 {
            let shelf = Shelf { item: item.to_string() };
            offices[item % publishers].publish(shelf).wait().await.unwrap();
        }
        sleep(3 * SECOND).await;
        sites.importers.remove(0).shutdown().await.unwrap();
        if restarts_exporter {
            sites.exporters.remove(0).shutdown().await.unwrap();
            sites.add_exporter().await;
        }
        sites.add_importer().await;
        sleep(10 * SECOND).await;
        let mut shelves = sites.till.subscribe::<Shelf>().buffer(2000).await.unwrap();
        assert_eq!(count(&mut shelves).await, (1024, 176), "{publishers} publishers");
    }
}

#[tokio::test(start_paused = true)]
async fn idempotent_event_of_a_crashed_worker_goes_to_another_worker() {
    let mut sites = Sites::start(1, 1).await;
    let spare = sites.world.start("shop", "spare").await;
    spare.subscribe::<Order>().group("books").each(|_| sleep(600 * SECOND)).await.unwrap();
    spare.subscribe::<Receipt>().group("books").each(|_| sleep(600 * SECOND)).await.unwrap();
    sites.publish([0]).await;
    sleep(SECOND).await;
    let (orders, receipts) = (Handled::default(), Handled::default());
    work(&sites.till, &orders, |it: &Order| it.0).await;
    work(&sites.till, &receipts, |it: &Receipt| it.0).await;
    sites.world.kill(&spare);
    sleep(60 * SECOND).await;
    assert_eq!((sorted(&orders), sorted(&receipts)), (vec![], vec![0]));
}

#[tokio::test(start_paused = true)]
async fn idempotent_backlog_waits_for_the_only_worker_if_it_crashes_with_the_bridge() {
    let mut sites = Sites::start(1, 2).await;
    let handled = Handled::default();
    work(&sites.till, &handled, |it: &Receipt| it.0).await;
    sites.publish(0..100).await;
    sleep(3 * SECOND).await;
    sites.world.kill_bridge(&sites.importers.remove(0));
    sites.world.kill(&sites.till);
    sleep(45 * SECOND).await;
    work(&sites.world.start("shop", "till").await, &handled, |it: &Receipt| it.0).await;
    sleep(30 * SECOND).await;
    let mut handled = sorted(&handled);
    handled.dedup();
    assert_eq!(handled, Vec::from_iter(0..100));
}

#[tokio::test(start_paused = true)]
async fn bridge_reports_the_backlog_of_a_group() {
    let sites = Sites::start(1, 1).await;
    let handled = Handled::default();
    work(&sites.till, &handled, |it: &Order| it.0).await;
    sites.publish(0..300).await;
    let mut backlogs = Vec::new();
    for _ in 0..20 {
        sleep(SECOND).await;
        let report = sites.till.cluster().report(sites.importers[0].inner().id()).await.unwrap();
        let mut work = report.work.into_iter();
        backlogs.push(work.find(|it| it.name == "Order@books").map_or(0, |it| it.backlog));
    }
    assert!(backlogs.iter().all(|backlog| *backlog > 30), "{backlogs:?}");
}
