//! Coherent caches, on an in-memory network in virtual time.

use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;

use futures_util::future::join_all;
use nebula::testing::{Cluster, TestNode};
use tokio::time::{Instant, sleep, timeout};

use super::{Flags, LOAD_TIME, SECOND, Source};

async fn start(count: usize) -> (Cluster, Arc<Source>, Vec<TestNode>, Vec<Flags>) {
    let (mut cluster, source) = (Cluster::new(1), Arc::<Source>::default());
    let (mut nodes, mut caches) = (Vec::new(), Vec::new());
    for index in 0..count {
        nodes.push(cluster.node(format!("pod-{index}")).start().await);
        caches.push(source.cache(&nodes[index]).await.unwrap());
    }
    cluster.settle().await;
    source.until_caching(&caches, true).await;
    (cluster, source, nodes, caches)
}

#[tokio::test(start_paused = true)]
async fn invalidation_removes_only_its_key_on_all_nodes() {
    let (_cluster, source, _nodes, caches) = start(3).await;
    caches[1].get("other").await.unwrap();
    source.assert_coherent(&caches).await;
    assert_eq!(caches[1].get("other").await, Ok(0));

    caches[0].invalidate_all().await.unwrap();
    assert_eq!(caches[1].get("other").await, Ok(3));
}

#[tokio::test(start_paused = true)]
async fn reads_share_a_load_that_survives_its_first_reader() {
    let (_cluster, source, _nodes, caches) = start(1).await;
    let loads = source.loads();
    let (first, others) = tokio::join!(
        timeout(LOAD_TIME / 2, caches[0].get("new")),
        join_all((0..100).map(|_| caches[0].get("new"))),
    );
    assert!(first.is_err() && others.iter().all(|value| *value == Ok(0)));
    assert_eq!(source.loads(), loads + 1);
}

#[tokio::test(start_paused = true)]
async fn error_of_the_loader_is_returned_and_not_cached() {
    let (_cluster, source, _nodes, caches) = start(1).await;
    source.is_down.store(true, SeqCst);
    let results = join_all((0..3).map(|_| caches[0].get("new"))).await;
    assert_eq!(results, vec![Err("the database is down".to_owned()); 3]);

    source.is_down.store(false, SeqCst);
    assert_eq!(caches[0].get("new").await, Ok(0));
}

#[tokio::test(start_paused = true)]
async fn load_that_an_invalidation_overtakes_is_neither_joined_nor_stored() {
    let (_cluster, source, _nodes, caches) = start(2).await;
    source.write(&caches[0]).await;
    let write_and_read = async {
        let value = source.write(&caches[0]).await;
        assert_eq!(caches[1].get("beta").await, Ok(value));
    };
    let (old, ()) = tokio::join!(biased; caches[1].get("beta"), write_and_read);
    assert_eq!((old, caches[1].get("beta").await), (Ok(1), Ok(2)));
}

#[tokio::test(start_paused = true)]
async fn entries_are_bounded_in_number_and_age() {
    let (mut cluster, source) = (Cluster::new(1), Arc::<Source>::default());
    let node = cluster.node("pod").start().await;
    let cache = source.cache(&node).capacity(10).max_age(60 * SECOND).await.unwrap();
    for key in 0..100 {
        cache.get(&key.to_string()).await.unwrap();
    }
    source.value.store(1, SeqCst);
    let values = join_all((0..100).map(async |key| cache.get(&key.to_string()).await)).await;
    assert!(values.iter().filter(|value| **value == Ok(0)).count() <= 10);

    cache.invalidate_all().await.unwrap();
    assert_eq!(cache.get("beta").await, Ok(1));
    source.value.store(2, SeqCst);
    sleep(59 * SECOND).await;
    assert_eq!(cache.get("beta").await, Ok(1));
    sleep(SECOND).await;
    assert_eq!(cache.get("beta").await, Ok(2));
}

