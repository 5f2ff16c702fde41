//! Leaves behind the kernel's DNAT, which keeps a flow on one hub, in a network namespace that the
//! test creates.

use std::process::Command;

use nebula::prelude::*;
use nebula::testing::{TestRealm, ms};
use test_support::{assert_rerun_passed, require, rerun_args};
use tokio::time::sleep;

use crate::fleet::fixture::*;

/// Set for the test's child process, which runs in the new namespace.
const IN_NAMESPACE: &str = "TEST_IS_IN_NAMESPACE";
const VIRTUAL_IP: &str = "10.0.0.100";
const LEAF_IP: &str = "10.0.0.50";

fn sh(script: &str) {
    assert!(Command::new("sh").args(["-euc", script]).status().unwrap().success(), "{script}");
}

/// Makes the virtual IP the only address that the leaves can reach.
fn create_network() {
    sh("ip link set lo up");
    for ip in ["10.0.0.1", "10.0.0.2", "10.0.0.3", LEAF_IP, VIRTUAL_IP] {
        sh(&format!("ip addr add {ip} dev lo"));
    }
    sh(&format!(
        "nft 'add table ip lb
        add chain ip lb balance {{ type nat hook output priority -100; }}
        add chain ip lb firewall {{ type filter hook output priority -150; }}
        add rule ip lb firewall ip saddr {LEAF_IP} ip daddr != {VIRTUAL_IP} drop'"
    ));
}

/// Existing flows keep their hub.
fn send_new_flows_to(hub: &Node) {
    let rule = format!("ip daddr {VIRTUAL_IP} udp dport 7000 dnat to {}", hub.local_addr());
    sh(&format!("nft 'flush chain ip lb balance; add rule ip lb balance {rule}'"));
}

fn leaf_sockets() -> usize {
    let listed = Command::new("ss").args(["-Huan", "src", LEAF_IP]).output().unwrap();
    String::from_utf8(listed.stdout).unwrap().lines().count()
}

#[tokio::test]
#[ignore = "needs root, iproute2 and nftables"]
async fn leaf_changes_its_hub_behind_a_load_balancer_without_a_failed_call() {
    if std::env::var_os(IN_NAMESPACE).is_none() {
        for program in ["ip", "nft", "ss"] {
            require(program);
        }
        let mut command = Command::new("unshare");
        command.arg("--net").args(rerun_args()).env(IN_NAMESPACE, "1");
        return assert_rerun_passed(&command.output().unwrap());
    }
    create_network();
    let realm = TestRealm::new();
    let node = |name: &str, addr: &str| {
        realm.node(name).local_discovery(false).listen(addr.parse().unwrap())
    };
    let web = node("web", "10.0.0.3:7000").start().await.unwrap();
    let hub = |name, addr| node(name, addr).tag("nebula.hub").seed("10.0.0.3:7000").start();
    let old = hub("hub-1", "10.0.0.1:7000").await.unwrap();
    let new = hub("hub-2", "10.0.0.2:7000").await.unwrap();
    web.wait_for_nodes(3, 30 * SECOND).await.unwrap();

    send_new_flows_to(&old);
    let leaf = node("till", &format!("{LEAF_IP}:0")).seed(format!("{VIRTUAL_IP}:7000"));
    let leaf = leaf.serve(Device::default()).start().await.unwrap();
    within(30 * SECOND, || leaf.mesh().hub() == Some(old.id())).await;
    let till = TillClient::new(&web);

    // Each move needs a new flow, also the one back to a hub that the leaf has had before.
    for (from, to) in [(&old, &new), (&new, &old), (&old, &new)] {
        send_new_flows_to(to);
        to.mesh().accept_leaves();
        from.mesh().redirect_leaves(ms(0));
        let calls = async {
            loop {
                till.run(ms(10)).to("till").await.unwrap();
                sleep(ms(50)).await;
            }
        };
        let has_moved = || leaf.mesh().hub() == Some(to.id()) && from.mesh().leaf_count().0 == 0;
        tokio::select! {
            () = calls => {}
            () = within(30 * SECOND, has_moved) => {}
        }
    }
    // The leaf's own socket, and those of at most three of its four connections.
    assert!((2..=4).contains(&leaf_sockets()), "{}", leaf_sockets());

    leaf.shutdown().await.unwrap();
    within(10 * SECOND, || new.mesh().leaf_count().0 == 0).await;
    drop(leaf);
    within(10 * SECOND, || leaf_sockets() == 0).await;
}
