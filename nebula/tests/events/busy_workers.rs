//! Dispatch within a queue group while some workers are busy, and limits on handler duration.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use nebula::event;
use nebula::pubsub::{Received, Subscribe};
use nebula::testing::{Cluster, TestNode, ms};
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep};

#[event]
#[derive(Debug, Deserialize, Serialize)]
struct Order {
    id: u64,
    seconds: u64,
}

#[event(idempotent)]
#[derive(Debug, Deserialize, Serialize)]
struct Film {
    hours: u64,
}

/// The ids of the orders whose handling has started, with the worker's index.
type Log = Arc<Mutex<Vec<(usize, u64)>>>;

async fn start_workers(cluster: &mut Cluster, count: usize, at_once: u32) -> (Vec<TestNode>, Log) {
    let (mut nodes, log) = (Vec::new(), Log::default());
    for number in 0..count {
        let node = cluster.node(format!("worker-{number}")).start().await;
        let begun = Arc::clone(&log);
        let handle = move |order: Received<Order>| {
            begun.lock().unwrap().push((number, order.id));
            sleep(Duration::from_secs(order.seconds))
        };
        let workers: Subscribe<'_, Order> = node.subscribe();
        workers.group("billing").concurrency(at_once).each(handle).await.unwrap();
        nodes.push(node);
    }
    (nodes, log)
}

/// All worker slots but one are taken. Each event must be handled in the free slot immediately,
/// whichever node publishes it.
async fn check_one_free_slot(workers: usize, at_once: u32, seed: u64) {
    let mut cluster = Cluster::new(seed);
    let shops = [cluster.node("shop-1").start().await, cluster.node("shop-2").start().await];
    let (_nodes, log) = start_workers(&mut cluster, workers, at_once).await;
    cluster.settle().await;
    let places = workers as u64 * u64::from(at_once);
    for id in 1..places {
        shops[0].publish(Order { id, seconds: 600 }).await.unwrap();
    }
    sleep(ms(2000)).await;
    assert_eq!(log.lock().unwrap().len() as u64, places - 1);
    for (round, shop) in shops.iter().cycle().take(6).enumerate() {
        let began = Instant::now();
        shop.publish(Order { id: 0, seconds: 0 }).acknowledged().await.unwrap();
        let took = began.elapsed();
        assert!(
            took < ms(100),
            "{workers} workers with concurrency {at_once}, round {round}: {took:?}"
        );
    }
}

#[tokio::test(start_paused = true)]
async fn free_worker_gets_an_event_immediately_while_all_others_are_busy() {
    for (seed, (workers, at_once)) in
        [(2, 1), (4, 1), (12, 1), (3, 2), (2, 5), (1, 3)].into_iter().enumerate()
    {
        check_one_free_slot(workers, at_once, seed as u64).await;
    }
}

#[tokio::test(start_paused = true)]
async fn waiting_events_go_to_the_first_worker_that_is_free() {
    let mut cluster = Cluster::new(10);
    let shop = cluster.node("shop").start().await;
    let (_nodes, log) = start_workers(&mut cluster, 3, 1).await;
    cluster.settle().await;
    for (id, seconds) in [(1, 20), (2, 3), (3, 60), (4, 0), (5, 0)] {
        shop.publish(Order { id, seconds }).await.unwrap();
        sleep(ms(100)).await;
    }
    let began = Instant::now();
    let order = shop.publish(Order { id: 6, seconds: 0 }).acknowledged();
    order.timeout(Duration::from_secs(30)).await.unwrap();
    assert!(began.elapsed() < ms(3100), "{:?}", began.elapsed());
    let log = log.lock().unwrap();
    let worker = |id| log.iter().find(|(_, begun)| *begun == id).unwrap().0;
    assert!([4, 5, 6].iter().all(|id| worker(*id) == worker(2)), "{log:?}");
}

