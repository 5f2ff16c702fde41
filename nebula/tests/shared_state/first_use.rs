//! Nodes that have not received the shared state yet.

use std::assert_matches;

use nebula::shared::{Key, Set, SharedError};
use nebula::testing::{Cluster, TestNode, ms, run};
use test_support::CapturedLog;

const ADMINS: Key<Set<String>> = Key::new("admins");

async fn start_with_admins(cluster: &mut Cluster) -> TestNode {
    let node = cluster.node("old").start().await;
    node.shared(ADMINS).insert("ada").unwrap();
    node.shared(ADMINS).insert("bob").unwrap();
    // Writes have timestamps in milliseconds of the wall clock, which is not paused.
    std::thread::sleep(ms(2));
    node
}

#[tokio::test(start_paused = true)]
async fn removal_before_the_initial_sync_removes_only_earlier_values() {
    for stops in [false, true] {
        let mut cluster = Cluster::new(1);
        let old = start_with_admins(&mut cluster).await;
        let new = cluster.node("new").start().await;
        let admins = new.shared(ADMINS);
        admins.remove("bob").unwrap();
        old.shared(ADMINS).insert("bob").unwrap();
        let removal = admins.remove("ada").unwrap();
        if stops {
            cluster.shutdown(&new).await.unwrap();
        } else {
            removal.on(1).await.unwrap();
        }
        assert_eq!(old.shared(ADMINS).values().unwrap(), ["bob"]);
    }
}

#[tokio::test(start_paused = true)]
async fn isolated_node_is_not_synced_until_it_has_reached_its_cluster() {
    for restarts in [false, true] {
        let mut cluster = Cluster::new(2);
        let old = start_with_admins(&mut cluster).await;
        let mut new = cluster.node("new").start().await;
        cluster.settle().await;
        cluster.partition(&[&old], &[&new]);
        cluster.settle().await;
        if restarts {
            new = cluster.restart(&new).await;
        }
        let admins = new.shared(ADMINS);
        assert_matches!(admins.synced().await, Err(SharedError::NotSynced(_)));
        cluster.heal();
        cluster.settle().await;
        admins.synced().await.unwrap();
        assert!(admins.contains("ada"));
    }
}

#[test]
fn last_replica_of_a_running_cluster_warns_when_it_stops() {
    test_support::isolate!();
    let log = CapturedLog::default();
    tracing_subscriber::fmt().with_ansi(false).with_writer(log.clone()).init();
    for (replicates, is_partitioned, warnings) in
        [(true, false, 0), (false, false, 1), (true, true, 2)]
    {
        run(3, async |mut cluster| {
            let old = start_with_admins(&mut cluster).await;
            let new = cluster.node("new").start().await;
            if replicates {
                new.shared(ADMINS).synced().await.unwrap();
            }
            cluster.settle().await;
            if is_partitioned {
                cluster.partition(&[&old], &[&new]);
                cluster.settle().await;
            }
            assert_eq!(cluster.shutdown(&old).await.is_err(), is_partitioned);
        });
        assert_eq!(log.lines("no node took over").len(), warnings);
    }
}
