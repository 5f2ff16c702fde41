//! Who learns of a revocation, and who must not.

use std::fs;
use std::time::SystemTime;

use macula::trust::CertificateError;

use super::*;

const ADMIN: u8 = 100;
const LEAF: u8 = 50;

fn members(node: &Mesh) -> Vec<String> {
    let view = node.view();
    let records = view.nodes().iter().filter_map(|node| node.record.as_ref());
    records.map(|record| record.name.clone()).collect()
}

/// Starts a leaf whose only seed is host 2.
async fn start_leaf(hosts: &Hosts) -> Mesh {
    hosts.ca.issue(&hosts.dir(LEAF), "shop/leaf/till");
    let leaf = MeshBuilder::new("till").realm("shop").certs(hosts.dir(LEAF));
    let leaf = leaf.memory(hosts.network.clone(), addr(LEAF)).join_timeout(2 * SECOND);
    leaf.seed(addr(2).to_string()).start().await.unwrap()
}

#[tokio::test(start_paused = true)]
async fn holder_gets_the_signed_revocation_even_if_it_was_offline() {
    for (role, by_key) in [("member", false), ("leaf", true)] {
        let hosts = Hosts::new();
        hosts.network.delay(Duration::from_millis(20));
        let _members = hosts.start(1).await;
        let connected = hosts.hidden(3, role, "laptop").await;
        let offline = hosts.builder(4, "laptop").certs(hosts.dir(3));
        let key = connected.trust_status().certificate.unwrap().key;
        let admin = hosts.hidden(ADMIN, "admin", "ops").await;
        assert_eq!(connected.check_certificate(), Ok(()));
        admin.revoke(if by_key { &key } else { "laptop" }, SystemTime::now()).unwrap();
        sleep(RELOAD_TIME).await;

        for holder in [connected, offline.start().await.unwrap()] {
            let error = holder.check_certificate().unwrap_err();
            assert_eq!(matches!(error, CertificateError::KeyRevoked { .. }), by_key, "{error}");
            assert_eq!(holder.revocations().len(), 1);
        }
    }
}

#[tokio::test(start_paused = true)]
async fn holder_believes_no_notice_of_a_revoked_seed() {
    let hosts = Hosts::new();
    hosts.ca.issue(&hosts.dir(1), "shop/admin/n1");
    let thief = hosts.server(1).start().await.unwrap();
    thief.revoke("n2", SystemTime::now()).unwrap();
    hosts.ca.issue(&hosts.dir(ADMIN), "shop/admin/ops");
    let admin = MeshBuilder::new("ops").realm("shop").certs(hosts.dir(ADMIN));
    let admin = admin.memory(hosts.network.clone(), addr(ADMIN)).start().await.unwrap();
    admin.revoke("n1", SystemTime::now()).unwrap();
    hosts.write(2, "revoked.pem", &admin.export_revocations());
    let node = hosts.certify(2).start().await.unwrap();
    assert!(rejection(&node, &[thief]).await.contains("`n2` is revoked"));
    assert_eq!(node.check_certificate(), Ok(()));
}

#[tokio::test(start_paused = true)]
async fn leaf_leaves_a_revoked_contact_that_does_not_tell_it() {
    let hosts = Hosts::new();
    let _members = hosts.start(2).await;
    let leaf = start_leaf(&hosts).await;
    let admin = hosts.hidden(ADMIN, "admin", "ops").await;
    sleep(RELOAD_TIME).await;
    hosts.network.partition(addr(1), addr(2));
    admin.revoke("n2", SystemTime::now()).unwrap();
    sleep(2 * SECOND).await;
    assert_eq!(members(&leaf), ["n1"]);
    sleep(PATIENCE).await;
    assert_eq!(members(&leaf), ["n1"]);
}

#[tokio::test(start_paused = true)]
async fn leaf_learns_from_a_revoked_node_that_is_its_only_contact() {
    let hosts = Hosts::new();
    let nodes = hosts.start(2).await;
    hosts.network.partition(addr(1), addr(LEAF));
    let admin = hosts.hidden(ADMIN, "admin", "ops").await;
    admin.revoke("n2", SystemTime::now()).unwrap();
    sleep(RELOAD_TIME).await;
    assert!(nodes[1].check_certificate().is_err());
    let leaf = start_leaf(&hosts).await;
    sleep(2 * SECOND).await;
    assert_eq!((leaf.revocations().len(), members(&leaf).len()), (1, 0));
    assert!(call(&leaf, &nodes[1]).await.is_err());
}

#[tokio::test(start_paused = true)]
async fn hidden_node_stores_only_what_a_member_has_confirmed() {
    let hosts = Hosts::new();
    let _members = hosts.start(1).await;
    let file = hosts.dir(ADMIN).join("shop.revoked");
    let admin = hosts.hidden(ADMIN, "admin", "ops").await;
    hosts.network.partition(addr(1), addr(ADMIN));
    admin.revoke("till", SystemTime::now()).unwrap();
    sleep(RELOAD_TIME).await;
    assert!(!file.exists());
    hosts.network.heal();
    sleep(PATIENCE).await;
    assert_eq!(fs::read_to_string(file).unwrap(), admin.export_revocations());
}

#[tokio::test(start_paused = true)]
async fn hidden_node_enforces_the_revocations_in_its_files_but_never_delivers_them() {
    let hosts = Hosts::new();
    let admin = hosts.hidden(ADMIN, "admin", "ops").await;
    admin.revoke("n2", SystemTime::now()).unwrap();
    hosts.write(3, "shop.revoked", &admin.export_revocations());
    admin.revoke("n1", SystemTime::now()).unwrap();
    let both = admin.export_revocations();
    admin.abort();

    let nodes = hosts.start(2).await;
    let cli = hosts.hidden(3, "admin", "cli").await;
    sleep(PATIENCE).await;
    assert_eq!(members(&cli), ["n1"]);
    hosts.write(3, "revoked.pem", &both);
    call_all_for(RELOAD_TIME, &nodes).await;
    assert!(members(&cli).is_empty() && nodes.iter().all(|node| node.revocations().is_empty()));
}

#[tokio::test(start_paused = true)]
async fn hidden_node_names_a_member_that_it_rejects_for_as_long_as_that_is_true() {
    let hosts = Hosts::new();
    let admin = hosts.hidden(ADMIN, "admin", "ops").await;
    for name in ["n2", "n3"] {
        admin.revoke(name, SystemTime::now()).unwrap();
    }
    hosts.write(4, "shop.revoked", &admin.export_revocations());
    admin.abort();

    let nodes = hosts.start(3).await;
    let cli = hosts.hidden(4, "admin", "cli").await;
    let omitted = async || {
        sleep(PATIENCE).await;
        let mut names = Vec::from_iter(cli.omitted_members().into_iter().map(|(name, _)| name));
        names.sort();
        names
    };
    assert_eq!(omitted().await, ["n2", "n3"]);

    let (issued, expires) = (SystemTime::now() + 5 * SECOND, SystemTime::now() + 9000 * SECOND);
    hosts.ca.issue_between(&hosts.dir(2), "shop/member/n2", issued, expires);
    assert_eq!(omitted().await, ["n3"]);
    nodes[2].shutdown(SECOND).await;
    assert_eq!(omitted().await, [""; 0]);

    // A revocation stays private until a replicated one covers as much.
    cli.revoke("n2", SystemTime::now() - 3600 * SECOND).unwrap();
    cli.revoke("n3", SystemTime::now()).unwrap();
    let private = Vec::from_iter(cli.private_revocations().into_iter().map(|entry| entry.name));
    assert_eq!(private, ["n2"]);
}
