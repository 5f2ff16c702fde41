//! How `stored-c0a4ff2c` was written, with the code and the CLI of that commit:
//! `NEBULA=path/to/nebula cargo test --test main generate -- --ignored`.

use std::process::Command;
use std::time::{Duration, UNIX_EPOCH};
use std::{fs, io};

use nebula::RemoteError;
use nebula::call::StoredCall;
use nebula::codec::{self, Format};
use nebula::testing::{TestRealm, assert_contract};
use nebula_jobs::Jobs;
use nebula_jobs::admin::{Change, JobState};
use nebula_voter::Voter;
use released_be3309f1::{CartClient, Carts};
use released_c0a4ff2c::{
    App, CENTURY, FleetClient, PATIENCE, Postgres, SECOND, Samples, TasksClient, Worker, stored,
    until, wait_for_outcome,
};

use crate::stored::{ERROR_FILES, Errors, signature_keys};

/// Runs in a temporary directory, because a context stores an absolute path.
const CLI_SCRIPT: &str = r#"
    "$NEBULA" ca new --realm released-fleet --trust-domain fleet.example
    "$NEBULA" cert new app- --tag app,eu --out certs/app
    "$NEBULA" cert new ops --role admin --valid forever --out certs/ops
    "$NEBULA" cert new till-7 --role leaf --tag till --out certs/till
    "$NEBULA" cert new stolen@h1 --out certs/stolen
    "$NEBULA" cert new hq- --tag cluster.hq --out certs/hq
    "$NEBULA" cert new shop- --tag cluster.shop --out certs/shop
    sleep 2
    cp -R certs/ops certs/ops-renewed
    "$NEBULA" cert renew certs/ops-renewed
    "$NEBULA" context add fleet --certs certs/ops --seed 127.0.0.1:9443
    for file in released-hq.cookie released-hq.accepted-cookie; do
        "$NEBULA" cookie new > $file
        "$NEBULA" cookie fingerprint $file >> fingerprints
    done
    cp -R . "$0"
"#;

#[test]
#[ignore = "writes the files of the release"]
fn write_samples() {
    fs::create_dir(stored("")).expect("the files of a release are written once");
    let dir = tempfile::tempdir().unwrap();
    let mut shell = Command::new("sh");
    shell.args(["-euc", CLI_SCRIPT]).arg(stored(""));
    let status = shell.current_dir(&dir).env("MACULA_CONFIG_DIR", dir.path()).status();
    assert!(status.unwrap().success());
    // The first run writes the file, and fails.
    std::panic::catch_unwind(|| assert_contract(App(1), stored("fleet.toml"))).unwrap_err();
    tokio::runtime::Runtime::new().unwrap().block_on(async {
        fs::write(stored("signature-keys"), signature_keys().await).unwrap();
        write_revocations().await;
        write_errors().await;
        write_votes().await;
        write_jobs().await;
    });
}

async fn write_revocations() {
    let samples = Samples::copy();
    let ops = samples.node("ops", "ops").start().await.unwrap();
    ops.mesh().revoke("stolen@h1", samples.certificate("stolen").issued).unwrap();
    fs::write(stored("revoked.pem"), ops.mesh().export_revocations()).unwrap();
    until("the file", async || samples.path("ops.key.revoked").exists()).await;
    ops.shutdown().await.unwrap();
    fs::copy(samples.path("ops.key.revoked"), stored("node.key.revoked")).unwrap();
}

async fn write_errors() {
    let node = TestRealm::new().node("old").serve(Carts::default().service());
    let node = node.start().await.unwrap();
    let cause = io::Error::new(io::ErrorKind::NotFound, "no file");
    let errors = Errors {
        remote: RemoteError::new(anyhow::Error::new(cause).context("cannot open")),
        io: io::Error::new(io::ErrorKind::TimedOut, "too slow"),
        no_provider: FleetClient::new(&node).revision().no_wait().await.unwrap_err(),
        denied: CartClient::new(&node).key("eve").items().await.unwrap_err(),
    };
    for (name, format) in ERROR_FILES {
        fs::write(stored(name), codec::encode_checked(&errors, format).unwrap()).unwrap();
    }
    fs::write(stored("errors.json"), format!("{:#}\n", serde_json::json!(errors))).unwrap();
    node.shutdown().await.unwrap();
}

async fn write_votes() {
    let realm = TestRealm::new();
    let db = realm.node("db-1").start().await.unwrap();
    Voter::new(stored("voter")).start_on(&db).await.unwrap();
    let web = realm.node("web-1").start().await.unwrap();
    let lock = web.lock("invoices").timeout(PATIENCE).await.unwrap();
    fs::write(stored("token"), format!("{}\n", lock.token().get())).unwrap();
    // The voter stops while the lock is held.
    db.shutdown().await.unwrap();
    fs::remove_file(stored("voter/votes.lock")).unwrap();
}

async fn write_jobs() {
    let postgres = Postgres::start();
    let worker = Worker::default();
    let node = TestRealm::new().node("old").grace(Duration::ZERO).serve(worker.clone());
    let node = node.start().await.unwrap();
    let tasks = TasksClient::new(&node);
    for (name, call) in [
        ("run.cbor", StoredCall::try_from(tasks.run("stored"))),
        ("export.cbor", StoredCall::try_from(tasks.export())),
    ] {
        fs::write(stored(name), codec::encode(&call.unwrap(), Format::Cbor).unwrap()).unwrap();
    }

    let jobs = Jobs::connect(&node, postgres.url()).cluster_concurrency("Tasks.run", 1);
    let jobs = jobs.lease(600 * SECOND).await.unwrap();
    jobs.run().await.unwrap();
    let id = jobs.add(tasks.run("discard")).await.unwrap();
    wait_for_outcome(&jobs, id, "discarded", JobState::Failed).await;
    let id = jobs.add(tasks.run("snooze")).await.unwrap();
    wait_for_outcome(&jobs, id, "snoozed", JobState::Scheduled).await;
    let id = jobs.add(tasks.run("hang")).attempts(3).await.unwrap();
    worker.log.wait_for("hang 1/3").await;
    jobs.change(Change::Cancel, &[id]).await.unwrap();
    wait_for_outcome(&jobs, id, "cancelled", JobState::Failed).await;
    let id = jobs.add(tasks.run("once")).unique("done").unique_for(CENTURY).await.unwrap();
    until("the unique job", async || jobs.show(id).await.unwrap().is_none()).await;
    let later = jobs.add(tasks.run("later")).at(UNIX_EPOCH + 2 * CENTURY);
    later.unique("stored").unique_for(Duration::ZERO).await.unwrap();
    jobs.cron("leap day", "0 8 29 2 *", "Asia/Tokyo", tasks.run("cron")).await.unwrap();
    jobs.pause("Tasks.export").await.unwrap();
    jobs.add(tasks.export()).await.unwrap();
    jobs.add(tasks.run("hang")).await.unwrap();
    worker.log.wait_for("hang 1/20").await;
    fs::write(stored("jobs.sql"), postgres.dump()).unwrap();
}
