//! The events of a leaf reach subscribers that are behind, or out of reach, for a while.

use std::time::Duration;

use nebula::testing::TestNode;
use tokio::time::Instant;

use super::*;

fn sold(number: u64) -> Sold {
    Sold("till-0".into(), number)
}

/// Starts two hubs and a leaf. Returns the member `web`, and the leaf's hub.
async fn start(fleet: &mut Fleet) -> (TestNode, TestNode) {
    for _ in 0..2 {
        fleet.add_hub(|hub| hub.grace(60 * SECOND)).await;
    }
    let (web, _) = fleet.start(0, 1).await;
    (web, fleet.hub_of(&fleet.leaves[0]))
}

async fn move_leaf(fleet: &Fleet, hub: &TestNode) {
    hub.mesh().redirect_leaves(Duration::ZERO);
    within(10 * SECOND, || fleet.leaves[0].mesh().hub().is_some_and(|it| it != hub.id())).await;
}

#[tokio::test(start_paused = true)]
async fn subscriber_that_is_behind_loses_nothing_when_the_hub_stops_or_drains() {
    for stops in [true, false] {
        let mut fleet = Fleet::new(1);
        let (web, hub) = start(&mut fleet).await;
        let mut sales = web.subscribe::<Sold>().buffer(5).lossless().await.unwrap();
        let publish = async {
            for number in 0..150 {
                fleet.leaves[0].publish(sold(number)).await.unwrap();
                sleep(ms(100)).await;
            }
        };
        let deploy = async {
            sleep(5 * SECOND).await;
            if stops {
                fleet.cluster.shutdown(&hub).await.unwrap();
            } else {
                web.cluster().drain(hub.id(), 10 * SECOND).await.unwrap();
            }
        };
        let read = async {
            // By then, the leaf has published through both hubs.
            sleep(15 * SECOND).await;
            for number in 0..150 {
                assert_eq!(sales.next().await.unwrap().unwrap().1, number, "stops: {stops}");
                sleep(ms(60)).await;
            }
        };
        tokio::join!(publish, deploy, read);
    }
}

#[tokio::test(start_paused = true)]
async fn acknowledged_event_is_not_overtaken_through_the_next_hub() {
    let mut fleet = Fleet::new(1);
    let (web, hub) = start(&mut fleet).await;
    let mut sales = web.subscribe::<Sold>().await.unwrap();
    let publish = |number| fleet.leaves[0].publish(sold(number)).acknowledged().into_future();
    publish(0).await.unwrap();

    fleet.cluster.link(&hub, &web).delay(ms(900));
    let later = async {
        sleep(ms(100)).await;
        move_leaf(&fleet, &hub).await;
        publish(2).await
    };
    tokio::try_join!(publish(1), later).unwrap();
    assert_eq!(drain(&mut sales).await, [Ok(0), Ok(1), Ok(2)]);
}

#[tokio::test(start_paused = true)]
async fn stalled_subscriber_delays_a_leaf_that_has_moved_for_20_seconds_at_most() {
    let mut fleet = Fleet::new(1);
    let (web, hub) = start(&mut fleet).await;
    let healthy = fleet.node("member", "healthy", "ops").start().await;
    let _stalled = web.subscribe::<Sold>().buffer(1).lossless().await.unwrap();
    let mut sales = healthy.subscribe::<Sold>().await.unwrap();
    for number in 0..3 {
        fleet.leaves[0].publish(sold(number)).await.unwrap();
        assert_eq!(drain(&mut sales).await, [Ok(number)]);
    }

    move_leaf(&fleet, &hub).await;
    let began = Instant::now();
    fleet.leaves[0].publish(sold(3)).await.unwrap();
    assert_eq!(sales.next().await.unwrap().unwrap().1, 3);
    assert!((10 * SECOND..20 * SECOND).contains(&began.elapsed()), "{:?}", began.elapsed());
}

/// Makes `web` fall behind the leaf's hub until it reads. Returns its subscription, and one on
/// another node that has read the events 0 to 2.
async fn stall_subscriber(fleet: &mut Fleet, web: &TestNode) -> [Subscription<Sold>; 2] {
    let healthy = fleet.node("member", "healthy", "ops").start().await;
    let stalled = web.subscribe::<Sold>().buffer(1).lossless().await.unwrap();
    let mut sales = healthy.subscribe::<Sold>().await.unwrap();
    for number in 0..3 {
        fleet.leaves[0].publish(sold(number)).await.unwrap();
        assert_eq!(drain(&mut sales).await, [Ok(number)]);
    }
    [stalled, sales]
}

#[tokio::test(start_paused = true)]
async fn subscriber_that_has_long_been_stalled_does_not_delay_a_handover() {
    let mut fleet = Fleet::new(1);
    let (web, hub) = start(&mut fleet).await;
    let [_stalled, mut sales] = stall_subscriber(&mut fleet, &web).await;
    sleep(20 * SECOND).await;
    fleet.leaves[0].publish(sold(3)).await.unwrap();
    assert_eq!(drain(&mut sales).await, [Ok(3)]);

    move_leaf(&fleet, &hub).await;
    fleet.leaves[0].publish(sold(4)).await.unwrap();
    assert_eq!(drain(&mut sales).await, [Ok(4)]);
}

