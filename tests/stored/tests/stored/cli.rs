//! What only the CLI reads: CA directories, signing requests and contexts.

use std::process::{Output, Stdio};

use nebula::prelude::*;
use serde_json::{Value, json};
use stored::shop::Replica;
use stored::{Samples, shop_releases};
use tokio::process::Command;

/// Runs `nebula` with the samples as its working and configuration directory, and with none of the
/// user's nodes, files or variables.
async fn nebula(files: &Samples, arguments: &str) -> Output {
    let mut command = Command::new(test_support::workspace_program("nebula"));
    for (name, _) in std::env::vars_os() {
        if ["MACULA_", "NEBULA_"].iter().any(|prefix| name.to_string_lossy().starts_with(prefix)) {
            command.env_remove(name);
        }
    }
    command.env("MACULA_CONFIG_DIR", files.dir()).env("MACULA_RUNTIME_DIR", files.path("run"));
    command.args(arguments.split(' ')).current_dir(files.dir()).stdin(Stdio::null());
    command.output().await.unwrap()
}

/// Returns the output of a command that must succeed.
async fn text(files: &Samples, arguments: &str) -> String {
    let output = nebula(files, arguments).await;
    assert!(output.status.success(), "{arguments}: {}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).unwrap().trim_end().to_owned()
}

async fn json(files: &Samples, arguments: &str) -> Value {
    serde_json::from_str(&text(files, arguments).await).unwrap()
}

/// Checks that the CLI can reach a node of the stored certificate `certs` with this context.
async fn assert_context_connects(files: &Samples, context: &str, certs: &str) {
    let name = format!("{certs}-9");
    let node = files.node(&name, certs).start().await.unwrap();

    // The stored path and seed are those of another machine.
    let file = format!("contexts/{context}.json");
    let mut stored: Value = serde_json::from_str(&files.read(&file)).unwrap();
    assert!(stored["certs"].as_str().unwrap().ends_with("/certs/ops"));
    assert_eq!(stored["seeds"], json!(["127.0.0.1:9443"]));
    stored["certs"] = json!(files.path("certs/ops"));
    stored["seeds"] = json!([node.local_addr()]);
    files.write(&file, stored.to_string());

    let nodes = json(files, &format!("--context {context} nodes")).await;
    assert_eq!(nodes[0]["name"], name);
    node.shutdown().await.unwrap();
}

#[tokio::test]
async fn contexts_keep_their_realms_seeds_and_secrets() {
    let files = Samples::copy("0.1.0");
    let contexts = json(&files, "context list").await;
    let [production, shop] = &contexts.as_array().unwrap()[..] else { panic!("{contexts}") };
    let fields = |row: &Value| json!([row["name"], row["realm"], row["in_use"], row["has_cookie"]]);
    assert_eq!(fields(production), json!(["production", "released-production", false, false]));
    assert_eq!(production["seeds"], json!(["h1.example:9443", "h2.example:9443"]));
    assert_eq!(fields(shop), json!(["shop", "released-shop", true, true]));

    // The context in use has no seeds, so the CLI finds this node in the runtime directory.
    let node = Node::builder("db-1").realm("released-shop").runtime_dir(files.path("run"));
    let node = node.cookie("the-cookie-of-this-test-and-of-nothing-else").seeds_from_env(false);
    let node = node.serve(Replica("db-1".into())).start().await.unwrap();
    assert_eq!(json(&files, "call Catalog.host").await, "db-1");
    node.shutdown().await.unwrap();

    text(&files, "context remove production").await;
    assert_eq!(nebula(&files, "context use production").await.status.code(), Some(2));
}

#[tokio::test]
async fn context_keeps_its_certificate() {
    assert_context_connects(&Samples::copy("0.1.1"), "fleet", "app").await;
    for release in shop_releases() {
        assert_context_connects(&Samples::copy(&release), "shop", "db").await;
    }
}

#[tokio::test]
async fn secrets_keep_their_fingerprints() {
    let files = Samples::copy("0.1.1");
    let current = text(&files, "cookie fingerprint released-hq.cookie").await;
    let accepted = text(&files, "cookie fingerprint released-hq.accepted-cookie").await;
    assert_eq!(format!("{current}\n{accepted}"), files.read("fingerprints"));
}

#[tokio::test]
async fn ca_issues_certificates_that_the_stored_ones_trust() {
    let shops = shop_releases().into_iter().map(|release| (release, "db"));
    for (release, certs) in shops.chain([("0.1.1".to_owned(), "app")]) {
        let files = Samples::copy(&release);
        let issued = json(&files, "cert new new-1 --tag eu --valid 30d --out certs/new").await;
        assert!(issued["id"].as_str().unwrap().ends_with("/member/new-1/eu"), "{issued}");

        let stored = files.node(&format!("{certs}-9"), certs).start().await.unwrap();
        let new = files.node("new-1", "new").seed(stored.local_addr().to_string());
        let new = new.start().await.unwrap();
        stored.wait_for_nodes(2, stored::PATIENCE).await.unwrap();
        new.shutdown().await.unwrap();
        stored.shutdown().await.unwrap();
    }
}

#[tokio::test]
async fn ca_renews_its_certificates_and_is_not_replaced() {
    let files = Samples::copy("0.1.1");
    let stored = files.certificate("till");
    let renewed = json(&files, "cert renew certs/till --valid 30d").await;
    assert_eq!(renewed["id"], stored.id.to_string());
    assert!(renewed["expires"].is_string());

    assert_eq!(nebula(&files, "ca new --realm released-fleet").await.status.code(), Some(4));
}

#[tokio::test]
async fn ca_signs_a_stored_request() {
    let files = Samples::copy("0.1.2");
    let issued = json(&files, "cert new db-5 --tag db --csr request.csr --out certs/db-5").await;
    assert!(!files.path("certs/db-5/tls.key").exists());
    text(&files, "cert renew certs/db-5 --csr request.csr").await;

    files.duplicate("request.key", "certs/db-5/tls.key");
    assert_eq!(issued["key"], files.certificate("db-5").key);
}
