//! Shared state across node starts and stops.

use std::assert_matches;
use std::collections::BTreeSet;
use std::time::Duration;

use futures_util::future::join_all;
use nebula::prelude::*;
use nebula::shared::{Counter, Key, Map, Presence, Register, Set, SharedError};
use nebula::testing::{Cluster, TestNode, TestRealm};
use tokio::time::{Instant, sleep, timeout};

const HITS: Key<Counter> = Key::new("hits");
const BANNER: Key<Register<String>> = Key::new("banner");
const BANNED: Key<Set<u32>> = Key::new("banned");
const FLAGS: Key<Map<u32, Vec<u8>>> = Key::new("flags");
const ONLINE: Key<Presence<u32, u32>> = Key::new("online");

const MS: Duration = Duration::from_millis(1);

/// Writes to objects of all types.
fn write(node: &Node, number: u32) {
    node.shared(HITS).add(1).unwrap();
    node.shared(BANNER).set(format!("banner {number}")).unwrap();
    node.shared(BANNED).insert(number).unwrap();
    node.shared(FLAGS).insert(number, vec![7; 10]).unwrap();
}

/// Checks that a node's state reflects `writes` calls to `write`, and that the latest call wrote
/// `last`.
fn check(node: &Node, writes: u32, last: u32) {
    assert_eq!(node.shared(HITS).get(), i64::from(writes));
    assert_eq!(node.shared(BANNER).get().unwrap(), Some(format!("banner {last}")));
    assert_eq!(node.shared(BANNED).len(), writes as usize);
    assert_eq!(node.shared(FLAGS).entries().unwrap().len(), writes as usize);
}

#[tokio::test(start_paused = true)]
async fn state_outlives_the_only_node_when_it_is_replaced() {
    for (seed, delay) in [0, 1, 20, 100].into_iter().enumerate() {
        let mut cluster = Cluster::new(seed as u64);
        let mut old = cluster.node("web-0").start().await;
        write(&old, 0);
        for number in 1..5 {
            let new = cluster.node(format!("web-{number}")).start().await;
            cluster.link(&old, &new).delay(delay * MS);
            let online = new.shared(ONLINE);
            let tracked = old.shared(ONLINE).track(1, 1).unwrap();
            cluster.shutdown(&old).await.unwrap();
            new.shared(HITS).synced().await.unwrap();
            check(&new, number, number - 1);
            assert!(online.is_empty());
            drop(tracked);
            write(&new, number);
            old = new;
        }
    }
}

#[tokio::test(start_paused = true)]
async fn writes_of_short_lived_programs_survive() {
    let mut cluster = Cluster::new(10);
    let web = cluster.node("web").start().await;
    write(&web, 0);
    let tools: Vec<_> = (1..=10).map(|number| cluster.node(format!("tool-{number}"))).collect();
    let run = async |(number, tool): (usize, nebula::testing::TestNodeBuilder)| {
        // Some tools run concurrently, and some sequentially.
        sleep(number as u32 / 4 * 300 * MS).await;
        let tool = tool.start().await;
        write(&tool, number as u32);
        tool.shutdown().await.unwrap();
    };
    join_all((1..).zip(tools).map(run)).await;
    assert_eq!(web.shared(HITS).get(), 11);
    assert_eq!(
        web.shared(BANNED).values().unwrap().into_iter().collect::<BTreeSet<_>>(),
        (0..=10).collect()
    );
    assert_eq!(web.shared(FLAGS).len(), 11);
}

#[tokio::test(start_paused = true)]
async fn state_outlives_two_nodes_that_stop_together() {
    for wait in [0, 5, 50] {
        let mut cluster = Cluster::new(u64::from(wait));
        let (a, b) = (cluster.node("a").start().await, cluster.node("b").start().await);
        write(&a, 0);
        b.shared(HITS).synced().await.unwrap();
        let c = cluster.node("c").start().await;
        let hits = c.shared(HITS);
        sleep(wait * MS).await;
        write(&b, 1);
        let (on_a, on_b) = tokio::join!(cluster.shutdown(&a), cluster.shutdown(&b));
        on_a.and(on_b).unwrap();
        hits.synced().await.unwrap();
        check(&c, 2, 1);
    }
}

#[service]
trait Slow {
    #[api]
    async fn work(&self);
}

struct Worker;

impl Slow for Worker {
    async fn work(&self) {
        sleep(2000 * MS).await;
    }
}

