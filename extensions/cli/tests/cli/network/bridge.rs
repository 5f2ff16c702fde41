//! Three clusters of real processes on the machines of `tests/support/wide-network`, joined by `nebula bridge`.
//!
//! | machine | cluster | processes |
//! |---|---|---|
//! | `a`, behind a NAT | `shop` | this test, a server, two bridges |
//! | `b`, behind another one | `hq` | a server, two bridges |
//! | `r2` | `us` | a server, a bridge |
//! | `r` | | a relay of the outer realm |

use std::cell::Cell;
use std::env;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use futures_util::future::join_all;
use nebula::prelude::*;
use tempfile::TempDir;
use test_support::{assert_rerun_passed, rerun_args, wide_network};
use tokio::time::{Instant, sleep, timeout};

const NEBULA: &str = env!("CARGO_BIN_EXE_nebula");
/// The test re-executes itself: as the `till` inside the network, and from there as the server of
/// each cluster.
const PART: &str = "BRIDGE_PART";
const RELAY: &str = "10.99.0.1:9443";
/// Only a failing test waits this long.
const WAIT_TIMEOUT: Duration = Duration::from_secs(90);

#[service(global)]
trait Stock {
    /// Returns the name of its cluster.
    #[api(idempotent)]
    async fn left(&self) -> String;
}

#[service(global)]
trait Ring {
    /// Calls the next cluster, and returns the path of the call and its outcome.
    #[api(idempotent)]
    async fn pass(&self) -> String;
}

#[service(global)]
trait Payroll {
    #[api]
    async fn total(&self);
}

#[derive(Clone)]
struct Server {
    cluster: String,
    next: RingClient,
}

impl Stock for Server {
    async fn left(&self) -> String {
        sleep(Duration::from_millis(50)).await;
        self.cluster.clone()
    }
}

impl Ring for Server {
    async fn pass(&self) -> String {
        let rest = self.next.pass().await.unwrap_or_else(|error| format!("{error:#}"));
        format!("{} {rest}", self.cluster)
    }
}

impl Payroll for Server {
    async fn total(&self) {}
}

#[test]
#[ignore = "needs root, iproute2 and nftables"]
fn shop_calls_the_headquarters_through_bridges_behind_nats() {
    match env::var(PART).as_deref() {
        Ok("till") => till(),
        Ok(cluster) => serve(cluster),
        Err(_) => start_network(),
    }
}

