//! Presence tracking.

use std::assert_matches;
use std::time::Duration;

use nebula::shared::{Change, Key, Presence, SharedError};
use nebula::testing::Cluster;
use tokio::time::sleep;

use super::{is_quiet, next};

const ONLINE: Key<Presence<u64, String>> = Key::new("online");

#[tokio::test(start_paused = true)]
async fn entry_is_seen_by_all_nodes_until_it_is_dropped() {
    let mut cluster = Cluster::new(1);
    let (a, b) = (cluster.node("a").start().await, cluster.node("b").start().await);
    let (here, there) = (a.shared(ONLINE), b.shared(ONLINE));
    let phone = here.track(42, "phone".into()).unwrap();
    phone.on(1).await.unwrap();
    assert_eq!(there.get(42).unwrap(), ["phone"]);
    assert_eq!((there.len(), there.contains(42), there.contains(43)), (1, true, false));
    assert_eq!(there.entries().unwrap(), [(42, vec!["phone".to_owned()])]);

    phone.update("tablet".into()).unwrap();
    phone.on(1).await.unwrap();
    assert_eq!(there.get(42).unwrap(), ["tablet"]);

    drop(phone);
    assert!(here.is_empty());
    sleep(Duration::from_secs(1)).await;
    assert!(there.is_empty());
}

#[tokio::test(start_paused = true)]
async fn key_has_the_values_of_all_its_entries() {
    let mut cluster = Cluster::new(2);
    let (a, b) = (cluster.node("a").start().await, cluster.node("b").start().await);
    let (on_a, on_b) = (a.shared(ONLINE), b.shared(ONLINE));
    let mut changes = on_a.watch();
    let phone = on_a.track(42, "phone".into()).unwrap();
    assert_eq!(next(&mut changes).await, Change::Put(42, vec!["phone".into()]));
    let laptop = on_b.track(42, "laptop".into()).unwrap();
    let Change::Put(42, mut devices) = next(&mut changes).await else {
        panic!("expected a `Put` for key 42")
    };
    assert_eq!(devices, on_b.get(42).unwrap());
    devices.sort();
    assert_eq!(devices, ["laptop", "phone"]);
    assert_eq!(on_a.len(), 1);
    let mut nodes: Vec<_> = on_a.nodes(42).into_iter().map(|node| node.id).collect();
    nodes.sort();
    let mut expected = [a.id(), b.id()];
    expected.sort();
    assert_eq!(nodes, expected);

    drop(phone);
    assert_eq!(next(&mut changes).await, Change::Put(42, vec!["laptop".into()]));
    drop(laptop);
    assert_eq!(next(&mut changes).await, Change::Gone(42));
    assert!(is_quiet(&mut changes).await);
}

#[tokio::test(start_paused = true)]
async fn entries_vanish_when_their_node_leaves_or_crashes() {
    let mut cluster = Cluster::new(3);
    let observer = cluster.node("observer").start().await;
    let online = observer.shared(ONLINE);
    let mut changes = online.watch();
    for (user, crashes) in [(1, false), (2, true)] {
        let node = cluster.node(format!("node-{user}")).start().await;
        let entry = node.shared(ONLINE).track(user, "phone".into()).unwrap();
        assert_eq!(next(&mut changes).await, Change::Put(user, vec!["phone".into()]));
        if crashes {
            cluster.kill(&node);
        } else {
            cluster.shutdown(&node).await.unwrap();
        }
        let began = tokio::time::Instant::now();
        assert_eq!(next(&mut changes).await, Change::Gone(user));
        let limit = Duration::from_secs(if crashes { 10 } else { 1 });
        assert!(began.elapsed() < limit, "{:?}", began.elapsed());
        drop(entry);
    }
}

#[tokio::test(start_paused = true)]
async fn entries_of_a_killed_node_are_not_those_of_its_next_run() {
    let mut cluster = Cluster::new(4);
    let observer = cluster.node("observer").start().await;
    let online = observer.shared(ONLINE);
    let node = cluster.node("web").start().await;
    let before = node.shared(ONLINE);
    let old: Vec<_> = (0..100).map(|user| before.track(user, "old".into()).unwrap()).collect();
    old[99].on(1).await.unwrap();
    cluster.kill(&node);
    let node = cluster.restart(&node).await;
    let new = node.shared(ONLINE).track(7, "new".into()).unwrap();
    new.on(1).await.unwrap();
    assert_eq!(online.entries().unwrap(), [(7, vec!["new".to_owned()])]);
    drop(old);
}

#[tokio::test(start_paused = true)]
async fn node_brings_its_entries_back_after_a_partition() {
    let mut cluster = Cluster::new(5);
    let (a, b) = (cluster.node("a").start().await, cluster.node("b").start().await);
    let (on_a, on_b) = (a.shared(ONLINE), b.shared(ONLINE));
    let on_both = [on_a.track(1, "a".into()).unwrap(), on_b.track(2, "b".into()).unwrap()];
    for entry in &on_both {
        entry.on(1).await.unwrap();
    }
    cluster.partition(&[&a], &[&b]);
    sleep(Duration::from_secs(60)).await;
    let keys = |online: &Presence<u64, String>| {
        online.entries().unwrap().into_iter().map(|(user, _)| user).collect::<Vec<_>>()
    };
    assert_eq!((keys(&on_a), keys(&on_b)), (vec![1], vec![2]));
    // Changes made during the partition also arrive after it heals.
    let meanwhile = on_a.track(3, "a".into()).unwrap();
    assert_matches!(
        meanwhile.on(1).await,
        Err(SharedError::NotConfirmed { reached: 0, wanted: 1 })
    );
    cluster.heal();
    sleep(Duration::from_secs(60)).await;
    assert_eq!((keys(&on_a), keys(&on_b)), (vec![1, 2, 3], vec![1, 2, 3]));
}

#[tokio::test(start_paused = true)]
async fn newcomer_has_all_entries_when_it_is_synced() {
    let mut cluster = Cluster::new(6);
    let mut entries = Vec::new();
    for name in ["a", "b"] {
        let node = cluster.node(name).start().await;
        let online = node.shared(ONLINE);
        let users = (0..5000).map(|user| online.track(user, name.repeat(60)).unwrap());
        entries.push((users.collect::<Vec<_>>(), node));
    }
    let newcomer = cluster.node("newcomer").start().await;
    let online = newcomer.shared(ONLINE);
    online.synced().await.unwrap();
    assert_eq!(online.len(), 5000);
    assert!(online.entries().unwrap().iter().all(|(_, devices)| devices.len() == 2));
}

#[tokio::test(start_paused = true)]
async fn watch_starts_with_the_content_and_coalesces_unread_changes() {
    let mut cluster = Cluster::new(7);
    let node = cluster.node("a").start().await;
    let online = node.shared(ONLINE);
    let first = online.track(1, "0".into()).unwrap();
    let mut changes = online.watch();
    for number in 1..=1000 {
        first.update(number.to_string()).unwrap();
        drop(online.track(number + 1, "briefly".into()).unwrap());
    }
    assert_eq!(next(&mut changes).await, Change::Put(1, vec!["1000".into()]));
    assert!(is_quiet(&mut changes).await);
    cluster.shutdown(&node).await.unwrap();
    assert_eq!(changes.next().await, None);
}
