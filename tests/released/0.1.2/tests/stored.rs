//! Opens the files that 93d7a749 wrote in formats that are new since c0a4ff2c. `contracts.rs` opens
//! the contract files.

use std::fs;
use std::time::Duration;

use nebula::nodes::node;
use nebula::prelude::*;
use nebula::testing::TestRealm;
use nebula::trust::{PolicyMode, PolicyStatus, Role, Token, TrustError};
use nebula_jobs::admin::{Change, JobFilter, JobState};
use nebula_jobs::{JobId, Jobs};
use released_93d7a749::{
    Device, LedgerClient, Log, PATIENCE, Postgres, Price, REALM, SECOND, Samples, Shelf,
    StockClient, TillClient, ledgers, next, price, sorted, stored, until, wait_for_outcome,
};
use released_c0a4ff2c::{TasksClient, Worker};

fn read(name: &str) -> String {
    fs::read_to_string(stored(name)).unwrap()
}

/// Restores a table. Whatever the clock says, its leases have expired, and only the jobs with these
/// ids have not reached their time.
async fn restore(name: &str, later: &str, node: &Node) -> (Postgres, Jobs) {
    let postgres = Postgres::start();
    postgres.sql(&read(name));
    postgres.sql(&format!(
        "update nebula_jobs set due = least(due, now()),
             lease = case when lease is not null then least(lease, now()) end
         where id not in ({later})"
    ));
    let jobs = Jobs::connect(node, postgres.url()).await.unwrap();
    (postgres, jobs)
}

async fn ids(jobs: &Jobs) -> Vec<JobId> {
    jobs.list(&JobFilter::default()).await.unwrap().iter().map(|job| job.id).collect()
}

/// It has the jobs of `stored-c0a4ff2c/jobs.sql`.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn interrupted_migration_resumes_from_format_3() {
    let worker = Worker { is_fixed: true, ..Worker::default() };
    let node = TestRealm::new().node("new").serve(worker.clone()).start().await.unwrap();
    let (postgres, jobs) = restore("jobs-3.sql", "5", &node).await;
    let tasks = TasksClient::new(&node);
    assert_eq!(ids(&jobs).await, [1, 2, 3, 5, 6, 7, 8]);
    assert_eq!(jobs.add(tasks.run("duplicate")).unique("stored").await, Ok(5));
    assert_eq!(jobs.paused().await.unwrap(), ["Tasks.export"]);

    jobs.run().await.unwrap();
    until("the due jobs", async || ids(&jobs).await == [1, 3, 5, 6, 7]).await;
    wait_for_outcome(&jobs, 6, "done", JobState::Scheduled).await;
    assert_eq!(sorted(worker.log.lines()), ["cron 1/20", "hang 2/20", "snooze 1/20"]);
    assert_eq!(jobs.resume("Tasks.export").await, Ok(true));
    jobs.change(Change::Repeat, &[1, 3]).await.unwrap();
    for line in ["export", "discard 1/20", "hang 1/3"] {
        worker.log.wait_for(line).await;
    }
    let is_migrated = "select max(version) >= 4 from nebula_jobs_format";
    until("the migration", async || postgres.sql(is_migrated) == "t").await;
    node.shutdown().await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn jobs_of_format_4_keep_their_actors_tenants_and_debounce_keys() {
    let (worker, booked) = (Worker { is_fixed: true, ..Worker::default() }, Log::default());
    let node = TestRealm::new().node("new").serve(worker.clone()).serve(ledgers(&booked));
    let node = node.start().await.unwrap();
    let (postgres, jobs) = restore("jobs-4.sql", "2, 5", &node).await;
    let (tasks, ledger) = (TasksClient::new(&node), LedgerClient::new(&node));
    assert_eq!(ids(&jobs).await, [1, 2, 3, 4, 5]);

    // New jobs meet the stored keys only if those are still derived in the same way.
    for (key, id) in [("ada", 3), ("bob", 4)] {
        let account = ledger.key(key);
        assert_eq!(jobs.add(account.book("again")).unique_per_actor("open").await, Ok(id));
    }
    let ada = ledger.key("ada");
    assert_eq!(jobs.add(tasks.run("final")).debounce("report", Duration::ZERO).await, Ok(2));
    assert_eq!(jobs.add(ada.book("review")).debounce("audit", Duration::ZERO).await, Ok(5));
    let id = jobs.add(ada.book("close")).fair_by("acme").await.unwrap();
    let like_job_3 = "select id from nebula_jobs
        where (actor, fair_key) = (select actor, fair_key from nebula_jobs where id = 3) order by id";
    assert_eq!(postgres.sql(like_job_3), format!("3\n{id}"));

    assert_eq!(jobs.resume("Ledger.book").await, Ok(true));
    jobs.run().await.unwrap();
    until("all jobs", async || ids(&jobs).await.is_empty()).await;
    assert_eq!(sorted(worker.log.lines()), ["final 1/20", "hang 2/20"]);
    let entries = ["ada close -", "ada open acme", "ada review -", "bob open acme"];
    assert_eq!(sorted(booked.lines()), entries);
    node.shutdown().await.unwrap();
}

