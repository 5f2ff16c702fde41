//! What the versions change about totals, topologies and the completeness of a fleet.

use std::fs;

use nebula::call::QuorumError;
use nebula::nodes::{Topology, node};
use nebula::prelude::*;
use released_70dcba00::{CatalogClient, Device, SECOND, TillClient};
use tokio::time::sleep;

use crate::fixture::{assert_by_version, start_replicas};

const NAMES: [&str; 4] = ["a-1", "a-2", "a-3", "a-4"];

fn topology(size: usize) -> Topology {
    NAMES[..size].iter().fold(Topology::new(), |it, name| it.node(*name, ["db", "a"]).unwrap())
}

#[test]
fn node_of_another_role_counts_if_it_matches_the_selector() {
    assert_by_version([3, 3, 4], async |mut cluster| {
        let topology = topology(3).node("web", ["web"]).unwrap();
        start_replicas(&mut cluster, &NAMES[..3], |it| it.topology(topology.clone())).await;
        let web = cluster.node("web").tag("web").with(|it| it.topology(topology)).start().await;
        cluster.settle().await;

        let catalog = CatalogClient::new(&web);
        assert_eq!(catalog.host().on(sel!(&db)).quorum(majority()).await.unwrap().total(), 3);
        catalog.host().quorum(majority()).await.unwrap().total()
    });
}

#[test]
fn call_to_some_of_the_counted_replicas_is_complete() {
    assert_by_version([true, true, false], async |mut cluster| {
        let nodes = start_replicas(&mut cluster, &["a-1", "a-2", "b-1"], |it| it.replicas(3)).await;
        let replies = CatalogClient::new(&nodes[0]).host().on(sel!(&a)).all().await.unwrap();
        assert_eq!(replies.ok().count(), 2);
        replies.is_complete()
    });
}

#[test]
fn majority_tolerates_topologies_that_differ_by_one_node() {
    assert_by_version([None, None, Some(4)], async |mut cluster| {
        let nodes = start_replicas(&mut cluster, &NAMES[..3], |it| it.topology(topology(3))).await;
        nodes[1].reload_topology(topology(4)).unwrap();
        sleep(5 * SECOND).await;

        match CatalogClient::new(&nodes[0]).host().quorum(majority()).await {
            Ok(votes) => Some(votes.total()),
            Err(QuorumError::TopologyMismatch { .. }) => None,
            Err(other) => panic!("{other:?}"),
        }
    });
}

#[test]
fn topology_file_is_reloaded() {
    assert_by_version([2, 2, 3], async |mut cluster| {
        let dir = tempfile::tempdir().unwrap();
        let (file, config) = (dir.path().join("topology.toml"), dir.path().join("node.toml"));
        let declare = |size: usize| {
            let nodes = NAMES[..size].iter().map(|name| format!("{name} = ['db', 'a']\n"));
            fs::write(&file, format!("[nodes]\n{}", String::from_iter(nodes))).unwrap();
        };
        declare(2);
        fs::write(&config, format!("topology = '{}'", file.display())).unwrap();
        let nodes = start_replicas(&mut cluster, &NAMES[..2], |it| it.config_file(&config)).await;

        declare(3);
        sleep(10 * SECOND).await;
        CatalogClient::new(&nodes[0]).host().quorum(majority()).await.unwrap().total()
    });
}

#[test]
fn call_to_a_leaf_without_its_host_is_complete_while_a_hub_is_lost() {
    assert_by_version([true, true, false], async |mut cluster| {
        let web = cluster.node("web").start().await;
        let mut hubs = Vec::new();
        for name in ["hub-1", "hub-2"] {
            hubs.push(cluster.node(name).tag("nebula.hub").start().await);
        }
        let leaf = cluster.node("till@shop").serve(Device).start().await;
        sleep(10 * SECOND).await;
        let other_hub = hubs.iter().find(|hub| leaf.mesh().hub() != Some(hub.id()));
        cluster.kill(other_hub.unwrap());
        sleep(10 * SECOND).await;

        let till = TillClient::new(&web);
        assert!(till.ping().on(node("till@shop")).all().await.unwrap().is_complete());
        let replies = till.ping().on(node("till")).all().await.unwrap();
        assert_eq!(replies.ok().count(), 1);
        replies.is_complete()
    });
}
