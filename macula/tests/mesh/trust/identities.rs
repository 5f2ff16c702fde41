//! Foreign identities that `policy.toml` maps, and the X509-SVID rules under its modes.

use std::time::SystemTime;

use crate::builder::MeshBuilder;
use macula::trust::Role;
use macula::{IncidentKind, Mesh};
use tokio::time::sleep;

use super::{Hosts, RELOAD_TIME, call, call_all_for, hold_call, incident, rejection, start_all};
use crate::fixture::{PATIENCE, until};

const ISTIO: &str = "uri = 'spiffe://cluster.local/ns/shop/sa/{n}'\nname = '{n}'";
const DNS: &str = "dns = '{n}.shop.example'\nname = '{n}'";
const MEMBERS: [(&str, &str); 2] = [(ISTIO, "member"), (DNS, "member")];

fn write_rules(hosts: &Hosts, host: u8, rules: &[(&str, &str)]) {
    let common = "[[identities]]\ntrust_domain = 'test.example'\nrealm = 'shop'";
    let rules = rules.iter().map(|(rule, role)| format!("{common}\nrole = '{role}'\n{rule}\n"));
    hosts.write(host, "policy.toml", &format!("mode = 'audit'\n{}", String::from_iter(rules)));
}

fn foreign(hosts: &Hosts, host: u8, name: &str) -> MeshBuilder {
    hosts.ca.issue_with(&hosts.dir(host), &[name], |_| ());
    hosts.server(host)
}

/// Starts `n1` with an id of nebula, `n2` with one of Istio, and `n3` with a DNS name.
async fn start_mixed(hosts: &Hosts) -> Vec<Mesh> {
    (1..=3).for_each(|host| write_rules(hosts, host, &MEMBERS));
    let istio = foreign(hosts, 2, "spiffe://cluster.local/ns/shop/sa/n2");
    start_all([hosts.certify(1), istio, foreign(hosts, 3, "N3.shop.example")]).await
}

fn knows(node: &Mesh, other: &Mesh) -> bool {
    node.record(&other.id()).is_some()
}

#[tokio::test(start_paused = true)]
async fn mapped_node_becomes_an_admin_without_interruption_and_revokes_a_mapped_name() {
    let hosts = Hosts::new();
    let nodes = start_mixed(&hosts).await;
    assert!(nodes[1].revoke("n3", SystemTime::now()).is_err());
    let held = hold_call(&nodes[1], &nodes[0]).await;
    (1..=3).for_each(|host| write_rules(&hosts, host, &[(ISTIO, "admin"), (DNS, "member")]));
    call_all_for(RELOAD_TIME, &nodes).await;
    assert!(!held.is_finished());
    assert_eq!(nodes[0].certificate(&nodes[1].id()).unwrap().id.role, Role::Admin);

    nodes[1].revoke("n3", SystemTime::now()).unwrap();
    rejection(&nodes[2], &nodes[..2]).await;
    assert_eq!(nodes[0].revoked_members(), [nodes[2].id()]);

    (1..=3).for_each(|host| write_rules(&hosts, host, &MEMBERS));
    rejection(&nodes[2], &nodes[..2]).await;
    assert_eq!(nodes[0].certificate(&nodes[1].id()).unwrap().id.role, Role::Member);
    assert_eq!(nodes[0].revocations().len(), 1, "demoting an admin undoes nothing");
}

#[tokio::test(start_paused = true)]
async fn changed_rules_evict_a_member_which_does_not_adopt_them_and_returns_with_its_rule() {
    let tagged = format!("{DNS}\ntags = ['eu']");
    for (rule, expected) in [
        (("dns = 'other.example'\nname = 'other'", "member"), "matches `n3.shop.example`"),
        ((&*tagged, "member"), "has the tags [eu]"),
        ((DNS, "leaf"), "has the role `leaf`"),
    ] {
        let hosts = Hosts::new();
        let nodes = start_mixed(&hosts).await;
        let identity = nodes[2].trust_status().certificate;
        let held = hold_call(&nodes[2], &nodes[0]).await;
        (1..=3).for_each(|host| write_rules(&hosts, host, &[(ISTIO, "member"), rule]));
        sleep(RELOAD_TIME).await;
        assert!(held.is_finished(), "{expected}");
        assert!(!knows(&nodes[0], &nodes[2]) && !knows(&nodes[1], &nodes[2]), "{expected}");
        let error = incident(&nodes[2], IncidentKind::ReloadFailed).unwrap();
        assert!(error.contains("policy.toml") && error.contains(expected), "{error}");
        assert_eq!(nodes[2].trust_status().certificate, identity);

        (1..=3).for_each(|host| write_rules(&hosts, host, &MEMBERS));
        until(&nodes[0], PATIENCE, "the readmission", |it| knows(it, &nodes[2])).await;
    }
}

