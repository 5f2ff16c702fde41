//! Three replicas on a simulated network, in virtual time.

use std::time::Duration;

use nebula::testing::Cluster;
use openraft::rt::WatchReceiver;
use openraft_kv::{Replica, StoreClient, node_name};
use tokio::time::sleep;

/// Large enough that a snapshot has several chunks.
fn value(key: u32) -> String {
    format!("{key:01000}")
}

/// Returns the keys whose writes were acknowledged.
async fn write(store: &StoreClient, keys: std::ops::Range<u32>) -> Vec<u32> {
    let mut acknowledged = Vec::new();
    for key in keys {
        if store.put(key.to_string(), value(key)).await.is_ok() {
            acknowledged.push(key);
        }
        sleep(Duration::from_millis(5)).await;
    }
    acknowledged
}

#[tokio::test(start_paused = true)]
async fn acknowledged_writes_survive_leader_crash() {
    let mut cluster = Cluster::new(7);
    let mut nodes = Vec::new();
    for id in 1..=3 {
        nodes.push(cluster.node(node_name(id)).start().await);
    }
    let client = cluster.node("client").start().await;
    let store = StoreClient::new(&client);
    cluster.settle().await;

    let first = Replica::start(&nodes[0], 1).await.unwrap();
    let second = Replica::start(&nodes[1], 2).await.unwrap();
    let before = write(&store, 0..150).await;
    assert_eq!(before.len(), 150);

    // The log has been compacted, so the third replica can catch up only from a snapshot.
    assert!(first.raft.metrics().borrow_watched().purged.is_some());
    assert!(second.raft.metrics().borrow_watched().purged.is_some());
    let third = Replica::start(&nodes[2], 3).await.unwrap();
    let wait = third.raft.wait(Some(Duration::from_secs(10)));
    wait.applied_index_at_least(Some(150), "catch up").await.unwrap();

    let mut replicas = vec![first, second, third];
    let crash = async {
        sleep(Duration::from_millis(100)).await;
        let leader =
            replicas.iter().position(|r| r.raft.metrics().borrow_watched().state.is_leader());
        let leader = leader.expect("no leader");
        cluster.kill(&nodes[leader]);
        // `kill` stops the node, but not the tasks of openraft.
        replicas.remove(leader).raft.shutdown().await.unwrap();
    };
    let (after, ()) = tokio::join!(write(&store, 150..250), crash);
    assert!(after.len() >= 95, "only {} of 100 writes were acknowledged", after.len());

    // Let the follower learn of the last commit.
    sleep(Duration::from_secs(1)).await;
    for key in before.into_iter().chain(after) {
        assert_eq!(store.get(key.to_string()).await.unwrap(), Some(value(key)));
        for replica in &replicas {
            assert_eq!(replica.machine.get(&key.to_string()), Some(value(key)));
        }
    }
}