#[tokio::test(start_paused = true)]
async fn node_that_misses_an_invalidation_reads_through_and_others_keep_their_entries() {
    for fault in ["partition", "reject", "pause", "kill"] {
        for victim in [0, 2] {
            let (cluster, source, nodes, caches) = start(3).await;
            let others = Vec::from_iter(nodes.iter().filter(|it| it.id() != nodes[victim].id()));
            caches[1].get("other").await.unwrap();
            match fault {
                "partition" => cluster.partition(&[&nodes[victim]], &others),
                "reject" => cluster.reject(&[&nodes[victim]], &others),
                "pause" => cluster.pause(&nodes[victim]),
                _ => cluster.kill(&nodes[victim]),
            }

            let began = Instant::now();
            let value = source.write(&caches[1]).await;
            assert!(began.elapsed() < 11 * SECOND, "{fault} of {victim}: {:?}", began.elapsed());
            assert_eq!(caches[victim].get("beta").await, Ok(value), "{fault} of {victim}");

            cluster.repair();
            if fault != "kill" {
                source.assert_coherent(&caches).await;
            }
            assert_eq!(caches[1].get("other").await, Ok(0), "{fault} of {victim}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn node_without_the_arbiter_reads_through_and_invalidates_through_another() {
    let (cluster, source, nodes, caches) = start(2).await;
    cluster.cut_arbiter(&nodes[0]);
    source.until_caching(&caches[..1], false).await;
    let value = source.write(&caches[0]).await;
    assert_eq!(caches[1].get("beta").await, Ok(value));

    cluster.cut_arbiter(&nodes[1]);
    source.until_caching(&caches, false).await;
    let error = caches[0].invalidate("beta").await.unwrap_err();
    assert!(error.to_string().contains("cannot reach the arbiter"), "{error}");
    cluster.heal();
    source.assert_coherent(&caches).await;
}

#[tokio::test(start_paused = true)]
async fn invalidation_passes_a_broken_link_between_two_holders() {
    let (cluster, source, nodes, caches) = start(3).await;
    cluster.partition(&[&nodes[1]], &[&nodes[2]]);
    source.assert_coherent(&caches).await;
}

#[tokio::test(start_paused = true)]
async fn new_node_takes_over_from_lost_ones_without_an_operator() {
    let (mut cluster, source, nodes, _caches) = start(3).await;
    nodes.iter().for_each(|node| cluster.kill(node));
    let began = Instant::now();

    let node = cluster.node("new").start().await;
    let cache = source.cache(&node).await.unwrap();
    source.write(&cache).await;
    assert!(began.elapsed() < 15 * SECOND, "{:?}", began.elapsed());
}

#[tokio::test(start_paused = true)]
async fn node_that_stops_or_drops_its_cache_delays_no_invalidation() {
    let (cluster, source, nodes, mut caches) = start(3).await;
    let began = Instant::now();
    cluster.shutdown(&nodes[0]).await.unwrap();
    caches.pop();
    let value = source.write(&caches[1]).await;
    assert!(began.elapsed() < 2 * SECOND, "{:?}", began.elapsed());

    assert_eq!(caches[0].get("beta").await, Ok(value));
    assert!(caches[0].invalidate("beta").await.unwrap_err().to_string().contains("has stopped"));
    source.cache(&nodes[2]).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn abandoned_invalidation_continues() {
    let (_cluster, source, _nodes, caches) = start(2).await;
    source.value.store(7, SeqCst);
    assert!(futures_util::poll!(Box::pin(caches[0].invalidate("beta"))).is_pending());
    sleep(SECOND).await;
    assert_eq!(caches[1].get("beta").await, Ok(7));
}

#[tokio::test(start_paused = true)]
async fn node_with_another_key_type_drops_all_its_entries() {
    let (mut cluster, source, _nodes, caches) = start(1).await;
    let newer = cluster.node("newer").start().await;
    let cache = newer.cache("flags", async |id: u32| Ok::<_, String>(id)).await.unwrap();

    source.value.store(7, SeqCst);
    cache.invalidate(&0).await.unwrap();
    assert_eq!(caches[0].get("beta").await, Ok(7));
}

#[tokio::test(start_paused = true)]
async fn invalid_cache_is_rejected_with_its_cause() {
    let (mut cluster, source, nodes, _caches) = start(1).await;
    let hidden = cluster.node("cli").with(|node| node.hidden(true)).start().await;
    let long = nodes[0].cache("n".repeat(116), async |_: String| Ok::<u64, String>(0));
    for (cache, cause) in [
        (source.cache(&nodes[0]), "already has it"),
        (source.cache(&nodes[0]).capacity(0), "capacity"),
        (source.cache(&hidden), "hidden"),
        (long, "1 to 115 bytes"),
    ] {
        let error = cache.await.unwrap_err().to_string();
        assert!(error.contains(cause), "{error}");
    }
}
