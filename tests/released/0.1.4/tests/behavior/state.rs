//! What the versions change about shared state, retained events, voters and jobs tables.

use std::fs;

use nebula::BehaviorVersion::V0_1_4;
use nebula::event;
use nebula::lock::LockError;
use nebula::pubsub::MissedReason;
use nebula::shared::{Counter, Key, SharedError};
use nebula::testing::TestRealm;
use nebula_gateway::probes;
use nebula_jobs::Jobs;
use nebula_voter::Voter;
use released_70dcba00::{CatalogClient, PATIENCE, Postgres, SECOND, until};
use serde::{Deserialize, Serialize};
use tokio::time::{sleep, timeout};

use crate::fixture::{assert_by_version, get, run_0_1_4};

const VISITS: Key<Counter> = Key::new("visits");

#[test]
fn shutdown_fails_if_no_replica_has_taken_a_write() {
    assert_by_version([false, false, true], async |mut cluster| {
        let (db, web) = (cluster.node("db").start().await, cluster.node("web").start().await);
        for node in [&db, &web] {
            node.shared(VISITS).synced().await.unwrap();
        }
        cluster.partition(&[&db], &[&web]);
        cluster.settle().await;
        web.shared(VISITS).add(1).unwrap();
        cluster.shutdown(&web).await.is_err()
    });
}

#[test]
fn no_node_syncs_from_one_whose_file_is_unreadable() {
    let dir = tempfile::tempdir().unwrap();
    fs::write(dir.path().join("shared.redb"), "no database").unwrap();
    run_0_1_4(async |mut cluster| {
        let db = cluster.node("db").start().await;
        db.persist_shared(dir.path()).await.unwrap_err();
        let web = cluster.node("web").start().await;
        let result = web.shared(VISITS).synced().await;
        assert!(matches!(result, Err(SharedError::NotSynced(_))), "{result:?}");
    });
}

#[event(key = product, keep_last)]
#[derive(Debug, Deserialize, Serialize)]
struct Price {
    product: String,
}

#[test]
fn subscription_reports_a_publisher_that_is_slow_to_send_its_retained_events() {
    assert_by_version([false, false, true], async |mut cluster| {
        let (db, web) = (cluster.node("db").start().await, cluster.node("web").start().await);
        db.publish(Price { product: "tea".into() }).await.unwrap();
        let _first = web.subscribe::<Price>().await.unwrap();
        cluster.settle().await;

        cluster.everywhere().delay(SECOND * 7 / 10);
        let mut prices = web.subscribe::<Price>().await.unwrap();
        let item = timeout(10 * SECOND, prices.next()).await;
        matches!(item, Ok(Some(Err(missed))) if missed.reason == MissedReason::NotFetched)
    });
}

#[test]
fn voter_is_ready_before_the_others_have_ever_started() {
    assert_by_version([true, false, true], async |mut cluster| {
        let node = cluster.node("db-3").start().await;
        let voter = Voter::in_memory().among(["db-1", "db-2", "db-3"]);
        let _voter = voter.start_on(&node).await.unwrap();
        sleep(20 * SECOND).await;
        get(probes(&node), "/ready", &[]).await.status() == 200
    });
}

#[test]
fn partitioned_node_knows_neither_the_leader_nor_the_held_locks() {
    run_0_1_4(async |mut cluster| {
        let (db, web) = (cluster.node("db").start().await, cluster.node("web").start().await);
        let _voter = Voter::in_memory().among(["db"]).start_on(&db).await.unwrap();
        let _held = db.lock("billing").timeout(PATIENCE).await.unwrap();
        let mut watch = web.cluster().watch_leader("billing");
        assert!(watch.changed().await.unwrap().is_some() && watch.is_known());

        cluster.partition(&[&db], &[&web]);
        assert_eq!(timeout(PATIENCE, watch.changed()).await, Ok(Some(None)));
        assert!(!watch.is_known());
        let held = web.cluster().held_locks().await;
        assert!(matches!(held, Err(LockError::Unavailable { .. })), "{held:?}");
    });
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn running_node_waits_for_the_rows_of_restored_jobs_tables() {
    let postgres = Postgres::start();
    let node = TestRealm::new().node("web").behavior_version(V0_1_4).start().await.unwrap();
    let (jobs, catalog) =
        (Jobs::connect(&node, postgres.url()).await.unwrap(), CatalogClient::new(&node));
    let first = jobs.add(catalog.locate()).await.unwrap();

    let dump = postgres.dump();
    let is_data = |line: &&str| line.starts_with("INSERT INTO") || line.contains(".setval(");
    let (data, schema): (Vec<_>, Vec<_>) = dump.lines().partition(is_data);
    postgres
        .sql(&format!("drop schema public cascade; create schema public; {}", schema.join("\n")));
    let added = timeout(5 * SECOND, jobs.add(catalog.locate())).await;
    assert!(!matches!(added, Ok(Ok(_))), "{added:?}");

    postgres.sql(&data.join("\n"));
    until("the restore", async || jobs.add(catalog.locate()).await.is_ok_and(|id| id != first))
        .await;
    assert!(jobs.show(first).await.unwrap().is_some());
    node.shutdown().await.unwrap();
}
