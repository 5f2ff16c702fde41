//! Which peers a starting node accepts as sources of its initial sync.

use std::assert_matches;
use std::time::Duration;

use futures_util::future::join_all;
use nebula::NodeBuilder;
use nebula::prelude::*;
use nebula::shared::{Counter, Key, Map, SharedError};
use nebula::testing::{Cluster, TestNode, ms};
use tokio::time::{Instant, sleep};

const SECOND: Duration = Duration::from_secs(1);
const PAGES: Key<Map<u32, String>> = Key::new("pages");
const STARTS: Key<Counter> = Key::new("starts");

fn write_pages(node: &Node, keys: std::ops::Range<u32>) {
    for key in keys {
        node.shared(PAGES).insert(key, "x".repeat(10_000)).unwrap();
    }
    // Writes have timestamps in milliseconds of the wall clock, which is not paused.
    std::thread::sleep(ms(2));
}

/// A cold start of five nodes, which all are seeds.
async fn start_seeds(cluster: &mut Cluster) -> Vec<TestNode> {
    let seeds = |node: NodeBuilder| (1..=5).fold(node, |it, n| it.seed(format!("10.0.0.{n}:7000")));
    let builders = Vec::from_iter((1..=5).map(|n| cluster.node(format!("web-{n}")).with(seeds)));
    let nodes = join_all(builders.into_iter().map(|node| node.start())).await;
    join_all(nodes.iter().map(async |node| node.shared(PAGES).synced().await.unwrap())).await;
    nodes
}

#[tokio::test(start_paused = true)]
async fn nodes_that_are_isolated_together_replicate_but_sync_only_after_their_join() {
    let mut cluster = Cluster::new(1);
    let nodes = start_seeds(&mut cluster).await;
    write_pages(&nodes[0], 0..3);
    for node in &nodes[3..] {
        cluster.shutdown(node).await.unwrap();
    }
    cluster.partition(&[&nodes[0], &nodes[1], &nodes[2]], &[&nodes[3], &nodes[4]]);

    let restarted = join_all(nodes[3..].iter().map(|node| cluster.restart(node))).await;
    let [first, second] = [0, 1].map(|index| restarted[index].shared(PAGES));
    for pages in [&first, &second] {
        assert_matches!(pages.synced().await, Err(SharedError::NotSynced(_)));
    }
    first.remove(0_u32).unwrap();
    first.insert(7_u32, String::new()).unwrap().on(1).await.unwrap();
    // This exceeds a push.
    write_pages(&restarted[1], 100..300);
    sleep(3 * SECOND).await;
    assert_eq!(first.len(), 201);

    cluster.heal();
    while second.synced().await.is_err() {}
    assert!(second.contains(1_u32));
    sleep(30 * SECOND).await;
    assert_eq!((nodes[0].shared(PAGES).len(), second.contains(0_u32)), (203, false));
}

/// One node joins through the other, which is its only way into the cluster for a moment.
#[tokio::test(start_paused = true)]
async fn node_that_joins_through_a_new_peer_does_not_take_it_for_the_whole_cluster() {
    for (seed, was_isolated, is_peer_replica) in
        [(0, true, true), (1, true, false), (2, false, true), (3, false, false)]
    {
        let mut cluster = Cluster::new(seed);
        let nodes = start_seeds(&mut cluster).await;
        write_pages(&nodes[0], 0..20);
        for node in &nodes[3..] {
            cluster.shutdown(node).await.unwrap();
        }
        cluster.partition(&[&nodes[0], &nodes[1], &nodes[2]], &[&nodes[3], &nodes[4]]);
        let restarted = join_all(nodes[3..].iter().map(|node| cluster.restart(node))).await;
        let open = || {
            let users = &restarted[usize::from(!is_peer_replica)..];
            Vec::from_iter(users.iter().map(|node| node.shared(PAGES)))
        };
        let _early = was_isolated.then(open);
        sleep(3 * SECOND).await;

        for old in &nodes[..3] {
            cluster.link(old, &restarted[0]).delay(ms(60));
            cluster.link(old, &restarted[1]).delay(ms(400));
        }
        cluster.heal();
        restarted[1].mesh().joining().wait_for(|joining| joining.joined).await.unwrap();
        let sync = async |pages: &Map<u32, String>| {
            while pages.synced().await.is_err() {}
            assert_eq!(pages.len(), 20, "seed {seed}");
        };
        join_all(open().iter().map(sync)).await;
    }
}