/// Nodes of different releases compare their fingerprints.
#[test]
fn policy_keeps_its_fingerprint() {
    let status = PolicyStatus::read(stored("policy.toml")).unwrap();
    let checked: serde_json::Value = serde_json::from_str(&read("policy.json")).unwrap();
    assert_eq!(status.mode, PolicyMode::Deny);
    assert_eq!(checked["fingerprint"], status.fingerprint);
}

#[tokio::test]
async fn policy_grants_and_denies_to_own_and_mapped_identities() {
    let samples = Samples::copy();
    let mapped = samples.certificate("mapped-uri");
    assert_eq!((&*mapped.id.name, mapped.id.role), ("web-", Role::Member));
    assert_eq!(mapped.foreign_names, ["spiffe://mesh.example/ns/shop/sa/web"]);
    let db = samples.node("db-7", "mapped-dns").serve(Shelf(Some(7))).start().await.unwrap();
    db.publish(price("tea", 250)).await.unwrap();
    let join = async |name, certs| {
        let node = samples.node(name, certs).seed(db.local_addr().to_string());
        let node = node.start().await.unwrap();
        node.wait_for_services(["Stock"], PATIENCE).await.unwrap();
        node
    };
    let (web, ops) = (join("web-1", "mapped-uri").await, join("ops", "ops").await);
    // Without the rules for identities, it would reject the provider.
    samples.add("policy.toml", "guest/policy.toml");
    let guest = join("guest-1", "guest").await;

    assert_eq!(StockClient::new(&web).count().await, Ok(Some(7)));
    assert_eq!(StockClient::new(&ops).purge().await, Ok(()));
    for caller in [&web, &guest] {
        let error = StockClient::new(caller).purge().await.unwrap_err();
        assert!(matches!(error, CallError::Denied(_)), "{error:?}");
        assert_eq!(error.executed(), Executed::No);
    }
    assert!(web.serve(Shelf(None)).await.is_err());

    assert_eq!(next(&mut web.subscribe::<Price>().await.unwrap()).await.cents, 250);
    assert!(ops.subscribe::<Price>().await.is_err());
    assert!(ops.publish(price("tea", 1)).await.is_err());
    assert!(ops.cluster().samples(db.id(), None, None).await.is_ok());
    assert!(matches!(web.cluster().samples(db.id(), None, None).await, Err(CallError::Denied(_))));
    for node in [guest, ops, web, db] {
        node.shutdown().await.unwrap();
    }
}

#[test]
fn token_keeps_its_identity_seeds_and_checksum() {
    let text = read("seeded.token");
    let token: Token = text.parse().unwrap();
    let id = &token.certificate().id;
    assert_eq!((&*id.realm, id.role, &*id.name), (REALM, Role::Leaf, "till-1"));
    assert_eq!(token.seeds(), ["hubs.example.com:443", "192.0.2.1:9443"]);
    assert_eq!(token.expose(), text.trim());
    assert!(matches!(text[..text.len() - 9].parse::<Token>(), Err(TrustError::Token(_))));
}

#[tokio::test]
async fn leaf_starts_from_its_token() {
    let samples = Samples::copy();
    let hub = samples.node("hub-1", "hub").start().await.unwrap();
    let till = samples.leaf("till-2").seed(hub.local_addr().to_string()).serve(Device(2));
    let till = till.start().await.unwrap();
    let tills = TillClient::new(&hub);
    assert_eq!(tills.number().on(node("till-2")).wait_for_provider().await, Ok(2));
    assert_eq!(tills.number().on(sel!(&till)).await, Ok(2));
    till.shutdown().await.unwrap();
    hub.shutdown().await.unwrap();
}

#[tokio::test]
async fn revoked_key_still_excludes_its_holder() {
    for (from, to) in
        [("revoked.pem", "db/revoked.pem"), ("notified.key.revoked", "db-1.key.revoked")]
    {
        let samples = Samples::copy();
        samples.add(from, to);
        let db = samples.node("db-1", "db").start().await.unwrap();
        let [revocation] = &db.mesh().revocations()[..] else { panic!("{from} was not read") };
        assert_eq!(revocation.name, samples.certificate("stolen").key);
        assert_eq!(revocation.signer, "ops");

        let stolen = samples.node("stolen-1", "stolen").seed(db.local_addr().to_string());
        let stolen = stolen.join_timeout(SECOND / 10).start().await.unwrap();
        until("the exclusion", async || stolen.is_excluded()).await;
        assert!(db.nodes().get(stolen.id()).is_none() && !db.is_excluded());
        stolen.shutdown().await.unwrap();
        db.shutdown().await.unwrap();
    }
}
