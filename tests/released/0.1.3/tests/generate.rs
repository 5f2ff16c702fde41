//! How `stored-bc74c0e6` was written, with the code and the CLI of that commit:
//! `NEBULA=path/to/nebula cargo test --test v0_1_3 generate -- --ignored`.

use std::fs;
use std::panic::catch_unwind;
use std::process::Command;

use nebula::call::StoredCall;
use nebula::codec::{self, Format};
use nebula::testing::{TestRealm, assert_contract, assert_event_contract};
use nebula::trust::Token;
use nebula_jobs::Jobs;
use nebula_jobs::admin::JobState;
use released_bc74c0e6::{
    Disk, FilesClient, PATIENCE, Postgres, SECOND, Samples, Shelf, Sold, StockClient, stored, until,
};

const POLICY: &str = r#"mode = "deny"
voters = ["allow &db"]
job_runners = ["allow &web"]

[services.Stock]
call = ["deny &web: purge"]

[services."*"]
serve = ["allow &db", "allow &till"]
call = ["allow &web", "allow &db", "allow @ops"]

[events."*"]
publish = ["allow *"]
subscribe = ["allow *"]

[[identities]]
uri = "spiffe://mesh.example/ns/*/sa/{account}"
realm = "released-depots"
role = "member"
name = "{account}-"
tags = ["{account}"]
trust_domain = "depots.example"

[[identities]]
dns = "{host}.db.example.org"
realm = "released-depots"
role = "member"
name = "{host}"
tags = ["db"]
trust_domain = "depots.example"
"#;

const CLI_SCRIPT: &str = r#"
    new() { "$NEBULA" cert new "$@" --valid forever; }
    "$NEBULA" ca new --realm released-depots --trust-domain depots.example
    new hub- --tag nebula.hub --out certs/hub
    new ops --role admin --out certs/ops
    new guest- --out certs/guest
    for name in db web; do new $name- --tag $name --out certs/$name; done
    for name in till-1 till-2; do new $name --role leaf --tag till --out certs/$name; done
    "$NEBULA" policy check policy.toml > policy.json
    "$NEBULA" doctor --list-ids | python3 -c 'import json, sys
for it in json.load(sys.stdin): print(it["id"])' > doctor-ids

    foreign() {
        mkdir certs/$1
        cp released-depots.ca/ca.crt certs/$1
        openssl req -x509 -CA released-depots.ca/ca.crt -CAkey released-depots.ca/ca.key -days 360000 \
            -subj /CN=$1 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -noenc \
            -keyout certs/$1/tls.key -out certs/$1/tls.crt -addext subjectAltName=$2 \
            -addext basicConstraints=CA:FALSE -addext keyUsage=critical,digitalSignature
    }
    foreign mapped-uri URI:spiffe://mesh.example/ns/shop/sa/web
    foreign mapped-dns DNS:db-7.db.example.org
    rm -r released-depots.ca
"#;

#[test]
#[ignore = "writes the files of the release"]
fn write_samples() {
    fs::create_dir(stored("")).expect("the files of a release are written once");
    fs::write(stored("policy.toml"), POLICY).unwrap();
    let mut shell = Command::new("sh");
    shell.args(["-euc", CLI_SCRIPT]).current_dir(stored("")).env("MACULA_CONFIG_DIR", stored(""));
    assert!(shell.status().unwrap().success());

    // A token takes its identity rules from the policy next to the certificate.
    let samples = Samples::copy();
    for name in ["till-1", "till-2"] {
        let token = Token::read(samples.path(name), Vec::<String>::new()).unwrap();
        fs::write(stored(&format!("{name}.token")), format!("{}\n", token.expose())).unwrap();
    }
    let token = Token::read(samples.path("till-1"), ["hubs.example.com:443"]).unwrap();
    fs::write(stored("seeded.token"), format!("{}\n", token.expose())).unwrap();
    // The first run writes the file, and fails.
    catch_unwind(|| assert_contract(Shelf(7), stored("stock.toml"))).unwrap_err();
    catch_unwind(|| assert_contract(Disk, stored("files.toml"))).unwrap_err();
    catch_unwind(|| assert_event_contract::<Sold>(stored("sold.toml"))).unwrap_err();
    tokio::runtime::Runtime::new().unwrap().block_on(async {
        write_calls().await;
        write_departures(&samples).await;
        write_jobs(&samples).await;
    });
}

async fn write_calls() {
    let node = TestRealm::new().node("web").start().await.unwrap();
    let files = FilesClient::new(&node);
    for (name, call) in [("far.cbor", files.sync()), ("near.cbor", files.sync().near_only())] {
        let call = StoredCall::try_from(call).unwrap();
        fs::write(stored(name), codec::encode(&call, Format::Cbor).unwrap()).unwrap();
    }
    node.shutdown().await.unwrap();
}

/// `db-1` is lost and replaced. `db-2` is lost while it is drained, so it advertises no service.
async fn write_departures(samples: &Samples) {
    let realm = TestRealm::new();
    let web = realm.node("web").identity(samples.path("node.key")).start().await.unwrap();
    let replica = |name| realm.node(name).tag("db").replicas(2).serve(Shelf(7)).start();
    let (first, second) = (replica("db-1").await.unwrap(), replica("db-2").await.unwrap());
    let stock = StockClient::new(&web);
    let serving = |count| {
        let web = &web;
        async move || web.nodes().serving("Stock").count() == count
    };
    let departed = |count| {
        let web = &web;
        async move || web.cluster().history().await.departures.len() == count
    };
    until("two replicas", serving(2)).await;
    first.mesh().abort();
    until("the first departure", departed(1)).await;
    let third = replica("db-3").await.unwrap();
    until("the replacement", async || stock.count().missing_nodes().await.is_empty()).await;
    web.cluster().drain(second.id(), PATIENCE).await.unwrap();
    until("the drain", serving(1)).await;
    second.mesh().abort();
    until("the second departure", departed(2)).await;
    web.shutdown().await.unwrap();
    third.shutdown().await.unwrap();
    for name in ["node.key", "node.key.departures"] {
        fs::copy(samples.path(name), stored(name)).unwrap();
    }
}

/// Job 1 has failed, and the policy has denied job 2. Both have the unique key of a tenant.
async fn write_jobs(samples: &Samples) {
    let postgres = Postgres::start();
    let db = samples.node("db-1", "db").serve(Shelf(7)).start().await.unwrap();
    let web = samples.node("web-1", "web").seed(db.local_addr().to_string()).start().await.unwrap();
    web.wait_for_services(["Stock"], PATIENCE).await.unwrap();
    let jobs = Jobs::connect(&web, postgres.url()).unique_by_header("tenant");
    let (jobs, stock) = (jobs.first_pause(3600 * SECOND).await.unwrap(), StockClient::new(&web));
    jobs.add(stock.reorder().header("tenant", "acme")).unique("tea").attempts(1).await.unwrap();
    jobs.add(stock.purge().header("tenant", "initech")).unique("tea").await.unwrap();
    jobs.run().await.unwrap();
    let show = async |id| jobs.show(id).await.unwrap().unwrap();
    until("the failure", async || show(1).await.job.state == JobState::Failed).await;
    until("the denial", async || !show(2).await.log.is_empty()).await;
    web.shutdown().await.unwrap();
    db.shutdown().await.unwrap();
    fs::write(stored("jobs.sql"), postgres.dump()).unwrap();
}
