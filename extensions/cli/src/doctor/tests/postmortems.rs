//! Outages from public reports. For each, the verdict starts with the cause and fits on a screen,
//! and no view calls healthy what the shop's client sees failing.

use futures_util::StreamExt as _;
use nebula::extend::diagnostics::{IncidentKind, WorkKind};
use tokio::time::sleep;

use super::application::SECOND;
use super::quorums::repeat;
use super::shop::{Fault, PricingClient, RatesClient, Shop};
use crate::doctor::verdict::Health::{self, Degraded, Healthy, Unhealthy};
use crate::doctor::{Verdict, run_checks, screen};
use crate::rows::{ServiceHealth, failing_providers, failure_rows, work_rows};
use crate::survey::{Attempts, ClusterSnapshot, reports};

pub(super) const WIDTH: usize = 80;

/// Leaves out the findings that depend on this machine's load and clock, and the conflict between
/// the two versions of `Cache`, which are in different modules only because they share a program.
pub(super) fn verdict(snapshot: &ClusterSnapshot) -> Verdict {
    let mut findings = run_checks(snapshot);
    findings.retain(|it| !["load", "clocks", "contracts"].contains(&it.check));
    Verdict::new(findings, snapshot)
}

async fn snapshot(shop: &Shop) -> ClusterSnapshot {
    ClusterSnapshot::take(shop.node("operator"), Attempts::Two).await
}

/// A shop that has run for long enough to have baselines.
async fn healthy_shop(has_policy: bool) -> Shop {
    let shop = Shop::start(has_policy).await;
    sleep(45 * SECOND).await;
    assert_healthy(&shop).await;
    shop
}

async fn assert_healthy(shop: &Shop) {
    let verdict = verdict(&snapshot(shop).await);
    assert!(verdict.causes.is_empty(), "{}", screen::render(&verdict, WIDTH, true).join("\n"));
    assert!(["calls", "work"].iter().all(|id| verdict.passed.iter().any(|it| it.id == *id)));
    assert!(!std::mem::take(&mut *shop.purchases.lock()).contains(&false));
}

async fn assert_explained(shop: &Shop, health: Health, cause: &str) -> ClusterSnapshot {
    sleep(35 * SECOND).await;
    let snapshot = snapshot(shop).await;
    let verdict = verdict(&snapshot);
    let lines = screen::render(&verdict, WIDTH, false);
    println!("{}\n\n{}", lines.join("\n"), screen::render(&verdict, WIDTH, true).join("\n"));
    let first_lines = lines[..3].join("\n");
    assert!(cause.split('…').all(|part| first_lines.contains(part)), "the cause is not {cause}");
    assert_eq!(verdict.health(), health);
    assert_eq!(verdict.causes.iter().filter(|it| it.health() > Healthy).count(), 1);
    assert!(screen::rows(&lines, WIDTH) < 24);
    assert!(verdict.passed.iter().all(|it| it.id != "calls" && it.id != "work"));

    let purchases = shop.purchases.lock().clone();
    let are_purchases_failing = purchases.iter().rev().take(40).any(|is_ok| !is_ok);
    assert_eq!(are_purchases_failing, health == Unhealthy);
    if are_purchases_failing {
        assert_views_show(&snapshot, "Checkout.buy", "shop");
    }
    snapshot
}

/// `work`, `calls`, `why` and `services` all say that the method fails on the node.
#[track_caller]
fn assert_views_show(snapshot: &ClusterSnapshot, method: &str, node: &str) {
    let reports = reports(&snapshot.responses);
    let work = work_rows(&reports);
    let row = work.iter().find(|it| it.name == method && it.kind == WorkKind::Call).unwrap();
    assert!(row.state != "ok" && row.success_rate < Some(0.95), "{row:?}");
    let failures = failure_rows(&reports, None);
    assert!(failures.iter().any(|it| it.method == method), "{failures:#?}");
    assert!(failing_providers(&reports, method, None).contains_key(node));
    let service = snapshot.services.iter().find(|it| method.starts_with(&it.service)).unwrap();
    assert_ne!(service.state, ServiceHealth::Ok, "{service:?}");
}

async fn assert_fault_is_explained(fault: Fault, health: Health, cause: &str) -> ClusterSnapshot {
    let shop = healthy_shop(false).await;
    shop.inject(fault);
    assert_explained(&shop, health, cause).await
}

