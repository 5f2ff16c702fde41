//! A revoked node is disconnected within two seconds on every path, and stays out.

use std::fs;
use std::time::SystemTime;

use futures_util::future::join_all;
use macula::{NatMapping, PeerPath, Reach, Transport};

use super::*;

const ADMIN: u8 = 100;
const LIMIT: Duration = Duration::from_secs(2);

async fn revoke(hosts: &Hosts, name: &str) -> Mesh {
    let admin = hosts.hidden(ADMIN, "admin", "ops").await;
    admin.revoke(name, SystemTime::now()).unwrap();
    admin
}

/// Revokes a node that has a call in flight on each member, and one from each unless it is hidden.
async fn assert_cut_off(hosts: &Hosts, node: &Mesh, members: &[Mesh]) {
    let mut held = Vec::new();
    for member in members {
        hold_call(node, member).await;
        if !node.is_hidden() {
            held.push(hold_call(member, node).await);
        }
    }
    let _admin = revoke(hosts, node.name()).await;
    sleep(LIMIT).await;
    for member in members {
        assert_eq!(member.serving(), 0, "{}", member.name());
        assert!(member.record(&node.id()).is_none() && member.certificate(&node.id()).is_none());
    }
    assert!(held.iter().all(JoinHandle::is_finished));
    let reason = incident(node, IncidentKind::Distrusted).unwrap();
    assert!(reason.contains("is revoked"), "{reason}");
    call_all_for(PATIENCE, members).await;
    rejection(node, members).await;
}

#[tokio::test(start_paused = true)]
async fn member_stays_out_with_a_new_node_key_until_it_has_a_new_certificate() {
    let hosts = Hosts::new();
    hosts.network.delay(Duration::from_millis(20));
    let mut members = hosts.start(4).await;
    let node = members.pop().unwrap();
    assert_cut_off(&hosts, &node, &members).await;

    // Its holder would delete the stored revocations, too.
    let elsewhere = |host| hosts.builder(host, "n4").certs(hosts.dir(4)).service(echo());
    let with_new_key = elsewhere(5).start().await.unwrap();
    assert!(rejection(&with_new_key, &members).await.contains("`n4` is revoked"));
    node.abort();
    with_new_key.abort();

    let later = SystemTime::now() + 2 * SECOND;
    hosts.ca.issue_between(&hosts.dir(4), "shop/member/n4", later, later + 9000 * SECOND);
    members.push(elsewhere(6).start().await.unwrap());
    sleep(RELOAD_TIME).await;
    call_all_for(SECOND, &members).await;
}

#[tokio::test(start_paused = true)]
async fn hidden_node_and_leaf_are_cut_off() {
    for role in ["member", "leaf"] {
        let hosts = Hosts::new();
        let members = hosts.start(3).await;
        let node = hosts.hidden(4, role, "laptop").await;
        until(&node, PATIENCE, "the members", |it| it.view().nodes().len() == 3).await;
        assert_cut_off(&hosts, &node, &members).await;
    }
}

#[tokio::test(start_paused = true)]
async fn node_on_a_tcp_link_is_cut_off() {
    let hosts = Hosts::new();
    let nodes = hosts.start(2).await;
    let (node, member) = (&nodes[1], &nodes[0]);
    let admin = hosts.hidden(ADMIN, "admin", "ops").await;
    let (mut revoked_at, began) = (None, Instant::now());
    while join_all((0..4).map(|_| call(node, member))).await.iter().any(Result::is_ok) {
        if revoked_at.is_none() && node.transport(&member.id()) == Some(Transport::Tcp) {
            admin.revoke("n2", SystemTime::now()).unwrap();
            revoked_at = Some(Instant::now());
        }
        assert!(revoked_at.is_none_or(|at| at.elapsed() < LIMIT) && began.elapsed() < PATIENCE);
        sleep(SECOND / 200).await;
    }
    assert!(revoked_at.is_some() && member.transport(&node.id()).is_none());
}

