//! The tools see quorums, selectors, call cycles and overloaded dependencies, in virtual time.

use std::time::Duration;

use nebula::Service;
use nebula::call::TraceContext;
use nebula::extend::NodeExt as _;
use nebula::extend::diagnostics::WorkKind;
use nebula::plugins::RateLimit;
use nebula::prelude::*;
use nebula::testing::{Cluster, TestNode};
use tokio::time::sleep;

use super::application::SECOND;
use super::found;
use crate::dashboard::work::totals;
use crate::rows::{WorkRow, graph_rows, work_rows};
use crate::survey::{Attempts, ClusterSnapshot, reports};

#[service(global, on = "&store")]
trait Ledger {
    #[api(idempotent)]
    async fn write(&self);
}

#[derive(Clone)]
struct Book;

impl Ledger for Book {
    async fn write(&self) {}
}

/// Three declared replicas, a caller and an operator.
async fn ledger(cluster: &mut Cluster) -> (Vec<TestNode>, LedgerClient, TestNode) {
    let names = ["db-1", "db-2", "db-3"];
    let topology =
        names.iter().fold(Topology::new(), |it, name| it.node(*name, ["store"]).unwrap());
    let mut replicas = Vec::new();
    for name in names {
        let topology = topology.clone();
        let node = cluster.node(name).tag("store").with(|it| it.topology(topology));
        replicas.push(node.serve(Book).start().await);
    }
    let web = cluster.node("web").start().await;
    let operator = cluster.node("operator").start().await;
    cluster.settle().await;
    (replicas, LedgerClient::new(&web), operator)
}

pub(super) fn repeat<F: Future<Output: Send> + Send + 'static>(
    period: Duration,
    work: impl Fn() -> F + Send + 'static,
) {
    tokio::spawn(async move {
        loop {
            tokio::spawn(work());
            sleep(period).await;
        }
    });
}

fn write_majorities(ledger: LedgerClient) {
    repeat(SECOND / 4, move || {
        let ledger = ledger.clone();
        async move { ledger.write().quorum(majority()).await.is_ok() }
    });
}

pub(super) async fn snapshot_after(seconds: u32, operator: &Node) -> ClusterSnapshot {
    sleep(seconds * SECOND).await;
    ClusterSnapshot::take(operator, Attempts::Two).await
}

#[track_caller]
pub(super) fn assert_finds(snapshot: &ClusterSnapshot, expected: &str) {
    let found = found(snapshot);
    let has_parts = |it: &String| expected.split('…').all(|part| it.contains(part));
    assert!(found.iter().any(has_parts), "{found:#?}\nlacks {expected}");
}

fn row(snapshot: &ClusterSnapshot, kind: WorkKind, name: &str) -> WorkRow {
    let rows = work_rows(&reports(&snapshot.responses));
    rows.into_iter().find(|it| it.kind == kind && it.name == name).unwrap()
}

fn tolerance(snapshot: &ClusterSnapshot) -> i64 {
    let row = snapshot.services.iter().find(|it| it.service == "Ledger").unwrap();
    row.quorum.as_ref().unwrap().tolerance
}

#[tokio::test(start_paused = true)]
async fn surplus_is_a_problem_once_it_outlasts_a_rollout_and_each_group_has_its_own() {
    let mut cluster = Cluster::new(1);
    for name in ["x0", "x1", "y0"] {
        let node =
            cluster.node(name).tag("store").with(|it| it.replica_group(&name[..1]).replicas(1));
        node.serve(Book).start().await;
    }
    let operator = cluster.node("operator").start().await;
    let snapshot = snapshot_after(20, &operator).await;
    assert_finds(&snapshot, "! replicas: Ledger in group x runs 2 replicas…as in a rollout");
    assert!(found(&snapshot).iter().all(|it| !it.contains("group y")), "{:#?}", found(&snapshot));
    let surplus = reports(&snapshot.responses).into_iter().flat_map(|(_, it)| &it.quorums);
    assert_eq!(Vec::from_iter(surplus.map(|it| it.surplus)), [1, 1, 0]);

    let snapshot = snapshot_after(300, &operator).await;
    assert_finds(&snapshot, "✗ replicas: Ledger in group x runs 2 replicas, but declares 1");
}

