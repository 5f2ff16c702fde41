//! How `stored-70dcba00` was written, with the code of that commit:
//! `cargo test --test v0_1_4 generate -- --ignored`.

use std::fs;
use std::panic::catch_unwind;
use std::path::Path;

use nebula::BehaviorVersion::V0_1_4;
use nebula::call::StoredCall;
use nebula::codec::{self, Format};
use nebula::prelude::*;
use nebula::testing::{TestRealm, assert_contract};
use nebula_voter::{Voter, Voters};
use released_70dcba00::{PATIENCE, Replica, SECOND, Tape, stored, until};
use tokio::time::sleep;

use crate::fixture::{routed_clients, run_0_1_4};

/// The path of the replica count is relative to the package, where cargo runs the tests.
const CONFIG: &str = r#"replicas_file = "stored-70dcba00/replicas"
replica_group = "shard-2"

[limits]
acceptable_pause = "30s"
"#;

#[test]
#[ignore = "writes the files of the release"]
fn write_samples() {
    fs::create_dir(stored("")).expect("the files of a release are written once");
    fs::write(stored("replicas"), "3\n").unwrap();
    fs::write(stored("node.toml"), CONFIG).unwrap();
    // The first run writes the file, and fails.
    catch_unwind(|| assert_contract(Tape, stored("archive.toml"))).unwrap_err();

    let dir = tempfile::tempdir().unwrap();
    write_calls();
    write_voters(dir.path());
    tokio::runtime::Runtime::new().unwrap().block_on(write_departures(dir.path()));
}

fn write_calls() {
    fs::create_dir(stored("calls")).unwrap();
    run_0_1_4(async |mut cluster| {
        let web = cluster.node("web").start().await;
        for (file, client) in routed_clients(&web) {
            let call = StoredCall::try_from(client.locate()).unwrap();
            fs::write(stored(&file), codec::encode(&call, Format::Cbor).unwrap()).unwrap();
        }
    });
}

/// The logs of a sole voter, of its disqualified copy, and of a voter that a recovery has expelled.
fn write_voters(dir: &Path) {
    let copy_log = |from: &Path, to: &Path| {
        fs::create_dir(to).unwrap();
        fs::copy(from.join("votes"), to.join("votes")).unwrap();
    };
    run_0_1_4(async |mut cluster| {
        let (db, other) = (cluster.node("db").start().await, cluster.node("copy").start().await);
        let voter = Voter::new(dir.join("db")).among(["db"]).start_on(&db).await.unwrap();
        voter.ready(PATIENCE).await.unwrap();
        copy_log(&dir.join("db"), &dir.join("copy"));
        let copy = Voter::new(dir.join("copy")).start_on(&other).await.unwrap();
        copy.ready(5 * SECOND).await.unwrap_err();
        for node in [&other, &db] {
            cluster.shutdown(node).await.unwrap();
        }
    });
    copy_log(&dir.join("db"), &stored("voter-original"));
    copy_log(&dir.join("copy"), &stored("voter-duplicate"));

    run_0_1_4(async |mut cluster| {
        const NAMES: [&str; 3] = ["db-1", "db-2", "db-3"];
        let start = async |node: &Node| {
            Voter::new(dir.join(node.name())).among(NAMES).start_on(node).await.unwrap()
        };
        let mut nodes = Vec::new();
        for name in NAMES {
            nodes.push(cluster.node(name).start().await);
            start(nodes.last().unwrap()).await;
        }
        nodes[0].lock("billing").timeout(PATIENCE).await.unwrap().release().await;
        sleep(5 * SECOND).await;
        nodes[1..].iter().for_each(|node| cluster.kill(node));
        sleep(10 * SECOND).await;
        Voters::of(&nodes[0]).recover().await.unwrap();

        let expelled = cluster.restart(&nodes[1]).await;
        start(&expelled).await.ready(5 * SECOND).await.unwrap_err();
        cluster.shutdown(&expelled).await.unwrap();
    });
    copy_log(&dir.join("db-2"), &stored("voter-expelled"));
}

/// `x-1` is lost. It was the only running replica of the group `x`, whose count is 3.
async fn write_departures(dir: &Path) {
    let realm = TestRealm::new();
    let node = |name| realm.node(name).behavior_version(V0_1_4);
    let web = node("web").identity(dir.join("node.key")).start().await.unwrap();
    let replica = node("x-1").replica_group("x").replicas(3).serve(Replica("x-1".into()));
    let replica = replica.start().await.unwrap();
    web.wait_for_services(["Catalog"], PATIENCE).await.unwrap();

    replica.mesh().abort();
    until("the departure", async || web.cluster().history().await.departures.len() == 1).await;
    web.shutdown().await.unwrap();
    for name in ["node.key", "node.key.departures"] {
        fs::copy(dir.join(name), stored(name)).unwrap();
    }
}
