//! Starts and stops that are slow or busy: an unfinished transfer never counts as complete.

use std::assert_matches;
use std::time::Duration;

use macula::IncidentKind;
use nebula::shared::{Counter, Key, Map, SharedError};
use nebula::testing::{Cluster, TestNode, TestRealm, ms};
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep, timeout};

const HITS: Key<Counter> = Key::new("hits");
const PAGES: Key<Map<u32, String>> = Key::new("pages");

async fn start_with_pages(cluster: &mut Cluster, count: u32) -> TestNode {
    let node = cluster.node("old").start().await;
    let pages = node.shared(PAGES);
    pages.synced().await.unwrap();
    for key in 0..count {
        pages.insert(key, "x".repeat(10_000)).unwrap();
    }
    // Writes have timestamps in milliseconds of the wall clock, which is not paused.
    std::thread::sleep(ms(2));
    node
}

async fn until_synced(pages: &Map<u32, String>) {
    let synced = async { while pages.synced().await.is_err() {} };
    timeout(Duration::from_secs(300), synced).await.unwrap();
}

/// Adds to the counter until that fails. Returns the number of additions that have succeeded.
fn count_until_stopped(hits: Counter, interval: Duration) -> JoinHandle<i64> {
    tokio::spawn(async move {
        let mut added = 0;
        while hits.add(1).is_ok() {
            added += 1;
            if interval.is_zero() { tokio::task::yield_now().await } else { sleep(interval).await }
        }
        added
    })
}

#[tokio::test(start_paused = true)]
async fn slow_transfer_fails_synced_and_still_completes() {
    // At the lower rate, a single chunk takes longer than its first timeout.
    for (count, bytes_per_second) in [(120, 100_000), (30, 15_000)] {
        let mut cluster = Cluster::new(1);
        let old = start_with_pages(&mut cluster, count).await;
        cluster.everywhere().delay(ms(5)).bandwidth(bytes_per_second);
        let new = cluster.node("new").start().await;
        let pages = new.shared(PAGES);
        assert_matches!(pages.synced().await, Err(SharedError::NotSynced(_)));
        pages.remove(3_u32).unwrap();
        sleep(ms(1500)).await;
        assert!(new.mesh().incidents().iter().any(|it| it.kind == IncidentKind::SyncOverdue));

        until_synced(&pages).await;
        assert_eq!((pages.len(), pages.contains(3_u32)), (count as usize - 1, false));
        sleep(Duration::from_secs(30)).await;
        assert!(!old.shared(PAGES).contains(3_u32));
    }
}

#[tokio::test(start_paused = true)]
async fn large_push_crosses_a_slow_link() {
    let mut cluster = Cluster::new(2);
    let old = start_with_pages(&mut cluster, 0).await;
    let new = cluster.node("new").start().await;
    new.shared(PAGES).synced().await.unwrap();
    cluster.everywhere().delay(ms(5)).bandwidth(20_000);
    for key in 0..40 {
        old.shared(PAGES).insert(key, "x".repeat(10_000)).unwrap();
    }
    sleep(Duration::from_secs(90)).await;
    assert_eq!(new.shared(PAGES).len(), 40);
}

#[tokio::test(start_paused = true)]
async fn crashed_peer_does_not_delay_the_sync_from_a_live_one() {
    for seed in 0..4 {
        let mut cluster = Cluster::new(seed);
        let _old = start_with_pages(&mut cluster, 2).await;
        let crashed = cluster.node("crashed").start().await;
        crashed.shared(PAGES).synced().await.unwrap();
        let new = cluster.node("new").start().await;
        cluster.settle().await;
        cluster.kill(&crashed);
        let pages = new.shared(PAGES);
        timeout(ms(2000), pages.synced()).await.unwrap().unwrap();
        assert_eq!(pages.len(), 2);
    }
}

#[tokio::test(start_paused = true)]
async fn unreadable_file_keeps_peers_unsynced_until_it_is_loaded() {
    let (dir, mut cluster) = (tempfile::tempdir().unwrap(), Cluster::new(3));
    let old = start_with_pages(&mut cluster, 2).await;
    old.persist_shared(dir.path()).await.unwrap();
    cluster.shutdown(&old).await.unwrap();
    let file = dir.path().join("shared.redb");
    let content = std::fs::read(&file).unwrap();
    std::fs::write(&file, "damaged").unwrap();

    let store = cluster.node("store").start().await;
    store.persist_shared(dir.path()).await.unwrap_err();
    let web = cluster.node("web").start().await;
    let pages = web.shared(PAGES);
    assert_matches!(pages.synced().await, Err(SharedError::NotSynced(_)));
    std::fs::write(&file, content).unwrap();
    store.persist_shared(dir.path()).await.unwrap();
    pages.synced().await.unwrap();
    assert_eq!(pages.len(), 2);
}

#[tokio::test(start_paused = true)]
async fn restart_does_not_rewrite_the_file() {
    let (dir, mut cluster) = (tempfile::tempdir().unwrap(), Cluster::new(4));
    let old = start_with_pages(&mut cluster, 200).await;
    old.persist_shared(dir.path()).await.unwrap();
    cluster.shutdown(&old).await.unwrap();
    let size = || dir.path().join("shared.redb").metadata().unwrap().len();
    let before = size();
    let new = cluster.restart(&old).await;
    new.persist_shared(dir.path()).await.unwrap();
    assert!(size() <= before + before / 10, "{before} bytes have become {}", size());
    assert_eq!(new.shared(PAGES).len(), 200);
}

