//! The snapshot of nodes through losses and restarts, and its refresh on demand.

use std::time::Duration;

use nebula::prelude::*;
use nebula::testing::{ms, run};
use tokio::time::{Instant, sleep};

const SECOND: Duration = Duration::from_secs(1);

fn disconnected(node: &Node) -> Vec<String> {
    let nodes = node.cluster().known_nodes().iter().filter(|node| !node.connected());
    nodes.map(|node| node.name().to_owned()).collect()
}

async fn refresh(node: &Node) -> Vec<String> {
    let stale = node.cluster().refresh_nodes(2 * SECOND).await;
    stale.iter().map(ToString::to_string).collect()
}

#[test]
fn lost_and_declared_nodes_are_known_but_not_connected() {
    run(1, async |mut cluster| {
        let declare = |topology: Topology, name| topology.node(name, ["db"]).unwrap();
        let topology = ["db-1", "db-2", "db-3"].into_iter().fold(Topology::new(), declare);
        let web = cluster.node("web").with(|it| it.topology(topology.clone())).start().await;
        let db = cluster.node("db-1").tag("db").start().await;
        let lost = cluster.node("lost").tag("gpu").start().await;
        let job = cluster.node("job").start().await;
        cluster.settle().await;
        assert_eq!(disconnected(&web), ["db-2", "db-3"]);
        assert_eq!(web.cluster().known_nodes().matching(&tag("db")).count(), 3);

        // Only a declared node is expected after its shutdown, and a lost one is never omitted.
        cluster.shutdown(&db).await.unwrap();
        cluster.shutdown(&job).await.unwrap();
        cluster.pause(&lost);
        for _ in 0..3000 {
            assert!(web.cluster().known_nodes().get(lost.id()).is_some());
            sleep(ms(10)).await;
        }
        assert_eq!(disconnected(&web), ["db-1", "db-2", "db-3", "lost"]);
        assert_eq!(web.nodes().len(), 1);
        let entry = web.cluster().known_nodes().by_name("lost").unwrap();
        assert!(entry.has_tag("gpu") && entry.last_seen() > Some(10 * SECOND), "{entry:?}");

        for is_hidden in [false, true] {
            let newcomer = cluster.node("new").with(|it| it.hidden(is_hidden)).start().await;
            assert_eq!(refresh(&newcomer).await, ["lost"], "{is_hidden}");
            cluster.shutdown(&newcomer).await.unwrap();
        }

        cluster.restart(&db).await;
        assert!(web.cluster().forget("lost").await);
        sleep(5 * SECOND).await;
        assert_eq!(disconnected(&web), ["db-2", "db-3"]);
    });
}

#[test]
fn refresh_fetches_current_gauges_and_names_the_nodes_that_did_not_answer() {
    run(1, async |mut cluster| {
        let mut nodes = Vec::new();
        for name in ["a", "b", "c"] {
            nodes.push(cluster.node(name).start().await);
        }
        cluster.settle().await;
        let set = |value| nodes.iter().for_each(|node| node.gauge("free").unwrap().set(value));
        let values = || Vec::from_iter(nodes[0].nodes().iter().map(|node| node.gauge("free")));
        for value in [1.0, 2.0] {
            set(value);
            let began = Instant::now();
            assert_eq!(refresh(&nodes[0]).await, [""; 0]);
            assert_eq!(values(), [Some(value); 3]);
            assert!(nodes[0].nodes().iter().all(|node| node.last_seen() <= Some(SECOND)));
            assert!(began.elapsed() < ms(100), "the gauges may have been broadcast");
        }

        cluster.kill(&nodes[1]);
        set(3.0);
        assert_eq!(refresh(&nodes[0]).await, ["b"]);
        assert_eq!(nodes[0].nodes().by_name("c").unwrap().gauge("free"), Some(3.0));
    });
}

#[test]
fn restarted_node_shows_no_metrics_of_its_previous_run() {
    for (seed, crashes) in [(1, false), (2, true)] {
        run(seed, async |mut cluster| {
            let web = cluster.node("web").start().await;
            let _other = cluster.node("other").start().await;
            let gpu = cluster.node("gpu").start().await;
            gpu.gauge("model_loaded").unwrap().set(1.0);
            sleep(20 * SECOND).await;
            if crashes {
                cluster.kill(&gpu);
            } else {
                cluster.shutdown(&gpu).await.unwrap();
            }

            let gpu = cluster.restart(&gpu).await;
            let incarnation = |node: &Node| node.mesh().record(&gpu.id()).map(|it| it.incarnation);
            while incarnation(&web) != incarnation(&gpu) {
                sleep(ms(1)).await;
            }
            for _ in 0..100 {
                sleep(ms(100)).await;
                let Some(entry) = web.nodes().get(gpu.id()) else { continue };
                assert_eq!(entry.gauge("model_loaded"), None);
                assert!(entry.runtime().is_none_or(|it| it.uptime < 15 * SECOND), "{entry:?}");
            }
            assert!(web.nodes().get(gpu.id()).unwrap().runtime().is_some());
        });
    }
}

#[test]
fn gauges_return_with_a_node_that_was_declared_dead() {
    run(1, async |mut cluster| {
        let web = cluster.node("web").start().await;
        let gpu = cluster.node("gpu").start().await;
        gpu.gauge("model_loaded").unwrap().set(1.0);
        cluster.settle().await;
        cluster.pause(&gpu);
        sleep(20 * SECOND).await;
        cluster.resume(&gpu);
        sleep(30 * SECOND).await;
        assert_eq!(web.nodes().get(gpu.id()).unwrap().gauge("model_loaded"), Some(1.0));
    });
}

#[test]
fn outage_of_one_node_does_not_erase_the_metrics_of_others() {
    run(1, async |mut cluster| {
        let mut nodes = Vec::new();
        for number in 0..6 {
            let node = cluster.node(format!("gpu-{number}")).start().await;
            node.gauge("model_loaded").unwrap().set(1.0);
            nodes.push(node);
        }
        sleep(20 * SECOND).await;

        let (lost, healthy) = nodes.split_first().unwrap();
        cluster.partition(&[lost], &Vec::from_iter(healthy));
        sleep(20 * SECOND).await;
        cluster.heal();

        for _ in 0..200 {
            sleep(ms(100)).await;
            for peer in healthy {
                let entry = healthy[0].nodes().get(peer.id()).unwrap();
                assert!(entry.gauge("model_loaded").is_some() && entry.runtime().is_some());
            }
        }
    });
}
