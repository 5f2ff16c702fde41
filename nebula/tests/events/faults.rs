//! Event delivery during node and network failures.

use std::time::Duration;

use nebula::pubsub::{MissedReason, Subscription};
use nebula::testing::Cluster;
use tokio::time::sleep;

use super::{Message, Tick, message, next};

/// Reads up to and including the tick numbered `last`. Checks the order, and returns the numbers of
/// received and missed events.
async fn read_to(ticks: &mut Subscription<Tick>, from: u64, last: u64) -> (u64, u64) {
    let (mut received, mut missed) = (0, 0);
    loop {
        match next(ticks).await {
            Ok(tick) => {
                // The number equals the count of events received or missed so far.
                assert_eq!(tick.number, from + received + missed);
                received += 1;
                if tick.number == last {
                    return (received, missed);
                }
            }
            Err(loss) => missed += loss.count,
        }
    }
}

#[tokio::test(start_paused = true)]
async fn partition_is_reported_with_the_number_of_missed_events() {
    let mut cluster = Cluster::new(1);
    let publisher = cluster.node("a").start().await;
    let subscriber = cluster.node("b").start().await;
    let mut ticks = subscriber.subscribe::<Tick>().await.unwrap();
    cluster.settle().await;
    for number in 0..10 {
        publisher.publish(Tick { number }).acknowledged().await.unwrap();
    }
    cluster.partition(&[&publisher], &[&subscriber]);
    sleep(Duration::from_secs(60)).await;
    for number in 10..30 {
        publisher.publish(Tick { number }).await.unwrap();
    }
    cluster.heal();
    cluster.settle().await;
    sleep(Duration::from_secs(30)).await;
    // The loss is reported without waiting for a new event.
    for number in 0..10 {
        assert_eq!(next(&mut ticks).await.unwrap().number, number);
    }
    let missed = next(&mut ticks).await.unwrap_err();
    assert_eq!((missed.count, missed.reason), (20, MissedReason::Disconnected));
    publisher.publish(Tick { number: 30 }).await.unwrap();
    assert_eq!(next(&mut ticks).await.unwrap().number, 30);
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn received_and_missed_events_add_up_while_the_network_fails() {
    let mut cluster = Cluster::new(2);
    let mut nodes = Vec::new();
    for name in ["a", "b", "c", "d", "e"] {
        nodes.push(cluster.node(name).start().await);
    }
    let publisher = nodes.remove(0);
    let mut subscriptions = Vec::new();
    for node in &nodes {
        subscriptions.push(node.subscribe::<Tick>().buffer(500).await.unwrap());
    }
    cluster.settle().await;
    publisher.publish(Tick { number: 0 }).at_least(4).await.unwrap();
    cluster.everywhere().loss(0.1);
    let publish = async {
        for number in 1..3000 {
            match number {
                500 => {
                    cluster.partition(&[&nodes[0], &nodes[1]], &[&publisher, &nodes[2], &nodes[3]])
                }
                1500 => cluster.heal(),
                1600 => cluster.pause(&nodes[2]),
                1900 => cluster.resume(&nodes[2]),
                2500 => cluster.repair(),
                _ => {}
            }
            publisher.publish(Tick { number }).await.unwrap();
            sleep(Duration::from_millis(30)).await;
        }
        sleep(Duration::from_secs(30)).await;
        publisher.publish(Tick { number: 3000 }).await.unwrap();
    };
    let read = futures_util::future::join_all(
        subscriptions.iter_mut().map(|subscription| read_to(subscription, 0, 3000)),
    );
    let ((), counts) = tokio::join!(publish, read);
    for (received, missed) in &counts {
        assert_eq!(received + missed, 3001);
    }
    // The partition lasted 30 s, so the nodes declared each other dead.
    assert!(counts[0].1 > 0 && counts[3].1 == 0, "{counts:?}");
}

#[tokio::test(start_paused = true)]
async fn restarted_publisher_resumes_with_the_same_subscriptions() {
    let mut cluster = Cluster::new(3);
    let mut publisher = cluster.node("a").start().await;
    let subscriber = cluster.node("b").start().await;
    let mut ticks = subscriber.subscribe::<Tick>().await.unwrap();
    for round in 0..3 {
        cluster.settle().await;
        for number in 0..5 {
            let publish = publisher.publish(Tick { number: 10 * round + number });
            publish.at_least(1).acknowledged().await.unwrap();
            assert_eq!(next(&mut ticks).await.unwrap().number, 10 * round + number);
        }
        cluster.kill(&publisher);
        publisher = cluster.restart(&publisher).await;
    }
}

#[tokio::test(start_paused = true)]
async fn publisher_that_was_thought_dead_learns_of_new_keys() {
    let mut cluster = Cluster::new(4);
    let publisher = cluster.node("a").start().await;
    let subscriber = cluster.node("b").start().await;
    cluster.settle().await;
    publisher.publish(message("x", "")).await.unwrap();
    let mut old = subscriber.subscribe::<Message>().key("old").await.unwrap();
    publisher.publish(message("old", "1")).acknowledged().await.unwrap();
    cluster.pause(&publisher);
    sleep(Duration::from_secs(30)).await;
    let mut new = subscriber.subscribe::<Message>().key("new").await.unwrap();
    cluster.resume(&publisher);
    cluster.settle().await;
    sleep(Duration::from_secs(5)).await;
    publisher.publish(message("new", "2")).await.unwrap();
    publisher.publish(message("old", "3")).await.unwrap();
    assert_eq!(next(&mut old).await.unwrap().text, "1");
    loop {
        match next(&mut new).await {
            Ok(message) => break assert_eq!(message.text, "2"),
            Err(missed) => assert_eq!(missed.reason, MissedReason::Disconnected),
        }
    }
}

#[tokio::test(start_paused = true)]
async fn subscriber_with_the_same_identity_gets_its_new_keys_after_a_restart() {
    let mut cluster = Cluster::new(5);
    let publisher = cluster.node("a").start().await;
    let mut subscriber = cluster.node("b").start().await;
    cluster.settle().await;
    publisher.publish(message("x", "")).await.unwrap();
    for round in ["1", "2", "3"] {
        let mut messages = subscriber.subscribe::<Message>().key(round).await.unwrap();
        publisher.publish(message(round, "first")).await.unwrap();
        assert_eq!(next(&mut messages).await.unwrap().text, "first");
        cluster.kill(&subscriber);
        subscriber = cluster.restart(&subscriber).await;
    }
}

#[tokio::test(start_paused = true)]
async fn event_arrives_once_when_its_batch_is_retransmitted() {
    let mut cluster = Cluster::new(6);
    let publisher = cluster.node("a").start().await;
    let subscriber = cluster.node("b").start().await;
    let mut ticks = subscriber.subscribe::<Tick>().await.unwrap();
    cluster.settle().await;
    publisher.publish(Tick { number: 0 }).acknowledged().await.unwrap();
    for round in 0..10 {
        // Batches arrive, but their acknowledgements do not.
        cluster.cut(&subscriber, &publisher);
        for number in 1..=10 {
            publisher.publish(Tick { number: 10 * round + number }).await.unwrap();
            sleep(Duration::from_millis(150)).await;
        }
        cluster.heal();
        sleep(Duration::from_secs(3)).await;
    }
    publisher.publish(Tick { number: 101 }).await.unwrap();
    assert_eq!(read_to(&mut ticks, 0, 101).await, (102, 0));
}