#[tokio::test(start_paused = true)]
async fn tolerance_falls_with_each_absent_member_until_the_quorum_is_lost() {
    let mut cluster = Cluster::new(1);
    let (replicas, ledger, operator) = ledger(&mut cluster).await;
    write_majorities(ledger);
    let snapshot = snapshot_after(20, &operator).await;
    assert_eq!(tolerance(&snapshot), 1);
    assert_eq!(row(&snapshot, WorkKind::Multicast, "Ledger.write").success_rate, Some(1.0));
    assert!(found(&snapshot).iter().all(|it| !it.contains("Ledger")), "{:#?}", found(&snapshot));

    cluster.shutdown(&replicas[2]).await.unwrap();
    let snapshot = snapshot_after(20, &operator).await;
    assert_eq!(tolerance(&snapshot), 0);
    assert_finds(&snapshot, "! replicas: Ledger cannot lose another member…db-3 is not up");

    operator.cluster().drain(replicas[1].id(), SECOND).await.unwrap();
    let snapshot = snapshot_after(40, &operator).await;
    assert_eq!(tolerance(&snapshot), -1);
    assert_finds(&snapshot, "✗ replicas: `Ledger.write` has no quorum…db-2 is drained…db-3");
    assert_finds(&snapshot, "✗ work: multicast `Ledger.write` has stopped succeeding on web");
    let text = found(&snapshot).join("\n");
    assert_eq!(text.matches("`Ledger.write` counts 3 members").count(), 1, "{text}");
    let reports = reports(&snapshot.responses);
    let graph = serde_json::json!(graph_rows(&reports));
    assert!(graph[0]["to"] == "Ledger" && graph[0]["is_failing"] == true, "{graph}");
    let calls = &serde_json::json!(totals(&work_rows(&reports), &reports))["calls"];
    assert_eq!(calls["failed_per_second"], calls["per_second"]);
    let service = snapshot.services.iter().find(|it| it.service == "Ledger").unwrap();
    assert!(service.failed_per_second > 3.0, "{service:?}");
    let web = snapshot.responses.iter().find(|it| it.name == "web").unwrap().id;
    let steps = operator.diagnostics().figures(web, 30 * SECOND).await.unwrap();
    assert!(steps.iter().any(|step| step.failures_per_second > 3.0), "{steps:?}");
}

#[tokio::test(start_paused = true)]
async fn all_that_misses_a_drained_member_is_failing_but_has_not_stopped() {
    let mut cluster = Cluster::new(1);
    let (replicas, ledger, operator) = ledger(&mut cluster).await;
    repeat(SECOND / 4, move || {
        let ledger = ledger.clone();
        async move { ledger.write().all().await.is_ok() }
    });
    sleep(20 * SECOND).await;
    operator.cluster().drain(replicas[1].id(), SECOND).await.unwrap();
    let snapshot = snapshot_after(60, &operator).await;
    assert_finds(&snapshot, "! work: multicast `Ledger.write` is failing…2 of 3…db-2 is drained");
    assert_eq!(row(&snapshot, WorkKind::Multicast, "Ledger.write").state, "failing");
}

/// Every 30 s, the next replica is drained, stopped and started again.
async fn assert_no_problem_during_restarts(restarts: usize) {
    let mut cluster = Cluster::new(1);
    let (mut replicas, ledger, operator) = ledger(&mut cluster).await;
    write_majorities(ledger);
    let broadcaster = LedgerClient::new(&operator);
    repeat(SECOND, move || {
        let ledger = broadcaster.clone();
        async move { ledger.write().all().await.is_ok() }
    });
    for step in 0..restarts * 6 {
        let replica = &mut replicas[step / 6 % 3];
        match step % 6 {
            1 => drop(operator.cluster().drain(replica.id(), SECOND).await.unwrap()),
            2 => cluster.shutdown(replica).await.unwrap(),
            4 => *replica = cluster.restart(replica).await,
            _ => {}
        }
        let snapshot = snapshot_after(5, &operator).await;
        assert_eq!(tolerance(&snapshot), i64::from(!(1..4).contains(&(step % 6))), "step {step}");
        let mut problems = found(&snapshot);
        // The load and the wall clock are those of this machine.
        problems.retain(|it| {
            it.starts_with('✗') && !it.starts_with("✗ load") && !it.starts_with("✗ clocks")
        });
        assert_eq!(problems, [""; 0], "step {step}");
    }
}