#[tokio::test(start_paused = true)]
async fn node_behind_a_relay_is_cut_off_over_udp_and_tcp() {
    for has_udp in [true, false] {
        let hosts = Hosts::new();
        hosts.network.delay(Duration::from_millis(5));
        for host in [2, 3] {
            let outside = [203, 0, 113, host].into();
            hosts.network.add_nat(outside, &[addr(host)], NatMapping::AddressAndPortDependent);
        }
        if !has_udp {
            hosts.network.block_udp(addr(3));
        }
        let relay = hosts.certify(1).relay_tcp(([0; 4], 443).into());
        let [a, b] = [2, 3].map(|host| hosts.certify(host).reach(Reach::Auto));
        let mut members = start_all([relay, a, b]).await;
        let node = members.pop().unwrap();
        call(&node, &members[1]).await.unwrap();
        assert!(node.has_relayed_path(&members[1].id()));
        assert_eq!(matches!(node.path(&members[0].id()), Some(PeerPath::Tcp(_))), !has_udp);
        assert_cut_off(&hosts, &node, &members).await;
    }
}

#[tokio::test(start_paused = true)]
async fn revocations_on_both_sides_of_a_partition_merge_when_it_heals() {
    let hosts = Hosts::new();
    let mut members = hosts.start(4).await;
    let far_admin = hosts.hidden(ADMIN + 1, "admin", "far").await;
    call(&far_admin, &members[2]).await.unwrap();
    for (a, b) in [1, 2, ADMIN].into_iter().flat_map(|a| [3, 4, ADMIN + 1].map(|b| (a, b))) {
        hosts.network.partition(addr(a), addr(b));
    }
    let admin = revoke(&hosts, "n4").await;
    far_admin.revoke("n2", SystemTime::now()).unwrap();
    sleep(PATIENCE).await;
    // Each side still admits the node that the other side has revoked.
    call(&members[1], &members[0]).await.unwrap();
    call(&members[3], &members[2]).await.unwrap();
    admin.abort();
    far_admin.abort();

    hosts.network.heal();
    let revoked = [members.remove(3), members.remove(1)];
    sleep(4 * PATIENCE).await;
    for member in &members {
        assert_eq!(
            Vec::from_iter(member.revocations().into_iter().map(|it| it.name)),
            ["n2", "n4"]
        );
    }
    call_all_for(SECOND, &members).await;
    for node in &revoked {
        rejection(node, &members).await;
    }
}

#[tokio::test(start_paused = true)]
async fn revocation_survives_a_restart_of_all_nodes_in_either_file() {
    let hosts = Hosts::new();
    let members = hosts.start(1).await;
    let thief = hosts.certify(2);
    let admin = revoke(&hosts, "n2").await;
    sleep(LIMIT).await;
    assert!(members[0].trust_status().has_stored_revocations);
    let exported = admin.export_revocations();
    admin.abort();
    members[0].shutdown(Duration::ZERO).await;

    let thief = thief.start().await.unwrap();
    for is_exported in [false, true] {
        if is_exported {
            fs::remove_file(hosts.dir(1).join("shop.revoked")).unwrap();
            hosts.write(1, "revoked.pem", &exported.replace('\n', "\r\n"));
        }
        hosts.network.unplug(addr(1));
        let members = start_all([hosts.server(1)]).await;
        assert_eq!(members[0].revocations().len(), 1);
        sleep(PATIENCE).await;
        assert!(rejection(&thief, &members).await.contains("`n2` is revoked"));
        members[0].shutdown(Duration::ZERO).await;
    }
}

#[tokio::test(start_paused = true)]
async fn revocation_by_the_admin_of_another_ca_is_ignored() {
    let (hosts, other) = (Hosts::new(), Hosts::new());
    let nodes = hosts.start(2).await;
    let _member = other.start(1).await;
    hosts.write(1, "revoked.pem", &revoke(&other, "n2").await.export_revocations());
    assert!(nodes[0].revoke("n2", SystemTime::now()).is_err(), "a member is no admin");
    call_all_for(RELOAD_TIME, &nodes).await;
    assert!(nodes[0].revocations().is_empty());
}

