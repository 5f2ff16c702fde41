//! The files of three voters with certificates and a policy, which are stopped while a lock is held.

use std::assert_matches;
use std::fs;
use std::time::SystemTime;

use nebula::prelude::*;
use nebula_voter::Voter;
use stored::shop::{BANNED, BANNER, HITS, Office, USERS, VOTERS, ada, rare_job};
use stored::{Log, PATIENCE, SECOND, Samples, until};
use tokio::time::sleep;

pub(crate) async fn write(files: &Samples) {
    let mut voters = Vec::<Node>::new();
    for name in VOTERS {
        let seeds = voters.iter().map(|voter| voter.local_addr().to_string());
        let node = seeds.fold(files.node(name, "db"), |node, seed| node.seed(seed));
        let node = node.start().await.unwrap();
        Voter::new(files.path(name)).among(VOTERS).start_on(&node).await.unwrap();
        files.write(&format!("{name}.id"), format!("{}\n", node.id()));
        voters.push(node);
    }
    let db = &voters[0];
    let join = |name, certs| files.node(name, certs).seed(db.local_addr().to_string());

    db.persist_shared(files.path("db-1")).await.unwrap();
    change_shared_objects(db);

    let ops = join("ops", "ops").start().await.unwrap();
    ops.mesh().revoke(&files.certificate("stolen").key, SystemTime::now()).unwrap();
    files.write("revoked.pem", ops.mesh().export_revocations());
    let has_revocation = |name: &&str| files.path(&format!("{name}.key.revoked")).exists();
    until("the revocation", async || VOTERS.iter().all(has_revocation)).await;
    ops.shutdown().await.unwrap();

    let lost = join("db-4", "db").serve(Office::default()).start().await.unwrap();
    db.wait_for_services(["Mail"], PATIENCE).await.unwrap();
    lost.mesh().abort();
    let has_departed = async || {
        let departures = db.cluster().history().await.departures;
        departures.iter().any(|departure| departure.name == "db-4")
    };
    until("the departure", has_departed).await;

    let (web, log) = (join("web-1", "web").start().await.unwrap(), Log::default());
    let job = rare_job(&web, "census", &log);
    log.wait_for("census").await;
    // The voters record the run in the background.
    sleep(3 * SECOND).await;
    job.stop();
    until("the job's lock", async || web.cluster().leader("census").await == Ok(None)).await;

    let _lock = web.lock("invoices").timeout(PATIENCE).await.unwrap();
    let holder = web.cluster().leader("invoices").await.unwrap().unwrap();
    files.write("holder", format!("{holder}\n"));
    let stopped = tokio::join!(voters[0].shutdown(), voters[1].shutdown(), voters[2].shutdown());
    assert_matches!(stopped, (Ok(()), Ok(()), Ok(())));
    web.mesh().abort();

    // Only the voters are restarted.
    for entry in fs::read_dir(files.dir()).unwrap().map(Result::unwrap) {
        let name = entry.file_name().into_string().unwrap();
        if ["ops.", "db-4.", "web-1."].iter().any(|prefix| name.starts_with(prefix)) {
            fs::remove_file(entry.path()).unwrap();
        }
    }
}

/// Leaves values that have been replaced or removed, too.
fn change_shared_objects(node: &Node) {
    node.shared(HITS).add(50).unwrap();
    node.shared(HITS).add(-9).unwrap();

    node.shared(BANNER).set("open".into()).unwrap();
    node.shared(BANNER).set("closed on Monday".into()).unwrap();

    for name in ["bob", "eve", "mallory"] {
        node.shared(BANNED).insert(name).unwrap();
    }
    node.shared(BANNED).remove("bob").unwrap();

    node.shared(USERS).insert(1, ada()).unwrap();
    node.shared(USERS).insert(2, ada()).unwrap();
    node.shared(USERS).remove(2).unwrap();
}
