//! How `stored-93d7a749` was written, with the code and the CLI of that commit:
//! `NEBULA=path/to/nebula cargo test --test v0_1_2 generate -- --ignored`.

use std::fs;
use std::panic::{UnwindSafe, catch_unwind};
use std::process::Command;
use std::time::{Duration, SystemTime};

use nebula::testing::{TestRealm, assert_contract, assert_event_contract};
use nebula::trust::Token;
use nebula_jobs::Jobs;
use released_93d7a749::{
    CENTURY, Device, LedgerClient, Log, Postgres, SECOND, Samples, ledgers, stored, until,
};
use released_c0a4ff2c::{TasksClient, Worker};

use crate::contracts::released;

/// It has every key and every form of a rule.
const POLICY: &str = r##"mode = "deny"
admins = ["allow @deploy"]
voters = ["allow &voter"]
job_runners = ["allow &db"]
bridges = ["allow @bridge-*"]

[services.Stock]
serve = ["allow &db"]
call = ["deny &web: purge", "allow &web", "allow &till: count, re*"]

[services.Till]
serve = ["allow &till"]
call = ["deny #0100000000000000000000000000000000000000000000000000000000000000", "allow *"]

[services."Con*"]
serve = ["allow &db"]
call = ["allow &web"]

[services."*"]
call = ["allow @ops"]

[events.Price]
publish = ["allow &db", "allow &web"]
subscribe = ["allow &web", "allow &till", "allow &nebula.hub"]

[events.Sold]
publish = ["allow &till", "allow &nebula.hub"]
subscribe = ["allow &db"]

[events."Stock*"]
publish = ["allow &web"]
subscribe = ["allow &db"]

[[identities]]
uri = "spiffe://mesh.example/ns/*/sa/{account}"
realm = "released-stores"
role = "member"
name = "{account}-"
tags = ["{account}"]
trust_domain = "stores.example"

[[identities]]
dns = "{host}.db.example.org"
realm = "released-stores"
role = "member"
name = "{host}"
tags = ["db"]
trust_domain = "stores.example"
"##;

const CLI_SCRIPT: &str = r#"
    "$NEBULA" ca new --realm released-stores --trust-domain stores.example
    "$NEBULA" cert new hub- --tag nebula.hub --out certs/hub
    "$NEBULA" cert new ops --role admin --valid forever --out certs/ops
    for name in db web; do "$NEBULA" cert new $name- --tag $name --out certs/$name; done
    for name in guest stolen; do "$NEBULA" cert new $name- --out certs/$name; done
    for name in till-1 till-2; do "$NEBULA" cert new $name --role leaf --tag till --out certs/$name; done
    "$NEBULA" cert token certs/till-1 --seed hubs.example.com:443 --seed 192.0.2.1:9443 --table > seeded.token
    "$NEBULA" policy check policy.toml > policy.json
    "$NEBULA" doctor --help | sed -n 's/^ *- \([a-z-]*\):.*/\1/p' > doctor-ids

    openssl req -new -newkey ed25519 -noenc -subj / -keyout request.key -out request.csr
    foreign() {
        mkdir certs/$1
        cp released-stores.ca/ca.crt certs/$1
        openssl req -x509 -CA released-stores.ca/ca.crt -CAkey released-stores.ca/ca.key -days 360000 \
            -subj /CN=$1 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -noenc \
            -keyout certs/$1/tls.key -out certs/$1/tls.crt -addext subjectAltName=$2 \
            -addext basicConstraints=CA:FALSE -addext keyUsage=critical,digitalSignature
    }
    foreign mapped-uri URI:spiffe://mesh.example/ns/shop/sa/web
    foreign mapped-dns DNS:db-7.db.example.org
"#;

