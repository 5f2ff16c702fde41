//! Races between a new subscription and the first event published after it.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};

use nebula::event;
use nebula::pubsub::Received;
use nebula::testing::{Cluster, ms};
use serde::{Deserialize, Serialize};
use tokio::time::sleep;

use super::{Message, Tick, message, next};

#[event]
#[derive(Debug, Deserialize, Serialize)]
struct Other;

/// The delays between the step that makes a node ready and the first event.
const PAUSES: [u64; 6] = [0, 1, 20, 100, 150, 700];

#[tokio::test(start_paused = true)]
async fn first_event_of_a_node_reaches_ready_subscribers() {
    for (seed, pause) in PAUSES.into_iter().enumerate() {
        let mut cluster = Cluster::new(seed as u64);
        let (a, b) = (cluster.node("a").start().await, cluster.node("b").start().await);
        let c = cluster.node("c").start().await;
        sleep(ms(3000)).await;
        let mut ticks = b.subscribe::<Tick>().await.unwrap();
        let mut lobby = c.subscribe::<Message>().key("lobby").await.unwrap();
        let mut topic = c.subscribe_raw("sensors.*").await.unwrap();
        let billed = Arc::new(AtomicU64::new(0));
        let counted = Arc::clone(&billed);
        let handle = move |_: Received<Tick>| {
            counted.fetch_add(1, Ordering::Relaxed);
            std::future::ready(())
        };
        b.subscribe::<Tick>().group("billing").each(handle).await.unwrap();
        sleep(ms(pause)).await;
        let published = a.publish(Tick { number: 1 }).acknowledged().await.unwrap();
        assert_eq!((published.nodes, published.groups), (1, 1), "after {pause} ms");
        assert_eq!(next(&mut ticks).await.unwrap().number, 1);
        assert_eq!(billed.load(Ordering::Relaxed), 1);
        a.publish(message("lobby", "1")).await.unwrap();
        assert_eq!(next(&mut lobby).await.unwrap().text, "1");
        a.publish_raw("sensors.kitchen", 7.into()).await.unwrap();
        assert_eq!(next(&mut topic).await.unwrap().value, 7);
    }
}

#[tokio::test(start_paused = true)]
async fn new_subscription_gets_the_next_event_of_a_node_that_has_just_begun_to_publish() {
    for (seed, pause) in PAUSES.into_iter().enumerate() {
        let mut cluster = Cluster::new(100 + seed as u64);
        let (a, b) = (cluster.node("a").start().await, cluster.node("b").start().await);
        sleep(ms(3000)).await;
        // `b` first subscribes to another key, so the publisher already knows of that subscription.
        let mut old = b.subscribe::<Message>().key("old").await.unwrap();
        a.publish(message("x", "")).await.unwrap();
        a.publish(Tick { number: 0 }).await.unwrap();
        sleep(ms(pause)).await;
        let mut new = b.subscribe::<Message>().key("new").await.unwrap();
        let mut ticks = b.subscribe::<Tick>().await.unwrap();
        for room in ["new", "old"] {
            a.publish(message(room, room)).await.unwrap();
        }
        a.publish(Tick { number: 1 }).await.unwrap();
        assert_eq!(next(&mut new).await.unwrap().text, "new", "after {pause} ms");
        assert_eq!(next(&mut old).await.unwrap().text, "old", "after {pause} ms");
        assert_eq!(next(&mut ticks).await.unwrap().number, 1, "after {pause} ms");
    }
}

#[tokio::test(start_paused = true)]
async fn new_group_gets_the_next_event_of_all_nodes() {
    for (seed, pause) in PAUSES.into_iter().enumerate() {
        let mut cluster = Cluster::new(200 + seed as u64);
        let (a, b) = (cluster.node("a").start().await, cluster.node("b").start().await);
        // One node has been publishing for a while, one has just started, and one runs the worker.
        a.publish(Tick { number: 0 }).await.unwrap();
        a.publish(Other).await.unwrap();
        sleep(ms(3000)).await;
        let c = cluster.node("c").start().await;
        c.publish(Tick { number: 0 }).await.unwrap();
        b.publish(Tick { number: 0 }).await.unwrap();
        sleep(ms(pause)).await;
        let handled = Arc::new(Mutex::new(Vec::new()));
        let log = Arc::clone(&handled);
        let handle = move |tick: Received<Tick>| {
            log.lock().unwrap().push(tick.number);
            std::future::ready(())
        };
        b.subscribe::<Tick>().group("billing").each(handle).await.unwrap();
        for (number, node) in [(1, &a), (2, &b), (3, &c)] {
            let published = node.publish(Tick { number }).acknowledged().await.unwrap();
            assert_eq!(published.groups, 1, "{number} after {pause} ms");
        }
        assert_eq!(*handled.lock().unwrap(), [1, 2, 3]);
    }
}

/// The nodes make no other calls, because any call between them would also propagate the
/// subscription.
#[tokio::test(start_paused = true)]
async fn first_event_arrives_without_other_traffic_between_the_nodes() {
    for seed in 0..5 {
        let mut cluster = Cluster::new(300 + seed);
        let (a, b) = (cluster.node("a").start().await, cluster.node("b").start().await);
        cluster.settle().await;
        cluster.everywhere().delay(ms(20));
        let mut ticks = b.subscribe::<Tick>().await.unwrap();
        assert_eq!(a.publish(Tick { number: 1 }).await.unwrap().nodes, 1);
        assert_eq!(next(&mut ticks).await.unwrap().number, 1);
    }
}

#[tokio::test(start_paused = true)]
async fn new_publisher_reaches_ready_subscribers_without_dialling_every_member() {
    let mut cluster = Cluster::new(400);
    let mut members = Vec::new();
    for index in 0..16 {
        members.push(cluster.node(format!("member-{index}")).start().await);
    }
    cluster.settle().await;
    cluster.everywhere().delay(ms(5));
    let mut ticks = members[9].subscribe::<Tick>().await.unwrap();
    // A node of the test cluster would have all members as seeds.
    let client = nebula::Node::builder("client").realm("testing").cookie("of a cluster in a test");
    let client = client.memory(cluster.network().clone(), "10.9.9.9:1".parse().unwrap());
    let client = client.seed(members[0].mesh().addr().to_string()).start().await.unwrap();
    let before = client.mesh().connections();
    client.publish(Tick { number: 1 }).await.unwrap();
    assert_eq!(next(&mut ticks).await.unwrap().number, 1);
    let after = client.mesh().connections();
    println!("{before} connections before the first event, and {after} after it");
    assert!(after <= members.len() / 2);

    // Gossip has not yet told this subscriber of the publisher.
    client.publish(Other).await.unwrap();
    let mut others = members[12].subscribe::<Other>().await.unwrap();
    client.publish(Other).await.unwrap();
    next(&mut others).await.unwrap();
}