fn start_network() {
    let mut network = wide_network(["hard", "hard"], r#"on a "$@""#);
    assert_rerun_passed(&network.args(rerun_args()).env(PART, "till").output().unwrap());
}

#[tokio::main(flavor = "current_thread")]
async fn serve(cluster: &str) {
    let node = Node::builder("server").realm(cluster).start().await.unwrap();
    let next = match cluster {
        "shop" => "Ring@hq",
        "hq" => "Ring@us",
        _ => "Ring@shop",
    };
    let next = RingClient::named(&node, next).unwrap();
    let next = next.with(|options| options.wait_for_provider().timeout(WAIT_TIMEOUT));
    let server = Server { cluster: cluster.to_owned(), next };
    node.serve(nebula::Service::new::<RingClient>(server.clone())).await.unwrap();
    node.serve(nebula::Service::new::<PayrollClient>(server.clone())).await.unwrap();
    node.serve(nebula::Service::new::<StockClient>(server)).await.unwrap();
    if cluster == "hq" {
        node.serve(crate::common::visits()).await.unwrap();
    }
    node.run_until_signal().await.unwrap();
}

/// The processes exit when the network is torn down.
struct Machines(TempDir);

impl Machines {
    /// Returns a command that runs on a realm's machine, with that realm's cluster secret.
    fn command(&self, realm: &str) -> Command {
        let machines = [("shop", "a"), ("hq", "b"), ("us", "r2"), ("world", "r")];
        let (_, machine) = machines.into_iter().find(|(known, _)| *known == realm).unwrap();
        let mut command = Command::new("ip");
        command.args(["netns", "exec", machine]).env_clear();
        command.env("PATH", env::var_os("PATH").unwrap()).env("HOME", self.0.path());
        command.env("MACULA_RUNTIME_DIR", self.0.path().join(realm)).env("NEBULA_REALM", realm);
        command.env("MACULA_COOKIE", cookie(realm)).env("RUST_LOG", "warn");
        command
    }

    fn server(&self, cluster: &str) -> Child {
        let mut command = self.command(cluster);
        command.args(rerun_args()).env(PART, cluster);
        command.stdout(Stdio::null()).spawn().unwrap()
    }

    fn bridge(&self, cluster: &str, number: u16, lists: &str) -> Child {
        let mut command = self.command(cluster);
        command.args([NEBULA, "bridge", cluster, "--outer-realm=world", "--outer-seed", RELAY]);
        command.arg(format!("--name=bridge-{number}")).arg("--outer-listen=0.0.0.0:0");
        command.args(lists.split(' ')).env("NEBULA_OUTER_COOKIE", cookie("world"));
        command.spawn().unwrap()
    }

    /// Reruns the CLI until its output contains all `parts`, and returns that output.
    async fn expect(&self, realm: &str, args: &str, parts: &[&str]) -> String {
        let began = Instant::now();
        loop {
            let mut command = self.command(realm);
            command.args([NEBULA, "--table"]).args(args.split(' '));
            let output = tokio::process::Command::from(command).output().await.unwrap();
            let printed = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
            if parts.iter().all(|part| printed.contains(part)) {
                println!("$ nebula {args}\n{printed}");
                return printed;
            }
            assert!(
                began.elapsed() < WAIT_TIMEOUT,
                "`nebula {args}` lacks one of {parts:?}:\n{printed}"
            );
            sleep(Duration::from_secs(1)).await;
        }
    }
}

fn cookie(realm: &str) -> String {
    format!("the secret of the realm {realm}")
}

async fn until(what: &str, is_so: impl Fn() -> bool) {
    let wait = async {
        while !is_so() {
            sleep(Duration::from_millis(10)).await;
        }
    };
    timeout(WAIT_TIMEOUT, wait).await.expect(what);
}

fn kill(process: &mut Child) {
    process.kill().unwrap();
    process.wait().unwrap();
}

#[tokio::main(flavor = "current_thread")]
async fn till() {
    let all = Machines(tempfile::tempdir().unwrap());
    let relay = all.command("world").args([NEBULA, "relay", "--listen", RELAY]).spawn().unwrap();
    let [mut near, far, third] = ["shop", "hq", "us"].map(|cluster| all.server(cluster));
    let mut hq = [1, 2].map(|n| all.bridge("hq", n, "--export=Stock,Ring,Visits --import=Ring@*"));
    let lists = "--export=Ring --import=Stock@hq,Ring@*,Payroll@hq,Visits@hq";
    let mut shop = [1, 2].map(|number| all.bridge("shop", number, lists));
    let us = all.bridge("us", 1, "--export=Ring --import=Ring@*");
    let node = Node::builder("till").realm("shop").cookie(cookie("shop")).seeds_from_env(false);
    let node = node.runtime_dir(all.0.path().join("shop")).default_timeout(WAIT_TIMEOUT);
    let node = node.start().await.unwrap();
    let count = |service| node.cluster().instances(service).len();
    until("all services are announced", || count("Stock") == 1 && count("Stock@hq") == 2).await;
    let stock = StockClient::new(&node).with(|options| options.wait_for_provider());
    // On a loaded machine the local server may seem unresponsive, and these calls would then
    // correctly go to a remote cluster.
    assert_eq!(stock.left().near_only().await.unwrap(), "shop");
    let way = RingClient::new(&node).pass().near_only().wait_for_provider().await.unwrap();
    assert!(way.starts_with("shop hq us ") && way.contains("routing loop"), "{way}");
    let listed = all.expect("world", "services", &["Stock@hq", "Ring@us"]).await;
    assert!(!listed.contains("Payroll"), "{listed}");
    all.expect("shop", "call Payroll@hq.total", &["none of the", "is eligible"]).await;
    all.expect("shop", "routes", &["Stock@hq"]).await;
    all.expect("shop", "why Stock.left", &["bridge-1 → hq", "if no node in this cluster is left"])
        .await;
    all.expect("shop", "why Visits.count", &["0 of", "unless it names `Visits@hq`"]).await;
    for keys in ["keys Visits", "keys Visits@hq"] {
        all.expect("shop", keys, &["run `nebula keys` in the cluster hq"]).await;
    }

    kill(&mut near);
    assert_eq!(stock.left().await.unwrap(), "hq");
    all.expect("shop", "call Stock.left", &["\"hq\""]).await;
    let missing = "cannot offer `Payroll@hq`: cluster `hq` does not export it";
    all.expect("shop", "doctor --verbose", &["cluster `hq` is reachable through", missing]).await;

    let (replies, is_over) = (Cell::new(0), Cell::new(false));
    let calls = (0..8).map(async |_| {
        while !is_over.get() {
            assert_eq!(stock.left().await.unwrap_or_else(|error| format!("{error:#}")), "hq");
            replies.set(replies.get() + 1);
        }
    });
    let kills = async {
        for bridge in [Some(&mut hq[0]), Some(&mut shop[0]), None] {
            let before = replies.get();
            until("calls continue", || replies.get() > before + 100).await;
            bridge.map(kill);
        }
        is_over.set(true);
    };
    tokio::join!(join_all(calls), kills);
    [relay, far, third, us].iter_mut().chain([&mut hq[1], &mut shop[1]]).for_each(kill);
}
