//! Operates a fleet whose hubs are `nebula relay` processes.

use std::fs;
use std::process::{Command, Output};
use std::time::{Duration, Instant, SystemTime};

use nebula::prelude::*;
use nebula::{NodeBuilder, Service, stream};
use serde_json::{Value, json};
use tempfile::TempDir;
use test_support::TestCa;

use crate::common::Store;
use crate::dashboard::browser::{Browser, Server};
use crate::dashboard::{MARKUP, check_page};
use crate::{assert_output, output, text};

const COOKIE: &str = "the secret of the fleet in this test";
const WAIT_TIMEOUT: Duration = Duration::from_secs(120);

#[service(leaves, version = "1.4.0")]
trait Till {
    #[api(idempotent)]
    async fn name(&self) -> String;
    /// Fails on the device with this name.
    #[api]
    async fn update(&self, except: String) -> Result<(), String>;
    #[api]
    async fn sales(&self) -> impl Stream<Item = u32>;
}

struct Device(String);

impl Till for Device {
    async fn name(&self) -> String {
        self.0.clone()
    }

    async fn update(&self, except: String) -> Result<(), String> {
        if except == self.0 { Err("disk full".into()) } else { Ok(()) }
    }

    async fn sales(&self) -> impl Stream<Item = u32> {
        stream::iter(1..=3)
    }
}

struct Fleet {
    dir: TempDir,
    ca: Option<TestCa>,
}

impl Fleet {
    fn new(ca: Option<TestCa>) -> Self {
        Self { dir: tempfile::tempdir().unwrap(), ca }
    }

    fn command(&self, line: &str) -> Command {
        let dir = self.dir.path();
        let mut command = Command::new(env!("CARGO_BIN_EXE_nebula"));
        command.current_dir(dir).env("TMPDIR", dir).env("MACULA_CONFIG_DIR", dir);
        command.env("MACULA_RUNTIME_DIR", dir.join("run")).env("NEBULA_REALM", "shop");
        command.env_remove("MACULA_SEEDS").env_remove("NEBULA_CONTEXT").args(line.split(' '));
        match self.ca {
            Some(_) => command.env("MACULA_CERTS", "ops"),
            None => command.env("MACULA_COOKIE", COOKIE),
        };
        command
    }

    async fn run(&self, line: &str) -> Output {
        output(self.command(line), &[]).await
    }

    async fn expect(&self, line: &str, status: i32, expected: &str) {
        assert_output(&self.run(line).await, status, expected);
    }

    /// Repeats a command until it prints this text.
    async fn wait_for(&self, line: &str, expected: &str) {
        let deadline = Instant::now() + WAIT_TIMEOUT;
        loop {
            let output = self.run(line).await;
            if text(&output.stdout).contains(expected) {
                return;
            }
            assert!(Instant::now() < deadline, "{expected} is not in {output:?}");
        }
    }

    fn hub(&self, options: &str) -> (Server, String) {
        Server::start(
            &mut self.command(&format!("relay --listen 127.0.0.1:0 {options}")),
            "relaying at ",
        )
    }

    fn dashboard(&self) -> (Server, String) {
        Server::start(&mut self.command("dashboard --listen 127.0.0.1:0"), "the dashboard is at ")
    }

    fn node(&self, name: &str, seed: &str) -> NodeBuilder {
        let dir = self.dir.path();
        let node = Node::builder(name).realm("shop").seed(seed).seeds_from_env(false);
        let node = node.local_discovery(false).runtime_dir(dir.join("run"));
        if self.ca.is_none() {
            return node.cookie(COOKIE);
        }
        // Without a key file, a node stores revocations in the home directory.
        node.certs(dir.join(name)).identity(dir.join(format!("{name}.key")))
    }

