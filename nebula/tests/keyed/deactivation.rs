//! Deactivation of actors on a single node.

use std::assert_matches;

use nebula::keyed::LeaveReason::{Crowded, Idle, Stopped};
use nebula::testing::ms;
use nebula::{CallError, Service};
use tokio::time::{Instant, sleep};

use crate::keyed::fixture::{CounterClient, SECOND, run, start};

#[test]
fn idle_actor_is_deactivated_with_on_leave() {
    run(1, async |mut cluster, database| {
        let idle: fn(Service) -> Service = |service| service.idle_after(10 * SECOND);
        let counters = CounterClient::new(&*database.start_with(&mut cluster, "a", idle).await);
        counters.key("ada").note().await.unwrap();
        counters.key("bob").add(12_000).timeout(20 * SECOND).await.unwrap();
        assert_eq!(database.books().left, [("ada".into(), Idle)]);
        sleep(ms(9990)).await;
        assert_eq!(database.books().left.len(), 1, "time spent in a call does not count as idle");
        sleep(ms(520)).await;
        assert_eq!(database.books().left.len(), 2);
        assert_eq!(counters.key("ada").get().await, Ok(0), "unsaved state is lost");
    });
}

#[test]
fn call_during_deactivation_gets_a_new_actor() {
    run(2, async |mut cluster, database| {
        let idle: fn(Service) -> Service = |service| service.idle_after(SECOND);
        let node = database.start_with(&mut cluster, "a", idle).await;
        let ada = CounterClient::new(&node).key("ada");
        database.books().leave_time = 3 * SECOND;
        ada.note().await.unwrap();
        sleep(2 * SECOND).await;
        assert_eq!(ada.get().await, Ok(0));
        let books = database.books();
        assert_eq!((books.left.len(), books.doubles), (1, 0));
    });
}

#[test]
fn longest_idle_actor_is_evicted_when_the_node_is_full() {
    run(3, async |mut cluster, database| {
        let node = database.start_with(&mut cluster, "a", |service| service.max_objects(2)).await;
        let [ada, bob, eve] = ["ada", "bob", "eve"].map(|key| CounterClient::new(&node).key(key));
        for counter in [&ada, &bob, &ada, &eve] {
            counter.get().await.unwrap();
        }
        assert_eq!(database.books().left, [("bob".into(), Crowded)]);
        let (.., third) = tokio::join!(
            ada.add(100).into_future(),
            eve.add(100).into_future(),
            bob.get().into_future()
        );
        assert_matches!(third, Err(CallError::Overloaded { .. }));
    });
}

#[test]
fn actor_is_reactivated_without_on_leave_when_a_call_panics_or_is_aborted() {
    run(4, async |mut cluster, database| {
        let (nodes, shop) = start(&mut cluster, &database, &["a"]).await;
        for (saved, caller) in [(1, &shop), (2, &nodes[0])] {
            let ada = CounterClient::new(caller).key("ada");
            assert_eq!(ada.add(0).await, Ok(saved));
            assert_matches!(ada.panic().await, Err(CallError::Panicked { .. }));
            assert_eq!(ada.get().await, Ok(saved));
            let (cut_off, next) = (ada.add(2000).timeout(SECOND), ada.get());
            let (cut_off, next) = tokio::join!(cut_off.into_future(), next.into_future());
            assert_matches!(cut_off, Err(CallError::Deadline(_)));
            assert_eq!(next, Ok(saved));
        }
        let books = database.books();
        assert_eq!((books.made.len(), books.left.len(), books.doubles), (5, 0, 0));
    });
}

#[test]
fn discarded_actor_is_reactivated() {
    run(5, async |mut cluster, database| {
        let ada = CounterClient::new(&*database.start(&mut cluster, "a").await).key("ada");
        ada.add(0).await.unwrap();
        database.books().saved.insert("ada".into(), 7);
        assert_eq!(ada.add(0).await, Err(CallError::App("old".into())));
        assert_eq!(ada.add(0).await, Ok(8));
        assert_eq!(database.books().left, []);
    });
}

#[test]
fn service_has_no_actors_after_a_pause_or_stop() {
    run(6, async |mut cluster, database| {
        let node = database.start(&mut cluster, "a").await;
        let (service, ada) =
            (node.service("Counter").unwrap(), CounterClient::new(&node).key("ada"));
        ada.note().await.unwrap();
        service.deactivate("for a test").await.unwrap();
        assert_eq!(database.books().left, [("ada".into(), Stopped)]);
        service.activate("for a test").await.unwrap();
        assert_eq!(ada.note().await, Ok(1));
        service.pause("for a test").await.unwrap();
        sleep(SECOND).await;
        service.activate("for a test").await.unwrap();
        assert_eq!(ada.note().await, Ok(1));
        service.stop().await.unwrap();
        assert_eq!(database.books().left.len(), 3);
        node.serve(database.service()).await.unwrap();
        assert_eq!(ada.note().await, Ok(1));
    });
}

#[test]
fn actor_is_dropped_when_on_leave_takes_more_than_5_seconds() {
    run(7, async |mut cluster, database| {
        let node = database.start(&mut cluster, "a").await;
        CounterClient::new(&node).key("ada").note().await.unwrap();
        database.books().leave_time = 100 * SECOND;
        let began = Instant::now();
        cluster.end_object("Counter", "ada").await;
        assert_eq!(began.elapsed().as_secs(), 5);
        let books = database.books();
        assert_eq!((books.left.len(), books.living["ada"]), (0, 0));
    });
}

#[test]
fn actors_are_dropped_without_on_leave_when_their_node_is_killed() {
    run(8, async |mut cluster, database| {
        let node = database.start(&mut cluster, "a").await;
        CounterClient::new(&node).key("ada").note().await.unwrap();
        cluster.kill(&node);
        sleep(SECOND).await;
        let books = database.books();
        assert_eq!((books.left.len(), books.living["ada"]), (0, 0));
    });
}

#[test]
fn remaining_actor_fails_the_shutdown() {
    run(9, async |mut cluster, database| {
        let node = cluster.node("a").with(|node| node.grace(ms(100))).start().await;
        node.serve(database.service()).await.unwrap();
        // More actors than can deactivate concurrently.
        for key in 0..1000 {
            CounterClient::new(&node).key(key.to_string()).note().await.unwrap();
        }
        database.books().leave_time = 100 * SECOND;
        node.shutdown().await.unwrap_err();
    });
}