#[tokio::test(start_paused = true)]
async fn node_that_starts_while_the_only_other_one_stops_has_its_state() {
    for wait in [0, 1, 30, 300, 999, 1000, 1100, 1500, 1900, 1995, 2100] {
        let mut cluster = Cluster::new(u64::from(wait));
        // The other nodes join through this node.
        let _other = cluster.node("other").start().await;
        let old = cluster.node("old").serve(Worker).start().await;
        write(&old, 0);
        let work = SlowClient::new(&old);
        let work = tokio::spawn(async move { work.work().await });
        sleep(MS).await;
        let new = cluster.node("new");
        let start = async {
            sleep(wait * MS).await;
            let new = new.start().await;
            let result = new.shared(HITS).synced().await;
            (new, result)
        };
        let ((new, synced), stopped) = tokio::join!(start, cluster.shutdown(&old));
        work.await.unwrap().unwrap();
        stopped.unwrap();
        match synced {
            Ok(()) if wait <= 2000 => check(&new, 1, 0),
            // The new node starts too late to receive the state, and may or may not detect the
            // loss.
            Ok(()) | Err(SharedError::SourceLeft(_)) if wait > 2000 => {}
            synced => panic!("{wait}: {synced:?}"),
        }
    }
}

/// Starts two nodes with a slow connection. The second node starts to fetch an 8 MB map. Returns
/// both nodes and the second node's handle to the map.
async fn begin_large(cluster: &mut Cluster) -> (TestNode, TestNode, Map<u32, Vec<u8>>) {
    let old = cluster.node("old").start().await;
    let flags = old.shared(FLAGS);
    for number in 0..1000 {
        flags.insert(number, vec![7; 8000]).unwrap();
    }
    let new = cluster.node("new").start().await;
    cluster.link(&old, &new).delay(50 * MS);
    let flags = new.shared(FLAGS);
    (old, new, flags)
}

#[tokio::test(start_paused = true)]
async fn node_waits_at_its_shutdown_until_large_state_is_fetched() {
    let mut cluster = Cluster::new(20);
    let (old, _new, flags) = begin_large(&mut cluster).await;
    let began = Instant::now();
    cluster.shutdown(&old).await.unwrap();
    assert!(began.elapsed() > Duration::from_secs(3), "{:?}", began.elapsed());
    flags.synced().await.unwrap();
    assert_eq!(flags.len(), 1000);
}

#[tokio::test(start_paused = true)]
async fn synced_fails_when_the_source_has_left_too_early() {
    let mut cluster = Cluster::new(21);
    // A node that is left alone would wait for its cluster instead.
    let _member = cluster.node("member").start().await;
    let (old, _new, flags) = begin_large(&mut cluster).await;
    sleep(1000 * MS).await;
    cluster.kill(&old);
    let error = timeout(Duration::from_secs(9), flags.synced()).await.unwrap().unwrap_err();
    assert_matches!(&error, SharedError::SourceLeft(node) if &*node.name == "old", "{error}");
    flags.insert(1, Vec::new()).unwrap();
    assert_eq!(flags.len(), 1);
}

#[tokio::test(start_paused = true)]
async fn source_that_has_left_does_not_count_when_another_node_has_everything() {
    for (seed, wait) in [(31, 0), (32, 5), (33, 60)] {
        let mut cluster = Cluster::new(seed);
        let other = cluster.node("other").start().await;
        cluster.everywhere().delay(MS);
        let (old, new, flags) = begin_large(&mut cluster).await;
        sleep(1000 * MS).await;
        other.shared(FLAGS).synced().await.unwrap();
        // The new node has a partial copy when its source crashes, and cannot reach the other node.
        cluster.partition(&[&other], &[&new]);
        cluster.kill(&old);
        sleep(Duration::from_secs(15)).await;
        flags.synced().await.unwrap_err();
        sleep(Duration::from_secs(wait)).await;
        cluster.heal();
        let is_synced = async {
            while flags.synced().await.is_err() {
                sleep(100 * MS).await;
            }
        };
        timeout(Duration::from_secs(120), is_synced).await.unwrap();
        assert_eq!(flags.len(), 1000);
    }
}

/// Runs on real sockets and multiple threads.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nothing_is_lost_between_real_nodes() {
    let realm = TestRealm::new();
    let old = realm.node("old").start().await.unwrap();
    for number in 0..500 {
        old.shared(FLAGS).insert(number, vec![7; 4000]).unwrap();
    }
    let new = realm.node("new").start().await.unwrap();
    let flags = new.shared(FLAGS);
    old.shutdown().await.unwrap();
    flags.synced().await.unwrap();
    assert_eq!(flags.len(), 500);
    for number in 1..=5 {
        let tool = realm.node(format!("tool-{number}")).start().await.unwrap();
        tool.shared(HITS).add(1).unwrap();
        tool.shutdown().await.unwrap();
        assert_eq!(new.shared(HITS).get(), number);
    }
    new.shutdown().await.unwrap();
}
