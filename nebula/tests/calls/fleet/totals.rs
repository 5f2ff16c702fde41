//! The total of a majority, and the nodes that a result lists as missing.

use std::sync::Arc;

use macula::rpc::{DeadlineBudget, Headers, Request};
use nebula::prelude::*;
use nebula::testing::{Cluster, TestNode, ms, run};
use tokio::time::{Instant, sleep};

use super::fixture::*;
use crate::calls::quorum_errors::assert_too_few_live;

fn topology() -> Topology {
    (0..5).fold(Topology::new(), |all, at| all.node(format!("app-{at:03}"), ["db"]).unwrap())
}

/// Starts these of the five declared nodes.
async fn declared(cluster: &mut Cluster, names: Vec<String>) -> Vec<TestNode> {
    let mut nodes = Vec::new();
    for name in names {
        let node = cluster.node(name).tag("db").with(|node| node.topology(topology()));
        nodes.push(node.serve(App::new(7, &Arc::default())).start().await);
    }
    cluster.settle().await;
    nodes
}

#[test]
fn new_caller_uses_the_topology_of_the_providers_and_can_wait_for_enough_of_them() {
    run(1, async |mut cluster| {
        declared(&mut cluster, names([0])).await;
        let web = cluster.node("web").start().await;
        let admin = AdminClient::new(&web);
        assert_too_few_live(&admin.value().quorum(majority()).await.unwrap_err(), 1, 3);
        assert_too_few_live(
            &admin.value().on(sel!(&db)).quorum(majority()).await.unwrap_err(),
            1,
            3,
        );

        let waiting = admin.value().wait_for_provider().quorum(majority());
        let (votes, _) = tokio::join!(waiting, async {
            sleep(ms(500)).await;
            declared(&mut cluster, names([1, 2])).await
        });
        let votes = votes.unwrap();
        assert_eq!((votes.required(), votes.total()), (3, 5));
        assert_eq!(votes.missing(), names([3, 4]));
    });
}

#[test]
fn majority_is_rejected_while_the_topology_cannot_be_fetched() {
    run(1, async |mut cluster| {
        let nodes = declared(&mut cluster, names([0])).await;
        let web = cluster.node("web").start().await;
        cluster.settle().await;
        cluster.pause(&nodes[0]);
        let admin = AdminClient::new(&web);
        let error = admin.value().timeout(ms(1000)).quorum(majority()).await.unwrap_err();
        assert!(error.to_string().contains("no provider has sent its topology"), "{error}");
        cluster.resume(&nodes[0]);
        assert_too_few_live(&admin.value().quorum(majority()).await.unwrap_err(), 1, 3);
    });
}

#[test]
fn failed_fetch_is_retried_although_no_record_changes() {
    run(1, async |mut cluster| {
        let nodes = declared(&mut cluster, names([0])).await;
        // Until the reload, the reply does not match the announced hash.
        let next = topology().node("app-005", ["db"]).unwrap();
        nodes[0].mesh().set_topology(Some(next.hash().to_bytes())).unwrap();
        let web = cluster.node("web").start().await;
        cluster.settle().await;
        let admin = AdminClient::new(&web);
        let (result, ()) = tokio::join!(admin.value().quorum(majority()), async {
            sleep(ms(1500)).await;
            nodes[0].reload_topology(next).unwrap();
        });
        assert_too_few_live(&result.unwrap_err(), 1, 4);
    });
}

#[test]
fn topology_keeps_its_wire_format() {
    run(1, async |mut cluster| {
        let fleet = Fleet::start(&mut cluster, &[1]).await;
        let topology = Topology::from_toml("[nodes]\na = []\n'b@h' = ['eu', 'db']").unwrap();
        fleet.nodes[0].reload_topology(topology).unwrap();
        let request = Request {
            method: nebula_util::fnv::method_id("nebula.topology", "get"),
            key: *b"lines-v1",
            body: Default::default(),
            headers: Headers::new(),
            term: DeadlineBudget::fixed(Instant::now() + ms(1000)),
            moved: None,
            sent: None,
            leave_if_silent: false,
            is_paced: false,
        };
        let response = fleet.web.mesh().call_to(fleet.nodes[0].id(), request).await;
        assert_eq!(response.result.unwrap(), "a\nb@h db eu\n");
    });
}