#[tokio::test(start_paused = true)]
async fn connected_leaf_follows_its_rule() {
    let hosts = Hosts::new();
    (1..=2).for_each(|host| write_rules(&hosts, host, &[(DNS, "leaf")]));
    let member = hosts.start(1).await.remove(0);
    hosts.ca.issue_with(&hosts.dir(2), &["till.shop.example"], |_| ());
    let leaf = hosts.builder(2, "till").certs(hosts.dir(2)).start().await.unwrap();
    let held = hold_call(&leaf, &member).await;
    write_rules(&hosts, 1, &[(&format!("{DNS}\ntags = ['eu']"), "leaf")]);
    sleep(RELOAD_TIME).await;
    assert!(member.certificate(&leaf.id()).unwrap().id.tags.contains("eu") && !held.is_finished());
    write_rules(&hosts, 1, &[]);
    sleep(RELOAD_TIME).await;
    assert!(held.is_finished() && call(&leaf, &member).await.is_err());
}

#[tokio::test(start_paused = true)]
async fn unusable_rules_neither_isolate_a_node_nor_block_its_renewal() {
    let hosts = Hosts::new();
    let nodes = start_mixed(&hosts).await;
    let keys = || Vec::from_iter(nodes.iter().map(|it| it.trust_status().certificate.unwrap().key));
    let old_keys = keys();
    write_rules(&hosts, 1, &[]);
    write_rules(&hosts, 2, &[(DNS, "member")]);
    write_rules(&hosts, 3, &[("dns = 'n*.shop.example'\nname = 'n'", "member")]);
    hosts.ca.issue(&hosts.dir(1), "shop/member/n1");
    hosts.ca.issue_with(&hosts.dir(2), &["spiffe://cluster.local/ns/shop/sa/n2"], |_| ());
    hosts.ca.issue_with(&hosts.dir(3), &["n3.shop.example"], |_| ());
    call_all_for(RELOAD_TIME, &nodes).await;
    assert!(keys().iter().all(|key| !old_keys.contains(key)));
    for (node, expected) in nodes.iter().zip(["all other members", "exclude this node", "line 2"]) {
        let error = incident(node, IncidentKind::ReloadFailed).unwrap();
        assert!(error.contains(expected), "{error}");
    }
}

#[tokio::test(start_paused = true)]
async fn nonconforming_certificate_is_reported_in_audit_mode_and_rejected_in_deny_mode() {
    let hosts = Hosts::new();
    (1..=3).for_each(|host| write_rules(&hosts, host, &[]));
    let id = "spiffe://test.example/nebula/shop/member/n3";
    hosts.ca.issue_with(&hosts.dir(3), &[id], |it| it.key_usages.clear());
    let nodes = start_all([hosts.certify(1), hosts.certify(2), hosts.server(3)]).await;
    call_all_for(RELOAD_TIME, &nodes).await;
    assert!(nodes.iter().all(|node| incident(node, IncidentKind::CertificateFlawed).is_some()));

    (1..=3).for_each(|host| hosts.write(host, "policy.toml", "mode = 'deny'"));
    rejection(&nodes[2], &nodes[..2]).await;
    assert!(incident(&nodes[2], IncidentKind::ReloadFailed).unwrap().contains("X509-SVID"));
    hosts.ca.issue(&hosts.dir(3), "shop/member/n3");
    until(&nodes[0], PATIENCE, "the readmission", |it| knows(it, &nodes[2])).await;
}
