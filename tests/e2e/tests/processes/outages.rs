//! Network outages within `acceptable_pause`: a firewall drops all packets of a server, in a network
//! namespace that the test creates. Each outage has its own cluster, so that they run concurrently.

use std::time::Duration;

use e2e::{Figures, LedgerClient, PATIENCE, Site, Traffic, Work, home, until};
use futures_util::future::join_all;
use macula::{Limits, Transport};
use test_support::by_profile;
use tokio::sync::Mutex;
use tokio::time::{Instant, sleep};

use crate::link_faults::{IN_NAMESPACE, nft, rerun_in_namespace};

const SECOND: Duration = Duration::from_secs(1);
/// A reply of this size fills the congestion window, which then blocks the server's pings.
const LARGE_BYTES: usize = 300_000;

/// Makes calls through one outage, and returns the time from the repair until all have succeeded.
/// Only one cluster is `starting` at a time.
async fn survive(
    (number, starting): (usize, &Mutex<()>),
    transport: Transport,
    (outage, pause): (Duration, Duration),
) -> Duration {
    let turn = starting.lock().await;
    let dir = tempfile::tempdir().unwrap();
    let site = Site::new(dir.path(), env!("CARGO_BIN_EXE_e2e")).subcommand("node");
    let server = site.serve_with("s1", home(), |command| {
        command.env("NODE_ACCEPTABLE_PAUSE", pause.as_secs().to_string());
    });
    let server = server.await;
    let mut limits = Limits::default();
    limits.acceptable_pause = pause;
    let node = site.node("client").limits(limits).unix_links(false);
    let node = node.tcp_links(transport == Transport::Tcp).start().await.unwrap();
    site.sees(&node, &["s1"]).await;

    let id = node.nodes().by_name("s1").unwrap().id();
    let traffic = Traffic::start(&site, &node, 2, Work::Add, PATIENCE);
    traffic.more(20).await;
    until("the link opens", async || node.mesh().transport(&id) == Some(transport)).await;

    // These replies are sent during the outage, and the large request is.
    let slow = join_all((0..100).map(|_| Work::AddSlowly(SECOND).once(&site, &node, PATIENCE)));
    let ledger = LedgerClient::new(&node);
    let (slow, (large, repaired)) = tokio::join!(slow, async {
        until("the slow calls run", async || site.executions("s1", "add_slowly") == 100).await;
        let (ip, table) = (server.addr().ip(), format!("ip outage{number}"));
        let rules = format!("ip saddr {ip} drop; ip daddr {ip} drop");
        let chain = format!("chain input {{ type filter hook input priority 0; {rules}; }}");
        nft(&format!("table {table} {{ {chain}; }}")).await;
        drop(turn);
        tokio::join!(ledger.reversed(vec![7; LARGE_BYTES]).timeout(PATIENCE), async {
            sleep(outage).await;
            nft(&format!("delete table {table}")).await;
            Instant::now()
        })
    });
    let recovery = repaired.elapsed();

    traffic.more(20).await;
    let outcomes = [slow, traffic.stop().await.concat()].concat();
    server.kill().await;
    site.judge(&outcomes);
    let failed = Vec::from_iter(outcomes.iter().filter(|outcome| outcome.result.is_err()));
    assert!(failed.is_empty(), "{outage:?} on {transport}: {:?}", failed[0]);
    assert_eq!(large.map(|bytes| bytes.len()), Ok(LARGE_BYTES), "{outage:?} on {transport}");
    recovery
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs root, iproute2 and nftables"]
async fn outages_within_the_acceptable_pause_fail_no_call() {
    if std::env::var_os(IN_NAMESPACE).is_none() {
        return rerun_in_namespace();
    }
    let (count, pause) = by_profile((2, 10 * SECOND), (2, 10 * SECOND), (20, 30 * SECOND));
    let outages = (0..count).map(|at| SECOND + (pause - SECOND) * at / (count - 1));
    let transports = [Transport::Quic, Transport::Tcp];
    let cases = Vec::from_iter(outages.flat_map(|outage| transports.map(|it| (it, outage))));

    let starting = Mutex::new(());
    let runs = cases.iter().enumerate().map(|(number, (transport, outage))| {
        survive((number, &starting), *transport, (*outage, pause))
    });
    let recoveries = Figures::of(join_all(runs).await);
    println!("{count} outages of up to {pause:?} on each of QUIC and TCP; recovery: {recoveries}");
}
