//! Rebalancing of actors as nodes join and leave.

use std::cell::Cell;

use futures_util::future::join_all;
use nebula::keyed::LeaveReason::{Moved, Stopped};
use nebula::testing::ms;
use tokio::time::{Instant, sleep};

use crate::keyed::fixture::{CounterClient, SECOND, home, run, start};

#[test]
fn only_the_keys_of_a_new_node_move_when_it_joins() {
    run(1, async |mut cluster, database| {
        let (_nodes, shop) = start(&mut cluster, &database, &["a", "b"]).await;
        let keys: Vec<_> = (0..1800).map(|key| CounterClient::new(&shop).key(key)).collect();
        for some in keys.chunks(600) {
            join_all(some.iter().map(|counter| counter.add(0).into_future())).await;
        }
        let new = database.start(&mut cluster, "c").await;
        cluster.settle().await;
        sleep(SECOND).await;
        let left = database.books().left.clone();
        assert!((500..700).contains(&left.len()), "{}", left.len());
        for (key, reason) in left.into_iter().step_by(20) {
            assert_eq!(CounterClient::new(&shop).key(&key).get().await, Ok(1));
            assert_eq!((home(&cluster, &key).id(), reason), (new.id(), Moved));
        }
    });
}

#[test]
fn key_waits_for_its_own_call_only_when_its_node_shuts_down() {
    run(2, async |mut cluster, database| {
        let (_nodes, shop) = start(&mut cluster, &database, &["a", "b"]).await;
        let counters = CounterClient::new(&shop);
        for key in 0..20 {
            counters.key(key).add(0).await.unwrap();
        }
        let leaving = home(&cluster, "0");
        let idle = (1..20).find(|key| home(&cluster, &key.to_string()).id() == leaving.id());
        let (busy, idle) = (counters.key(0), counters.key(idle.unwrap()));
        database.books().leave_time = ms(200);
        let began = Instant::now();
        let later = async |counter: &CounterClient<_>| {
            sleep(ms(200)).await;
            (counter.add(0).await, began.elapsed().as_secs())
        };
        let shutdown = async {
            sleep(ms(100)).await;
            cluster.shutdown(&leaving).await.unwrap();
        };
        let ended =
            tokio::join!(busy.add(3000).into_future(), later(&busy), later(&idle), shutdown);
        assert_eq!(ended, (Ok(2), (Ok(3), 3), (Ok(2), 0), ()));
        let books = database.books();
        assert!(books.left.contains(&("0".into(), Stopped)));
        assert_eq!(books.doubles, 0);
    });
}

#[test]
fn no_key_has_two_actors_and_no_call_fails_when_nodes_join_and_leave_gracefully() {
    for seed in 0..2 {
        run(seed, async |mut cluster, database| {
            let (nodes, shop) = start(&mut cluster, &database, &["a", "b"]).await;
            let other = cluster.node("kiosk").start().await;
            cluster.settle().await;
            cluster.everywhere().delay(ms(20)).jitter(ms(20));
            database.books().leave_time = ms(30);
            let (is_over, added) = (Cell::new(false), Cell::new(0));
            let call = async |(key, node)| {
                let counter = CounterClient::new(node).key(key);
                while !is_over.get() {
                    counter.add(40).await.unwrap();
                    added.set(added.get() + 1);
                    sleep(ms(50)).await;
                }
            };
            let callers = (0..6).flat_map(|key| [&*shop, &*other, &*nodes[0]].map(|it| (key, it)));
            let change = async {
                let c = database.start(&mut cluster, "c").await;
                let d = database.start(&mut cluster, "d").await;
                sleep(SECOND).await;
                cluster.shutdown(&nodes[1]).await.unwrap();
                let service = nodes[0].service("Counter").unwrap();
                service.pause("for a test").await.unwrap();
                sleep(SECOND).await;
                cluster.restart(&nodes[1]).await;
                service.activate("for a test").await.unwrap();
                sleep(SECOND).await;
                let (c, d) = tokio::join!(cluster.shutdown(&c), cluster.shutdown(&d));
                c.and(d).unwrap();
                sleep(SECOND).await;
                is_over.set(true);
            };
            tokio::join!(join_all(callers.map(call)), change);
            let books = database.books();
            assert_eq!((books.doubles, books.refused_writes), (0, 0));
            assert_eq!(books.saved.values().sum::<u64>(), added.get());
            assert!(books.made.len() > 12, "too few keys have moved");
        });
    }
}