#[tokio::test(start_paused = true)]
async fn rolling_restart_of_replicas_raises_no_problem() {
    assert_no_problem_during_restarts(3).await;
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn nightly_hour_of_restarting_replicas_raises_no_problem() {
    assert_no_problem_during_restarts(120).await;
}

#[tokio::test(start_paused = true)]
async fn recorded_trace_has_the_multicast_call() {
    let mut cluster = Cluster::new(1);
    let (_replicas, ledger, operator) = ledger(&mut cluster).await;
    let trace = TraceContext::recorded();
    let replies = ledger.write().header("traceparent", trace.to_string()).all().await;
    assert!(replies.unwrap().is_complete());
    let (web, id) = (operator.nodes().by_name("web").unwrap().id(), trace.trace_hex().to_string());
    let samples = operator.diagnostics().samples(web, None, Some(&id)).await.unwrap().samples;
    let units = Vec::from_iter(samples.iter().map(|it| (it.kind, &*it.name, &*it.outcome)));
    assert_eq!(units, [(WorkKind::Multicast, "Ledger.write", "ok")]);
}

#[tokio::test(start_paused = true)]
async fn provider_that_its_contract_excludes_is_noted_and_listed_first() {
    let mut cluster = Cluster::new(1);
    for name in ["a", "b", "c"] {
        cluster.node(name).start().await;
    }
    cluster.node("z").tag("stores").serve(Book).start().await;
    let operator = cluster.node("operator").start().await;
    cluster.settle().await;
    let snapshot = snapshot_after(1, &operator).await;
    assert_finds(&snapshot, "! contracts: Ledger runs on z, which its selector `&store` excludes");
    let error = LedgerClient::new(&operator).write().no_wait().await.unwrap_err().to_string();
    assert!(error.contains("`Ledger.write`: z ("), "{error}");
}

#[service(global, max_concurrent = 4)]
trait Shop {
    #[api]
    async fn buy(&self) -> Result<u8, Status>;
    #[api]
    async fn discount(&self) -> u8;
}

#[service(global)]
trait Prices {
    #[api]
    async fn quote(&self) -> Result<u8, Status>;
}

struct Till(PricesClient);

impl Shop for Till {
    async fn buy(&self) -> Result<u8, Status> {
        Ok(self.0.quote().await?)
    }

    async fn discount(&self) -> u8 {
        1
    }
}

/// Calls back, if it has a client.
struct Catalogue(Option<ShopClient>);

impl Prices for Catalogue {
    async fn quote(&self) -> Result<u8, Status> {
        sleep(SECOND / 10).await;
        let Some(shop) = &self.0 else { return Ok(0) };
        Ok(shop.discount().await?)
    }
}

/// Makes six purchases at a time, once per second.
async fn shop(prices: fn(&Node) -> Service) -> ClusterSnapshot {
    let mut cluster = Cluster::new(1);
    let shop = cluster.node("shop").start().await;
    let backend = cluster.node("prices").start().await;
    shop.serve(Till(PricesClient::new(&shop))).await.unwrap();
    backend.serve(prices(&backend)).await.unwrap();
    let web = cluster.node("web").start().await;
    let operator = cluster.node("operator").start().await;
    cluster.settle().await;
    for _ in 0..6 {
        let client = ShopClient::new(&web);
        repeat(SECOND, move || {
            let client = client.clone();
            async move { client.buy().await.is_ok() }
        });
    }
    snapshot_after(40, &operator).await
}

#[tokio::test(start_paused = true)]
async fn deadlock_is_named_as_its_cycle() {
    let snapshot = shop(|node| Service::new(Catalogue(Some(ShopClient::new(node))))).await;
    assert_finds(
        &snapshot,
        "deadlock through the call cycle Shop → `Prices.quote` → `Shop.discount`",
    );
    let found = found(&snapshot);
    assert!(found.iter().all(|it| !it.contains("on more nodes")), "{found:#?}");

    let control = super::found(&shop(|_| Service::new(Catalogue(None))).await);
    assert!(control.iter().all(|it| !it.contains("cycle")), "{control:#?}");
}

#[tokio::test(start_paused = true)]
async fn overloaded_dependency_fails_its_caller() {
    let snapshot = shop(|_| Service::new(Catalogue(None)).plugin(RateLimit::per_second(1))).await;
    let row = row(&snapshot, WorkKind::Call, "Shop.buy");
    assert!(row.success_rate < Some(0.5) && row.causes.contains_key("overloaded"), "{row:?}");
}
