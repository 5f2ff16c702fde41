//! Losses before a publisher's first batch, and after its last one.

use nebula::extend::events::{Delivery, OpaqueEvents};
use nebula::testing::{Cluster, ms};
use tokio::time::sleep;

use super::{Tick, is_quiet, next};

#[tokio::test(start_paused = true)]
async fn events_before_the_first_contact_are_missed_only_since_the_subscription() {
    for (earlier, lost) in [(0, 3), (5, 3), (5, 0)] {
        let mut cluster = Cluster::new(1);
        let publisher = cluster.node("publisher").start().await;
        let subscriber = cluster.node("subscriber").start().await;
        cluster.partition(&[&publisher], &[&subscriber]);
        cluster.settle().await;
        for number in 0..earlier {
            publisher.publish(Tick { number }).await.unwrap();
        }
        let mut ticks = subscriber.subscribe::<Tick>().await.unwrap();
        sleep(ms(2000)).await;
        for number in 0..lost {
            publisher.publish(Tick { number }).await.unwrap();
        }
        cluster.heal();
        cluster.settle().await;
        publisher.publish(Tick { number: 9 }).at_least(1).await.unwrap();
        if lost > 0 {
            assert_eq!(next(&mut ticks).await.unwrap_err().count, lost);
        }
        assert_eq!(next(&mut ticks).await.unwrap().number, 9);
    }
}

#[tokio::test(start_paused = true)]
async fn full_lossless_subscription_reports_what_stopping_publishers_drop() {
    let mut cluster = Cluster::new(2);
    let subscriber = cluster.node("subscriber").start().await;
    let mut ticks = subscriber.subscribe::<Tick>().buffer(2).lossless().await.unwrap();
    // The second publisher is blocked from its first batch on.
    for name in ["first", "second"] {
        let publisher = cluster.node(name).start().await;
        for number in 0..10 {
            publisher.publish(Tick { number }).await.unwrap();
            sleep(ms(100)).await;
        }
        cluster.shutdown(&publisher).await.unwrap_err();
    }
    for expected in [Ok(0), Ok(1), Err(8), Err(10)] {
        assert_eq!(next(&mut ticks).await.map(|it| it.number).map_err(|it| it.count), expected);
    }
    assert!(is_quiet(&mut ticks).await);
}

#[nebula::event(key = 0, keep_last)]
#[derive(Debug, serde::Deserialize, serde::Serialize)]
struct Level(u32, u32);

#[tokio::test(start_paused = true)]
async fn late_first_contact_delivers_the_events_retained_before_the_subscription() {
    let mut cluster = Cluster::new(1);
    let publisher = cluster.node("publisher").start().await;
    let subscriber = cluster.node("subscriber").start().await;
    cluster.partition(&[&publisher], &[&subscriber]);
    cluster.settle().await;
    publisher.publish(Level(1, 10)).await.unwrap();
    let mut levels = subscriber.subscribe::<Level>().await.unwrap();
    sleep(ms(2000)).await;
    for value in [20, 21] {
        publisher.publish(Level(2, value)).await.unwrap();
    }
    cluster.heal();
    cluster.settle().await;
    for expected in [Ok(10), Err(1), Ok(21)] {
        assert_eq!(next(&mut levels).await.map(|it| it.1).map_err(|it| it.count), expected);
    }
}

#[tokio::test(start_paused = true)]
async fn burst_right_after_a_partitioned_subscription_is_missed() {
    let mut cluster = Cluster::new(1);
    let publisher = cluster.node("publisher").start().await;
    let subscriber = cluster.node("subscriber").start().await;
    cluster.partition(&[&publisher], &[&subscriber]);
    cluster.settle().await;
    publisher.publish(Tick { number: 0 }).await.unwrap();
    sleep(ms(1200)).await;
    let mut ticks = subscriber.subscribe::<Tick>().await.unwrap();
    sleep(ms(50)).await;
    for number in 1..=3 {
        publisher.publish(Tick { number }).await.unwrap();
    }
    cluster.heal();
    cluster.settle().await;
    assert_eq!(next(&mut ticks).await.unwrap_err().count, 3);
}

#[nebula::event(key = 0)]
#[derive(Debug, serde::Deserialize, serde::Serialize)]
struct Alarm(u32);

