//! The cluster that `write-samples` has stopped starts again from its files.

use macula::MemoryNetwork;
use nebula::prelude::*;
use nebula_voter::Voter;
use stored::shop::{HITS, MailClient, Office, VOTERS, letter};
use stored::{PATIENCE, Samples, shop_releases, until};

use crate::votes::{assert_jobs_have_run, take_over_lock};

#[tokio::test]
async fn cluster_restarts_with_nothing_lost() {
    for release in shop_releases() {
        restart(&Samples::copy(&release)).await;
    }
}

async fn restart(files: &Samples) {
    // In memory, the nodes cannot reach the addresses in their stored files.
    let network = MemoryNetwork::new(1);
    let node = |name: &str, certs: &str, host: u8| {
        let node = files.node(name, certs).memory(network.clone(), ([10, 0, 0, host], 7000).into());
        if host == 1 { node } else { node.seed("10.0.0.1:7000") }
    };
    files.renew_departures("db-1.key.departures");

    let mut nodes = Vec::new();
    let mut voters = Vec::new();
    for (host, name) in (1..).zip(VOTERS) {
        let generation = || files.read(&format!("{name}.key.generation")).parse::<u64>().unwrap();
        let stored_generation = generation();
        let db = node(name, "db", host).start().await.unwrap();
        assert_eq!(db.id().to_string(), files.read(&format!("{name}.id")));
        assert!(generation() > stored_generation);
        let [revocation] = &db.mesh().revocations()[..] else { panic!("{name} has no revocation") };
        assert_eq!(revocation.name, files.certificate("stolen").key);

        voters.push(Voter::new(files.path(name)).among(VOTERS).start_on(&db).await.unwrap());
        nodes.push(db);
    }
    for voter in &voters {
        voter.ready(PATIENCE).await.unwrap();
        assert_eq!(voter.voters(), VOTERS);
    }
    let db = &nodes[0];
    assert_eq!(take_over_lock(db).await.to_string(), files.read("holder"));
    assert_jobs_have_run(db, &["census"]).await;

    let departures = db.cluster().history().await.departures;
    let lost = departures.iter().find(|departure| departure.name == "db-4").unwrap();
    assert!(!lost.has_left && lost.services == ["Mail"], "{lost:?}");

    db.persist_shared(files.path("db-1")).await.unwrap();
    let web = node("web-2", "web", 4).start().await.unwrap();
    until("the shared state", async || web.shared(HITS).get() == 41).await;

    // The policy grants this call to `web`, but not to `db`.
    let send = async |caller: &Node| {
        MailClient::new(caller).send("ada".into(), letter()).wait_for_provider().await
    };
    db.serve(Office::default()).await.unwrap();
    send(&web).await.unwrap();
    assert!(send(&nodes[1]).await.unwrap_err().is_denied_by_policy());
}
