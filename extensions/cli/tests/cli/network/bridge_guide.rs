//! Runs the commands of the guide to bridges as written, on the machines of
//! `tests/support/wide-network`. The bridges start before the other nodes of their clusters.

use std::path::Path;
use std::process::{Child, Command};
use std::time::{Duration, Instant};
use std::{env, fs};

use nebula::event;
use nebula::prelude::*;
use serde::{Deserialize, Serialize};
use test_support::{assert_rerun_passed, rerun_args, wide_network};
use tokio::time::{sleep, timeout};

const GUIDE: &str = include_str!("../../../../../docs/features/bridges.md");
const PART: &str = "BRIDGE_GUIDE_PART";
/// Only a failing test waits this long.
const WAIT_TIMEOUT: Duration = Duration::from_secs(90);
/// The guide's host names, with their machines and addresses.
const HOSTS: [(&str, &str, &str); 4] = [
    ("hq-1.example.org", "r", "10.99.0.1"),
    ("hq-2.example.org", "r2", "10.99.0.2"),
    ("app.hq.internal", "wan", "10.99.0.3"),
    ("till.shop.internal", "a", "192.168.1.2"),
];

#[service(global)]
trait Stock {
    #[api(idempotent)]
    async fn count(&self, item: u32) -> u32;
}

#[service(global)]
trait Till {
    #[api(idempotent)]
    async fn revenue(&self) -> u64;
}

#[event]
#[derive(Debug, Deserialize, Serialize)]
struct PriceChanged(u32);

struct App;

impl Stock for App {
    async fn count(&self, item: u32) -> u32 {
        item + 1
    }
}

impl Till for App {
    async fn revenue(&self) -> u64 {
        4711
    }
}

#[test]
#[ignore = "needs root, iproute2 and nftables"]
fn commands_of_the_guide_connect_a_shop_and_events_survive_a_killed_bridge() {
    match env::var(PART).as_deref() {
        Ok("till") => till(),
        Ok(_) => office(),
        Err(_) => {
            let dir = tempfile::tempdir().unwrap();
            let hosts = HOSTS.map(|(name, _, address)| format!("{address} {name}\n"));
            fs::write(dir.path().join("hosts"), hosts.concat()).unwrap();
            let script = r#"cd "$SETUP"; mount --bind hosts /etc/hosts
                ip -n wan addr add 10.99.0.3/24 dev bridge; on a "$@""#;
            let mut network = wide_network(["hard", "hard"], script);
            network.args(rerun_args()).env(PART, "till").env("SETUP", dir.path());
            assert_rerun_passed(&network.output().unwrap());
        }
    }
}

/// The process exits when the network is torn down.
fn on(machine: &str) -> Command {
    let bin = Path::new(env!("CARGO_BIN_EXE_nebula")).parent().unwrap();
    let home = env::current_dir().unwrap().join(machine);
    let mut command = Command::new("ip");
    command.args(["netns", "exec", machine]).env_clear();
    command.env("PATH", format!("{}:{}", bin.display(), env::var("PATH").unwrap()));
    command.env("HOME", &home).env("MACULA_RUNTIME_DIR", &home).env("RUST_LOG", "warn");
    command
}

fn start(name: &str, realm: &str) -> nebula::NodeBuilder {
    let cookie = fs::read_to_string(format!("{realm}.cookie")).unwrap();
    let builder = Node::builder(name).realm(realm).cookie(cookie).seeds_from_env(false);
    builder.runtime_dir(name).listen("0.0.0.0:9443".parse().unwrap())
}

#[tokio::main(flavor = "current_thread")]
async fn office() {
    let node = start("office", "hq").serve_as::<StockClient>(App).start().await.unwrap();
    for cents in 0..u32::MAX {
        node.publish(PriceChanged(cents)).await.unwrap();
        sleep(Duration::from_millis(20)).await;
    }
}

/// Runs the shell blocks of the section "Run a bridge", and returns the bridges.
fn run_guide() -> Vec<Child> {
    let section = GUIDE.split("\n## ").find(|it| it.starts_with("Run a bridge")).unwrap();
    let blocks = section.split("```sh\n").skip(1).map(|rest| rest.split("```").next().unwrap());
    let run = |block: &str| {
        let host = HOSTS.iter().find(|(name, ..)| block.starts_with(&format!("# On {name}\n")));
        let mut child =
            on(host.map_or("a", |it| it.1)).args(["bash", "-ec", block]).spawn().unwrap();
        assert!(host.is_some() || child.wait().unwrap().success(), "{block}");
        host.map(|_| child)
    };
    blocks.filter_map(run).collect()
}

/// Reruns the CLI in a cluster until its output contains all `parts`.
async fn expect(machine: &str, realm: &str, args: &[&str], parts: &[&str]) {
    let began = Instant::now();
    loop {
        let mut command = on(machine);
        command.args(["nebula", "--table", "--realm", realm]).args(args);
        command.env("MACULA_COOKIE", fs::read_to_string(format!("{realm}.cookie")).unwrap());
        command.args([
            "--seed",
            if realm == "hq" { "app.hq.internal:9443" } else { "till.shop.internal:9443" },
        ]);
        let output = tokio::process::Command::from(command).output().await.unwrap();
        let printed = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
        if parts.iter().all(|part| printed.contains(part)) {
            return println!("$ nebula {args:?}\n{printed}");
        }
        assert!(began.elapsed() < WAIT_TIMEOUT, "{args:?} lacks one of {parts:?}:\n{printed}");
        sleep(Duration::from_secs(1)).await;
    }
}

#[tokio::main(flavor = "current_thread")]
async fn till() {
    for realm in ["hq", "shop"] {
        fs::write(format!("{realm}.cookie"), format!("the secret of the realm {realm}")).unwrap();
    }
    let mut processes = run_guide();
    assert_eq!(processes.len(), 3);
    processes.push(on("wan").args(rerun_args()).env(PART, "office").spawn().unwrap());
    let node = start("till", "shop").serve_as::<TillClient>(App).start().await.unwrap();
    let mut prices = node.subscribe::<PriceChanged>().buffer(100_000).await.unwrap();
    let stock = StockClient::new(&node);
    assert_eq!(stock.count(41).wait_for_provider().timeout(WAIT_TIMEOUT).await.unwrap(), 42);
    expect("a", "shop", &["doctor", "-v"], &["cluster `hq` is reachable", "event PriceChanged@hq"])
        .await;
    expect("wan", "hq", &["call", "Till@*.revenue", "--all"], &["→ shop-7", "4711"]).await;
    expect("wan", "hq", &["call", "Till.revenue", "--all"], &["name `Till@*`"]).await;
    // The bridge that survives must have joined both realms.
    expect("wan", "hq", &["doctor", "-v"], &["`shop-7` is reachable through bridge-1, bridge-2"])
        .await;

    let mut next = async || timeout(WAIT_TIMEOUT, prices.next()).await.unwrap().unwrap();
    // Events from before a bridge found the office are missed.
    while timeout(Duration::from_millis(1), next()).await.is_ok() {}
    let first = loop {
        if let Ok(price) = next().await {
            break price.0;
        }
    };
    // The bridge may be a child of its shell.
    let killed = Command::new("sh").args(["-c", "kill -KILL $(ip netns pids r)"]).status();
    assert!(killed.unwrap().success());
    for cents in first + 1..first + 250 {
        assert_eq!(next().await.unwrap().0, cents);
    }
    for process in &mut processes {
        process.kill().unwrap();
        process.wait().unwrap();
    }
}
