//! The providers of a service that resynchronizes are no quorum, and need no `forget`.

use nebula::Service;
use nebula::plugin::{Host, Plugin};
use nebula::prelude::*;
use nebula::testing::{Cluster, TestNode};

use super::found;
use super::quorums::{assert_finds, snapshot_after};

#[service(global)]
pub(crate) trait Flags {
    #[api(idempotent)]
    async fn invalidate(&self);
}

struct Cache;

impl Flags for Cache {
    async fn invalidate(&self) {}
}

#[nebula::plugin]
impl Plugin for Cache {
    async fn resync(&self, _: &Host) -> nebula::Result<()> {
        Ok(())
    }
}

/// Returns four caches that declare this replica count, and an operator.
pub(crate) async fn start(cluster: &mut Cluster, count: u16) -> (Vec<TestNode>, TestNode) {
    cluster.constant_samples();
    let mut caches = Vec::new();
    for number in 0..4 {
        let node = cluster.node(format!("cache-{number}")).with(|it| it.replicas(count));
        let node = node.start().await;
        node.serve(Service::new(Cache).plugin(Cache)).await.unwrap();
        caches.push(node);
    }
    let operator = cluster.node("operator").start().await;
    cluster.settle().await;
    (caches, operator)
}

#[tokio::test(start_paused = true)]
async fn surplus_of_caches_is_reported_only_if_they_get_majority_calls() {
    let mut cluster = Cluster::new(1);
    let (caches, operator) = start(&mut cluster, 1).await;
    assert_eq!(found(&snapshot_after(20, &operator).await), [""; 0]);

    FlagsClient::new(&caches[0]).invalidate().quorum(majority()).await.unwrap();
    assert_finds(&snapshot_after(1, &operator).await, "✗ replicas: Flags runs 4 replicas");
}

#[tokio::test(start_paused = true)]
async fn lost_caches_need_no_operator_while_another_one_serves() {
    let mut cluster = Cluster::new(1);
    let (caches, operator) = start(&mut cluster, 0).await;
    caches[..2].iter().for_each(|cache| cluster.kill(cache));
    let snapshot = snapshot_after(30, &operator).await;
    assert_finds(&snapshot, "✗ lost: cache-1 on…clears within a minute");
    let findings = found(&snapshot).concat();
    assert!(!findings.contains("forget") && !findings.contains("majority"), "{findings}");

    let snapshot = snapshot_after(60, &operator).await;
    assert_finds(&snapshot, "! lost: cache-0, cache-1 stopped responding");
    assert!(!found(&snapshot).concat().contains('✗'), "{:#?}", found(&snapshot));
    assert!(FlagsClient::new(&operator).invalidate().missing_nodes().await.is_empty());
    assert!(operator.cluster().known_nodes().iter().all(|node| node.connected()));

    let _witness = cluster.node("witness").start().await;
    cluster.settle().await;
    caches[2..].iter().for_each(|cache| cluster.kill(cache));
    assert_finds(&snapshot_after(120, &operator).await, "✗ lost: cache-3 on…nebula forget cache-3");
}
