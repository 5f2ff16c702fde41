//! Starting nodes reuse the writer ids of stopped nodes, and those of crashed nodes once they are
//! reclaimed.

use std::time::Duration;

use nebula::shared::{Counter, Key, Map};
use nebula::testing::{Cluster, TestNode};
use tokio::time::sleep;

const STARTS: Key<Counter> = Key::new("starts");
const SEEN: Key<Map<u32, u32>> = Key::new("seen");

/// Covers a suspicion, a reconnect and a round of anti-entropy.
const CONVERGENCE_TIME: Duration = Duration::from_secs(40);

/// Writes immediately, before the node can have inherited an id.
async fn write(node: &TestNode, number: u32) {
    node.shared(SEEN).insert(number, number).unwrap();
    node.shared(STARTS).add(1).unwrap().on(1).await.unwrap();
}

async fn start(cluster: &mut Cluster, name: &str) -> TestNode {
    let node = cluster.node(name).start().await;
    node.shared(STARTS).synced().await.unwrap();
    node
}

#[track_caller]
fn check(node: &TestNode, writes: u32) {
    assert_eq!(node.shared(STARTS).get(), i64::from(writes), "on {}", node.name());
    assert_eq!(node.shared(SEEN).len(), writes as usize, "on {}", node.name());
}

#[tokio::test(start_paused = true)]
async fn restarts_share_one_id_while_another_node_is_partitioned() {
    let mut cluster = Cluster::new(1);
    let (oldest, isolated) = (start(&mut cluster, "a").await, start(&mut cluster, "b").await);
    let mut web = cluster.node("web").start().await;
    write(&web, 0).await;
    sleep(Duration::from_secs(1)).await;
    check(&isolated, 1);
    cluster.partition(&[&isolated], &[&oldest, &web]);
    sleep(CONVERGENCE_TIME).await;
    isolated.shared(STARTS).add(1).unwrap();
    isolated.shared(SEEN).insert(1, 1_u32).unwrap();
    for number in 2..6 {
        cluster.shutdown(&web).await.unwrap();
        web = cluster.restart_as_new(&web).await;
        write(&web, number).await;
    }
    let error = oldest.reclaim_writer_ids().await.unwrap_err().to_string();
    assert!(error.contains("`nebula forget b`"), "{error}");

    cluster.heal();
    sleep(CONVERGENCE_TIME).await;
    [&oldest, &isolated, &web].into_iter().for_each(|node| check(node, 6));
    // Without the nodes that own ids, all ids are abandoned: one of `b`, and one of `web`.
    cluster.kill(&isolated);
    cluster.kill(&web);
    sleep(CONVERGENCE_TIME).await;
    assert!(oldest.cluster().forget("b").await && oldest.cluster().forget("web").await);
    assert_eq!(oldest.reclaim_writer_ids().await, Ok(2));
    check(&oldest, 6);
}

#[tokio::test(start_paused = true)]
async fn ids_of_crashed_nodes_are_reused_once_they_are_reclaimed() {
    let mut cluster = Cluster::new(2);
    let oldest = start(&mut cluster, "oldest").await;
    let mut web = cluster.node("web").start().await;
    write(&web, 0).await;
    for number in 1..=6 {
        web = cluster.restart(&web).await;
        write(&web, number).await;
        if number % 3 == 0 {
            cluster.settle().await;
            web.shared(STARTS).synced().await.unwrap();
            assert_eq!(web.reclaim_writer_ids().await, Ok(3));
        }
    }
    assert_eq!(web.reclaim_writer_ids().await, Ok(0));
    [&oldest, &web].into_iter().for_each(|node| check(node, 7));
    // The spare ids are lost with their custodian. Seven processes have used four ids.
    let oldest = cluster.restart(&oldest).await;
    cluster.settle().await;
    assert_eq!(oldest.reclaim_writer_ids().await, Ok(3));
}

#[tokio::test(start_paused = true)]
async fn rolling_restarts_need_no_further_ids() {
    let mut cluster = Cluster::new(3);
    cluster.everywhere().delay(Duration::from_millis(5));
    let mut nodes = Vec::new();
    for name in ["a", "b", "c"] {
        nodes.push(start(&mut cluster, name).await);
    }
    for number in 0..9 {
        let node = &mut nodes[number as usize % 3];
        cluster.shutdown(node).await.unwrap();
        *node = cluster.restart(node).await;
        write(node, number).await;
    }
    sleep(Duration::from_secs(1)).await;
    nodes.iter().for_each(|node| check(node, 9));
    // A node that writes nothing counts the ids after all others have crashed.
    let last = start(&mut cluster, "last").await;
    nodes.iter().for_each(|node| cluster.kill(node));
    sleep(CONVERGENCE_TIME).await;
    for node in &nodes {
        last.cluster().forget(node.name()).await;
    }
    assert_eq!(last.reclaim_writer_ids().await, Ok(3));
}