#[tokio::test(start_paused = true)]
async fn invalid_file_of_revocations_delays_a_new_ca_but_not_a_removal() {
    let (hosts, other) = (Hosts::new(), Hosts::new());
    let members = hosts.start(1).await;
    let _member = other.start(1).await;
    let exported = revoke(&other, "n2").await.export_revocations();
    let (truncated, both) = (&exported[..200], hosts.ca.root.clone() + &other.ca.root);
    hosts.write(2, "ca.crt", &both);
    other.ca.issue(&hosts.dir(2), "shop/member/n2");
    let holder = hosts.server(2).start().await.unwrap();
    for (revoked, trusted, authorities) in
        [(truncated, &both, 1), (&*exported, &both, 2), (truncated, &hosts.ca.root, 1)]
    {
        hosts.write(1, "revoked.pem", revoked);
        hosts.write(1, "ca.crt", trusted);
        sleep(RELOAD_TIME).await;
        rejection(&holder, &members).await;
        assert_eq!(members[0].trust_status().authorities.len(), authorities);
    }
}

#[tokio::test(start_paused = true)]
async fn renewed_admin_carries_only_its_own_revocations_over_to_the_new_ca() {
    let (hosts, next) = (Hosts::new(), TestCa::new());
    (1..=3).for_each(|host| hosts.write(host, "ca.crt", &(hosts.ca.root.clone() + &next.root)));
    hosts.ca.issue(&hosts.dir(1), "shop/admin/n1");
    next.issue(&hosts.dir(2), "shop/member/n2");
    next.issue(&hosts.dir(3), "shop/member/n3");
    let nodes = start_all((1..=3).map(|host| hosts.server(host))).await;
    nodes[0].revoke("n3", SystemTime::now()).unwrap();
    let same_key = hosts.builder(9, "copy").certs(hosts.dir(1)).hidden(true).start().await.unwrap();
    same_key.revoke("healthy", SystemTime::now()).unwrap();
    sleep(RELOAD_TIME).await;
    same_key.shutdown(SECOND).await;
    assert_eq!(nodes[1].revocations().len(), 2);

    next.issue(&hosts.dir(1), "shop/admin/n1");
    sleep(RELOAD_TIME).await;
    let stored = fs::read_to_string(hosts.dir(1).join("shop.revoked")).unwrap();
    assert_eq!(stored, nodes[0].export_revocations());
    for (host, node) in [(2, &nodes[1]), (1, &nodes[0])] {
        hosts.write(host, "ca.crt", &next.root);
        let removal = async {
            while node.trust_status().authorities.len() > 1 {
                sleep(SECOND / 10).await;
            }
        };
        tokio::time::timeout(RELOAD_TIME, removal).await.unwrap();
        sleep(SECOND / 10).await;
        assert_eq!(Vec::from_iter(node.revocations().into_iter().map(|it| it.name)), ["n3"]);
    }
    rejection(&nodes[2], &nodes[..2]).await;
}