#[tokio::test(start_paused = true)]
async fn leaf_does_not_wait_for_an_unresponsive_hub() {
    let mut fleet = Fleet::new(1);
    let (web, hub) = start(&mut fleet).await;
    let [_stalled, mut sales] = stall_subscriber(&mut fleet, &web).await;
    move_leaf(&fleet, &hub).await;

    fleet.cluster.kill(&hub);
    fleet.leaves[0].publish(sold(3)).await.unwrap();
    assert_eq!(drain(&mut sales).await, [Ok(3)]);
}

#[tokio::test(start_paused = true)]
async fn leaf_that_stops_does_not_wait_for_a_subscriber() {
    let mut fleet = Fleet::new(1);
    let (web, hub) = start(&mut fleet).await;
    let [_stalled, mut sales] = stall_subscriber(&mut fleet, &web).await;
    move_leaf(&fleet, &hub).await;
    fleet.leaves[0].publish(sold(3)).await.unwrap();
    assert_eq!(drain(&mut sales).await, []);

    let (stopped, received) =
        tokio::join!(fleet.cluster.shutdown(&fleet.leaves[0]), drain(&mut sales));
    stopped.unwrap();
    assert_eq!(received, [Ok(3)]);
}

#[event(from_leaves)]
#[derive(Debug, Deserialize, Serialize)]
struct Photo(u64, String);

/// Moves the leaf while a subscriber that reads a photo every 5 s is minutes behind. Then publishes
/// this many photos of 250 kB, and returns how long another subscriber takes to get them.
async fn time_photos_beside_slow_subscriber(count: u64) -> Duration {
    let mut fleet = Fleet::new(1);
    let (web, hub) = start(&mut fleet).await;
    let healthy = fleet.node("member", "healthy", "ops").start().await;
    let mut slow = web.subscribe::<Photo>().buffer(1).lossless().await.unwrap();
    let mut photos = healthy.subscribe::<Photo>().await.unwrap();
    tokio::spawn(async move {
        while slow.next().await.is_some() {
            sleep(5 * SECOND).await;
        }
    });

    let publish = |number, bytes| fleet.leaves[0].publish(Photo(number, "x".repeat(bytes)));
    for number in 0..40 {
        publish(number, 50_000).await.unwrap();
        photos.next().await.unwrap().unwrap();
    }
    move_leaf(&fleet, &hub).await;

    let began = Instant::now();
    let write = async {
        for number in 0..count {
            publish(number, 250_000).await.unwrap();
            sleep(SECOND).await;
        }
    };
    let read = async {
        for number in 0..count {
            assert_eq!(photos.next().await.unwrap().unwrap().0, number);
        }
    };
    tokio::join!(write, read);
    began.elapsed()
}

#[tokio::test(start_paused = true)]
async fn slow_subscriber_delays_a_leaf_that_has_moved_for_a_minute_at_most() {
    let time = time_photos_beside_slow_subscriber(1).await;
    assert!((50 * SECOND..62 * SECOND).contains(&time), "{time:?}");
}

#[tokio::test(start_paused = true)]
async fn wait_for_a_subscriber_does_not_overflow_the_queue_of_a_leaf() {
    time_photos_beside_slow_subscriber(20).await;
}

/// Beyond its bound, a handover can still discard an event. Its publisher must not take it for received.
#[tokio::test(start_paused = true)]
async fn subscriber_does_not_acknowledge_an_overtaken_event() {
    let mut fleet = Fleet::new(1);
    let (web, hub) = start(&mut fleet).await;
    let mut sales = web.subscribe::<Sold>().await.unwrap();
    let leaf = &fleet.leaves[0];
    leaf.publish(sold(0)).acknowledged().await.unwrap();

    // Without this service, the hub cannot say what it has queued, so the next hub does not wait.
    hub.mesh().remove_service("nebula.leaf");
    fleet.cluster.link(&hub, &web).delay(ms(900));
    let later = async {
        sleep(ms(50)).await;
        move_leaf(&fleet, &hub).await;
        leaf.publish(sold(2)).await.unwrap();
    };
    let (receipt, ()) = tokio::join!(leaf.publish(sold(1)).acknowledged().into_future(), later);
    assert_eq!(drain(&mut sales).await, [Ok(0), Err(1), Ok(2)]);
    assert_error(receipt, "overtaken");
}

#[tokio::test(start_paused = true)]
async fn outage_counts_only_the_events_that_the_leaf_does_not_repeat() {
    for lost in [0, 2] {
        let mut fleet = Fleet::new(1);
        let (web, _) = fleet.start(1, 1).await;
        let other = fleet.node("member", "other", "ops").start().await;
        let (hub, leaf) = (&fleet.hubs[0], &fleet.leaves[0]);
        let mut sales = web.subscribe::<Sold>().await.unwrap();
        let _other_sales = if lost > 0 { other.subscribe::<Sold>().await.ok() } else { None };
        leaf.publish(sold(0)).acknowledged().await.unwrap();

        fleet.cluster.partition(&[hub], &[&web, &other]);
        for number in 1..3 {
            leaf.publish(sold(number)).await.unwrap();
        }
        sleep(20 * SECOND).await;
        // A subscriber that returns first makes the hub accept the events.
        fleet.cluster.heal();
        fleet.cluster.partition(&[hub, &other], &[&web]);
        sleep(60 * SECOND).await;
        fleet.cluster.heal();
        sleep(60 * SECOND).await;

        let rest = if lost > 0 { vec![Err(lost)] } else { vec![Ok(1), Ok(2)] };
        assert_eq!(drain(&mut sales).await, [vec![Ok(0)], rest].concat());
    }
}