#[tokio::test(start_paused = true)]
async fn events_that_a_busy_worker_returns_keep_their_order() {
    let mut cluster = Cluster::new(14);
    let shop = cluster.node("shop").start().await;
    let (_nodes, log) = start_workers(&mut cluster, 1, 1).await;
    cluster.settle().await;
    for id in 0..100 {
        shop.publish(Order { id, seconds: 1 }).await.unwrap();
    }
    sleep(Duration::from_secs(120)).await;
    assert_eq!(*log.lock().unwrap(), Vec::from_iter((0..100).map(|id| (0, id))));
}

#[tokio::test(start_paused = true)]
async fn events_are_pipelined_to_fast_handlers() {
    let mut cluster = Cluster::new(11);
    let shop = cluster.node("shop").start().await;
    let (nodes, log) = start_workers(&mut cluster, 2, 1).await;
    cluster.link(&shop, &nodes[0]).delay(ms(50));
    cluster.link(&shop, &nodes[1]).delay(ms(50));
    cluster.settle().await;
    let began = Instant::now();
    for id in 0..1000 {
        shop.publish(Order { id, seconds: 0 }).await.unwrap();
    }
    shop.publish(Order { id: 1000, seconds: 0 }).acknowledged().await.unwrap();
    // Sending one event per reply would take 50 s.
    assert!(began.elapsed() < ms(4000), "{:?}", began.elapsed());
    assert_eq!(log.lock().unwrap().len(), 1001);
}

#[tokio::test(start_paused = true)]
async fn nearby_publisher_does_not_starve_a_distant_one() {
    let mut cluster = Cluster::new(13);
    let (near, far) = (cluster.node("near").start().await, cluster.node("far").start().await);
    let (nodes, log) = start_workers(&mut cluster, 2, 1).await;
    for node in &nodes {
        cluster.link(&far, node).delay(ms(80));
    }
    cluster.settle().await;
    for id in 1..60 {
        near.publish(Order { id, seconds: 1 }).await.unwrap();
    }
    sleep(ms(1500)).await;
    for id in 100..105 {
        let order = far.publish(Order { id, seconds: 0 }).acknowledged();
        order.timeout(Duration::from_secs(4)).await.unwrap();
    }
    assert!(log.lock().unwrap().len() < 50);
}

#[tokio::test(start_paused = true)]
async fn handler_may_take_hours_and_runs_once() {
    let mut cluster = Cluster::new(12);
    let node = cluster.node("a").start().await;
    let runs = Arc::new(Mutex::new(0));
    let hour = |hours| Duration::from_secs(3600 * hours);
    let counted = Arc::clone(&runs);
    let convert = move |film: Received<Film>| {
        *counted.lock().unwrap() += 1;
        sleep(hour(film.hours))
    };
    node.subscribe::<Film>().group("converters").concurrency(4).each(convert).await.unwrap();
    let counted = Arc::clone(&runs);
    let work = move |order: Received<Order>| {
        *counted.lock().unwrap() += 1;
        sleep(Duration::from_secs(order.seconds))
    };
    node.subscribe::<Order>().group("converters").each(work).await.unwrap();
    let films =
        [3, 9, 23].map(|hours| node.publish(Film { hours }).acknowledged().timeout(hour(24)));
    let order = node.publish(Order { id: 1, seconds: 11 * 3600 }).acknowledged().timeout(hour(12));
    // The handler outlasts the publisher's maximum timeout.
    node.publish(Film { hours: 30 }).at_least(1).await.unwrap();
    let pass_time = async {
        for _ in 0..35 {
            // Advance an hour at a time, since firing the timers in between would take minutes of
            // real time.
            sleep(ms(1000)).await;
            tokio::time::advance(hour(1)).await;
        }
    };
    let films = futures_util::future::join_all(films.map(IntoFuture::into_future));
    let (films, order, ()) = tokio::join!(films, order.into_future(), pass_time);
    assert!(films.iter().all(Result::is_ok) && order.is_ok(), "{films:?} {order:?}");
    assert_eq!(*runs.lock().unwrap(), 5);
}
