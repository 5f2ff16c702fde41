//! A key has one actor through crashes, pauses and partitions.

use std::cell::Cell;
use std::time::Duration;

use futures_util::future::join_all;
use nebula::testing::{Cluster, TestNode, ms};
use tokio::time::{Instant, sleep};

use crate::keyed::fixture::{CounterClient, SECOND, home, run, start};

#[test]
fn default_timeout_covers_a_crash_and_other_keys_are_not_delayed() {
    run(3, async |mut cluster, database| {
        let (_nodes, shop) = start(&mut cluster, &database, &["a", "b", "c", "d"]).await;
        let counters = CounterClient::new(&shop);
        for key in 0..40 {
            counters.key(key).add(0).await.unwrap();
        }
        let victim = home(&cluster, "0");
        let (lost, kept): (Vec<_>, Vec<_>) =
            (0..40).partition(|key| home(&cluster, &key.to_string()).id() == victim.id());

        cluster.kill(&victim);
        let began = Instant::now();
        let moved = async {
            let counts = join_all(lost.iter().map(async |key| counters.key(key).get().await)).await;
            assert!(counts.iter().all(|count| *count == Ok(1)), "{counts:?}");
            assert!(began.elapsed() < 10 * SECOND, "{:?}", began.elapsed());
        };
        let stayed = async {
            while began.elapsed() < 12 * SECOND {
                for key in &kept {
                    assert_eq!(counters.key(key).get().timeout(ms(50)).await, Ok(1));
                }
                sleep(ms(250)).await;
            }
        };
        tokio::join!(moved, stayed);
        assert_eq!(database.books().made.len(), 40 + lost.len());
    });
}

type Fault = fn(&Cluster, &TestNode, &[&TestNode]);

const FAULTS: [(&str, Fault); 4] = [
    ("partition", |cluster, host, others| cluster.partition(&[host], others)),
    ("reject", |cluster, host, others| cluster.reject(&[host], others)),
    ("pause", |cluster, host, _| cluster.pause(host)),
    ("no arbiter", |cluster, host, _| cluster.cut_arbiter(host)),
];

/// A second actor would have a write refused, because it would count from the same value.
#[test]
fn no_acknowledged_write_is_lost_when_both_sides_of_a_fault_call_the_key() {
    for (name, fault) in FAULTS {
        for length in [ms(1500), 20 * SECOND] {
            run(4, async |mut cluster, database| {
                let (nodes, _shop) = start(&mut cluster, &database, &["a", "b", "c"]).await;
                CounterClient::new(&nodes[0]).key("ada").add(0).await.unwrap();
                let host = home(&cluster, "ada");
                let others = Vec::from_iter(nodes.iter().filter(|node| node.id() != host.id()));

                let (is_over, acknowledged) = (Cell::new(false), Cell::new(1));
                let call = async |node: &TestNode| {
                    while !is_over.get() {
                        let added =
                            CounterClient::new(node).key("ada").add(10).timeout(SECOND).await;
                        acknowledged.set(acknowledged.get() + u64::from(added.is_ok()));
                        sleep(ms(100)).await;
                    }
                };
                let disturb = async {
                    fault(&cluster, &host, &others);
                    sleep(length).await;
                    if length > 15 * SECOND {
                        let ada = CounterClient::new(others[0]).key("ada");
                        ada.get().timeout(SECOND).await.expect(name);
                    }
                    cluster.repair();
                    sleep(15 * SECOND).await;
                    is_over.set(true);
                };
                tokio::join!(join_all(nodes.iter().map(call)), disturb);

                let count = CounterClient::new(&host).key("ada").get().await.unwrap();
                assert!(count >= acknowledged.get(), "{name}, {length:?}");
                let books = database.books();
                assert_eq!(books.refused_writes, 0, "{name}, {length:?}");
                // A frozen node cannot drop its actor, but runs no further method on it.
                assert!(name == "pause" || books.doubles == 0, "{name}, {length:?}");
            });
        }
    }
}

#[test]
fn short_outage_moves_no_key() {
    for (name, fault) in FAULTS {
        run(5, async |mut cluster, database| {
            let (nodes, shop) = start(&mut cluster, &database, &["a", "b", "c"]).await;
            let ada = CounterClient::new(&shop).key("ada");
            ada.note().await.unwrap();
            let host = home(&cluster, "ada");

            fault(&cluster, &host, &Vec::from_iter(nodes.iter().filter(|it| it.id() != host.id())));
            sleep(Duration::from_millis(1500)).await;
            cluster.repair();
            sleep(20 * SECOND).await;
            assert_eq!(ada.note().await, Ok(2), "{name}");
        });
    }
}

#[test]
fn call_without_the_arbiter_fails_as_not_run() {
    run(6, async |mut cluster, database| {
        let (nodes, shop) = start(&mut cluster, &database, &["a"]).await;
        let ada = CounterClient::new(&shop).key("ada");
        ada.add(0).await.unwrap();

        cluster.cut_arbiter(&nodes[0]);
        sleep(6 * SECOND).await;
        assert_eq!(ada.add(0).await.unwrap_err().executed(), nebula::call::Executed::No);
        let mut incidents = nodes[0].mesh().incidents().into_iter();
        assert!(incidents.any(|it| it.kind == macula::IncidentKind::NoLease));

        cluster.heal();
        assert_eq!(ada.add(0).await, Ok(2));
    });
}
