//! CRDT counters, registers, sets and maps.

use std::time::{Duration, SystemTime};

use nebula::Node;
use nebula::shared::{Change, Counter, Key, Map, Register, Set, SetChange, SharedError};
use nebula::testing::Cluster;
use tokio::time::{Instant, sleep};

use super::{is_quiet, next};

const HITS: Key<Counter> = Key::new("hits");
const BANNER: Key<Register<String>> = Key::new("banner");
const BANNED: Key<Set<u32>> = Key::new("banned");
const FLAGS: Key<Map<String, u32>> = Key::new("flags");

/// Waits until `read` returns `expected` on all nodes. Returns the time to converge.
async fn converge<T: PartialEq + std::fmt::Debug>(
    nodes: &[&Node],
    expected: T,
    read: impl Fn(&Node) -> T,
) -> Duration {
    let began = Instant::now();
    loop {
        let all: Vec<_> = nodes.iter().map(|node| read(node)).collect();
        if all.iter().all(|one| *one == expected) {
            return began.elapsed();
        }
        assert!(began.elapsed() < Duration::from_secs(60), "expected {expected:?}, got {all:?}");
        sleep(Duration::from_millis(5)).await;
    }
}

#[tokio::test(start_paused = true)]
async fn counter_counts_what_all_nodes_add_at_the_same_time() {
    let mut cluster = Cluster::new(1);
    let (a, b) = (cluster.node("a").start().await, cluster.node("b").start().await);
    let (on_a, on_b) = (a.shared(HITS), b.shared(HITS));
    let mut changes = on_b.watch();
    assert_eq!(super::next_item(&mut changes).await, 0);
    for _ in 0..1000 {
        on_a.add(2).unwrap();
        on_b.add(-1).unwrap();
    }
    assert_eq!((on_a.get() % 2, on_b.get()), (0, -1000));
    converge(&[&a, &b], 1000, |node| node.shared(HITS).get()).await;
    while super::next_item(&mut changes).await != 1000 {}
    assert!(is_quiet(&mut changes).await);
    on_a.add(1).unwrap().on(1).await.unwrap();
    assert_eq!(on_b.get(), 1001);
}

#[tokio::test(start_paused = true)]
async fn objects_outlive_the_nodes_that_wrote_them() {
    let mut cluster = Cluster::new(2);
    let (a, b) = (cluster.node("a").start().await, cluster.node("b").start().await);
    b.shared(HITS).synced().await.unwrap();
    a.shared(HITS).add(5).unwrap();
    a.shared(BANNER).set("closed".into()).unwrap();
    a.shared(BANNED).insert(7).unwrap();
    a.shared(FLAGS).insert("dark", 1).unwrap().on(1).await.unwrap();
    cluster.kill(&a);
    let a = cluster.restart(&a).await;
    let c = cluster.node("c").start().await;
    b.shared(HITS).add(1).unwrap();
    for node in [&a, &c] {
        node.shared(HITS).synced().await.unwrap();
        assert_eq!(node.shared(BANNER).get().unwrap().as_deref(), Some("closed"));
        assert_eq!(node.shared(BANNED).values().unwrap(), [7]);
        assert_eq!(node.shared(FLAGS).entries().unwrap(), [("dark".to_owned(), 1)]);
        node.shared(HITS).add(10).unwrap();
    }
    converge(&[&a, &b, &c], 26, |node| node.shared(HITS).get()).await;
}

#[tokio::test(start_paused = true)]
async fn changes_are_seen_by_other_nodes_and_by_watchers() {
    let mut cluster = Cluster::new(3);
    let (a, b) = (cluster.node("a").start().await, cluster.node("b").start().await);
    let (flags, banned, banner) = (a.shared(FLAGS), a.shared(BANNED), a.shared(BANNER));
    let mut flag_changes = b.shared(FLAGS).watch();
    let mut banned_changes = b.shared(BANNED).watch();
    let mut banner_changes = b.shared(BANNER).watch();

    flags.insert("dark", 1).unwrap();
    assert_eq!(next(&mut flag_changes).await, Change::Put("dark".into(), 1));
    flags.insert("dark", 2).unwrap();
    assert_eq!(next(&mut flag_changes).await, Change::Put("dark".into(), 2));
    flags.remove("dark").unwrap();
    assert_eq!(next(&mut flag_changes).await, Change::Gone("dark".into()));

    banned.insert(7).unwrap().on(1).await.unwrap();
    assert!(b.shared(BANNED).contains(7));
    assert_eq!(next(&mut banned_changes).await, SetChange::Inserted(7));
    banned.insert(7).unwrap().on(1).await.unwrap();
    assert!(is_quiet(&mut banned_changes).await);
    b.shared(BANNED).remove(7).unwrap();
    assert_eq!(next(&mut banned_changes).await, SetChange::Removed(7));

    banner.set("open".into()).unwrap();
    assert_eq!(next(&mut banner_changes).await, "open");
    for changes in [is_quiet(&mut flag_changes).await, is_quiet(&mut banner_changes).await] {
        assert!(changes);
    }
}