    async fn leaf(&self, name: &str, tag: &str, seed: &str) -> Node {
        self.node(name, seed).tag(tag).serve(Device(name.into())).start().await.unwrap()
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn operator_lists_calls_and_updates_leaves() {
    let fleet = Fleet::new(None);
    let (_hub, seed) = fleet.hub("--hub --name hub-1");
    let _leaves = tokio::join!(
        fleet.leaf("till-1", "eu", &seed),
        fleet.leaf("till-2", "eu", &seed),
        fleet.leaf("#3", "us", &seed),
    );
    fleet.wait_for("nodes --leaves --table", "3 leaves, 0 silent: 3 on hub-1").await;
    fs::write(fleet.dir.path().join("tills"), "\u{feff}till-2\r\ntill-9\r\n").unwrap();
    fs::write(fleet.dir.path().join("empty"), "\n").unwrap();
    for (line, status, expected) in [
        ("nodes --leaves --on &eu --table", 0, "2 leaves"),
        ("nodes --leaves till-2", 0, r#""services":{"Till":"1.4.0"}"#),
        ("describe Till --table", 0, "update(except: String)"),
        ("call Till.name --on @till-2", 0, "\"till-2\""),
        ("call Till.name --on @till-9", 4, "no matching leaf"),
        ("call Till.nmae", 4, "without this method"),
        ("call Till.name --leaves=false", 4, "nebula nodes --leaves"),
        ("call Till.sales --on @till-1", 0, "1\n2\n3\n"),
        // The description says that the argument is a string.
        ("call Till.update 42 --all --table", 0, "3 nodes: null"),
        ("call Till.update till-1 --all", 6, "2 of 3 nodes succeeded"),
        ("call Till.name --first --on &us", 0, "#3"),
        ("call Till.update till-1 --quorum 2", 0, "reached a quorum of 2"),
        (
            "call Till.name --quorum 4",
            4,
            "quorum of 4 rejected before any call was sent: 3 are live",
        ),
        ("call Till.name --quorum majority", 4, "--among-file"),
        ("call Till.name --batch 70% --dry-run --table", 0, "3 nodes in this order, 2 at a time"),
        ("call Till.update 42 --batch 2 --health-check Till.name --table", 0, "3 nodes: null"),
        ("call Till.name --batch 2 --health-check Till.nmae", 4, "invalid `--health-check`"),
        ("call Till.update till-1 --batch 1 --max-failures 1", 6, "--among=till-1\n"),
        ("call Till.name --all --among-file tills", 6, r#""executed":"no""#),
        ("call Till.name --all --among-file tills --require-all", 4, "1 missing node: till-9"),
        ("call Till.name --all --among-file empty", 2, "the file has no names"),
        ("doctor --table", 0, "hub-1 is the only hub in service, for 3 leaves"),
    ] {
        fleet.expect(line, status, expected).await;
    }

    // A name with special characters goes to a file, where it must not become a comment.
    let stopped = fleet.run("call Till.update till-2 --batch 1 --among till-1,till-2,#3").await;
    assert_output(&stopped, 6, "--among-file=");
    let path = text(&stopped.stderr).split("--among-file=").nth(1).unwrap().lines().next().unwrap();
    let resume = fleet.command("call Till.update 42 --batch 1 --table --among-file");
    let resumed = output(resume, &[path.trim_end_matches('\'')]).await;
    assert_output(&resumed, 0, "2 nodes: null\n  #3, till-2\n");
}

#[tokio::test(flavor = "multi_thread")]
async fn service_of_drained_or_departed_members_is_not_called_on_a_leaf() {
    let fleet = Fleet::new(None);
    let (_hub, seed) = fleet.hub("--hub");
    let member = fleet.node("db", &seed).serve(Service::new(Store).name("Till"));
    let member = member.start().await.unwrap();
    let _leaf = fleet.leaf("till-1", "eu", &seed).await;
    fleet.wait_for("call Till.name --leaves", "till-1").await;
    fleet.wait_for("services", "Till").await;
    fleet.expect("call Till.name", 4, "has no method `name`").await;
    fleet.expect("drain db --force", 0, "db").await;
    fleet.expect("call Till.name", 4, "Till").await;
    fleet.expect("resume db", 0, "db").await;
    fleet.wait_for("call Till.find 2", "null").await;
    member.shutdown().await.unwrap();
    fleet.wait_for("nodes --all", r#""state":"left""#).await;
    fleet.expect("call Till.name", 4, "its last provider was db").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn full_and_lost_hubs_are_reported() {
    let fleet = Fleet::new(None);
    let (_first, seed) = fleet.hub("--max-leaves 1 --name hub-1");
    let (second, other_seed) = fleet.hub("--max-leaves 1 --name hub-2");
    let _leaves =
        tokio::join!(fleet.leaf("till-1", "eu", &seed), fleet.leaf("till-2", "eu", &other_seed));
    fleet.wait_for("nodes --leaves --table", "1 on hub-1, 1 on hub-2").await;
    fleet.expect("doctor --table", 1, "✗ hubs: hub-2 is full: 1 of 1 leaf").await;
    drop(second);
    let incomplete = "the list of leaves is incomplete: the hub hub-2";
    tokio::join!(
        fleet.expect("nodes --leaves", 6, incomplete),
        fleet.expect("call Till.name --all", 6, incomplete),
        fleet.expect("call Till.name --all --dry-run", 6, incomplete),
        fleet.expect("call Till.name --all --require-all", 4, incomplete),
        fleet.expect("call Till.name --batch 1", 4, "members are missing: hub-2"),
        fleet.expect("doctor", 1, "hub-missing"),
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn doctor_and_revoke_cover_the_leaves_that_a_report_omits() {
    const LEAVES: u32 = 40;
    const DAY: Duration = Duration::from_secs(24 * 3600);
    let fleet = Fleet::new(Some(TestCa::new()));
    let (ca, dir, now) = (fleet.ca.as_ref().unwrap(), fleet.dir.path(), SystemTime::now());
    ca.issue(&dir.join("ops"), "shop/admin/ops");
    ca.issue(&dir.join("hub"), "shop/member/hub/nebula.hub");
    fleet.expect("relay --hub --listen 127.0.0.1:0", 2, "must have the tag `nebula.hub`").await;
    let (_hub, seed) = fleet.hub("--certs hub");
    let mut leaves = Vec::new();
    for number in 1..=LEAVES {
        let host = if number == 38 { "@mall" } else { "" };
        let name = format!("till-{number}{host}");
        // Only the certificate that expires last is due for renewal.
        let issued = now - DAY * if number == LEAVES { 1000 } else { 1 };
        ca.issue_between(
            &dir.join(&name),
            &format!("shop/leaf/{name}/eu"),
            issued,
            now + DAY * number,
        );
        leaves.push(fleet.leaf(&name, "eu", &seed).await);
    }
    fleet.wait_for("nodes --leaves --table", "40 leaves").await;
    let ops = fleet.node("ops", &seed).hidden(true).start().await.unwrap();
    ops.wait_for_nodes(1, WAIT_TIMEOUT).await.unwrap();
    let report = ops.cluster().report(leaves[0].mesh().hub().unwrap()).await.unwrap();
    let trust = report.trust.unwrap();
    assert_eq!(trust.omitted_leaves, 8);
    assert!(trust.hidden_peers.unwrap().iter().all(|(_, it)| it.id.name != "till-39"));

    let (_dashboard, url) = fleet.dashboard();
    let get = |path: &str| -> Value {
        let url = format!("{}/api/{path}", url.trim_end_matches('/'));
        ureq::get(url).config().proxy(None).build().call().unwrap().body_mut().read_json().unwrap()
    };
    assert_eq!(get("summary")["hubs"][0]["leaves"], LEAVES);
    assert_eq!(get("leaves?search=TILL-4+eu&hub=hub")["total"], 2);

    fleet.expect("doctor", 0, "leaves expire soon: `till-40`").await;
    let holders = format!("\"disconnected_hidden\":{}", json!([leaves[38].id().to_string()]));
    fleet.expect("revoke till-38 --yes", 6, "revoke `till-38@mall`").await;
    fleet.expect("revoke till-39 --yes", 0, &holders).await;
    fleet.wait_for("nodes --leaves --table", "39 leaves").await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Chromium and chromedriver"]
async fn dashboard_shows_hubs_and_their_leaves() {
    let fleet = Fleet::new(None);
    let (_hub, seed) = fleet.hub("--hub --name hub-1");
    let _leaves = tokio::join!(fleet.leaf(MARKUP, "eu", &seed), fleet.leaf("till-2", "us", &seed));
    let (_dashboard, url) = fleet.dashboard();
    let page = tokio::task::spawn_blocking(move || {
        let browser = Browser::start();
        browser.set_width(390);
        browser.open(&url);
        browser.wait_for_text("#hubs", "16,384");
        browser.wait_for_text("#leaves", MARKUP);
        check_page(&browser);
        browser.click("#hubs a", "hub-1");
        browser.wait_for_text("h1", "hub-1");
        browser.wait_for_count("#leaves tbody tr", 2);
        browser.press("/till-2");
        browser.wait_for_count("#leaves tbody tr", 1);
    });
    page.await.unwrap();
}
