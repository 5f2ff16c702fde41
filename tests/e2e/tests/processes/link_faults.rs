//! A real TCP link that a firewall resets or black-holes at random under load, in a network
//! namespace that the test creates.

use std::process::Command;
use std::time::Duration;

use e2e::{Draw, Figures, PATIENCE, Site, Traffic, Work, until};
use macula::Transport;
use test_support::{assert_rerun_passed, by_profile, require, rerun_args};
use tokio::time::sleep;

const MS: Duration = Duration::from_millis(1);
/// Set for the test's child process, which runs in the new namespace.
pub(crate) const IN_NAMESPACE: &str = "TEST_IS_IN_NAMESPACE";

pub(crate) fn rerun_in_namespace() {
    for program in ["ip", "nft"] {
        require(program);
    }
    let mut command = Command::new("unshare");
    command.args(["--net", "sh", "-euc", r#"ip link set lo up; exec "$@""#, "sh"]);
    assert_rerun_passed(&command.args(rerun_args()).env(IN_NAMESPACE, "1").output().unwrap());
}

pub(crate) async fn nft(script: &str) {
    let status = tokio::process::Command::new("nft").arg(script).status().await.unwrap();
    assert!(status.success(), "nft {script}: {status}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs root, iproute2 and nftables"]
async fn calls_succeed_and_run_once_while_tcp_is_reset_and_black_holed() {
    if std::env::var_os(IN_NAMESPACE).is_none() {
        return rerun_in_namespace();
    }
    nft("add table ip cut; add chain ip cut input { type filter hook input priority 0; }").await;
    let dir = tempfile::tempdir().unwrap();
    let site = Site::new(dir.path(), env!("CARGO_BIN_EXE_e2e")).subcommand("node");
    let server = site.serve("s1").await;
    let node = site.node("client").unix_links(false).start().await.unwrap();
    site.sees(&node, &["s1"]).await;
    let (id, port) = (node.nodes().by_name("s1").unwrap().id(), server.addr().port());
    let is_on = |transport| node.mesh().transport(&id) == Some(transport);
    let rules = [
        "tcp flags & rst == 0 reject with tcp reset".to_owned(),
        "meta l4proto tcp drop".to_owned(),
        format!("tcp dport {port} drop"),
        format!("tcp sport {port} drop"),
    ];

    let traffic = Traffic::start(&site, &node, 8, Work::AddSlowly(MS), PATIENCE);
    let (mut draw, faults) = (Draw(1), by_profile(2, 2, 60));
    for rule in rules.iter().cycle().take(faults) {
        until("a TCP link opens", async || is_on(Transport::Tcp)).await;
        // A link that lives for a second resets the backoff.
        sleep(draw.between(1000 * MS, 1200 * MS)).await;
        nft(&format!("add rule ip cut input {rule}")).await;
        until("calls return to QUIC", async || is_on(Transport::Quic)).await;
        traffic.more(20).await;
        nft("flush chain ip cut input").await;
    }
    let outcomes = traffic.stop().await.concat();
    server.kill().await;
    site.judge(&outcomes);
    let latency = Figures::of(outcomes.iter().map(|outcome| outcome.elapsed));
    println!("{} calls, {faults} faults: {latency}", outcomes.len());
    let failed: Vec<_> = outcomes.iter().filter(|outcome| outcome.result.is_err()).collect();
    assert!(failed.is_empty(), "{failed:#?}");
}
