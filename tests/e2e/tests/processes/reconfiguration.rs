//! The services of three processes are reconfigured in turn while they receive at least 500 calls
//! per second. No call fails.
//!
//! No test depends on timing: each step waits for its condition with a long timeout, and an oracle
//! compares the results of the callers with the logs of the servers.

use std::net::{Ipv4Addr, SocketAddr};
use std::time::Duration;

use e2e::{Load, OpsClient, Process, Site, Traffic, Work, until};
use nebula::Node;
use tokio::time::Instant;

/// The timeout of a call, across all attempts.
const CALL_TIMEOUT: Duration = Duration::from_secs(10);

/// The rate of idempotent calls per second.
const RATE: u64 = 500;

const NAMES: [&str; 3] = ["s1", "s2", "s3"];

/// The background load.
struct Calls {
    steady: Load,
    /// Callers of non-idempotent methods, short and long.
    once: [Traffic; 2],
}

impl Calls {
    fn start(site: &Site, node: &Node) -> Self {
        let once = [Work::Add, Work::AddSlowly(Duration::from_millis(20))];
        Self {
            steady: Load::start(site, node, RATE, Work::Find, CALL_TIMEOUT),
            once: once.map(|work| Traffic::start(site, node, 2, work, CALL_TIMEOUT)),
        }
    }

    /// Waits until `calls` more calls have started and finished.
    async fn more(&self, calls: u64) {
        for traffic in &self.once {
            traffic.more(calls).await;
        }
    }
}

/// Returns the total number of calls that a server has started, across all kinds.
fn begun(site: &Site, server: &Process) -> usize {
    ["find", "add", "add_slowly"].map(|method| site.executions(server.name(), method)).iter().sum()
}

/// Waits until the server receives calls again.
async fn is_used(site: &Site, server: &Process) {
    let before = begun(site, server);
    let name = server.name();
    until(&format!("{name} receives traffic"), async || begun(site, server) > before + 20).await;
}

async fn offers(node: &Node, server: &Process, offered: bool) {
    let ledger = e2e::LedgerClient::new(node);
    until(&format!("{} is offered: {offered}", server.name()), async || {
        let nodes = ledger.find(0).available_nodes();
        nodes.iter().any(|node| *node.name == *server.name()) == offered
    })
    .await;
}

/// Runs all management operations on a service, except stopping it.
async fn manage(site: &Site, node: &Node, calls: &Calls, server: &Process) {
    let at = nebula::nodes::node(server.name());
    let ops = OpsClient::new(node).with(|options| options.on(at).timeout(e2e::PATIENCE));
    ops.pause().await.unwrap();
    let before = begun(site, server);
    offers(node, server, false).await;
    calls.more(10).await;
    assert_eq!(begun(site, server), before, "{} is paused", server.name());
    assert_eq!(ops.state().await.unwrap().0, "paused (by its operator)");
    ops.activate().await.unwrap();
    is_used(site, server).await;

    ops.drain().await.unwrap();
    let before = begun(site, server);
    calls.more(10).await;
    assert_eq!(begun(site, server), before, "{} is draining", server.name());
    ops.activate().await.unwrap();
    is_used(site, server).await;

    assert!(ops.add_tally(3).await.unwrap());
    assert_eq!(ops.state().await.unwrap().1, ["Tally"]);
    until("calls are counted", async || ops.tally().await.unwrap().0 > 20).await;
    let (count, sum) = ops.tally().await.unwrap();
    assert_eq!(sum % 3, 0, "{count} calls");
    let refused = ops.reconfigure("plugins.Tally.step = \"many\"".into()).await.unwrap_err();
    assert!(refused.to_string().contains("plugins.Tally.step"), "{refused}");
    ops.reconfigure("plugins.Tally.step = 1000000".into()).await.unwrap();
    until("the new `step` takes effect", async || ops.tally().await.unwrap().1 > 20_000_000).await;
    ops.remove_tally().await.unwrap();
    assert_eq!(ops.state().await.unwrap().1, [""; 0]);
    // A call in flight may still be counted; later calls are not.
    calls.more(5).await;
    let counted = ops.tally().await.unwrap();
    is_used(site, server).await;
    assert_eq!(ops.tally().await.unwrap(), counted);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn managed_and_upgraded_service_fails_no_call() {
    let dir = tempfile::tempdir().unwrap();
    let site = Site::new(dir.path(), env!("CARGO_BIN_EXE_e2e")).subcommand("node");
    let port = SocketAddr::from((Ipv4Addr::LOCALHOST, 0));
    let mut servers = Vec::new();
    for name in NAMES {
        servers.push(site.serve_version("1.0", name, port).await);
    }
    let node = site.node("client").start().await.unwrap();
    site.sees(&node, &NAMES).await;
    let (calls, start) = (Calls::start(&site, &node), Instant::now());
    for server in &servers {
        is_used(&site, server).await;
    }
    for server in &servers {
        manage(&site, &node, &calls, server).await;
    }
    println!("managed after {:?}", start.elapsed());
    let mut upgraded = Vec::new();
    for old in servers {
        let (name, addr) = (old.name().to_owned(), old.addr());
        assert!(old.leave().await.success(), "{name}");
        let new = site.serve_version("2.0", &name, addr).await;
        site.reaches(&node, &new).await;
        is_used(&site, &new).await;
        upgraded.push(new);
    }
    println!("upgraded after {:?}", start.elapsed());
    let versions: Vec<_> = NAMES.iter().map(|name| version(&node, name)).collect();
    assert_eq!(versions, ["2.0"; 3]);
    let Calls { steady, once } = calls;
    let mut outcomes = steady.stop().await;
    let steady = outcomes.len();
    for traffic in once {
        outcomes.extend(traffic.stop().await.into_iter().flatten());
    }
    let took = start.elapsed();
    for server in upgraded {
        assert!(server.leave().await.success());
    }
    println!("{} calls in {took:?}, {steady} of them at a steady rate", outcomes.len());
    site.judge(&outcomes);
    let failed: Vec<_> = outcomes.iter().filter(|outcome| outcome.result.is_err()).collect();
    assert!(failed.is_empty(), "{} of {}: {failed:#?}", failed.len(), outcomes.len());
}

/// Returns the version of a node's ledger, from its record.
fn version(node: &Node, name: &str) -> String {
    let view = node.mesh().view();
    let mut records = view.nodes().iter().filter_map(|node| node.record.clone());
    let record = records.find(|record| record.name == name).expect("a record");
    let ledger = record.services.iter().find(|service| service.name == "Ledger");
    ledger.map(|ledger| ledger.version.clone()).unwrap_or_default()
}
