//! Events whose last value is retained for new subscribers.

use nebula::event;
use nebula::pubsub::MissedReason;
use nebula::testing::Cluster;
use serde::{Deserialize, Serialize};

use super::{is_quiet, next};

#[event(key = sensor, keep_last)]
#[derive(Debug, Deserialize, Serialize)]
struct Reading {
    sensor: u32,
    value: u64,
}

#[tokio::test(start_paused = true)]
async fn new_subscriber_is_first_given_the_last_event_of_each_key() {
    let mut cluster = Cluster::new(1);
    let publisher = cluster.node("a").start().await;
    let subscriber = cluster.node("b").start().await;
    cluster.settle().await;
    for value in 0..30 {
        let sensor = (value % 3) as u32;
        publisher.publish(Reading { sensor, value }).await.unwrap();
    }
    cluster.settle().await;
    // Covers a node's first subscription, a later subscription with a key, and a subscription on
    // the publishing node.
    for node in [&subscriber, &subscriber, &publisher] {
        let mut all = node.subscribe::<Reading>().await.unwrap();
        let mut one = node.subscribe::<Reading>().key(1).await.unwrap();
        for value in 27..30 {
            assert_eq!(next(&mut all).await.unwrap().value, value);
        }
        assert_eq!(next(&mut one).await.unwrap().value, 28);
        assert!(is_quiet(&mut all).await && is_quiet(&mut one).await);
    }
}

#[tokio::test(start_paused = true)]
async fn last_events_come_before_new_ones_and_only_once() {
    let mut cluster = Cluster::new(2);
    let publisher = cluster.node("a").start().await;
    let subscriber = cluster.node("b").start().await;
    cluster.settle().await;
    publisher.publish(Reading { sensor: 0, value: 0 }).await.unwrap();
    let publish = async {
        for value in 1..2000 {
            publisher.publish(Reading { sensor: 0, value }).await.unwrap();
            tokio::time::sleep(std::time::Duration::from_micros(100)).await;
        }
    };
    let subscribe = async {
        for _ in 0..20 {
            let mut readings = subscriber.subscribe::<Reading>().await.unwrap();
            let first = next(&mut readings).await.unwrap().value;
            for value in first + 1..first + 20 {
                assert_eq!(next(&mut readings).await.unwrap().value, value);
            }
        }
    };
    tokio::join!(publish, subscribe);
}

#[tokio::test(start_paused = true)]
async fn last_event_arrives_after_an_interruption() {
    let mut cluster = Cluster::new(3);
    let publisher = cluster.node("a").start().await;
    let subscriber = cluster.node("b").start().await;
    let mut readings = subscriber.subscribe::<Reading>().await.unwrap();
    cluster.settle().await;
    publisher.publish(Reading { sensor: 0, value: 0 }).acknowledged().await.unwrap();
    // This event is also retained, and must not arrive twice.
    publisher.publish(Reading { sensor: 1, value: 100 }).acknowledged().await.unwrap();
    cluster.partition(&[&publisher], &[&subscriber]);
    tokio::time::sleep(std::time::Duration::from_secs(60)).await;
    for value in 1..10 {
        publisher.publish(Reading { sensor: 0, value }).await.unwrap();
    }
    cluster.heal();
    cluster.settle().await;
    assert_eq!(next(&mut readings).await.unwrap().value, 0);
    assert_eq!(next(&mut readings).await.unwrap().value, 100);
    assert_eq!(next(&mut readings).await.unwrap_err().count, 8);
    assert_eq!(next(&mut readings).await.unwrap().value, 9);
    assert!(is_quiet(&mut readings).await);
}

fn seconds(seconds: u64) -> std::time::Duration {
    std::time::Duration::from_secs(seconds)
}

#[tokio::test(start_paused = true)]
async fn newest_event_of_a_key_is_the_last_one_whichever_node_published_it() {
    let mut cluster = Cluster::new(4);
    let mut publishers = Vec::new();
    for name in ["a", "b", "c", "d"] {
        publishers.push(cluster.node(name).start().await);
    }
    let subscriber = cluster.node("e").start().await;
    cluster.settle().await;
    // The nodes take turns publishing each key, in a different order per key.
    for round in 0..6_u64 {
        for sensor in 0..4_u32 {
            let node = &publishers[(sensor as usize + round as usize * 3) % 4];
            node.publish(Reading { sensor, value: round }).await.unwrap();
        }
    }
    cluster.settle().await;
    for node in [&subscriber, &publishers[1], &publishers[3]] {
        let mut readings = node.subscribe::<Reading>().await.unwrap();
        let mut one = node.subscribe::<Reading>().key(2).await.unwrap();
        let mut sensors = std::collections::BTreeSet::new();
        for _ in 0..4 {
            let reading = next(&mut readings).await.unwrap();
            assert_eq!(reading.value, 5);
            sensors.insert(reading.sensor);
        }
        assert_eq!(sensors.len(), 4);
        assert_eq!(next(&mut one).await.unwrap().value, 5);
        assert!(is_quiet(&mut readings).await && is_quiet(&mut one).await);
    }
}