#[tokio::test(start_paused = true)]
async fn key_added_during_a_short_partition_reports_its_filtered_events() {
    for lost in [0, 3] {
        let mut cluster = Cluster::new(1);
        // This node keeps the other two from declaring each other dead.
        cluster.node("witness").start().await;
        let publisher = cluster.node("publisher").start().await;
        let subscriber = cluster.node("subscriber").start().await;
        let mut old = subscriber.subscribe::<Alarm>().key(1u32).await.unwrap();
        let _old_level = subscriber.subscribe::<Level>().key(1u32).await.unwrap();
        let publish = async || {
            publisher.publish(Alarm(2)).await.unwrap();
            publisher.publish(Level(2, 0)).await.unwrap();
        };
        for _ in 0..2 {
            publish().await;
            sleep(ms(300)).await;
        }
        cluster.partition(&[&publisher], &[&subscriber]);
        let mut alarms = subscriber.subscribe::<Alarm>().key(2u32).await.unwrap();
        let mut levels = subscriber.subscribe::<Level>().key(2u32).await.unwrap();
        for _ in 0..lost {
            publish().await;
        }
        cluster.heal();
        sleep(ms(5000)).await;
        let unfetched = next(&mut levels).await.unwrap_err().reason;
        assert_eq!(unfetched, nebula::pubsub::MissedReason::NotFetched);
        if lost > 0 {
            assert_eq!(next(&mut alarms).await.unwrap_err().count, lost);
            assert_eq!(next(&mut levels).await.unwrap_err().count, lost);
        }
        assert!(is_quiet(&mut alarms).await && is_quiet(&mut old).await);
    }
}

#[tokio::test(start_paused = true)]
async fn late_subscription_counts_the_events_of_other_keys() {
    for has_filter in [false, true] {
        let mut cluster = Cluster::new(1);
        let publisher = cluster.node("publisher").start().await;
        let keyed = cluster.node("keyed").start().await;
        let unkeyed = cluster.node("unkeyed").start().await;
        let subscribers = [&keyed, &unkeyed];
        let mut earlier = Vec::new();
        if has_filter {
            cluster.node("witness").start().await;
            for node in subscribers {
                earlier.push(node.subscribe::<Alarm>().key(1u32).await.unwrap());
            }
        }
        publisher.publish(Alarm(3)).await.unwrap();
        cluster.settle().await;
        sleep(ms(600)).await;
        cluster.partition(&[&publisher], &subscribers);
        if !has_filter {
            cluster.settle().await;
        }
        let (mut keyed, mut unkeyed) =
            tokio::try_join!(keyed.subscribe::<Alarm>().key(2u32), unkeyed.subscribe::<Alarm>(),)
                .unwrap();
        sleep(ms(50)).await;
        publisher.publish(Alarm(3)).await.unwrap();
        cluster.heal();
        cluster.settle().await;
        sleep(ms(5000)).await;
        assert_eq!(next(&mut keyed).await.unwrap_err().count, 1);
        assert_eq!(next(&mut unkeyed).await.unwrap_err().count, 1);
        assert!(is_quiet(&mut keyed).await, "has_filter: {has_filter}");
    }
}

#[tokio::test(start_paused = true)]
async fn upstream_loss_is_reported_between_the_events_around_it() {
    let mut cluster = Cluster::new(1);
    let (origin, bridge) = (cluster.node("a").start().await, cluster.node("b").start().await);
    let copies = OpaqueEvents::new(&bridge, "Tick").unwrap();
    let (sender, mut batches) = tokio::sync::mpsc::unbounded_channel();
    let _observer = copies.observe(move |batch| drop(sender.send(batch.clone()))).await.unwrap();
    for number in 0..4 {
        origin.publish(Tick { number }).at_least(1).await.unwrap();
    }
    let mut events = Vec::new();
    while events.len() < 4 {
        events.extend(batches.recv().await.unwrap().events);
    }

    // All but the first event wait for the same batch.
    let subscriber = cluster.node("c").start().await;
    let mut ticks = subscriber.subscribe::<Tick>().await.unwrap();
    cluster.link(&bridge, &subscriber).delay(ms(50));
    for (event, lost) in events.into_iter().zip([0, 5, 7, 9]) {
        copies.republish(&event, Delivery::New, ms(1000)).await.unwrap();
        copies.skip_to(event.run, event.number + 1, lost);
    }

    for expected in [Ok(0), Ok(1), Err(5), Ok(2), Err(7), Ok(3), Err(9)] {
        let received = next(&mut ticks).await;
        assert_eq!(received.map(|tick| tick.number).map_err(|missed| missed.count), expected);
    }
}
