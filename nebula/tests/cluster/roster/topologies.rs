//! Rosters of declared nodes.

use std::assert_matches;

use nebula::testing::run;

use super::*;

fn topology(replicas: &[&str]) -> Topology {
    replicas.iter().fold(Topology::new(), |it, name| it.node(*name, ["store"]).unwrap())
}

async fn write(caller: &Node) -> Result<usize, QuorumError<()>> {
    let votes = StoreClient::new(caller).put().on(sel!(&store)).quorum(majority()).await?;
    Ok(votes.total())
}

#[test]
fn two_groups_with_their_own_topologies_get_no_majorities() {
    run(1, async |mut cluster| {
        let mut nodes = Vec::new();
        for names in [["blue-1", "blue-2"], ["green-1", "green-2"]] {
            nodes.extend(
                start_replicas(&mut cluster, &names, |it| it.topology(topology(&names))).await,
            );
        }
        for caller in [&nodes[0], &nodes[2]] {
            let error = write(caller).await.unwrap_err();
            assert_matches!(error, QuorumError::TopologyMismatch { .. }, "{error}");
        }
    });
}

#[test]
fn call_is_incomplete_until_the_topology_of_the_providers_arrives() {
    for is_multicast in [true, false] {
        run(1, async |mut cluster| {
            let declare = |it: NodeBuilder| it.topology(topology(&["a", "b"]));
            let nodes = start_replicas(&mut cluster, &["a"], declare).await;
            let web = cluster.node("web").start().await;
            cluster.settle().await;
            let store = StoreClient::new(&web);
            store.put().await.unwrap();
            cluster.link(&web, &nodes[0]).delay(SECOND * 6 / 10);
            tokio::time::sleep(10 * SECOND).await;
            if is_multicast {
                let replies = store.put().on(sel!(&store)).all().await.unwrap();
                assert!(!replies.is_complete(), "{replies:?}");
            } else {
                store.get().on(sel!(&store)).failover_if(Option::is_none).await.unwrap_err();
            }
        });
    }
}

#[test]
fn call_without_a_wait_for_providers_still_fetches_their_topology() {
    run(1, async |mut cluster| {
        let nodes = start_replicas(&mut cluster, &["a"], |it| it.topology(topology(&["a"]))).await;
        let web = cluster.node("web").start().await;
        cluster.settle().await;
        let store = StoreClient::new(&web);
        for names in [&["a"][..], &["a", "b"]] {
            nodes[0].reload_topology(topology(names)).unwrap();
            cluster.settle().await;
            let replies = store.put().on(sel!(&store)).no_wait().all().await.unwrap();
            assert_eq!(replies.missing(), &names[1..]);
        }
    });
}

#[test]
fn larger_of_two_topologies_counts_unless_they_differ_by_several_voters() {
    run(4, async |mut cluster| {
        let names = ["a", "b", "c", "d", "e"];
        let three = |it: NodeBuilder| it.topology(topology(&names[..3]));
        let nodes = start_replicas(&mut cluster, &names[..3], three).await;
        let web = cluster.node("web").start().await;
        for (size, total) in [(2, Some(3)), (4, Some(4)), (5, None)] {
            nodes[1].reload_topology(topology(&names[..size])).unwrap();
            cluster.settle().await;
            for caller in [&nodes[0], &nodes[1], &web] {
                assert_eq!(write(caller).await.ok(), total, "{}, {size}", caller.name());
            }
        }
    });
}

/// The new voter starts with the new topology, and then the others reload it.
#[test]
fn voters_are_added_one_at_a_time() {
    run(2, async |mut cluster| {
        let names = ["a", "b", "c", "d", "e"];
        let mut nodes =
            start_replicas(&mut cluster, &names[..3], |it| it.topology(topology(&names[..3])))
                .await;
        for count in [4, 5] {
            let next = topology(&names[..count]);
            nodes.extend(
                start_replicas(&mut cluster, &names[count - 1..count], |it| {
                    it.topology(next.clone())
                })
                .await,
            );
            assert_eq!(write(&nodes[0]).await.unwrap(), count - 1);
            nodes.iter().for_each(|node| node.reload_topology(next.clone()).unwrap());
            cluster.settle().await;
            assert_eq!(write(&nodes[0]).await.unwrap(), count);
        }
    });
}

#[test]
fn declared_nodes_of_another_role_count_unless_the_selector_excludes_them() {
    run(3, async |mut cluster| {
        let (replicas, webs) = (["a", "b", "c"], ["web-1", "web-2", "web-3", "web-4"]);
        let all =
            webs.iter().fold(topology(&replicas), |it, name| it.node(*name, ["web"]).unwrap());
        let nodes = start_replicas(&mut cluster, &replicas, |it| it.topology(all.clone())).await;
        for name in webs {
            cluster.node(name).tag("web").with(|it| it.topology(all.clone())).start().await;
        }
        cluster.settle().await;
        assert_all_callers_get(&mut cluster, &nodes[0], Err((3, 4)), &webs).await;
        assert_eq!(write(&nodes[0]).await.unwrap(), 3);

        // A declared node keeps counting, even after a graceful shutdown.
        cluster.shutdown(&nodes[2]).await.unwrap();
        cluster.settle().await;
        let missing = [&["c"], &webs[..]].concat();
        assert_all_callers_get(&mut cluster, &nodes[0], Err((2, 4)), &missing).await;
        assert_eq!(write(&nodes[0]).await.unwrap(), 3);
    });
}