#[tokio::test(start_paused = true)]
async fn old_event_does_not_return_after_an_interruption() {
    let mut cluster = Cluster::new(5);
    let (a, b) = (cluster.node("a").start().await, cluster.node("b").start().await);
    let subscriber = cluster.node("c").start().await;
    let mut readings = subscriber.subscribe::<Reading>().await.unwrap();
    cluster.settle().await;
    a.publish(Reading { sensor: 0, value: 1 }).acknowledged().await.unwrap();
    b.publish(Reading { sensor: 9, value: 1 }).acknowledged().await.unwrap();
    cluster.partition(&[&a], &[&b, &subscriber]);
    tokio::time::sleep(seconds(60)).await;
    a.publish(Reading { sensor: 0, value: 2 }).await.unwrap();
    a.publish(Reading { sensor: 1, value: 2 }).await.unwrap();
    b.publish(Reading { sensor: 0, value: 3 }).await.unwrap();
    cluster.heal();
    cluster.settle().await;
    tokio::time::sleep(seconds(30)).await;
    let mut last = std::collections::BTreeMap::new();
    while let Ok(event) = tokio::time::timeout(seconds(1), readings.next()).await {
        if let Ok(reading) = event.unwrap() {
            last.insert(reading.sensor, reading.value);
        }
    }
    assert_eq!(last.into_iter().collect::<Vec<_>>(), [(0, 3), (1, 2), (9, 1)]);
}

#[tokio::test(start_paused = true)]
async fn subscription_reports_evicted_retained_events() {
    let mut cluster = Cluster::new(6);
    let (publisher, subscriber) =
        (cluster.node("a").start().await, cluster.node("b").start().await);
    cluster.settle().await;
    // Some keys are published again after they were evicted.
    for sensor in (0..1500).chain(100..200) {
        publisher.publish(Reading { sensor, value: 0 }).wait().await.unwrap();
    }
    for node in [&subscriber, &publisher] {
        let mut readings = node.subscribe::<Reading>().buffer(10).await.unwrap();
        let missed = next(&mut readings).await.unwrap_err();
        assert_eq!((missed.count, missed.reason), (476, MissedReason::NotKept));
        for _ in 0..1024 {
            next(&mut readings).await.unwrap();
        }
        assert!(is_quiet(&mut readings).await);
        let mut known = node.subscribe::<Reading>().keys([150, 1499]).await.unwrap();
        assert_eq!(next(&mut known).await.unwrap().sensor, 1499);
        assert_eq!(next(&mut known).await.unwrap().sensor, 150);
        let mut forgotten = node.subscribe::<Reading>().key(3).await.unwrap();
        assert_eq!(next(&mut forgotten).await.unwrap_err().count, 1);
        assert!(is_quiet(&mut known).await && is_quiet(&mut forgotten).await);
    }
}

/// The sensors and values that a new subscription starts with.
async fn retained(node: &nebula::Node) -> Vec<(u32, u64)> {
    let mut readings = node.subscribe::<Reading>().await.unwrap();
    let mut all = Vec::new();
    while let Ok(reading) = tokio::time::timeout(seconds(1), readings.next()).await {
        all.push(reading.unwrap().map(|it| (it.sensor, it.value)).unwrap());
    }
    all.sort_unstable();
    all
}

