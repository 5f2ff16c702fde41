//! Routes and ICMP errors of the real kernel, in a network namespace that each test creates.

use std::process::Command;

use test_support::{assert_rerun_passed, require, rerun_args};

use super::*;

/// Set for the test's child process, which runs in the new namespace.
const IN_NAMESPACE: &str = "TEST_IS_IN_NAMESPACE";

/// Runs the test again in a new namespace. Returns false in that run.
fn has_run_in_namespace() -> bool {
    if std::env::var_os(IN_NAMESPACE).is_some() {
        sh("ip link set lo up");
        return false;
    }
    require("ip");
    require("nft");
    let mut command = Command::new("unshare");
    command.arg("--net").args(rerun_args()).env(IN_NAMESPACE, "1");
    assert_rerun_passed(&command.output().unwrap());
    true
}

fn sh(script: &str) {
    assert!(Command::new("sh").args(["-euc", script]).status().unwrap().success(), "{script}");
}

#[tokio::test]
#[ignore = "needs root, iproute2 and nftables"]
async fn address_follows_a_late_network_and_a_new_lease() {
    if has_run_in_namespace() {
        return;
    }
    let site = Site::new();
    let node = site.server("node").0.listen("[::]:7000".parse().unwrap()).start().await.unwrap();
    assert!(node.addr().ip().is_loopback());
    sh("ip link add eth0 type veth peer eth1; ip link set eth0 up; ip link set eth1 up");
    for host in [2, 3] {
        sh(&format!("ip -4 addr flush eth0; ip addr add 10.0.0.{host}/24 dev eth0"));
        sh("ip route replace default via 10.0.0.1");
        until(&node, PATIENCE, "the new address", |it| it.addr() == addr(host)).await;
    }
    let tool = site.builder("tool").hidden(true).start().await.unwrap();
    assert_calls_work_within(PATIENCE, &tool, &node).await;
}

#[tokio::test]
#[ignore = "needs root, iproute2 and nftables"]
async fn firewall_that_rejects_briefly_evicts_nobody() {
    if has_run_in_namespace() {
        return;
    }
    // The server counts as remote, because packets to it have another source address.
    sh("ip addr add 10.0.0.2 dev lo; ip route add local 10.0.0.1 dev lo src 10.0.0.2");
    sh("nft 'add table ip f; add chain ip f input { type filter hook input priority 0; }'");
    let World { site, replies, .. } = World::new();
    let server =
        site.server_until("server", replies.clone()).0.listen(addr(1)).start().await.unwrap();
    let client = site.builder("client").listen(addr(2)).start().await.unwrap();
    let in_flight = start_long_call(&client, &server);
    // Refusals are trusted only from a port that has accepted a probe for a second.
    sleep(3 * SECOND / 2).await;
    sh(
        "nft 'add rule ip f input ip daddr 10.0.0.1 udp dport 7000 reject; add rule ip f input udp dport 7000 drop'",
    );
    while !client.peer(&server.id()).suspect && !in_flight.is_finished() {
        sleep(SECOND / 50).await;
    }
    sh("nft flush chain ip f input");
    replies.add_permits(1);
    in_flight.await.unwrap().unwrap();
}

#[tokio::test]
#[ignore = "needs root, iproute2 and nftables"]
async fn one_refused_probe_evicts_no_peer_on_the_same_machine() {
    if has_run_in_namespace() {
        return;
    }
    // A probe has one byte. The first ones test the port, so the sixth is refused.
    let probe = "add rule ip f input udp dport 7000 udp length 9";
    sh("nft 'add table ip f; add chain ip f input { type filter hook input priority 0; }'");
    sh("nft 'add counter ip f probes; add counter ip f refused'");
    sh(&format!("nft '{probe} counter name probes'"));
    sh(&format!("nft '{probe} numgen inc mod 100000 == 5 counter name refused reject'"));
    let World { site, replies, .. } = World::new();
    let server = site.server_until("server", replies.clone()).0;
    let server = server.listen("127.0.0.1:7000".parse().unwrap()).start().await.unwrap();
    let client = site.builder("client").start().await.unwrap();
    let mut events = client.watch_members();
    let in_flight = start_long_call(&client, &server);
    while packets("probes") < 15 && !in_flight.is_finished() {
        sleep(SECOND / 10).await;
    }
    replies.add_permits(1);
    in_flight.await.unwrap().unwrap();
    assert_eq!(packets("refused"), 1);
    assert!(events.try_recv().is_err());
}

/// Reads an nftables counter.
fn packets(counter: &str) -> u32 {
    let listed = Command::new("nft").args(["list", "counter", "ip", "f", counter]).output();
    let listed = String::from_utf8(listed.unwrap().stdout).unwrap();
    listed.split_whitespace().skip_while(|word| *word != "packets").nth(1).unwrap().parse().unwrap()
}

#[tokio::test]
#[ignore = "needs root, iproute2 and nftables"]
async fn port_0_gives_a_port_that_is_free_for_tcp_and_stays_so() {
    use std::net::TcpListener;

    if has_run_in_namespace() {
        return;
    }
    sh("echo 40000 40063 >/proc/sys/net/ipv4/ip_local_port_range");
    let taken = (40000..40032).map(|port| TcpListener::bind(("127.0.0.1", port)).unwrap());
    let _taken = Vec::from_iter(taken);

    for _ in 0..16 {
        let node = Site::new().builder("node").local_discovery(false).start().await.unwrap();
        let port = node.addr().port();
        assert!(port >= 40032, "{port}");

        let others = Vec::from_iter(std::iter::from_fn(|| TcpListener::bind("127.0.0.1:0").ok()));
        assert!(others.iter().all(|other| other.local_addr().unwrap().port() != port));
        // A link can still listen there.
        TcpListener::bind(node.addr()).unwrap();
        node.shutdown(SECOND).await;
    }
}
