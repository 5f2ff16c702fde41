//! A node without any settings reports no false majority and no false success of a shutdown.

use nebula::Service;
use nebula::plugin::{Host, Plugin};
use nebula::prelude::*;
use nebula::testing::run;

use crate::calls::quorum_errors::assert_too_few_live;

#[service(global)]
trait Ledger {
    #[api(idempotent)]
    async fn balance(&self) -> u64;
}

struct EmptyLedger;

impl Ledger for EmptyLedger {
    async fn balance(&self) -> u64 {
        0
    }
}

/// A write on one side of the partition and a read from the survivor would share no replica.
#[test]
fn undeclared_replicas_form_no_majority_in_a_partition_or_as_the_last_survivor() {
    run(1, async |mut cluster| {
        let assert_rejected = async |caller: &Node| {
            let error = LedgerClient::new(caller).balance().quorum(majority()).await.unwrap_err();
            assert!(error.to_string().contains("nothing defines its total"), "{error}");
        };
        let mut nodes = Vec::new();
        for name in ["a", "b", "c"] {
            nodes.push(cluster.node(name).serve(EmptyLedger).start().await);
        }
        cluster.settle().await;

        cluster.partition(&[&nodes[0], &nodes[1]], &[&nodes[2]]);
        cluster.settle().await;
        assert_rejected(&nodes[0]).await;

        cluster.heal();
        cluster.settle().await;
        for node in &nodes[..2] {
            cluster.shutdown(node).await.unwrap();
        }
        cluster.settle().await;
        assert_rejected(&nodes[2]).await;
    });
}

#[test]
fn declared_nodes_count_towards_a_majority_before_they_serve() {
    run(1, async |mut cluster| {
        let zones = [("a", "eu"), ("b", "eu"), ("c", "us"), ("d", "us"), ("e", "us")];
        let declare = |topology: Topology, (name, zone)| topology.node(name, [zone]).unwrap();
        let topology = zones.into_iter().fold(Topology::new(), declare);
        let mut nodes = Vec::new();
        for (name, zone) in zones {
            let node = cluster.node(name).tag(zone).with(|node| node.topology(topology.clone()));
            nodes.push(node.start().await);
        }
        for node in &nodes[..2] {
            node.serve(EmptyLedger).await.unwrap();
        }
        cluster.settle().await;

        let ledger = LedgerClient::new(&nodes[0]);
        assert_too_few_live(&ledger.balance().quorum(majority()).await.unwrap_err(), 2, 3);

        nodes[2].serve(EmptyLedger).await.unwrap();
        cluster.settle().await;
        let votes = ledger.balance().quorum(majority()).await.unwrap();
        assert_eq!((votes.required(), votes.total()), (3, 5));
    });
}

struct FailingFlush;

#[nebula::plugin]
impl Plugin for FailingFlush {
    async fn stop(&self, _: &Host) -> nebula::Result<()> {
        Err(nebula::Error::msg("cannot flush the ledger"))
    }
}

#[test]
fn shutdown_returns_the_error_of_a_stop_hook() {
    run(1, async |mut cluster| {
        let node = cluster.node("db").start().await;
        node.serve(Service::new(EmptyLedger).plugin(FailingFlush)).await.unwrap();

        let error = cluster.shutdown(&node).await.unwrap_err();
        assert!(error.to_string().contains("cannot flush the ledger"), "{error}");
    });
}
