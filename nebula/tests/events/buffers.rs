//! Slow subscribers.

use std::time::Duration;

use nebula::pubsub::{MissedReason, PublishError};
use nebula::testing::Cluster;
use tokio::time::{Instant, sleep};

use super::{Tick, is_quiet, next};

#[tokio::test(start_paused = true)]
async fn slow_subscription_reports_missed_events() {
    let mut cluster = Cluster::new(1);
    let publisher = cluster.node("a").start().await;
    let subscriber = cluster.node("b").start().await;
    let mut slow = subscriber.subscribe::<Tick>().buffer(10).await.unwrap();
    let mut fast = subscriber.subscribe::<Tick>().buffer(100).await.unwrap();
    cluster.settle().await;
    for number in 0..50 {
        let published = publisher.publish(Tick { number }).await.unwrap();
        assert_eq!(published.dropped, 0);
    }
    sleep(Duration::from_secs(1)).await;
    let missed = next(&mut slow).await.unwrap_err();
    assert_eq!((missed.count, missed.reason), (40, MissedReason::SlowSubscriber));
    assert_eq!(missed.to_string(), "40 events of a were missed: this subscriber was too slow");
    for number in 40..50 {
        assert_eq!(next(&mut slow).await.unwrap().number, number);
    }
    for number in 0..50 {
        assert_eq!(next(&mut fast).await.unwrap().number, number);
    }
}

#[tokio::test(start_paused = true)]
async fn lossless_subscription_applies_backpressure_and_misses_nothing() {
    let mut cluster = Cluster::new(2);
    let publisher = cluster.node("a").start().await;
    let subscriber = cluster.node("b").start().await;
    publisher.publish(Tick { number: 0 }).await.unwrap();
    cluster.settle().await;
    let mut remote = subscriber.subscribe::<Tick>().buffer(10).lossless().await.unwrap();
    let publish = async {
        let began = Instant::now();
        // Publish more events than the queue can hold.
        for number in 0..100_000 {
            publisher.publish(Tick { number }).timeout(Duration::from_secs(60)).await.unwrap();
        }
        began.elapsed()
    };
    let read = async {
        for number in 0..100_000 {
            if number % 1000 == 0 {
                sleep(Duration::from_millis(100)).await;
            }
            assert_eq!(next(&mut remote).await.unwrap().number, number);
        }
    };
    let (took, ()) = tokio::join!(publish, read);
    assert!(took > Duration::from_secs(1), "{took:?}");
    drop(remote);
    let mut local = publisher.subscribe::<Tick>().buffer(10).lossless().await.unwrap();
    for number in 0..10 {
        publisher.publish(Tick { number }).await.unwrap();
    }
    let error = publisher.publish(Tick { number: 10 }).await.unwrap_err();
    assert_eq!(error, PublishError::NoRoom { waited: Duration::from_secs(5) });
    for number in 0..10 {
        assert_eq!(next(&mut local).await.unwrap().number, number);
    }
    assert!(is_quiet(&mut local).await);
}

#[tokio::test(start_paused = true)]
async fn unread_subscription_delays_neither_publisher_nor_others() {
    let mut cluster = Cluster::new(3);
    let publisher = cluster.node("a").start().await;
    let subscriber = cluster.node("b").start().await;
    let _unread = subscriber.subscribe::<Tick>().await.unwrap();
    let _unread_here = publisher.subscribe::<Tick>().await.unwrap();
    let mut read = subscriber.subscribe::<Tick>().await.unwrap();
    cluster.settle().await;
    let began = Instant::now();
    for number in 0..10_000 {
        publisher.publish(Tick { number }).await.unwrap();
        if number % 100 == 0 {
            while next(&mut read).await.unwrap().number < number {}
        }
    }
    assert!(began.elapsed() < Duration::from_secs(1), "{:?}", began.elapsed());
}