#[tokio::test(start_paused = true)]
async fn steady_arrivals_do_not_delay_a_cold_start_without_one_seed() {
    let mut cluster = Cluster::new(1);
    let seeds = |node: NodeBuilder| {
        [1, 2, 99].iter().fold(node, |it, n| it.seed(format!("10.0.0.{n}:7000")))
    };
    let builders =
        Vec::from_iter((0..14).map(|n| (n, cluster.node(format!("web-{n}")).with(seeds))));

    let starts = builders.into_iter().map(async |(number, builder)| {
        sleep(ms(450 * number)).await;
        let node = builder.start().await;
        sleep(2 * SECOND).await;
        let began = Instant::now();
        node.shared(PAGES).synced().await.unwrap();
        assert!(began.elapsed() < 3 * SECOND, "web-{number}: {:?}", began.elapsed());
    });
    join_all(starts).await;
}

#[tokio::test(start_paused = true)]
async fn node_that_runs_without_its_cluster_is_no_source_while_it_catches_up() {
    for seed in 0..6 {
        let mut cluster = Cluster::new(seed);
        let old = cluster.node("old").start().await;
        write_pages(&old, 0..50);
        // A node that is one of its own seeds runs standalone after its timeout.
        let standalone = |node: NodeBuilder| {
            node.seed("10.0.0.1:7000").seed("10.0.0.2:7000").bootstrap_timeout(SECOND)
        };
        let lax = cluster.node("lax").with(standalone).start().await;
        cluster.settle().await;
        cluster.partition(&[&old], &[&lax]);
        cluster.settle().await;
        let lax = cluster.restart(&lax).await;
        sleep(20 * SECOND).await;
        assert!(lax.mesh().is_standalone());
        lax.shared(PAGES).synced().await.unwrap();

        cluster.link(&old, &lax).bandwidth(20_000);
        cluster.heal();
        while lax.cluster().instances("nebula.replica").len() < 2 {
            sleep(ms(100)).await;
        }
        let pages = cluster.node("new").start().await.shared(PAGES);
        pages.synced().await.unwrap();
        assert_eq!(pages.len(), 50, "seed {seed}");
    }
}

#[service(global)]
trait Report {
    #[api]
    async fn render(&self);
}

struct Renderer;

impl Report for Renderer {
    async fn render(&self) {
        sleep(4 * SECOND).await;
    }
}

/// The sizes are those of no state, an ordinary push, a final push, and more than that.
#[tokio::test(start_paused = true)]
async fn draining_source_counts_only_if_all_its_state_has_arrived() {
    for (count, has_other_writer) in [(0, false), (5, false), (5, true), (200, false), (900, false)]
    {
        let mut cluster = Cluster::new(3);
        let web = cluster.node("web").start().await;
        let old = cluster.node("old").serve(Renderer).start().await;
        old.shared(PAGES).synced().await.unwrap();
        write_pages(&old, 0..count);
        if has_other_writer {
            let tool = cluster.node("tool").start().await;
            tool.shared(STARTS).add(1).unwrap();
            cluster.shutdown(&tool).await.unwrap();
        }
        cluster.settle().await;

        let (reports, new) = (ReportClient::new(&web), cluster.node("new"));
        let stop = async {
            sleep(ms(200)).await;
            cluster.shutdown(&old).await
        };
        let start = async {
            sleep(2 * SECOND).await;
            let new = new.start().await;
            // With a write of its own, the two version vectors never become equal.
            new.shared(STARTS).add(1).unwrap();
            (new.shared(PAGES).synced().await, new)
        };
        let (_, stopped, (synced, new)) = tokio::join!(reports.render().into_future(), stop, start);
        if stopped.is_ok() {
            assert_eq!((synced, new.shared(PAGES).len()), (Ok(()), count as usize));
        } else {
            assert!(
                count == 900 && matches!(synced, Err(SharedError::SourceLeft(_))),
                "{synced:?}"
            );
        }
    }
}

