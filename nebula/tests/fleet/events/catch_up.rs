//! A leaf that returns has a backlog in both directions.

use std::time::Duration;

use nebula::Service;
use nebula::pubsub::MissedReason;
use nebula::testing::TestNode;

use super::*;

async fn disconnect(fleet: &Fleet, web: &TestNode) {
    fleet.cluster.around(&fleet.leaves[0]).delay(ms(25));
    fleet.cluster.partition(&[&fleet.leaves[0]], &[&fleet.hubs[0], web]);
    within(90 * SECOND, || fleet.leaves[0].mesh().hub().is_none()).await;
}

async fn reconnect(fleet: &Fleet) {
    fleet.cluster.heal();
    within(90 * SECOND, || fleet.leaves[0].mesh().hub().is_some()).await;
}

#[tokio::test(start_paused = true)]
async fn backlog_waits_for_the_reader() {
    // After the longer outage, only the retained events remain, which arrive in a page per publisher.
    for (outage, work_time) in [(Duration::ZERO, ms(10)), (310 * SECOND, ms(0))] {
        let mut fleet = Fleet::new(1);
        let (web, _) = fleet.start(1, 1).await;
        let mut configs = fleet.leaves[0].subscribe::<Config>().buffer(50).await.unwrap();
        disconnect(&fleet, &web).await;
        for number in 0..2000 {
            let publisher = if number % 2 == 0 { &web } else { &fleet.hubs[0] };
            publisher.publish(Config(format!("till-0/{number}"), number)).await.unwrap();
        }
        sleep(outage).await;
        reconnect(&fleet).await;

        let mut numbers = Vec::new();
        while numbers.len() < 2000 {
            numbers.push(configs.next().await.unwrap().unwrap().1);
            sleep(work_time).await;
            // The leaf reattaches while a page waits.
            if numbers.len() == 100 {
                fleet.hubs[0].mesh().redirect_leaves(Duration::ZERO);
                fleet.hubs[0].mesh().accept_leaves();
            }
        }
        numbers.sort_unstable();
        assert_eq!((numbers, drain(&mut configs).await), (Vec::from_iter(0..2000), vec![]));
    }
}

#[tokio::test(start_paused = true)]
async fn slow_reader_gets_the_newest_events_unless_the_leaf_catches_up() {
    for is_offline in [false, true] {
        let mut fleet = Fleet::new(1);
        let (web, _) = fleet.start(1, 1).await;
        let mut prices = fleet.leaves[0].subscribe::<Price>().buffer(1).await.unwrap();
        if is_offline {
            disconnect(&fleet, &web).await;
        }
        for number in 0..3000 {
            web.publish(Price("tea".into(), number)).await.unwrap();
        }
        reconnect(&fleet).await;
        // A backlog waits for two minutes.
        sleep(if is_offline { 125 } else { 1 } * SECOND).await;

        let missed = prices.next().await.unwrap().unwrap_err();
        assert_eq!((missed.count, missed.reason), (2999, MissedReason::SlowSubscriber));
        assert_eq!(drain(&mut prices).await, [Ok(2999)]);
    }
}

#[tokio::test(start_paused = true)]
async fn unread_backlog_does_not_delay_a_shutdown() {
    let mut fleet = Fleet::new(1);
    let (web, _) = fleet.start(1, 1).await;
    let _unread = fleet.leaves[0].subscribe::<Price>().await.unwrap();
    disconnect(&fleet, &web).await;
    for number in 0..8000 {
        web.publish(Price("tea".into(), number)).await.unwrap();
    }
    reconnect(&fleet).await;
    sleep(10 * SECOND).await;

    let shutdown = tokio::time::timeout(2 * SECOND, fleet.cluster.shutdown(&fleet.leaves[0]));
    shutdown.await.expect("the shutdown waits for the reader").unwrap();
}

#[tokio::test(start_paused = true)]
async fn small_buffer_gets_the_whole_backlog() {
    let mut fleet = Fleet::new(1);
    let (web, _) = fleet.start(1, 1).await;
    let mut small = fleet.leaves[0].subscribe::<Price>().buffer(1).await.unwrap();
    let mut all = fleet.leaves[0].subscribe::<Price>().await.unwrap();
    disconnect(&fleet, &web).await;
    for number in 0..2000 {
        web.publish(Price("tea".into(), number)).await.unwrap();
    }
    reconnect(&fleet).await;

    sleep(5 * SECOND).await;
    assert_eq!(drain(&mut small).await, Vec::from_iter((0..2000).map(Ok)));
    assert_eq!(drain(&mut all).await, Vec::from_iter((0..2000).map(Ok)));
}

