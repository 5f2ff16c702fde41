#![cfg(target_os = "linux")]

use nebula::testing::{Cluster, assert_contract};
use test_support::process::{Process, program};
use upgrade::{v1, v2};

#[test]
fn version_2_is_compatible_with_the_production_contract() {
    // Writes the file if it is missing.
    assert_contract(v1::Tariff, "contracts/shipping.toml");
    assert_contract(v2::Tariff, "contracts/shipping.toml");
}

#[tokio::test(start_paused = true)]
async fn call_reaches_only_new_servers_when_it_requires_the_new_version() {
    let mut cluster = Cluster::new(1);
    let _old = cluster.node("old").serve(v1::Tariff).start().await;
    let _new = cluster.node("new").serve(v2::Tariff).start().await;
    let web = cluster.node("web").start().await;
    cluster.settle().await;
    let any = v2::ShippingClient::new(&web);
    let recent = v2::ShippingClient::new(&web).version(">=2").unwrap();
    let express = v2::Parcel { grams: 0, express: true };

    let quotes = any.quote(express.clone()).all().await.unwrap();
    let cents = |name| quotes.get(name).unwrap().result.as_ref().unwrap().cents;
    assert_eq!((cents("old"), cents("new")), (400, 900), "the old server ignores `express`");
    for _ in 0..4 {
        assert_eq!(recent.quote(express.clone()).await.unwrap().cents, 900);
        assert_eq!(any.max_grams().await, Ok(30_000));
    }
}

#[test]
fn no_call_of_either_version_fails_when_servers_are_upgraded_one_by_one() {
    let home = tempfile::tempdir().unwrap();
    let start = |args: [&str; 3]| {
        let mut command = program(env!("CARGO_BIN_EXE_upgrade"), home.path());
        Process::start(command.args(args).env("NODE__DEFAULT_TIMEOUT", "60s"))
    };
    let mut servers = vec![("s1", start(["serve", "1", "s1"]))];
    let (mut old, mut new) = (start(["call", "1", "old"]), start(["call", "2", "new"]));
    let answers = |name: &str, days: &str| {
        let begin = format!("{name} replied ");
        assert_eq!(old.wait_for(&begin), "Quote { cents: 450 }");
        assert_eq!(new.wait_for(&begin), format!("Quote {{ cents: 450, days: {days} }}"));
    };
    answers("s1", "None");
    servers.push(("s2", start(["serve", "1", "s2"])));
    answers("s2", "None");

    for (name, server) in &mut servers {
        server.stop();
        *server = start(["serve", "2", name]);
        answers(name, "Some(3)");
    }

    // A caller exits with status 0 only if none of its calls failed.
    old.stop();
    new.stop();
    servers.iter_mut().for_each(|(_, server)| server.stop());
}