#[track_caller]
fn assert_text(snapshot: &ClusterSnapshot, present: &str, absent: &str) {
    let text = screen::render(&verdict(snapshot), WIDTH, true).join("\n");
    assert!(text.contains(present) && !text.contains(absent), "{text}");
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn nightly_healthy_hour_raises_nothing() {
    let shop = Shop::start(false).await;
    for _ in 0..120 {
        sleep(30 * SECOND).await;
        assert_healthy(&shop).await;
    }
}

/// grafana/loki#3360
#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn three_of_five_replicas_die() {
    let mut shop = healthy_shop(false).await;
    for name in ["db-4", "db-5"] {
        shop.add(name).await;
    }
    sleep(15 * SECOND).await;
    ["db-1", "db-2", "db-3"].iter().for_each(|name| shop.cluster.kill(shop.node(name)));
    let snapshot = assert_explained(&shop, Unhealthy, "exceeded (Ledger)…✗ lost: db-").await;
    assert_text(&snapshot, "↳ ! seeds", "\n! ");
}

/// databendlabs/openraft#2080
#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn caller_is_partitioned_from_two_replicas() {
    let shop = healthy_shop(false).await;
    shop.cluster.partition(&[shop.node("shop")], &[shop.node("db-2"), shop.node("db-3")]);
    assert_explained(&shop, Unhealthy, "shop cannot reach db-2…shop cannot reach db-3").await;
}

/// memgraph/memgraph#2580
#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn majority_hides_a_hung_replica() {
    let cause = "`Ledger.write` times out on db-2";
    let snapshot = assert_fault_is_explained(Fault::HungReplica, Degraded, cause).await;
    assert_views_show(&snapshot, "Ledger.write", "db-2");
    assert_text(&snapshot, "succeed, but miss these nodes", "use other nodes");
    let verdict = verdict(&snapshot);
    let failing = verdict.causes[0].findings().find(|it| it.text.contains("is failing on db-2"));
    let words = Vec::from_iter(failing.unwrap().text.split(' '));
    let counts = words.windows(5).find(|it| it[1..4] == ["of", "the", "last"]).unwrap();
    assert_eq!(counts[0], counts[4], "the total includes healthy nodes");
}

/// scylladb/scylladb#13752
#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn old_node_cannot_decode_a_broadcast() {
    let cause = "`Cache.invalidate`…on cache-2…Category";
    let snapshot = assert_fault_is_explained(Fault::NewVariant, Unhealthy, cause).await;
    assert_views_show(&snapshot, "Cache.invalidate", "cache-2");
    assert_text(&snapshot, "fix what makes the method fail", "restore the nodes");
}

/// apache/iotdb#15436
#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn drained_cache_misses_each_broadcast() {
    let shop = healthy_shop(false).await;
    shop.node("operator").cluster().drain(shop.node("cache-1").id(), SECOND).await.unwrap();
    assert_explained(&shop, Unhealthy, "out of service: cache-1…nebula resume cache-1").await;
}

/// grpc/grpc-java#8252
#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn streams_hold_all_slots() {
    let mut shop = healthy_shop(false).await;
    shop.add("report").await;
    for pricing in [(); 8].map(|()| PricingClient::new(shop.node("report"))) {
        tokio::spawn(async move { pricing.watch().await.unwrap().count().await });
    }
    // By then, the caller's statistics no longer have these calls.
    sleep(60 * SECOND).await;
    let cause =
        "8 slots on price are held by 8 × `Pricing.watch`…8 from report…give `Pricing.watch`";
    assert_explained(&shop, Unhealthy, cause).await;
}

/// aws/eks-charts#478
#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn typo_in_the_policy_denies_a_nested_call() {
    let shop = healthy_shop(true).await;
    shop.grant_pricing_to("shpo");
    assert_explained(&shop, Unhealthy, "may not call `Pricing.quote`").await;
}

/// dragonflydb/dragonfly-operator#426
#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn provider_is_in_a_restart_loop() {
    let shop = healthy_shop(false).await;
    let restarts = async {
        loop {
            shop.cluster.kill(shop.node("price"));
            sleep(9 * SECOND).await;
            shop.cluster.restart(shop.node("price")).await;
            sleep(3 * SECOND).await;
        }
    };
    let diagnosis = async {
        sleep(20 * SECOND).await;
        assert_explained(&shop, Unhealthy, "price keeps restarting").await
    };
    tokio::select! {
        () = restarts => {}
        _ = diagnosis => {}
    }
}

/// dhis2/dhis2-core#25029, Team-Commonly/commonly#454
#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn innermost_service_has_no_database_connection() {
    let cause = "`Rates.get` has stopped succeeding…no database connection";
    let snapshot = assert_fault_is_explained(Fault::NoConnection, Unhealthy, cause).await;
    assert_views_show(&snapshot, "Rates.get", "rates");

    let checkout = snapshot.services.iter().find(|it| it.service == "Checkout").unwrap();
    assert_eq!(checkout.problem.as_deref(), Some("`Checkout.buy` is failing"));
    assert!(checkout.calls_per_second > 0.0, "{checkout:?}");
    assert!(checkout.failed_per_second >= 0.995 * checkout.calls_per_second, "{checkout:?}");
    let failures = failure_rows(&reports(&snapshot.responses), Some("Rates"));
    assert_eq!(failures[0].error, "method error on rates: pool (503): no database connection");
}