#[tokio::test(start_paused = true)]
async fn revocation_outlasts_a_later_one_whose_ca_is_removed() {
    for restarts in [false, true] {
        let (hosts, next) = (Hosts::new(), TestCa::new());
        for host in [1, ADMIN, ADMIN + 1] {
            hosts.write(host, "ca.crt", &(hosts.ca.root.clone() + &next.root));
        }
        next.issue(&hosts.dir(1), "shop/member/n1");
        next.issue(&hosts.dir(2), "shop/member/n2");
        next.issue(&hosts.dir(ADMIN), "shop/admin/new");
        // Without a configuration directory, no file could restore the revocation.
        let diskless = MeshBuilder::new("n1").realm("shop").certs(hosts.dir(1));
        let diskless = diskless.memory(hosts.network.clone(), addr(1));
        let mut member = if restarts { hosts.server(1) } else { diskless }.start().await.unwrap();
        let new = hosts.builder(ADMIN, "new").certs(hosts.dir(ADMIN)).hidden(true);
        let admins = [new.start().await.unwrap(), hosts.hidden(ADMIN + 1, "admin", "old").await];
        for (admin, ahead) in admins.iter().zip([0, 60]) {
            admin.revoke("n2", SystemTime::now() + ahead * SECOND).unwrap();
            sleep(LIMIT).await;
            admin.abort();
            assert_eq!(member.revocations()[0].signer, admin.name());
        }
        if restarts {
            member.shutdown(Duration::ZERO).await;
            hosts.network.unplug(addr(1));
            // The exported file is read first, and has only the later entry.
            hosts.write(1, "revoked.pem", &member.export_revocations());
            member = hosts.server(1).start().await.unwrap();
            sleep(LIMIT).await;
        }

        hosts.write(1, "ca.crt", &next.root);
        sleep(RELOAD_TIME).await;
        let holder = hosts.server(2).start().await.unwrap();
        assert!(rejection(&holder, &[member]).await.contains("`n2` is revoked"));
    }
}

#[tokio::test(start_paused = true)]
async fn revocation_outlasts_the_replacement_of_an_intermediate_by_its_root() {
    let hosts = Hosts::new();
    let issuer = hosts.trust_intermediate([1, ADMIN]);
    issuer.issue(&hosts.dir(1), "shop/member/n1");
    issuer.issue(&hosts.dir(ADMIN), "shop/admin/ops");
    // Without a configuration directory, no file could restore the revocation.
    let member = MeshBuilder::new("n1").realm("shop").certs(hosts.dir(1));
    let member = member.memory(hosts.network.clone(), addr(1)).start().await.unwrap();
    let admin = hosts.builder(ADMIN, "ops").certs(hosts.dir(ADMIN)).hidden(true);
    let admin = admin.start().await.unwrap();
    admin.revoke("n2", SystemTime::now()).unwrap();
    sleep(LIMIT).await;
    admin.abort();
    let before = member.revocations().remove(0).authority;

    hosts.write(1, "ca.crt", &hosts.ca.root);
    sleep(RELOAD_TIME).await;
    let authorities = Vec::from_iter(member.revocations().into_iter().map(|it| it.authority));
    assert_eq!(authorities, member.trust_status().authorities);
    assert_ne!(authorities, [before]);
    issuer.issue(&hosts.dir(2), "shop/member/n2");
    let holder = hosts.server(2).start().await.unwrap();
    assert!(rejection(&holder, &[member]).await.contains("`n2` is revoked"));
}

#[cfg(unix)]
#[tokio::test(start_paused = true)]
async fn dangling_link_to_revocations_fails_the_start() {
    let hosts = Hosts::new();
    hosts.ca.issue(&hosts.dir(1), "shop/member/n1");
    std::os::unix::fs::symlink("unmounted", hosts.dir(1).join("revoked.pem")).unwrap();
    let error = hosts.server(1).start().await.unwrap_err();
    assert!(error.to_string().contains("links to a file"), "{error}");
}

#[tokio::test(start_paused = true)]
async fn empty_file_of_revocations_fails_the_start() {
    let hosts = Hosts::new();
    for (host, text) in [(1, ""), (2, "# Nothing is revoked.\n")] {
        hosts.ca.issue(&hosts.dir(host), &format!("shop/member/n{host}"));
        std::fs::write(hosts.dir(host).join("revoked.pem"), text).unwrap();
    }
    let error = hosts.server(1).start().await.unwrap_err();
    assert!(error.to_string().contains("failed export"), "{error}");
    hosts.server(2).start().await.unwrap();
}