#[tokio::test(start_paused = true)]
async fn busy_node_hands_over_each_accepted_write_without_a_stall() {
    for is_peer_busy in [false, true] {
        let mut cluster = Cluster::new(5);
        cluster.everywhere().delay(ms(10));
        let old = start_with_pages(&mut cluster, 1).await;
        let new = cluster.node("new").start().await;
        new.shared(HITS).synced().await.unwrap();
        let other_counter = old.shared(Key::<Counter>::new("other"));
        let _peer_writes = is_peer_busy.then(|| count_until_stopped(other_counter, ms(3)));
        let added = count_until_stopped(new.shared(HITS), ms(3));
        sleep(ms(300)).await;
        let began = Instant::now();
        cluster.shutdown(&new).await.unwrap();
        assert!(began.elapsed() < ms(1500), "{:?}", began.elapsed());
        assert_eq!(old.shared(HITS).get(), added.await.unwrap());
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 3)]
async fn additions_that_race_with_a_shutdown_are_counted_exactly() {
    let realm = TestRealm::new();
    let stays = realm.node("stays").start().await.unwrap();
    stays.shared(HITS).synced().await.unwrap();
    let mut total = 0;
    for number in 0..3 {
        let node = realm.node(format!("web-{number}")).start().await.unwrap();
        node.shared(HITS).synced().await.unwrap();
        let tasks = [(); 2].map(|()| count_until_stopped(node.shared(HITS), Duration::ZERO));
        node.shutdown().await.unwrap();
        for task in tasks {
            total += task.await.unwrap();
        }
        assert_eq!(stays.shared(HITS).get(), total);
    }
    stays.shutdown().await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn shutdown_reports_writes_that_no_replica_has() {
    for has_written in [true, false] {
        let mut cluster = Cluster::new(6);
        let old = start_with_pages(&mut cluster, 1).await;
        let new = cluster.node("new").start().await;
        new.shared(HITS).synced().await.unwrap();
        cluster.partition(&[&old], &[&new]);
        cluster.settle().await;
        if has_written {
            new.shared(HITS).add(1).unwrap();
        }
        let error = cluster.shutdown(&new).await.err().map(|error| error.to_string());
        assert_eq!(error.is_some_and(|it| it.contains("cannot hand over shared")), has_written);
    }
}

#[tokio::test(start_paused = true)]
async fn write_during_a_slow_sync_adds_no_entry_to_other_counters() {
    let mut cluster = Cluster::new(7);
    let old = start_with_pages(&mut cluster, 15).await;
    let mut sync_sizes = Vec::new();
    for pod in 0..4 {
        // The replica trims its log of removals meanwhile.
        sleep(Duration::from_secs(35)).await;
        cluster.everywhere().delay(ms(1)).bandwidth(50_000);
        let node = cluster.node(format!("web-{pod}")).start().await;
        let before = cluster.network().sent().bytes;
        node.shared(HITS).add(1).unwrap();
        node.shared(HITS).synced().await.unwrap();
        sync_sizes.push(cluster.network().sent().bytes - before);
        cluster.everywhere().bandwidth(0);
        for route in 0..300 {
            node.shared(Key::<Counter>::try_new(route.to_string()).unwrap()).add(1).unwrap();
        }
        cluster.shutdown(&node).await.unwrap();
    }
    assert!(sync_sizes[3] < sync_sizes[1] + 15_000, "{sync_sizes:?}");
    assert_eq!((old.shared(HITS).get(), old.shared(Key::<Counter>::new("9")).get()), (4, 4));
}

#[tokio::test(start_paused = true)]
async fn source_that_leaves_during_the_first_chunk_is_reported() {
    let mut cluster = Cluster::new(8);
    let _member = cluster.node("member").start().await;
    let old = start_with_pages(&mut cluster, 25).await;
    let new = cluster.node("new").start().await;
    cluster.link(&old, &new).bandwidth(8_000);
    let pages = new.shared(PAGES);
    pages.synced().await.unwrap_err();
    sleep(ms(2000)).await;
    cluster.kill(&old);
    sleep(Duration::from_secs(30)).await;
    assert_matches!(pages.synced().await, Err(SharedError::SourceLeft(_)));
}

#[tokio::test(start_paused = true)]
async fn shutdown_reports_a_removal_that_is_stranded_with_another_member() {
    let mut cluster = Cluster::new(9);
    let old = start_with_pages(&mut cluster, 1).await;
    let (new, member) = (cluster.node("new").start().await, cluster.node("member").start().await);
    new.shared(PAGES).synced().await.unwrap();
    cluster.settle().await;
    cluster.partition(&[&old], &[&new, &member]);
    cluster.settle().await;
    new.shared(PAGES).remove(0_u32).unwrap();
    cluster.shutdown(&new).await.unwrap_err();
}

#[tokio::test(start_paused = true)]
async fn handover_outlasts_a_short_stall_of_the_only_peer_and_reports_a_long_one() {
    for (stall, is_handed_over) in [(800, true), (2500, true), (20_000, false)] {
        let mut cluster = Cluster::new(10);
        let old = start_with_pages(&mut cluster, 1).await;
        let new = cluster.node("new").start().await;
        new.shared(HITS).synced().await.unwrap();
        cluster.pause(&old);
        new.shared(HITS).add(1).unwrap();
        let resume = async {
            sleep(ms(stall)).await;
            cluster.resume(&old);
        };
        let (stopped, ()) = tokio::join!(cluster.shutdown(&new), resume);
        assert_eq!(stopped.is_ok(), is_handed_over, "{stall}: {stopped:?}");
        assert_eq!(old.shared(HITS).get(), i64::from(is_handed_over));
    }
}
