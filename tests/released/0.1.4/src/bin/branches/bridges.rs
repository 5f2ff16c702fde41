//! What is new between clusters. The bridges of both processes take turns.

use std::collections::BTreeSet;
use std::future::pending;
use std::sync::atomic::AtomicU32;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::{Arc, Mutex};

use nebula::prelude::*;
use nebula::pubsub::Received;
use released_70dcba00::{Order, PATIENCE, SECOND, until};
use tokio::sync::oneshot;
use tokio::time::{sleep, timeout};

use crate::{ControlClient, Seed, bridge};

#[service(global, timeout = "60s")]
trait Report {
    /// Blocks the thread of its node for this long.
    #[api(idempotent)]
    async fn stall(&self, seconds: u32);
    /// Returns only on the third node that runs it.
    #[api(idempotent)]
    async fn render(&self);
}

/// Counts the runs of both methods, on all nodes.
#[derive(Clone, Default)]
struct Printer {
    stalls: Arc<AtomicU32>,
    renders: Arc<AtomicU32>,
}

impl Report for Printer {
    async fn stall(&self, seconds: u32) {
        self.stalls.fetch_add(1, SeqCst);
        std::thread::sleep(seconds * SECOND);
    }

    async fn render(&self) {
        if self.renders.fetch_add(1, SeqCst) < 2 {
            pending().await
        }
    }
}

/// Calls through the server's importing bridge, to a provider that stalls or shuts down.
pub async fn calls(control: &ControlClient) {
    let printer = Printer::default();
    let office = Seed::new("calls-hq").node("office").start().await.unwrap();
    let till = Seed::new("calls-shop").node("till").start().await.unwrap();
    let exporter = bridge("hq-1", &Seed::of(&office), &Seed::new("calls-world"));
    let exporter = exporter.start().await.unwrap();
    let importer =
        control.start_bridge("shop-1".into(), Seed::of(&till), Seed::of(exporter.outer()));
    importer.await.unwrap();
    let report = ReportClient::new(&till);

    // On a runtime with one thread, a blocked method stalls the whole node.
    let (stop, stopped) = oneshot::channel();
    let provider = Seed::of(&office).node("stalling").serve(printer.clone());
    let provider = tokio::task::spawn_blocking(|| {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        runtime.block_on(async {
            let node = provider.start().await.unwrap();
            stopped.await.unwrap();
            node.shutdown().await.unwrap();
        });
    });
    report.stall(0).wait_for_provider().await.unwrap();
    let during_stall = async {
        until("the stall", async || printer.stalls.load(SeqCst) > 1).await;
        sleep(2 * SECOND).await;
        report.stall(0).await.unwrap();
    };
    tokio::join!(report.stall(4).into_future(), during_stall).0.unwrap();
    stop.send(()).unwrap();
    provider.await.unwrap();

    // A call that had crashed two nodes would not be retried.
    let start =
        |name| Seed::of(&office).node(name).grace(SECOND / 2).serve(printer.clone()).start();
    let restart_twice = async {
        for (runs, name) in [(1, "printer-1"), (2, "printer-2")] {
            let node = start(name).await.unwrap();
            until("an attempt", async || printer.renders.load(SeqCst) == runs).await;
            node.shutdown().await.unwrap_err();
        }
        start("printer-3").await.unwrap()
    };
    let (result, last) =
        tokio::join!(report.render().wait_for_provider().into_future(), restart_twice);
    result.unwrap();

    control.stop("shop-1".into()).await.unwrap();
    exporter.shutdown().await.unwrap();
    for node in [last, office, till] {
        node.shutdown().await.unwrap();
    }
}

/// A queue group and a subscriber, while each bridge is replaced by one of the other process.
pub async fn events(control: &ControlClient) {
    let office = Seed::new("events-hq").node("office").start().await.unwrap();
    let till = Seed::new("events-shop").node("till").start().await.unwrap();
    let outer = Seed::new("events-world").node("seed").start().await.unwrap();
    let (hq, shop, world) = (Seed::of(&office), Seed::of(&till), Seed::of(&outer));
    let start_remote = async |name: &str, inner: &Seed| {
        control.start_bridge(name.into(), inner.clone(), world.clone()).await.unwrap();
    };
    let publish = async |numbers: std::ops::Range<u32>| {
        for number in numbers {
            office.publish(Order { number }).at_least(1).acknowledged().await.unwrap();
        }
    };
    let exporter = bridge("hq-a", &hq, &world).start().await.unwrap();
    start_remote("shop-a", &shop).await;

    // The first worker crashes with the event 0 in flight, so the bridge must redeliver that.
    let crashing = shop.node("crashing").start().await.unwrap();
    let has_begun = Arc::<AtomicU32>::default();
    let begun = has_begun.clone();
    let hang = move |_: Received<Order>| {
        begun.fetch_add(1, SeqCst);
        pending::<()>()
    };
    crashing.subscribe::<Order>().group("billing").each(hang).await.unwrap();
    let has_arrived = async || {
        office.publish(Order { number: 0 }).await.unwrap();
        sleep(SECOND).await;
        has_begun.load(SeqCst) > 0
    };
    until("the first event", has_arrived).await;

    let handled = Arc::new(Mutex::new(BTreeSet::new()));
    let numbers = handled.clone();
    let handle = move |order: Received<Order>| {
        let numbers = numbers.clone();
        async move {
            sleep(SECOND / 10).await;
            numbers.lock().unwrap().insert(order.number);
        }
    };
    till.subscribe::<Order>().group("billing").each(handle).await.unwrap();
    let assert_handled = async |what: &str, end: u32| {
        until(what, async || handled.lock().unwrap().iter().copied().eq(0..end)).await;
    };
    crashing.mesh().abort();
    assert_handled("the event of the crashed worker", 1).await;

    // The importer stops during a backlog, which its successor finds in the checkpoints.
    let mut orders = till.subscribe::<Order>().await.unwrap();
    publish(1..50).await;
    control.stop("shop-a".into()).await.unwrap();
    let importer = bridge("shop-b", &shop, &world).start().await.unwrap();
    assert_handled("the backlog of the stopped bridge", 50).await;

    // After a crash, the successor also asks the worker which events it has accepted.
    start_remote("shop-c", &shop).await;
    publish(50..100).await;
    importer.inner().mesh().abort();
    importer.outer().mesh().abort();
    assert_handled("the backlog of the crashed bridge", 100).await;

    // These events reach the next importer only through a copy of the exporter's log.
    control.stop("shop-c".into()).await.unwrap();
    publish(100..110).await;
    start_remote("hq-b", &hq).await;
    exporter.shutdown().await.unwrap();
    let importer = bridge("shop-d", &shop, &world).start().await.unwrap();
    assert_handled("the log of the stopped exporter", 110).await;

    let mut expected = 1..110;
    while !expected.is_empty() {
        let order = timeout(PATIENCE, orders.next()).await.unwrap().unwrap().unwrap();
        // The search for the first event may have published several with the number 0.
        if order.number > 0 {
            assert_eq!(Some(order.number), expected.next());
        }
    }

    drop(orders);
    importer.shutdown().await.unwrap();
    control.stop("hq-b".into()).await.unwrap();
    for node in [till, office, outer] {
        node.shutdown().await.unwrap();
    }
}