#[tokio::test(start_paused = true)]
async fn nodes_converge_after_a_partition_in_which_both_sides_wrote() {
    let mut cluster = Cluster::new(4);
    let (a, b) = (cluster.node("a").start().await, cluster.node("b").start().await);
    let (on_a, on_b) = (a.shared(FLAGS), b.shared(FLAGS));
    on_b.synced().await.unwrap();
    for name in ["replaced", "removed", "kept"] {
        on_a.insert(name, 0).unwrap().on(1).await.unwrap();
    }
    cluster.partition(&[&a], &[&b]);
    on_a.insert("replaced", 1).unwrap();
    // The last writer wins by wall clock, at millisecond resolution.
    let milliseconds =
        || SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap().as_millis();
    let before = milliseconds();
    while milliseconds() <= before {}
    on_b.insert("replaced", 2).unwrap();
    on_a.remove("removed").unwrap();
    on_a.remove("kept").unwrap();
    let error = on_b.insert("kept", 3).unwrap().on(1).await.unwrap_err();
    assert_eq!(error, SharedError::NotConfirmed { reached: 0, wanted: 1 });
    sleep(Duration::from_secs(60)).await;
    cluster.heal();
    let expected = vec![("kept".to_owned(), 3), ("replaced".to_owned(), 2)];
    let sorted = |node: &Node| {
        let mut entries = node.shared(FLAGS).entries().unwrap();
        entries.sort();
        entries
    };
    converge(&[&a, &b], expected, sorted).await;
}

#[tokio::test(start_paused = true)]
async fn change_that_reached_one_node_reaches_all_when_its_writer_has_crashed() {
    let mut cluster = Cluster::new(5);
    let nodes = [
        cluster.node("a").start().await,
        cluster.node("b").start().await,
        cluster.node("c").start().await,
    ];
    let [a, b, c] = &nodes;
    for node in &nodes {
        node.shared(FLAGS).synced().await.unwrap();
    }
    cluster.partition(&[a, b], &[c]);
    a.shared(FLAGS).insert("dark", 1).unwrap().on(1).await.unwrap();
    cluster.kill(a);
    cluster.heal();
    let time = converge(&[b, c], Some(1), |node| node.shared(FLAGS).get("dark").unwrap()).await;
    assert!(time < Duration::from_secs(10), "{time:?}");
}

#[tokio::test(start_paused = true)]
async fn newcomer_fetches_what_is_longer_than_a_message() {
    let mut cluster = Cluster::new(6);
    let node = cluster.node("a").start().await;
    let flags: Map<u64, String> = node.shared(Key::new("texts"));
    for key in 0..5000 {
        flags.insert(key, "a".repeat(200)).unwrap();
    }
    let newcomer = cluster.node("b").start().await;
    let flags: Map<u64, String> = newcomer.shared(Key::new("texts"));
    flags.synced().await.unwrap();
    assert_eq!(flags.len(), 5000);
    // Afterwards, the node receives individual changes.
    flags.insert(1, "b".into()).unwrap().on(1).await.unwrap();
    assert_eq!(
        node.shared(Key::<Map<u64, String>>::new("texts")).get(1).unwrap().as_deref(),
        Some("b")
    );
}

#[tokio::test(start_paused = true)]
async fn last_changes_are_sent_before_a_node_has_stopped() {
    let mut cluster = Cluster::new(7);
    let (a, b) = (cluster.node("a").start().await, cluster.node("b").start().await);
    b.shared(FLAGS).synced().await.unwrap();
    a.shared(FLAGS).synced().await.unwrap();
    for number in 0..100 {
        a.shared(FLAGS).insert(number.to_string(), number).unwrap();
        a.shared(HITS).add(1).unwrap();
    }
    cluster.shutdown(&a).await.unwrap();
    assert_eq!((b.shared(FLAGS).len(), b.shared(HITS).get()), (100, 100));
}