#[tokio::test(start_paused = true)]
async fn small_upload_does_not_wait_for_the_backlog_of_another_type() {
    let mut fleet = Fleet::new(1);
    let (web, _) = fleet.start(1, 1).await;
    let _sales = web.subscribe::<Sold>().await.unwrap();
    let _readings = web.subscribe::<Reading>().await.unwrap();
    let leaf = &fleet.leaves[0];
    let sell = |number| leaf.publish(Sold("till-0".into(), number)).acknowledged();
    sell(0).await.unwrap();

    for number in 0..20_000 {
        leaf.publish(Reading(String::new(), number)).await.unwrap();
    }
    for number in 1..9 {
        sleep(ms(500)).await;
        sell(number).timeout(ms(100)).await.unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn small_uploads_alongside_a_backlog_leave_quota_for_calls() {
    let mut fleet = Fleet::new(1);
    let (web, _) = fleet.start(1, 1).await;
    web.serve(Service::new(Ledger).open_to_leaves()).await.unwrap();
    let _sales = web.subscribe::<Sold>().await.unwrap();
    let _readings = web.subscribe::<Reading>().await.unwrap();
    let leaf = &fleet.leaves[0];
    for number in 0..20_000 {
        leaf.publish(Reading(String::new(), number)).await.unwrap();
    }

    let sell = async {
        for number in 0..500 {
            leaf.publish(Sold("till-0".into(), number)).acknowledged().await.unwrap();
        }
    };
    let call = async {
        for _ in 0..300 {
            SalesClient::new(leaf).caller().await.unwrap();
            sleep(ms(25)).await;
        }
    };
    tokio::join!(sell, call);
}

#[tokio::test(start_paused = true)]
async fn backlogs_of_all_types_leave_half_of_the_quota_for_calls() {
    #[event(from_leaves)]
    #[derive(Deserialize, Serialize)]
    struct Photo(String);

    for quota in [200, 400] {
        let mut fleet = Fleet::new(1);
        fleet.add_hub(|hub| hub.limits(limits(|it| it.leaf_calls_per_second = quota))).await;
        let (web, _) = fleet.start(0, 1).await;
        web.serve(Service::new(Ledger).open_to_leaves()).await.unwrap();
        let _subscriptions = (
            web.subscribe::<Sold>().await.unwrap(),
            web.subscribe::<Reading>().await.unwrap(),
            web.subscribe::<Photo>().await.unwrap(),
        );
        let leaf = &fleet.leaves[0];
        disconnect(&fleet, &web).await;
        for number in 0..8000 {
            leaf.publish(Sold("till-0".into(), number)).await.unwrap();
            leaf.publish(Reading(String::new(), number)).await.unwrap();
        }
        for _ in 0..10 {
            leaf.publish(Photo("x".repeat(200_000))).await.unwrap();
        }
        reconnect(&fleet).await;

        let sales = SalesClient::new(leaf);
        for _ in 0..50 {
            sales.caller().await.unwrap();
            sleep(ms(100)).await;
        }
    }
}

#[tokio::test(start_paused = true)]
async fn backlog_leaves_most_of_the_burst_for_calls() {
    let mut fleet = Fleet::new(1);
    let (web, _) = fleet.start(1, 1).await;
    web.serve(Service::new(Ledger).open_to_leaves()).await.unwrap();
    let _readings = web.subscribe::<Reading>().await.unwrap();
    let leaf = &fleet.leaves[0];
    let client = SalesClient::new(leaf);
    client.caller().await.unwrap();
    for number in 0..30_000 {
        leaf.publish(Reading(String::new(), number)).await.unwrap();
    }
    sleep(2 * SECOND).await;

    // 280 of the 400 calls of the hub's burst.
    for _ in 0..14 {
        let calls = (0..20).map(|_| client.caller().into_future());
        futures_util::future::try_join_all(calls).await.unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn backlog_uses_the_quota_that_calls_leave() {
    // The events cost 1,250 of the 200 calls per second. Calls beyond half of those may fail.
    for (calls_per_second, limit) in [(0, 6), (10, 7), (80, 11), (250, 13)] {
        let mut fleet = Fleet::new(1);
        let (web, _) = fleet.start(1, 1).await;
        web.serve(Service::new(Ledger).open_to_leaves()).await.unwrap();
        let mut sales = web.subscribe::<Sold>().buffer(10_000).await.unwrap();
        let mut readings = web.subscribe::<Reading>().buffer(10_000).await.unwrap();
        let leaf = &fleet.leaves[0];
        let client = SalesClient::new(leaf);
        client.caller().await.unwrap();
        for number in 0..10_000 {
            leaf.publish(Sold("till-0".into(), number)).await.unwrap();
            leaf.publish(Reading(String::new(), number)).await.unwrap();
        }

        let receive = async {
            for number in 0..10_000 {
                assert_eq!(sales.next().await.unwrap().unwrap().1, number);
                assert_eq!(readings.next().await.unwrap().unwrap().1, number);
            }
        };
        let call = async {
            let mut ticks = tokio::time::interval(ms(100));
            for _ in 0..10 * limit {
                ticks.tick().await;
                let calls = (0..calls_per_second / 10).map(|_| client.caller().into_future());
                let results = futures_util::future::join_all(calls).await;
                assert!(calls_per_second > 100 || results.iter().all(Result::is_ok), "{results:?}");
            }
        };
        tokio::select! {
            () = receive => {}
            () = call => panic!("the backlog is too slow alongside {calls_per_second} calls/s"),
        }
    }
}

#[tokio::test(start_paused = true)]
async fn acknowledged_events_may_use_more_than_half_of_the_quota() {
    let mut fleet = Fleet::new(1);
    let (web, _) = fleet.start(1, 1).await;
    let _sales = web.subscribe::<Sold>().buffer(2000).await.unwrap();
    let _readings = web.subscribe::<Reading>().buffer(2000).await.unwrap();
    let leaf = &fleet.leaves[0];

    // 160 events per second, for ten seconds.
    let publish = (0..800).map(|number| async move {
        sleep(ms(number / 8 * 100)).await;
        let sold = leaf.publish(Sold("till-0".into(), number)).acknowledged();
        let read = leaf.publish(Reading(String::new(), number)).acknowledged();
        tokio::try_join!(sold.timeout(SECOND), read.timeout(SECOND)).unwrap();
    });
    futures_util::future::join_all(publish).await;
}

#[tokio::test(start_paused = true)]
async fn uploads_use_a_raised_quota() {
    let mut fleet = Fleet::new(1);
    fleet.add_hub(|hub| hub.limits(limits(|it| it.leaf_calls_per_second = 4000))).await;
    let (web, _) = fleet.start(0, 1).await;
    let mut sales = web.subscribe::<Sold>().buffer(20_000).await.unwrap();

    // The default quota would need five seconds.
    let began = tokio::time::Instant::now();
    for number in 0..20_000 {
        fleet.leaves[0].publish(Sold("till-0".into(), number)).await.unwrap();
    }
    for number in 0..20_000 {
        assert_eq!(sales.next().await.unwrap().unwrap().1, number);
    }
    assert!(began.elapsed() < SECOND, "{:?}", began.elapsed());
}

#[tokio::test(start_paused = true)]
async fn calls_that_the_hub_has_refilled_do_not_delay_an_upload() {
    #[event(from_leaves)]
    #[derive(Deserialize, Serialize)]
    struct Photo(String);

    let mut fleet = Fleet::new(1);
    let (web, _) = fleet.start(1, 1).await;
    web.serve(Service::new(Ledger).open_to_leaves()).await.unwrap();
    let _photos = web.subscribe::<Photo>().await.unwrap();
    let leaf = &fleet.leaves[0];
    let client = SalesClient::new(leaf);

    // The first upload of the leaf, one after a pause, and one that directly follows the calls.
    for idle in [20 * SECOND, 20 * SECOND, Duration::ZERO] {
        for _ in 0..300 {
            client.caller().await.unwrap();
            sleep(ms(100)).await;
        }
        sleep(idle).await;

        let upload = leaf.publish(Photo("x".repeat(800_000))).acknowledged();
        upload.timeout(SECOND).await.unwrap();
    }

    // Nor do the calls that it has rejected.
    for _ in 0..50 {
        futures_util::future::join_all((0..100).map(|_| client.caller().into_future())).await;
        sleep(ms(100)).await;
    }
    sleep(5 * SECOND).await;
    let upload = leaf.publish(Photo("x".repeat(800_000))).acknowledged();
    upload.timeout(SECOND).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn burst_of_calls_right_before_a_backlog_is_refilled_during_it() {
    let mut fleet = Fleet::new(1);
    let (web, _) = fleet.start(1, 1).await;
    web.serve(Service::new(Ledger).open_to_leaves()).await.unwrap();
    let _readings = web.subscribe::<Reading>().await.unwrap();
    let leaf = &fleet.leaves[0];
    let client = SalesClient::new(leaf);
    let burst = async || {
        for _ in 0..10 {
            let calls = (0..20).map(|_| client.caller().into_future());
            futures_util::future::try_join_all(calls).await.unwrap();
        }
    };

    sleep(20 * SECOND).await;
    burst().await;
    for number in 0..20_000 {
        leaf.publish(Reading(String::new(), number)).await.unwrap();
    }
    sleep(3 * SECOND).await;
    burst().await;
}