#[test]
fn named_nodes_count_when_absent_and_an_undefined_total_is_rejected() {
    run(1, async |mut cluster| {
        let fleet = Fleet::start(&mut cluster, &[1]).await;
        let call = || fleet.admin.value().on(node("app-000") | node("b") | node("web"));
        assert_too_few_live(&call().quorum(majority()).await.unwrap_err(), 1, 2);
        assert_eq!(call().all().await.unwrap().missing(), ["b", "web"]);

        // Without the names, nothing defines the total.
        let error = fleet.admin.value().quorum(majority()).await.unwrap_err();
        assert!(error.to_string().contains("nothing defines its total"), "{error}");
    });
}

#[test]
fn topology_edit_vetoes_a_majority_only_if_it_changes_several_voters() {
    run(1, async |mut cluster| {
        let nodes = declared(&mut cluster, names([0, 1, 2])).await;
        let web = cluster.node("web").start().await;
        for (tag, is_reached) in [("web", true), ("db", false)] {
            let edited = topology().node("new-1", [tag]).unwrap().node("new-2", [tag]).unwrap();
            nodes[2].reload_topology(edited).unwrap();
            cluster.settle().await;
            for caller in [&nodes[0], &nodes[2], &web] {
                match AdminClient::new(caller).value().on(sel!(&db)).quorum(majority()).await {
                    Ok(votes) if is_reached => assert_eq!(votes.total(), 5),
                    Err(QuorumError::TopologyMismatch { .. }) if !is_reached => {}
                    other => panic!("{tag}, {}: {other:?}", caller.name()),
                }
            }
        }
    });
}

#[test]
fn results_list_the_declared_nodes_beyond_a_partition() {
    run(1, async |mut cluster| {
        let nodes = declared(&mut cluster, names([0, 1, 2, 3, 4])).await;
        cluster.partition(&[&nodes[0], &nodes[1], &nodes[2]], &[&nodes[3], &nodes[4]]);
        cluster.settle().await;
        let admin = AdminClient::new(&nodes[0]);
        let replies = admin.value().all().await.unwrap();
        assert!(replies.ok().count() == 3 && !replies.is_complete());
        assert_eq!((replies.len(), replies.total(), replies.missing()), (5, 5, &*names([3, 4])));
        let agreement = admin.value().agreed(majority()).await.unwrap();
        assert_eq!(agreement.answers().missing(), names([3, 4]));
        assert_eq!(admin.value().missing_nodes().await, names([3, 4]));

        let minority = AdminClient::new(&nodes[4]);
        let call = minority.value().among(topology().names());
        assert_too_few_live(&call.quorum(majority()).await.unwrap_err(), 2, 3);
    });
}

#[test]
fn lost_and_drained_providers_are_missing_without_a_topology() {
    run(1, async |mut cluster| {
        let fleet = Fleet::start(&mut cluster, &[1, 2, 3, 4]).await;
        assert!(fleet.admin.value().all().await.unwrap().is_complete());
        fleet.apply(&cluster, 0, Fault::Killed).await;
        fleet.apply(&cluster, 2, Fault::Drained).await;
        cluster.shutdown(&fleet.nodes[3]).await.unwrap();
        cluster.settle().await;
        assert_eq!(fleet.admin.value().all().await.unwrap().missing(), names([0, 2]));
        assert_eq!(fleet.admin.value().on(sel!(&eu)).missing_nodes().await, names([0]));
        fleet.web.cluster().forget("app-000").await;
        assert_eq!(fleet.admin.value().missing_nodes().await, names([2]));
    });
}

#[service(global)]
trait Sidecar {
    #[api]
    async fn ping(&self);
}

struct IdleSidecar;

impl Sidecar for IdleSidecar {
    async fn ping(&self) {}
}

#[test]
fn declared_replacement_stays_missing_without_the_service() {
    run(1, async |mut cluster| {
        let nodes = declared(&mut cluster, names([0, 1, 2, 3, 4])).await;
        cluster.kill(&nodes[3]);
        cluster.shutdown(&nodes[4]).await.unwrap();
        cluster.settle().await;
        for name in names([3, 4]) {
            cluster.node(name).tag("db").serve(IdleSidecar).start().await;
        }
        cluster.settle().await;
        let admin = AdminClient::new(&nodes[0]);
        assert_eq!(admin.value().all().await.unwrap().missing(), names([3, 4]));

        // The topology still declares both nodes, however their predecessors stopped.
        sleep(ms(12_000)).await;
        assert_eq!(admin.value().all().await.unwrap().missing(), names([3, 4]));
    });
}
