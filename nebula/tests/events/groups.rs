//! Queue groups.

use std::assert_matches;
use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use nebula::event;
use nebula::pubsub::{PublishError, SubscribeError};
use nebula::testing::Cluster;
use serde::{Deserialize, Serialize};
use tokio::time::sleep;

#[event]
#[derive(Debug, Deserialize, Serialize)]
struct Order {
    id: u64,
}

#[event(idempotent)]
#[derive(Debug, Deserialize, Serialize)]
struct Reindex {
    id: u64,
}

/// An event in an old version.
#[event(name = "payment")]
#[derive(Debug, Deserialize, Serialize)]
struct OldPayment {
    id: u64,
    by: OldMeans,
}

#[derive(Debug, Deserialize, Serialize)]
enum OldMeans {
    Card,
}

/// The same event in a new version.
#[event(name = "payment")]
#[derive(Debug, Deserialize, Serialize)]
struct Payment {
    id: u64,
    by: Means,
}

#[derive(Debug, Deserialize, Serialize)]
enum Means {
    Card,
    Phone,
}

/// The events that workers have handled, with the name of the worker.
type Log = Arc<Mutex<Vec<(&'static str, u64)>>>;

#[tokio::test(start_paused = true)]
async fn each_event_is_handled_by_one_worker_of_each_group() {
    let mut cluster = Cluster::new(1);
    let log = Log::default();
    let publisher = cluster.node("a").start().await;
    let (b, c) = (cluster.node("b").start().await, cluster.node("c").start().await);
    for (node, name, group) in [(&b, "b", "billing"), (&c, "c", "billing"), (&c, "mail", "mail")] {
        let log = Arc::clone(&log);
        let handle = move |order: nebula::pubsub::Received<Order>| {
            let log = Arc::clone(&log);
            async move { log.lock().unwrap().push((name, order.id)) }
        };
        node.subscribe::<Order>().group(group).each(handle).await.unwrap();
    }
    cluster.settle().await;
    for id in 0..100 {
        let published = publisher.publish(Order { id }).await.unwrap();
        assert_eq!((published.nodes, published.groups), (0, 2));
    }
    publisher.publish(Order { id: 100 }).acknowledged().await.unwrap();
    sleep(Duration::from_secs(1)).await;
    let log = log.lock().unwrap();
    let billed: Vec<_> = log.iter().filter(|(name, _)| *name != "mail").collect();
    let mailed: BTreeSet<_> = log.iter().filter(|(name, _)| *name == "mail").collect();
    assert_eq!((billed.len(), mailed.len()), (101, 101));
    assert_eq!(billed.iter().map(|(_, id)| id).collect::<BTreeSet<_>>().len(), 101);
    let by_b = billed.iter().filter(|(name, _)| *name == "b").count();
    assert!((20..=80).contains(&by_b), "{by_b}");
}

#[tokio::test(start_paused = true)]
async fn backlog_waits_for_healthy_workers_until_a_failing_one_recovers() {
    let mut cluster = Cluster::new(2);
    let publisher = cluster.node("a").start().await;
    let log = Log::default();
    for name in ["bad", "b", "c"] {
        let log = Arc::clone(&log);
        let handle = move |order: nebula::pubsub::Received<Order>| {
            log.lock().unwrap().push((name, order.id));
            async move {
                if name == "bad" && order.id < 1000 {
                    return Err("no database");
                }
                sleep(Duration::from_millis(100)).await;
                Ok(())
            }
        };
        let node = cluster.node(name).start().await;
        node.subscribe::<Order>().group("billing").each(handle).await.unwrap();
    }
    cluster.settle().await;
    for id in 0..30 {
        publisher.publish(Order { id }).await.unwrap();
        sleep(Duration::from_millis(100)).await;
    }
    for (ids, expected) in [(100..300, 0..5), (1000..1200, 40..100)] {
        log.lock().unwrap().clear();
        for id in ids {
            publisher.publish(Order { id }).await.unwrap();
        }
        sleep(Duration::from_secs(20)).await;
        let log = log.lock().unwrap();
        let share = log.iter().filter(|(name, _)| *name == "bad").count();
        assert!(log.len() == 200 && expected.contains(&share), "{share} of {}", log.len());
    }
}

#[tokio::test(start_paused = true)]
async fn events_go_to_free_workers_when_one_handler_is_slow() {
    let mut cluster = Cluster::new(2);
    let publisher = cluster.node("a").start().await;
    let (b, c) = (cluster.node("b").start().await, cluster.node("c").start().await);
    let log = Log::default();
    for (node, name, takes) in [(&b, "slow", 90), (&c, "quick", 0)] {
        let log = Arc::clone(&log);
        let handle = move |order: nebula::pubsub::Received<Order>| {
            let log = Arc::clone(&log);
            async move {
                sleep(Duration::from_secs(takes)).await;
                log.lock().unwrap().push((name, order.id));
            }
        };
        node.subscribe::<Order>().group("billing").each(handle).await.unwrap();
    }
    cluster.settle().await;
    for id in 0..20 {
        publisher.publish(Order { id }).await.unwrap();
    }
    sleep(Duration::from_secs(30)).await;
    assert_eq!(log.lock().unwrap().len(), 19);
    sleep(Duration::from_secs(70)).await;
    let log = log.lock().unwrap();
    assert_eq!((log.len(), log.last().unwrap().0), (20, "slow"));
}

#[tokio::test(start_paused = true)]
async fn acknowledged_event_reports_the_error_of_a_worker() {
    let mut cluster = Cluster::new(3);
    let publisher = cluster.node("a").start().await;
    let worker = cluster.node("b").start().await;
    let handle = async |order: nebula::pubsub::Received<Order>| match order.id {
        0 => Ok(()),
        _ => Err("no money"),
    };
    worker.subscribe::<Order>().group("billing").each(handle).await.unwrap();
    cluster.settle().await;
    publisher.publish(Order { id: 0 }).acknowledged().await.unwrap();
    let error = publisher.publish(Order { id: 1 }).acknowledged().await.unwrap_err();
    let PublishError::NotReceived(missing) = &error else { panic!("{error}") };
    assert_eq!(missing[0].group(), Some("billing"));
    assert!(error.to_string().ends_with(r#"group "billing" failed: "no money""#), "{error}");
}

#[tokio::test(start_paused = true)]
async fn event_is_redelivered_after_a_crash_only_if_it_is_idempotent() {
    let mut cluster = Cluster::new(4);
    let publisher = cluster.node("a").start().await;
    let (b, c) = (cluster.node("b").start().await, cluster.node("c").start().await);
    let log = Log::default();
    for (node, name, takes) in [(&b, "b", 5), (&c, "c", 5)] {
        let handled = Arc::clone(&log);
        let order = move |order: nebula::pubsub::Received<Order>| {
            handled.lock().unwrap().push((name, order.id));
            sleep(Duration::from_secs(takes))
        };
        let handled = Arc::clone(&log);
        let reindex = move |order: nebula::pubsub::Received<Reindex>| {
            handled.lock().unwrap().push((name, 100 + order.id));
            sleep(Duration::from_secs(takes))
        };
        node.subscribe::<Order>().group("g").concurrency(8).each(order).await.unwrap();
        node.subscribe::<Reindex>().group("g").concurrency(8).each(reindex).await.unwrap();
    }
    cluster.settle().await;
    for id in 0..4 {
        publisher.publish(Order { id }).await.unwrap();
        publisher.publish(Reindex { id }).await.unwrap();
    }
    sleep(Duration::from_secs(1)).await;
    let first = log.lock().unwrap().clone();
    assert_eq!(first.len(), 8);
    cluster.kill(&b);
    sleep(Duration::from_secs(20)).await;
    let all = log.lock().unwrap().clone();
    for id in 0..4 {
        let count = |id| all.iter().filter(|(_, handled)| *handled == id).count();
        let by_b = first.contains(&("b", 100 + id));
        assert_eq!((count(id), count(100 + id)), (1, 1 + usize::from(by_b)), "{all:?}");
    }
    assert!(first.iter().any(|(name, id)| *name == "b" && *id >= 100));
}

#[tokio::test(start_paused = true)]
async fn group_rejects_a_second_worker_on_a_node_and_an_invalid_name() {
    let mut cluster = Cluster::new(5);
    let node = cluster.node("a").start().await;
    let join = |name: &str| node.subscribe::<Order>().group(name).each(async |_| ());
    let worker = join("g").await.unwrap();
    assert_eq!(join("g").await.unwrap_err(), SubscribeError::InGroup("g".into()));
    assert_eq!(join("a@b").await.unwrap_err(), SubscribeError::GroupName("a@b".into()));
    worker.stop().await.unwrap();
    join("g").await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn events_wait_for_a_new_worker_when_the_last_one_leaves() {
    let mut cluster = Cluster::new(6);
    let publisher = cluster.node("a").start().await;
    let (b, c) = (cluster.node("b").start().await, cluster.node("c").start().await);
    let log = Log::default();
    let handle = |name: &'static str| {
        let log = Arc::clone(&log);
        move |order: nebula::pubsub::Received<Order>| {
            log.lock().unwrap().push((name, order.id));
            std::future::ready(())
        }
    };
    b.subscribe::<Order>().group("billing").each(handle("b")).await.unwrap();
    cluster.settle().await;
    publisher.publish(Order { id: 0 }).acknowledged().await.unwrap();
    cluster.shutdown(&b).await.unwrap();
    cluster.settle().await;
    assert_eq!(publisher.publish(Order { id: 1 }).await.unwrap().groups, 1);
    sleep(Duration::from_secs(30)).await;
    c.subscribe::<Order>().group("billing").each(handle("c")).await.unwrap();
    sleep(Duration::from_secs(5)).await;
    assert_eq!(*log.lock().unwrap(), [("b", 0), ("c", 1)]);
    cluster.shutdown(&c).await.unwrap();
    sleep(Duration::from_secs(90)).await;
    assert_eq!(publisher.publish(Order { id: 2 }).await.unwrap().groups, 0);
}

#[tokio::test(start_paused = true)]
async fn worker_finishes_its_event_when_the_publisher_or_its_node_stops() {
    let mut cluster = Cluster::new(7);
    let publisher = cluster.node("a").start().await;
    let worker = cluster.node("b").start().await;
    let log = Log::default();
    let handled = Arc::clone(&log);
    let handle = move |order: nebula::pubsub::Received<Order>| {
        let handled = Arc::clone(&handled);
        async move {
            sleep(Duration::from_secs(3)).await;
            handled.lock().unwrap().push(("b", order.id));
        }
    };
    worker.subscribe::<Order>().group("billing").each(handle).await.unwrap();
    cluster.settle().await;
    publisher.publish(Order { id: 1 }).await.unwrap();
    sleep(Duration::from_secs(1)).await;
    cluster.kill(&publisher);
    cluster.shutdown(&worker).await.unwrap();
    assert_eq!(*log.lock().unwrap(), [("b", 1)]);
}

#[tokio::test(start_paused = true)]
async fn handler_panic_is_reported_and_not_retried() {
    let mut cluster = Cluster::new(8);
    let node = cluster.node("a").start().await;
    let calls = Arc::new(Mutex::new(0));
    let counted = Arc::clone(&calls);
    let handle = move |order: nebula::pubsub::Received<Reindex>| {
        *counted.lock().unwrap() += 1;
        async move { assert_ne!(order.id, 7, "it is seven") }
    };
    node.subscribe::<Reindex>().group("g").each(handle).await.unwrap();
    let error = node.publish(Reindex { id: 7 }).acknowledged().await.unwrap_err().to_string();
    assert!(error.contains("panicked"), "{error}");
    node.publish(Reindex { id: 8 }).acknowledged().await.unwrap();
    assert_eq!(*calls.lock().unwrap(), 2);
}

#[tokio::test(start_paused = true)]
async fn event_that_no_worker_took_in_time_is_withdrawn() {
    let mut cluster = Cluster::new(9);
    let publisher = cluster.node("a").start().await;
    let worker = cluster.node("b").start().await;
    let publish = publisher.publish(Order { id: 0 }).at_least(1).acknowledged().await;
    assert_eq!(publish.unwrap_err(), PublishError::NoSubscribers { wanted: 1, found: 0 });
    let log = Log::default();
    let handled = Arc::clone(&log);
    let handle = move |order: nebula::pubsub::Received<Order>| {
        handled.lock().unwrap().push(("b", order.id));
        sleep(Duration::from_secs(8))
    };
    worker.subscribe::<Order>().group("billing").each(handle).await.unwrap();
    publisher.publish(Order { id: 1 }).at_least(1).await.unwrap();
    sleep(Duration::from_secs(1)).await;
    // The worker is busy for longer than the publisher waits.
    let error = publisher.publish(Order { id: 2 }).acknowledged().await.unwrap_err();
    let PublishError::NotReceived(missing) = &error else { panic!("{error}") };
    assert!(missing[0].is_certain(), "{error}");
    sleep(Duration::from_secs(4)).await;
    let error = publisher.publish(Order { id: 3 }).acknowledged().await.unwrap_err();
    let PublishError::NotReceived(missing) = &error else { panic!("{error}") };
    assert!(!missing[0].is_certain(), "{error}");
    sleep(Duration::from_secs(20)).await;
    assert_eq!(*log.lock().unwrap(), [("b", 1), ("b", 3)]);
}

#[tokio::test(start_paused = true)]
async fn invalid_group_name_is_quoted_in_the_error() {
    let mut cluster = Cluster::new(10);
    let node = cluster.node("a").start().await;
    for name in ["", "a b", "a/b", "a@b", "a\u{200b}", "a\n", &"x".repeat(500)] {
        let error = node.subscribe::<Order>().group(name).each(async |_| ()).await.unwrap_err();
        assert_eq!(error, SubscribeError::GroupName(name.into()));
        assert!(!error.to_string().contains("service"), "{error}");
    }
}

#[tokio::test(start_paused = true)]
async fn event_that_an_old_worker_cannot_read_waits_for_a_busy_new_one() {
    let mut cluster = Cluster::new(11);
    let shop = cluster.node("shop").start().await;
    let (old, new) = (cluster.node("old").start().await, cluster.node("new").start().await);
    let log = Log::default();
    let handled = Arc::clone(&log);
    let handle = move |payment: nebula::pubsub::Received<OldPayment>| {
        handled.lock().unwrap().push(("old", payment.id));
        std::future::ready(())
    };
    old.subscribe::<OldPayment>().group("billing").each(handle).await.unwrap();
    let handled = Arc::clone(&log);
    let handle = move |payment: nebula::pubsub::Received<Payment>| {
        handled.lock().unwrap().push(("new", payment.id));
        sleep(Duration::from_secs(10))
    };
    new.subscribe::<Payment>().group("billing").each(handle).await.unwrap();
    cluster.settle().await;
    for id in 0..4 {
        shop.publish(Payment { id, by: Means::Phone }).await.unwrap();
    }
    sleep(Duration::from_secs(1)).await;
    assert_eq!(log.lock().unwrap().len(), 1);
    // There is no head-of-line blocking: the old worker still receives the events that it can
    // decode.
    shop.publish(Payment { id: 4, by: Means::Card }).acknowledged().await.unwrap();
    assert_eq!(log.lock().unwrap().last(), Some(&("old", 4)));
    sleep(Duration::from_secs(45)).await;
    let mut log = log.lock().unwrap().clone();
    log.sort_by_key(|(_, id)| *id);
    assert_eq!(log, [("new", 0), ("new", 1), ("new", 2), ("new", 3), ("old", 4)]);
}

#[tokio::test(start_paused = true)]
async fn only_the_named_group_can_acknowledge() {
    #[nebula::event]
    #[derive(serde::Deserialize, serde::Serialize)]
    struct Ordered;

    let mut cluster = nebula::testing::Cluster::new(1);
    let [shop, other] = [cluster.node("shop").start().await, cluster.node("other").start().await];
    let _screen = other.subscribe::<Ordered>().await.unwrap();
    let _mail = other.subscribe::<Ordered>().group("mail").each(async |_| {}).await.unwrap();
    cluster.settle().await;
    let error = shop.publish(Ordered).acknowledged_by("billing").await.unwrap_err();
    assert_matches!(error, nebula::pubsub::PublishError::NoWorker { .. }, "{error}");

    let _billing = other.subscribe::<Ordered>().group("billing").each(async |_| {}).await.unwrap();
    assert_eq!(shop.publish(Ordered).acknowledged_by("billing").await.unwrap().groups, 2);
}