/// taoshidev/vanta-network#895
#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn wedged_backend_drains_the_slots_of_its_callers() {
    assert_fault_is_explained(Fault::WedgedBackend, Unhealthy, "`Rates.get`…handler waits for")
        .await;
}

/// markmhendrickson/neotoma#2217
#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn two_slow_reads_hold_a_pool_of_two() {
    let shop = healthy_shop(false).await;
    for rates in [(); 2].map(|()| RatesClient::new(shop.node("web"))) {
        tokio::spawn(async move { rates.scan().await });
    }
    assert_explained(&shop, Unhealthy, "2 slots on rates are held by 2 × `Rates.scan`").await;
}

/// grpc/grpc#8603
#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn bounded_services_call_each_other() {
    assert_fault_is_explained(Fault::CallBack, Unhealthy, "deadlock through the call cycle").await;
}

/// milvus-io/milvus#21650
#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn new_caller_needs_a_method_that_the_server_lacks() {
    let cause = "`Pricing.offer` finds no eligible node";
    assert_fault_is_explained(Fault::NewMethod, Unhealthy, cause).await;
}

/// cnosdb/cnosdb#1433
#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn full_disk_fails_the_writes_that_need_all_replicas() {
    let cause = "`Ledger.write`…on db-2…no space left on device";
    let snapshot = assert_fault_is_explained(Fault::FullDisk, Unhealthy, cause).await;
    assert_views_show(&snapshot, "Ledger.write", "db-2");
    assert_text(&snapshot, "the dependencies of db-2", "nebula drain");
}

/// gitpod-io/gitpod#11836
#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn reply_outgrows_the_message_limit() {
    let cause = "`Pricing.quote` exceeds the message size limit";
    let snapshot = assert_fault_is_explained(Fault::LargeReply, Unhealthy, cause).await;
    assert_views_show(&snapshot, "Pricing.quote", "price");
}

/// incident.io's postmortem of a poison pill
#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn poison_pill_makes_a_worker_panic() {
    let cause = "`Pricing.quote` panics on price…negative quantity";
    let snapshot = assert_fault_is_explained(Fault::PoisonPill, Unhealthy, cause).await;
    assert_views_show(&snapshot, "Pricing.quote", "price");
}

/// cnosdb/cnosdb#1449
#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn replica_stops_while_another_has_a_full_disk() {
    let shop = healthy_shop(false).await;
    shop.inject(Fault::FullDiskOfOneVote);
    sleep(35 * SECOND).await;
    assert_text(&snapshot(&shop).await, "no space left on device", "has no quorum");

    shop.cluster.kill(shop.node("db-3"));
    sleep(35 * SECOND).await;
    let verdict = verdict(&snapshot(&shop).await);
    println!("{}", screen::render(&verdict, WIDTH, true).join("\n"));
    let roots = Vec::from_iter(verdict.causes.iter().map(|cause| &cause.roots[0].text));
    assert_eq!(verdict.health(), Unhealthy);
    assert!(roots.iter().any(|root| root.contains("no space left on device")));
    assert!(roots.iter().any(|root| root.starts_with("db-3")));
}

/// succinctlabs/sp1-cluster#163
#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn handler_blocks_its_thread() {
    let cause = "`Pricing.quote` blocked its thread on price…spawn_blocking";
    assert_fault_is_explained(Fault::BlockedThread, Unhealthy, cause).await;
}

/// scylladb/scylladb#4220
#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn node_leaks_file_descriptors() {
    let cause = "out of file descriptors: price…find the leak";
    let snapshot = assert_fault_is_explained(Fault::DescriptorLeak, Unhealthy, cause).await;
    assert_text(&snapshot, "Too many open files", "MACULA_COOKIE");
}

/// CertPulse's postmortem of an expired certificate
#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn certificate_of_a_provider_expires() {
    let shop = healthy_shop(false).await;
    let price = snapshot(&shop).await.nodes.into_iter().find(|node| node.name == "price").unwrap();
    let host = price.address.unwrap().ip().to_string();

    // Certificates expire by the wall clock, so this records the incident that a peer would.
    shop.cluster.kill(shop.node("price"));
    let peer = shop.node("shop").mesh().clone();
    repeat(SECOND, move || {
        peer.note_incident(IncidentKind::CertificateRejected, &host, "certificate `price` expired");
        async {}
    });

    let snapshot = assert_explained(&shop, Unhealthy, "certificate `price` expired").await;
    assert_text(&snapshot, "↳ ✗ lost: price", "\n✗ lost");
}
