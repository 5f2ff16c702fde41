//! Opens the files that 0.1.3 wrote in formats that are new since 0.1.2.

use std::fs;
use std::time::{SystemTime, UNIX_EPOCH};

use nebula::call::StoredCall;
use nebula::codec::{self, Format};
use nebula::testing::{TestRealm, assert_contract, assert_event_contract, run};
use nebula::trust::{PolicyStatus, Token};
use nebula_jobs::{AddOutcome, Jobs};
use released_bc74c0e6::{
    Device, Disk, Postgres, SECOND, Samples, Shelf, Sold, StockClient, TillClient, stored,
};

use crate::fixture::Bridged;

fn read(name: &str) -> String {
    fs::read_to_string(stored(name)).unwrap()
}

#[test]
fn unchanged_contracts_match() {
    let samples = Samples::copy();
    assert_contract(Shelf(7), samples.add("stock.toml", "stock.toml"));
    assert_contract(Disk, samples.add("files.toml", "files.toml"));
    assert_event_contract::<Sold>(samples.add("sold.toml", "sold.toml"));
}

#[test]
fn policy_keeps_its_fingerprint() {
    let checked: serde_json::Value = serde_json::from_str(&read("policy.json")).unwrap();
    assert_eq!(
        checked["fingerprint"],
        PolicyStatus::read(stored("policy.toml")).unwrap().fingerprint
    );
}

/// The leaf has no policy file, so only its token can map these certificates.
#[tokio::test]
async fn leaf_recognises_callers_by_the_identity_rules_of_its_token() {
    let samples = Samples::copy();
    let token = Token::read(samples.path("till-1"), Vec::<String>::new()).unwrap();
    assert_eq!(token.expose(), read("till-1.token").trim());

    let hub = samples.node("hub-1", "hub").start().await.unwrap();
    let seed = hub.local_addr().to_string();
    let till = samples.leaf("till-1").seed(&seed).serve(Device).start().await.unwrap();
    for (name, certs) in [("web-1", "mapped-uri"), ("db-7", "mapped-dns")] {
        let caller = samples.node(name, certs).seed(&seed).start().await.unwrap();
        assert_eq!(TillClient::new(&caller).caller().wait_for_provider().await.unwrap(), name);
        caller.shutdown().await.unwrap();
    }
    till.shutdown().await.unwrap();
    hub.shutdown().await.unwrap();
}

#[test]
fn stored_call_keeps_near_only() {
    run(1, async |_| {
        let clusters = Bridged::start(|it| it).await;
        for (name, crosses) in [("far.cbor", true), ("near.cbor", false)] {
            let bytes = fs::read(stored(name)).unwrap();
            let call: StoredCall = codec::decode(&bytes, Format::Cbor).unwrap();
            assert_eq!(call.make(&clusters.shop, SECOND).await.is_ok(), crosses, "{name}");
            call.make(&clusters.office, SECOND).await.unwrap();
        }
    });
}

/// Without their memberships, the replaced `db-1` would count, and the drained `db-2` would not.
#[tokio::test]
async fn departures_keep_the_roster() {
    let samples = Samples::copy();
    // Departures expire, so the copy gets the current time as its time of writing.
    let (mut bytes, field) =
        (fs::read(stored("node.key.departures")).unwrap(), b"secs_since_epoch\x1a");
    let at = bytes.windows(field.len()).position(|it| it == field).unwrap() + field.len();
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_secs() as u32;
    bytes[at..at + 4].copy_from_slice(&now.to_be_bytes());
    fs::write(samples.path("node.key.departures"), bytes).unwrap();

    let node = TestRealm::new().node("web").identity(samples.add("node.key", "node.key"));
    let node = node.tag("db").serve(Shelf(7)).start().await.unwrap();
    assert_eq!(node.cluster().history().await.departures.len(), 2);
    assert_eq!(StockClient::new(&node).count().missing_nodes().await, ["db-2"]);
    node.shutdown().await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn jobs_keep_their_denials_and_the_keys_of_their_tenants() {
    let (postgres, node) = (Postgres::start(), TestRealm::new().node("new").start().await.unwrap());
    assert!(Jobs::connect(&node, postgres.url()).migrate(false).await.is_err());
    postgres.sql(&read("jobs.sql"));
    let jobs = Jobs::connect(&node, postgres.url()).unique_by_header("tenant").await.unwrap();
    for (id, is_denied) in [(1, false), (2, true)] {
        let log = jobs.show(id).await.unwrap().unwrap().log;
        assert_eq!(log[0].is_denied_by_policy(), is_denied, "{log:?}");
    }

    // New jobs meet the stored keys only if those are still derived in the same way.
    let stock = StockClient::new(&node);
    let reorder = |tenant| jobs.add(stock.reorder().header("tenant", tenant)).unique("tea");
    assert_eq!(reorder("acme").outcome().await, Ok(AddOutcome::DuplicateOfFailed(1)));
    assert!(matches!(reorder("hooli").outcome().await, Ok(AddOutcome::Added(_))));
    let purge = jobs.add(stock.purge().header("tenant", "initech")).unique("tea");
    assert_eq!(purge.outcome().await, Ok(AddOutcome::Duplicate(2)));
    node.shutdown().await.unwrap();
}
