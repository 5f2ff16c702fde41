//! What a node holds and stores does not grow with the restarts of its peers. Uses an in-memory
//! network and a paused clock.

use std::fs;
use std::time::Duration;

use nebula::event;
use nebula::extend::diagnostics::IncidentKind;
use nebula::shared::{Counter, Key, Map, Presence};
use nebula::testing::{Cluster, TestNode};
use serde::{Deserialize, Serialize};
use test_support::{by_profile, env_number};
use tokio::time::sleep;

use crate::HEAP;
use crate::shop::{ShopClient, ShopHandler};

const STARTS: Key<Counter> = Key::new("starts");
const TOTAL: Key<Counter> = Key::new("total");
const NEWEST: Key<Map<u64, u64>> = Key::new("newest");
const ONLINE: Key<Presence<u64, u64>> = Key::new("online");

const FULL_RUN: u64 = 10_000;
/// Longer than the retention of a departed node's connection, and of removals in shared state.
const RETENTION_TIME: Duration = Duration::from_secs(90);

#[event]
#[derive(Debug, Deserialize, Serialize)]
struct Started(u64);

fn is_after_crash(start: u64) -> bool {
    start.is_multiple_of(3)
}

/// Uses the features that keep state for each peer, in both directions.
async fn work(peer: &TestNode, stay: &TestNode, number: u64) {
    peer.shared(NEWEST).insert(number % 4, number).unwrap();
    let _online = peer.shared(ONLINE).track(number, number).unwrap();
    peer.shared(TOTAL).add(number as i64).unwrap();
    peer.shared(STARTS).add(1).unwrap().on(1).await.unwrap();
    // A simulated crash leaves the peer's own event tasks in the heap that is measured.
    if !is_after_crash(number + 1) {
        let _started = peer.subscribe::<Started>().await.unwrap();
        peer.publish(Started(number)).at_least(2).acknowledged().await.unwrap();
        stay.publish(Started(number)).await.unwrap();
    }
    for (from, to) in [(peer, stay), (stay, peer)] {
        assert_eq!(ShopClient::new(from).look(4, Duration::ZERO).to(to.id()).await, Ok(8));
    }
}

/// Runs `nebula reclaim` if `nebula doctor` would suggest it. Returns whether it did.
async fn follow_doctor(stay: &TestNode) -> bool {
    let is_suggested = stay.mesh().incidents().iter().any(|incident| {
        incident.kind == IncidentKind::AbandonedWriterIds && incident.last.as_secs() < 1
    });
    if is_suggested {
        stay.reclaim_writer_ids().await.unwrap();
    }
    is_suggested
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn state_does_not_grow_with_the_restarts_of_peers() {
    test_support::isolate!();
    let restarts = env_number("RESTARTS").unwrap_or(by_profile(40, 40, FULL_RUN));
    let (dir, mut cluster) = (tempfile::tempdir().unwrap(), Cluster::new(1));
    let stay = cluster.node("stay").serve(ShopHandler::default()).start().await;
    stay.persist_shared(dir.path()).await.unwrap();
    let mut started = stay.subscribe::<Started>().await.unwrap();
    tokio::spawn(async move { while started.next().await.is_some() {} });
    let mut peer = cluster.node("peer").serve(ShopHandler::default()).start().await;
    let (mut sizes, mut reclaims) = (Vec::new(), 0);
    for number in 1..=restarts {
        if !is_after_crash(number) {
            cluster.shutdown(&peer).await.unwrap();
        }
        peer = if number % 15 == 1 {
            cluster.restart_as_new(&peer).await
        } else {
            cluster.restart(&peer).await
        };
        work(&peer, &stay, number).await;
        let counters = [STARTS, TOTAL].map(|key| stay.shared(key).get() as u64);
        assert_eq!(counters, [number, number * (number + 1) / 2]);
        sleep(Duration::from_secs(1)).await;
        reclaims += u32::from(follow_doctor(&stay).await);
        if number.is_multiple_of(500) {
            println!("{number} restarts: {:.0} KiB of heap", e2e::heap_kib(&HEAP.stats()));
        }
        if number == restarts / 10 || number == restarts {
            cluster.shutdown(&peer).await.unwrap();
            sleep(RETENTION_TIME).await;
            let disk = fs::metadata(dir.path().join("shared.redb")).unwrap().len() as f64 / 1024.0;
            sizes.push([e2e::heap_kib(&HEAP.stats()), disk]);
        }
    }
    println!(
        "[heap, disk] in KiB after {} and {restarts} restarts: {sizes:.0?}; reclaims: {reclaims}",
        restarts / 10
    );
    let [[heap_before, disk_before], [heap, disk]] = sizes[..] else { panic!("{sizes:?}") };
    assert!(heap <= 1.2 * heap_before);
    // The file grows until the ids of crashed peers are first reclaimed.
    assert!(restarts < FULL_RUN || disk <= 1.2 * disk_before);
}
