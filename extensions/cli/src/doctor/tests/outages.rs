//! `doctor` tells apart outages that look alike to their callers, in virtual time.

use std::sync::Arc;

use nebula::prelude::*;
use nebula::testing::{Cluster, TestNode};
use tokio::sync::Mutex;
use tokio::time::sleep;

use super::application::SECOND;
use super::diagnose;
use super::quorums::{assert_finds, repeat, snapshot_after};
use crate::rows::work_rows;
use crate::survey::{ClusterSnapshot, query_within, reports};

#[service(global)]
trait Table {
    #[api(timeout = "1s")]
    async fn write(&self);
    #[api(timeout = "600s")]
    async fn vacuum(&self);
    #[api]
    async fn configure(&self) -> Result<(), String>;
    #[api]
    async fn lookup(&self, panics: bool);
    #[api(timeout = "1s")]
    async fn rows(&self) -> impl Stream<Item = ()>;
}

#[derive(Clone)]
struct Replica {
    name: &'static str,
    lock: Arc<Mutex<()>>,
}

impl Table for Replica {
    async fn write(&self) {
        drop(self.lock.lock().await);
    }

    async fn vacuum(&self) {
        let _lock = self.lock.lock().await;
        sleep(500 * SECOND).await;
    }

    async fn configure(&self) -> Result<(), String> {
        if self.name == "db-2" { Err("read-only".into()) } else { Ok(()) }
    }

    async fn lookup(&self, panics: bool) {
        assert!(!panics, "negative weight");
    }

    async fn rows(&self) -> impl Stream<Item = ()> {
        sleep(500 * SECOND).await;
        nebula::stream::iter([()])
    }
}

/// Three replicas that declare only their count, and a caller that writes to their majority.
async fn start() -> (Cluster, Vec<TestNode>, TestNode) {
    let mut cluster = Cluster::new(1);
    let mut replicas = Vec::new();
    for name in ["db-1", "db-2", "db-3"] {
        let node = cluster.node(name).with(|it| it.replicas(3));
        replicas.push(node.serve(Replica { name, lock: Arc::default() }).start().await);
    }
    let web = cluster.node("web").start().await;
    cluster.settle().await;
    let table = TableClient::new(&web);
    repeat(SECOND / 4, move || {
        let table = table.clone();
        async move { table.write().quorum(majority()).await.is_ok() }
    });
    sleep(10 * SECOND).await;
    (cluster, replicas, web)
}

async fn observe(cluster: &mut Cluster, seconds: u32) -> ClusterSnapshot {
    let operator = cluster.node("operator").start().await;
    snapshot_after(seconds, &operator).await
}

#[track_caller]
fn assert_never_says(snapshot: &ClusterSnapshot, phrases: &[&str]) {
    let findings = format!("{:#?}", diagnose(snapshot));
    assert!(phrases.iter().all(|phrase| !findings.contains(phrase)), "{findings}");
}

#[tokio::test(start_paused = true)]
async fn slow_links_are_not_blamed_on_the_handler() {
    let (mut cluster, replicas, web) = start().await;
    // A brief hang of the handlers must not hide the cause.
    TableClient::new(&web).vacuum().timeout(SECOND * 3 / 2).to("db-2").await.unwrap_err();
    for replica in &replicas[1..] {
        cluster.link(&web, replica).delay(SECOND * 6 / 10);
    }
    let snapshot = observe(&mut cluster, 30).await;
    assert_finds(&snapshot, "times out on db-2, db-3…the network…why Table.write --from web");
    assert_never_says(&snapshot, &["handler waits", "nebula drain", "use other nodes"]);
}

#[tokio::test(start_paused = true)]
async fn timeouts_name_the_long_call_that_preceded_them() {
    let (mut cluster, _replicas, web) = start().await;
    let table = TableClient::new(&web);
    tokio::spawn(async move { table.vacuum().to("db-2").await });
    let snapshot = observe(&mut cluster, 30).await;
    assert_finds(&snapshot, "`Table.write` times out on db-2…`Table.vacuum` has run on db-2 for");
    assert_never_says(&snapshot, &["the network"]);
}

#[tokio::test(start_paused = true)]
async fn replicas_that_left_are_named_without_a_topology() {
    let (mut cluster, replicas, _web) = start().await;
    let operator = cluster.node("operator").start().await;
    cluster.shutdown(&replicas[2]).await.unwrap();
    let snapshot = snapshot_after(10, &operator).await;
    assert_finds(&snapshot, "! replicas: Table cannot lose another member…db-3 left");
    assert_never_says(&snapshot, &["no node is missing"]);

    cluster.shutdown(&replicas[1]).await.unwrap();
    let snapshot = snapshot_after(20, &operator).await;
    assert_finds(&snapshot, "✗ replicas: a majority of Table…db-2 left…db-3 left");
    assert_finds(&snapshot, "✗ work: multicast `Table.write`…`nebula why Table.write`");
}

#[tokio::test(start_paused = true)]
async fn multicast_that_gets_every_reply_blames_the_replies() {
    let (mut cluster, _replicas, web) = start().await;
    let table = TableClient::new(&web);
    repeat(SECOND, move || {
        let table = table.clone();
        async move { table.configure().all().await.is_ok() }
    });
    let snapshot = observe(&mut cluster, 30).await;
    assert_finds(&snapshot, "multicast `Table.configure`…replies are errors");
    assert_finds(&snapshot, "more errors on db-2…read-only");
    assert_never_says(&snapshot, &["restore the nodes"]);
}

#[tokio::test(start_paused = true)]
async fn node_that_panics_less_often_is_not_called_healthy() {
    let (mut cluster, _replicas, web) = start().await;
    let table = TableClient::new(&web);
    for call in 0..100 {
        for (node, period) in [("db-1", 30), ("db-2", 10)] {
            let panics = call % period == 0;
            assert_eq!(table.lookup(panics).to(node).await.is_err(), panics);
        }
        sleep(SECOND / 10).await;
    }
    let snapshot = observe(&mut cluster, 2).await;
    assert_finds(&snapshot, "`Table.lookup` panics on db-2");
    assert_never_says(&snapshot, &["not on db-1", "nebula drain"]);
}

#[tokio::test(start_paused = true)]
async fn stream_that_never_opens_is_failing_work() {
    let (mut cluster, _replicas, web) = start().await;
    let table = TableClient::new(&web);
    repeat(SECOND, move || {
        let table = table.clone();
        async move { table.rows().to("db-1").await.is_ok() }
    });
    let snapshot = observe(&mut cluster, 20).await;
    assert_finds(&snapshot, "✗ calls: `Table.rows` times out on db-1");
    let rows = work_rows(&reports(&snapshot.responses));
    let row = rows.iter().find(|row| row.name == "Table.rows").unwrap();
    assert!(row.state != "ok" && row.success_rate == Some(0.0), "{row:?}");
}

#[tokio::test(start_paused = true)]
async fn frozen_node_does_not_cost_the_reports_of_the_others() {
    let (cluster, replicas, web) = start().await;
    cluster.pause(&replicas[0]);
    let responses = query_within(&web, SECOND / 2).await;
    assert_eq!(Vec::from_iter(responses.iter().map(|it| &*it.name)), ["db-2", "db-3"]);
}
