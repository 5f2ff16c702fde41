//! A drain keeps a declared majority, counting only the replicas that can vote.

use nebula::prelude::*;
use nebula::testing::{Cluster, TestNode};

use super::*;
use crate::survey::{Attempts, ClusterSnapshot};

const SECOND: Duration = Duration::from_secs(1);

#[service(global)]
trait Ledger {
    #[api]
    async fn write(&self) -> Result<(), String>;
}

#[derive(Clone, Copy, Debug)]
enum Disk {
    Healthy,
    Full,
    Hung,
}

impl Ledger for Disk {
    async fn write(&self) -> Result<(), String> {
        match self {
            Self::Healthy => Ok(()),
            Self::Full => Err("disk full".to_owned()),
            Self::Hung => std::future::pending().await,
        }
    }
}

/// Returns three replicas that get majority calls, and an operator.
async fn start(cluster: &mut Cluster, disks: [Disk; 3]) -> (Vec<TestNode>, TestNode) {
    let mut replicas = Vec::new();
    for (name, disk) in ["db-1", "db-2", "db-3"].into_iter().zip(disks) {
        replicas.push(cluster.node(name).with(|it| it.replicas(3)).serve(disk).start().await);
    }
    let web = cluster.node("web").start().await;
    let operator = cluster.node("operator").start().await;
    cluster.settle().await;
    let ledger = LedgerClient::new(&web);
    tokio::spawn(async move {
        loop {
            let _ = ledger.write().quorum(majority()).await;
            sleep(SECOND).await;
        }
    });
    sleep(15 * SECOND).await;
    (replicas, operator)
}

async fn try_drain(operator: &Node, name: &str) -> Result<(), u8> {
    let nodes = cli::NodeSelection { node: Some(name.to_owned()), on: None };
    let options = cli::DrainCommand { nodes, timeout: 30 * SECOND, force: false };
    drain_with(operator, &options, false, Output::Table).await.map_err(|error| error.status())
}

/// The tolerance that `services` shows, if it lists the service.
async fn tolerance(operator: &Node) -> Option<i64> {
    let services = ClusterSnapshot::take(operator, Attempts::Two).await.services;
    Some(services.into_iter().find(|it| !it.is_retired)?.quorum?.tolerance)
}

#[tokio::test(start_paused = true)]
async fn replica_that_fails_every_call_is_no_spare() {
    for disk in [Disk::Full, Disk::Hung] {
        let mut cluster = Cluster::new(1);
        let (_, operator) = start(&mut cluster, [Disk::Healthy, Disk::Healthy, disk]).await;
        assert_eq!(tolerance(&operator).await, Some(0), "{disk:?}");
        assert_eq!(try_drain(&operator, "db-1").await, Err(4), "{disk:?}");
        assert_eq!(try_drain(&operator, "db-3").await, Ok(()), "{disk:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn errors_lose_the_quorum_unless_all_replicas_return_them() {
    for (first, expected) in [(Disk::Healthy, -1), (Disk::Full, 1)] {
        let mut cluster = Cluster::new(1);
        let (_, operator) = start(&mut cluster, [first, Disk::Full, Disk::Full]).await;
        assert_eq!(tolerance(&operator).await, Some(expected), "{first:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn replica_whose_crash_is_not_yet_detected_is_no_spare() {
    let mut cluster = Cluster::new(1);
    let (replicas, operator) = start(&mut cluster, [Disk::Healthy; 3]).await;
    cluster.kill(&replicas[2]);
    assert_eq!(try_drain(&operator, "db-1").await, Err(4));
}

#[tokio::test(start_paused = true)]
async fn concurrent_drains_leave_a_majority() {
    let mut cluster = Cluster::new(1);
    let (replicas, operator) = start(&mut cluster, [Disk::Healthy; 3]).await;
    let (first, second) = tokio::join!(try_drain(&operator, "db-1"), try_drain(&operator, "db-2"));
    assert!(first.is_err() || second.is_err());
    assert_eq!(replicas[0].is_drained(), first.is_ok());
    assert_eq!(replicas[1].is_drained(), second.is_ok());
    cluster.settle().await;
    LedgerClient::new(&operator).write().quorum(majority()).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn called_quorum_is_listed_after_its_last_replica_has_left() {
    let mut cluster = Cluster::new(1);
    let (replicas, operator) = start(&mut cluster, [Disk::Healthy; 3]).await;
    for replica in &replicas {
        cluster.shutdown(replica).await.unwrap();
    }
    sleep(40 * SECOND).await;
    assert!(tolerance(&operator).await.is_some_and(i64::is_negative));
}

#[tokio::test(start_paused = true)]
async fn caches_with_a_count_can_be_drained_down_to_the_last() {
    let mut cluster = Cluster::new(1);
    let (_, operator) = crate::doctor::tests::caches::start(&mut cluster, 2).await;
    for name in ["cache-0", "cache-1", "cache-2"] {
        assert_eq!(try_drain(&operator, name).await, Ok(()), "{name}");
    }
    assert_eq!(try_drain(&operator, "cache-3").await, Err(4));
}

#[service(global)]
trait Feed {
    /// Sends nothing, and ends after this time.
    #[api]
    async fn follow(&self, time: Duration) -> impl Stream<Item = ()>;
}

struct Quiet;

impl Feed for Quiet {
    async fn follow(&self, time: Duration) -> impl Stream<Item = ()> {
        nebula::stream::StreamExt::take_until(nebula::stream::pending(), sleep(time))
    }
}

#[tokio::test(start_paused = true)]
async fn drain_waits_for_a_stream_until_its_timeout_and_never_aborts_it() {
    for (time, expected) in [(20 * SECOND, Ok(())), (60 * SECOND, Err(1))] {
        let mut cluster = Cluster::new(1);
        let worker = cluster.node("worker-1").serve(Quiet).start().await;
        let _spare = cluster.node("worker-2").serve(Quiet).start().await;
        let operator = cluster.node("operator").start().await;
        cluster.settle().await;
        let mut feed = FeedClient::new(&operator).follow(time).to(worker.id()).await.unwrap();

        assert_eq!(try_drain(&operator, "worker-1").await, expected);
        assert!(feed.next().await.is_none());
    }
}