#[tokio::test(start_paused = true)]
async fn replaced_event_does_not_return_when_its_successors_node_stops() {
    for crashes in [false, true] {
        let mut cluster = Cluster::new(7);
        let a = cluster.node("a").start().await;
        let b = cluster.node("b").start().await;
        cluster.everywhere().delay(nebula::testing::ms(5));
        // The writers of each key follow each other faster than their claims travel.
        let writers = [&[&a][..], &[&a, &b], &[&a, &b, &a], &[&b, &a, &b], &[&a, &b, &a, &b]];
        for (sensor, nodes) in (0..).zip(writers) {
            for (value, node) in (1..).zip(nodes) {
                node.publish(Reading { sensor, value }).await.unwrap();
            }
        }
        if crashes {
            tokio::time::sleep(seconds(1)).await;
            cluster.kill(&b);
        } else {
            cluster.shutdown(&b).await.unwrap();
        }
        let late = cluster.node("late").start().await;
        cluster.settle().await;
        for node in [&a, &late] {
            assert_eq!(retained(node).await, [(0, 1), (2, 3)], "crashes: {crashes}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn event_that_was_replaced_during_a_partition_does_not_return() {
    let mut cluster = Cluster::new(8);
    let a = cluster.node("a").start().await;
    let b = cluster.node("b").start().await;
    let c = cluster.node("c").start().await;
    a.publish(Reading { sensor: 0, value: 1 }).await.unwrap();
    c.publish(Reading { sensor: 1, value: 1 }).await.unwrap();
    cluster.settle().await;
    cluster.partition(&[&a], &[&b, &c]);
    tokio::time::sleep(seconds(30)).await;
    b.publish(Reading { sensor: 0, value: 2 }).await.unwrap();
    cluster.shutdown(&b).await.unwrap();
    cluster.heal();
    cluster.settle().await;
    tokio::time::sleep(seconds(1)).await;
    assert_eq!(retained(&a).await, [(1, 1)]);
}

#[tokio::test(start_paused = true)]
async fn value_stays_while_any_node_that_published_it_is_alive() {
    for (order, crashes) in [([2, 1, 0], false), ([2, 0, 1], true), ([0, 2, 1], false)] {
        let mut cluster = Cluster::new(9);
        let early = cluster.node("early").start().await;
        let _subscription = early.subscribe::<Reading>().await.unwrap();
        let mut replicas = Vec::new();
        for name in ["a", "b", "c"] {
            let node = cluster.node(name).start().await;
            // The repetition is newer than the claim of the first event.
            for _ in 0..2 {
                node.publish(Reading { sensor: 0, value: 7 }).await.unwrap();
                tokio::time::sleep(seconds(1)).await;
            }
            replicas.push(node);
        }
        for leaving in order {
            for node in [&early, &replicas[order[2]]] {
                assert_eq!(retained(node).await, [(0, 7)], "{order:?} before {leaving}");
            }
            if crashes {
                cluster.kill(&replicas[leaving]);
            } else {
                cluster.shutdown(&replicas[leaving]).await.unwrap();
            }
            cluster.settle().await;
        }
        assert_eq!(retained(&early).await, []);
    }
}

/// Each key gets one sequence of four writes, of two values by two nodes, and then `b` stops.
#[tokio::test(start_paused = true)]
async fn only_the_latest_value_survives_its_publisher_whatever_the_timing_of_claims() {
    for (pause, crashes) in [(0, false), (7, true), (100, false)] {
        let mut cluster = Cluster::new(10);
        let nodes = [cluster.node("a").start().await, cluster.node("b").start().await];
        cluster.everywhere().delay(nebula::testing::ms(5));
        let write = |sensor: u32, step: u32| {
            let bits = sensor >> (2 * step);
            (bits as usize & 1, u64::from(bits >> 1 & 1))
        };
        for step in 0..4 {
            for sensor in 0..256 {
                let (node, value) = write(sensor, step);
                nodes[node].publish(Reading { sensor, value }).await.unwrap();
            }
            tokio::time::sleep(nebula::testing::ms(pause)).await;
        }
        if crashes {
            tokio::time::sleep(seconds(1)).await;
            cluster.kill(&nodes[1]);
        } else {
            cluster.shutdown(&nodes[1]).await.unwrap();
        }
        cluster.settle().await;
        let retained = std::collections::BTreeMap::from_iter(retained(&nodes[0]).await);
        for sensor in 0..256 {
            let latest = write(sensor, 3).1;
            let mut unchanged =
                (0..4).rev().map(|it| write(sensor, it)).take_while(|it| it.1 == latest);
            let must_have = unchanged.any(|(node, _)| node == 0);
            let value = retained.get(&sensor);
            assert!(
                value.map_or(!must_have, |it| *it == latest),
                "{sensor:08b}, {pause}: {value:?}"
            );
        }
    }
}

/// A signature key covers the types of a method's arguments and result, and so their encoding.
#[tokio::test(start_paused = true)]
async fn methods_for_feeds_and_claims_keep_their_wire_format() {
    let mut cluster = Cluster::new(1);
    let node = cluster.node("a").start().await;
    let _subscription = node.subscribe::<Reading>().await.unwrap();
    node.publish(Reading { sensor: 1, value: 1 }).await.unwrap();
    cluster.settle().await;
    let record = node.mesh().record(&node.id()).unwrap();
    let ids_and_keys =
        ["deliver", "open_feed", "claim", "subscribed_for", "count_filtered"].map(|name| {
            let mut methods = record.services.iter().flat_map(|service| &service.methods);
            let method = methods.find(|method| method.name == name).unwrap();
            format!("{:016x} {:016x}", method.id, u64::from_be_bytes(method.key))
        });
    assert_eq!(
        ids_and_keys,
        [
            "c7d85b37b3567653 7367000300000001",
            "f95158cf68d25ca2 7367000100000001",
            "31ecfaeaabfb32e6 7367000100000001",
            "cf601f51ca6a9382 7367000100000001",
            "e18505d79a1db22a 7367000200000001"
        ]
    );
}

#[tokio::test(start_paused = true)]
async fn slow_publisher_of_retained_events_is_reported() {
    let mut cluster = Cluster::new(9);
    let publisher = cluster.node("a").start().await;
    let subscriber = cluster.node("b").start().await;
    publisher.publish(Reading { sensor: 0, value: 1 }).await.unwrap();
    let _earlier = subscriber.subscribe::<Reading>().await.unwrap();
    cluster.settle().await;
    cluster.everywhere().delay(nebula::testing::ms(700));
    let mut readings = subscriber.subscribe::<Reading>().await.unwrap();
    let missed = next(&mut readings).await.unwrap_err();
    assert_eq!((missed.reason, missed.publisher.id), (MissedReason::NotFetched, publisher.id()));
}