#[tokio::test(start_paused = true)]
async fn only_a_lost_replica_blocks_the_sync_of_a_lone_node() {
    for was_replica in [false, true] {
        let mut cluster = Cluster::new(4);
        let server = cluster.node("server").start().await;
        let script = cluster.node("script").start().await;
        if was_replica {
            script.shared(PAGES).synced().await.unwrap();
        }
        cluster.settle().await;
        cluster.kill(&script);
        sleep(60 * SECOND).await;
        assert_eq!(server.shared(PAGES).synced().await.is_err(), was_replica);

        assert!(server.cluster().forget("script").await);
        server.shared(PAGES).synced().await.unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn slow_replicas_do_not_delay_the_sync_from_a_fast_one() {
    let mut cluster = Cluster::new(5);
    let mut nodes = start_seeds(&mut cluster).await;
    write_pages(&nodes[3], 0..200);
    sleep(5 * SECOND).await;

    for slow in [0, 1, 2, 3] {
        // The last node leaves a writer id, which the oldest lends to its successor.
        nodes[4].shared(STARTS).add(1).unwrap();
        cluster.shutdown(&nodes[4]).await.unwrap();
        for index in [slow, (slow + 1) % 4] {
            cluster.around(&nodes[index]).bandwidth(125_000);
        }
        nodes[4] = cluster.restart(&nodes[4]).await;

        let began = Instant::now();
        nodes[4].shared(PAGES).synced().await.unwrap();
        assert!(began.elapsed() < 5 * SECOND, "{:?}", began.elapsed());
        assert_eq!(nodes[4].shared(PAGES).len(), 200);
        cluster.repair();
    }
}

#[tokio::test(start_paused = true)]
async fn slow_shutdown_of_a_peer_does_not_fail_a_node_that_runs_without_most_seeds() {
    #[service(global)]
    trait Export {
        #[api(timeout = "60s")]
        async fn export(&self);
    }

    struct Slow;
    impl Export for Slow {
        async fn export(&self) {
            sleep(8 * SECOND).await;
        }
    }

    let mut cluster = Cluster::new(1);
    let seeds = |node: NodeBuilder| {
        let node = (1..=3).chain(50..54).fold(node, |it, n| it.seed(format!("10.0.0.{n}:7000")));
        node.bootstrap_timeout(5 * SECOND)
    };
    let builders = Vec::from_iter((1..=4).map(|n| cluster.node(format!("web-{n}")).with(seeds)));
    let nodes = join_all(builders.into_iter().map(|node| node.start())).await;
    nodes[3].serve(Slow).await.unwrap();
    sleep(20 * SECOND).await;
    join_all(nodes.iter().map(async |node| node.shared(PAGES).synced().await.unwrap())).await;
    write_pages(&nodes[0], 0..1);
    sleep(20 * SECOND).await;

    let client = ExportClient::new(&nodes[0]);
    let shutdown = async {
        sleep(ms(100)).await;
        cluster.shutdown(&nodes[3]).await.unwrap();
    };
    tokio::join!(client.export(), shutdown).0.unwrap();
    sleep(120 * SECOND).await;
    for node in &nodes[..3] {
        node.shared(PAGES).synced().await.unwrap();
    }
}