#[test]
#[ignore = "writes the files of the release"]
fn write_samples() {
    fs::create_dir(stored("")).expect("the files of a release are written once");
    fs::write(stored("policy.toml"), POLICY).unwrap();
    let mut shell = Command::new("sh");
    shell.args(["-euc", CLI_SCRIPT]).current_dir(stored("")).env("MACULA_CONFIG_DIR", stored(""));
    assert!(shell.status().unwrap().success());
    // The nodes that start from these tokens get their seeds from the tests.
    for name in ["till-1", "till-2"] {
        let token = Token::read(stored("certs").join(name), Vec::<String>::new()).unwrap();
        fs::write(stored(&format!("{name}.token")), format!("{}\n", token.expose())).unwrap();
    }
    write_contracts();
    write_jobs_3();
    tokio::runtime::Runtime::new().unwrap().block_on(async {
        write_revocations().await;
        write_jobs_4().await;
    });
}

fn write_contracts() {
    // The first run writes the file, and fails.
    fn write(first_run: impl FnOnce() + UnwindSafe) {
        catch_unwind(first_run).unwrap_err();
    }
    write(|| assert_contract(Device(1), stored("till.toml")));
    write(|| assert_contract(ledgers(&Log::default()), stored("ledger.toml")));
    write(|| assert_contract(released::Store, stored("customers.toml")));
    write(|| assert_event_contract::<released::Customer>(stored("customer.toml")));
    for file in ["customers.toml", "customer.toml"].map(stored) {
        let text = fs::read_to_string(&file).unwrap();
        assert!(text.contains("intended = []"));
        fs::write(file, text.replace("intended = []", r#"intended = ["fax -> mobile"]"#)).unwrap();
    }
}

async fn write_revocations() {
    let samples = Samples::copy();
    let ops = samples.node("ops", "ops").start().await.unwrap();
    ops.mesh().revoke(&samples.certificate("stolen").key, SystemTime::now()).unwrap();
    fs::write(stored("revoked.pem"), ops.mesh().export_revocations()).unwrap();

    // The holder of the key stores the revocation of the notice that it receives.
    let stolen = samples.node("stolen-1", "stolen").seed(ops.local_addr().to_string());
    let stolen = stolen.join_timeout(SECOND / 10).start().await.unwrap();
    let file = samples.path("stolen-1.key.revoked");
    until("the notice", async || stolen.is_excluded() && file.exists()).await;
    stolen.shutdown().await.unwrap();
    ops.shutdown().await.unwrap();
    fs::copy(file, stored("notified.key.revoked")).unwrap();
}

/// The release leaves a table in format 3 if its migration is interrupted after the first step.
fn write_jobs_3() {
    let postgres = Postgres::start();
    postgres.sql(&fs::read_to_string(released_c0a4ff2c::stored("jobs.sql")).unwrap());
    let script = nebula_jobs::online_migration_sql();
    let steps = &script[script.find("do $migration$").unwrap()..];
    postgres.sql(steps.split_inclusive("end $migration$;").next().unwrap());
    assert_eq!(postgres.sql("select max(version) from nebula_jobs_format"), "3");
    fs::write(stored("jobs-3.sql"), postgres.dump()).unwrap();
}

async fn write_jobs_4() {
    let postgres = Postgres::start();
    let worker = Worker::default();
    let node = TestRealm::new().node("old").grace(Duration::ZERO).serve(worker.clone());
    let node = node.start().await.unwrap();
    let (tasks, ledger) = (TasksClient::new(&node), LedgerClient::new(&node));
    let jobs = Jobs::connect(&node, postgres.url()).fair_by_header("tenant").lease(600 * SECOND);
    let jobs = jobs.await.unwrap();
    jobs.run().await.unwrap();

    jobs.add(tasks.run("hang")).fair_by("acme").await.unwrap();
    worker.log.wait_for("hang 1/20").await;
    jobs.add(tasks.run("draft")).debounce("report", CENTURY).await.unwrap();
    jobs.pause("Ledger.book").await.unwrap();
    for key in ["ada", "bob"] {
        let account = ledger.key(key);
        let open = account.book("open").header("tenant", "acme");
        jobs.add(open).unique_per_actor("open").await.unwrap();
    }
    jobs.add(ledger.key("ada").book("audit")).debounce("audit", CENTURY).await.unwrap();
    assert_eq!(postgres.sql("select max(version) from nebula_jobs_format"), "4");
    fs::write(stored("jobs-4.sql"), postgres.dump()).unwrap();
}
