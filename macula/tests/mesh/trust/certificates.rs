//! Admission by certificate, renewal, and the migration from a cluster secret.

use std::time::SystemTime;

use macula::identity::Cookie;
use macula::rpc::LEAF_DENIAL;

use super::*;

fn cookie() -> Cookie {
    Cookie::new("the secret of the shop").unwrap()
}

#[tokio::test(start_paused = true)]
async fn node_does_not_start_with_a_certificate_for_something_else() {
    let hosts = Hosts::new();
    for (id, expected) in [
        ("shop/member/n2", "certificate has the name `n2`, but the node is named `n1`"),
        ("shop/member/n1/db", "certificate has the tags [db], but the node has []"),
        ("lab/member/n1", "it is for realm `lab`, but the node has `shop`"),
        ("shop/leaf/n1", "role `leaf`, which cannot serve"),
    ] {
        hosts.ca.issue(&hosts.dir(1), id);
        let error = hosts.server(1).start().await.unwrap_err().to_string();
        assert!(error.contains(expected), "{error}");
    }
}

#[tokio::test(start_paused = true)]
async fn rejected_node_learns_the_cause() {
    let hosts = Hosts::new();
    let members = hosts.start(2).await;
    let other_ca = TestCa::new();
    hosts.write(3, "ca.crt", &format!("{}{}", hosts.ca.root, other_ca.root));
    other_ca.issue(&hosts.dir(3), "shop/member/n3");
    for (builder, expected) in [
        (hosts.server(3), "not issued by a CA in the verifier's"),
        (hosts.builder(4, "n4").cookie(cookie()), "a certificate is required"),
    ] {
        let node = builder.start().await.unwrap();
        let reported = rejection(&node, &members).await;
        assert!(reported.contains(expected), "{reported}");
    }
}

#[tokio::test(start_paused = true)]
async fn node_does_not_join_a_seed_of_another_ca() {
    let (hosts, other_ca) = (Hosts::new(), TestCa::new());
    hosts.write(1, "ca.crt", &format!("{}{}", hosts.ca.root, other_ca.root));
    other_ca.issue(&hosts.dir(1), "shop/member/n1");
    let false_seed = hosts.server(1).start().await.unwrap();
    let node = hosts.certify(2).start().await.unwrap();
    assert!(rejection(&node, &[false_seed]).await.contains("cannot authenticate peer"));
}

#[tokio::test(start_paused = true)]
async fn renewal_and_a_change_of_ca_keep_calls_in_flight() {
    let (hosts, new_ca) = (Hosts::new(), TestCa::new());
    let mut nodes = hosts.start(4).await;
    let forgotten = nodes.pop().unwrap();
    let kept = hold_call(&nodes[1], &nodes[2]).await;
    let lost = hold_call(&forgotten, &nodes[0]).await;
    let id = |host| format!("shop/member/n{host}");
    let steps: [&dyn Fn(u8); 4] = [
        &|host| hosts.ca.issue(&hosts.dir(host), &id(host)),
        &|host| hosts.write(host, "ca.crt", &format!("{}{}", hosts.ca.root, new_ca.root)),
        &|host| new_ca.issue(&hosts.dir(host), &id(host)),
        &|host| hosts.write(host, "ca.crt", &new_ca.root),
    ];
    for step in steps {
        for host in 1..=3 {
            step(host);
            call_all_for(RELOAD_TIME, &nodes).await;
        }
    }
    assert!(lost.is_finished() && !kept.is_finished());
    let authorities = nodes[0].trust_status().authorities;
    assert_eq!(authorities, [&*nodes[0].certificate(&nodes[2].id()).unwrap().authority]);
    rejection(&forgotten, &nodes).await;
}

#[tokio::test(start_paused = true)]
async fn replacing_an_intermediate_by_its_root_keeps_the_members() {
    let hosts = Hosts::new();
    let issuer = hosts.trust_intermediate(1..=3);
    (1..=3).for_each(|host| issuer.issue(&hosts.dir(host), &format!("shop/member/n{host}")));
    let nodes = start_all((1..=3).map(|host| hosts.server(host))).await;
    let kept = hold_call(&nodes[1], &nodes[2]).await;
    let mut events = Vec::from_iter(nodes.iter().map(Mesh::watch_members));
    for trusted in [&hosts.ca.root, &issuer.intermediates] {
        for host in 1..=3 {
            hosts.write(host, "ca.crt", trusted);
            call_all_for(RELOAD_TIME, &nodes).await;
        }
        assert!(events.iter_mut().all(|it| it.try_recv().is_err()) && !kept.is_finished());
        let authorities = nodes[0].trust_status().authorities;
        assert_eq!(authorities, [&*nodes[0].certificate(&nodes[2].id()).unwrap().authority]);
    }
}

#[tokio::test(start_paused = true)]
async fn member_with_the_secret_gets_its_grants_once_its_ca_is_trusted() {
    let (hosts, other_ca) = (Hosts::new(), TestCa::new());
    let both = format!("{}{}", hosts.ca.root, other_ca.root);
    hosts.write(2, "ca.crt", &both);
    other_ca.issue(&hosts.dir(2), "shop/member/n2");
    hosts.write(1, "policy.toml", "mode = 'deny'\nservices.Echo.serve = ['allow @n*']");
    let builders = [hosts.certify(1), hosts.server(2)];
    let nodes = start_all(builders.map(|it| it.cookie(cookie()).allow_cookie(true))).await;
    sleep(PATIENCE).await;
    assert_eq!(nodes[0].view().providers(ECHO).len(), 1);
    hosts.write(1, "ca.crt", &both);
    sleep(RELOAD_TIME).await;
    assert_eq!(nodes[0].view().providers(ECHO).len(), 2);
}

#[tokio::test(start_paused = true)]
async fn replacing_a_root_by_an_intermediate_disconnects_the_holders_of_another() {
    let hosts = Hosts::new();
    let [kept, other] = [(); 2].map(|()| hosts.ca.intermediate_with(|_| ()));
    for (host, issuer) in [(1, &kept), (2, &kept), (3, &other)] {
        issuer.issue(&hosts.dir(host), &format!("shop/member/n{host}"));
    }
    let nodes = start_all((1..=3).map(|host| hosts.server(host))).await;
    (1..=2).for_each(|host| hosts.write(host, "ca.crt", &kept.intermediates));
    call_all_for(RELOAD_TIME, &nodes[..2]).await;
    rejection(&nodes[2], &nodes[..2]).await;
}

#[tokio::test(start_paused = true)]
async fn hidden_node_with_the_secret_is_certified_only_while_its_ca_is_trusted() {
    for starts_trusted in [true, false] {
        let (hosts, other_ca) = (Hosts::new(), TestCa::new());
        let both = format!("{}{}", hosts.ca.root, other_ca.root);
        let bundle = |is_trusted| if is_trusted { &both } else { &hosts.ca.root };
        hosts.write(1, "ca.crt", bundle(starts_trusted));
        hosts.write(2, "ca.crt", &both);
        other_ca.issue(&hosts.dir(2), "shop/admin/ops");
        let member = hosts.certify(1).cookie(cookie()).allow_cookie(true).start().await.unwrap();
        let admin = hosts.builder(2, "ops").certs(hosts.dir(2)).hidden(true);
        let admin = admin.cookie(cookie()).allow_cookie(true).start().await.unwrap();
        let held = hold_call(&admin, &member).await;
        for is_trusted in [starts_trusted, !starts_trusted] {
            hosts.write(1, "ca.crt", bundle(is_trusted));
            sleep(RELOAD_TIME).await;
            assert_eq!(member.certificate(&admin.id()).is_some(), is_trusted);
        }
        assert!(!held.is_finished());
    }
}

#[tokio::test(start_paused = true)]
async fn renewal_is_adopted_once_its_last_file_is_back_in_a_recreated_directory() {
    let hosts = Hosts::new();
    let nodes = hosts.start(2).await;
    let kept = hold_call(&nodes[0], &nodes[1]).await;
    let key = || nodes[0].certificate(&nodes[1].id()).unwrap().key.clone();
    let (before, old_key) = (key(), std::fs::read_to_string(hosts.dir(2).join("tls.key")).unwrap());
    hosts.ca.issue(&hosts.dir(9), "shop/member/n2");
    std::fs::remove_dir_all(hosts.dir(2)).unwrap();
    call_all_for(RELOAD_TIME, &nodes).await;
    hosts.write(2, "tls.key", &old_key);
    for file in ["ca.crt", "tls.crt", "tls.key"] {
        assert_eq!(key(), before);
        std::fs::rename(hosts.dir(9).join(file), hosts.dir(2).join(file)).unwrap();
        call_all_for(RELOAD_TIME, &nodes).await;
    }
    assert!(key() != before && !kept.is_finished());
}

#[tokio::test(start_paused = true)]
async fn cluster_whose_root_has_expired_recovers_with_a_new_ca() {
    let (hosts, end) = (Hosts::new(), SystemTime::now() + 60 * SECOND);
    let expiring = TestCa::with(|it| it.not_after = end.into());
    let policy = "mode = 'deny'\nservices.Echo = { serve = ['allow *'], call = ['allow *'] }";
    for host in 1..=3 {
        expiring.issue(&hosts.dir(host), &format!("shop/member/n{host}"));
        hosts.write(host, "policy.toml", policy);
    }
    let nodes = start_all((1..=3).map(|host| hosts.server(host))).await;
    sleep(90 * SECOND).await;
    assert!(nodes.iter().all(|it| it.check_certificate().is_err() && it.view().nodes().len() == 1));
    for host in 1..=3 {
        hosts.write(host, "ca.crt", &hosts.ca.root);
        hosts.ca.issue(&hosts.dir(host), &format!("shop/member/n{host}"));
        sleep(RELOAD_TIME).await;
    }
    for node in &nodes {
        until(node, 4 * PATIENCE, "the return", |it| it.view().providers(ECHO).len() == 3).await;
    }
    call_all_for(RELOAD_TIME, &nodes).await;
}

#[tokio::test(start_paused = true)]
async fn removing_a_ca_disconnects_its_holders() {
    let (hosts, old_ca) = (Hosts::new(), TestCa::new());
    for host in [1, 2, 3] {
        hosts.write(host, "ca.crt", &format!("{}{}", hosts.ca.root, old_ca.root));
    }
    old_ca.issue(&hosts.dir(2), "shop/member/n2");
    let nodes = start_all([hosts.certify(1), hosts.server(2), hosts.certify(3)]).await;
    let held = hold_call(&nodes[1], &nodes[0]).await;
    hosts.write(1, "ca.crt", &hosts.ca.root);
    sleep(RELOAD_TIME).await;
    assert!(held.is_finished() && nodes[0].record(&nodes[1].id()).is_none());
}

#[tokio::test(start_paused = true)]
async fn node_is_warned_then_disconnected_at_expiry_and_returns_after_a_renewal() {
    let (hosts, now) = (Hosts::new(), SystemTime::now());
    hosts.ca.issue_between(&hosts.dir(2), "shop/member/n2", now - 600 * SECOND, now + 100 * SECOND);
    let nodes = start_all([hosts.certify(1), hosts.server(2)]).await;
    let held = hold_call(&nodes[1], &nodes[0]).await;
    assert!(incident(&nodes[1], IncidentKind::CertificateExpiring).is_some());
    assert!(incident(&nodes[0], IncidentKind::CertificateExpiring).is_none());
    sleep(103 * SECOND).await;
    assert!(held.is_finished() && nodes[0].view().nodes().len() == 1);
    let reason = incident(&nodes[1], IncidentKind::Distrusted).unwrap();
    assert!(reason.contains("certificate `n2` expired at"), "{reason}");

    hosts.ca.issue(&hosts.dir(2), "shop/member/n2");
    for node in &nodes {
        until(node, 4 * PATIENCE, "the return", |it| it.view().nodes().len() == 2).await;
    }
    call_all_for(RELOAD_TIME, &nodes).await;
}

#[tokio::test(start_paused = true)]
async fn invalid_renewal_is_reported_and_changes_nothing() {
    let hosts = Hosts::new();
    let nodes = hosts.start(2).await;
    let before = nodes[1].trust_status();
    let changes: [(&dyn Fn(), _); 3] = [
        (&|| hosts.write(2, "tls.crt", "-----BEGIN CERTIFICATE-----\nMIIB"), "truncated"),
        (&|| hosts.ca.issue(&hosts.dir(2), "shop/member/n2/admin"), "has the tags [admin]"),
        (&|| TestCa::new().issue(&hosts.dir(2), "shop/member/n2"), "not issued by a CA"),
    ];
    for (change, reason) in changes {
        change();
        call_all_for(RELOAD_TIME, &nodes).await;
        let detail = incident(&nodes[1], IncidentKind::ReloadFailed).unwrap();
        assert!(detail.contains(reason), "{detail}");
        assert_eq!(nodes[1].trust_status(), before);
    }
}

#[tokio::test(start_paused = true)]
async fn reload_never_adopts_cas_that_reject_all_other_members() {
    let (hosts, new_ca) = (Hosts::new(), TestCa::new());
    let nodes = hosts.start(2).await;
    let before = nodes[1].trust_status();
    hosts.write(2, "ca.crt", &new_ca.root);
    new_ca.issue(&hosts.dir(2), "shop/member/n2");
    call_all_for(RELOAD_TIME, &nodes).await;
    let detail = incident(&nodes[1], IncidentKind::ReloadFailed).unwrap();
    assert!(detail.contains("certified none of the other members"), "{detail}");
    assert_eq!(nodes[1].trust_status(), before);
}

#[tokio::test(start_paused = true)]
async fn reload_never_adopts_a_revoked_certificate() {
    for arrives_with_it in [false, true] {
        let (hosts, now) = (Hosts::new(), SystemTime::now());
        hosts.ca.issue(&hosts.dir(9), "shop/admin/ops");
        let admin = MeshBuilder::new("ops").realm("shop").certs(hosts.dir(9));
        let admin = admin.memory(hosts.network.clone(), addr(9)).start().await.unwrap();
        admin.revoke("n2", now - 3600 * SECOND).unwrap();
        let nodes = hosts.start(2).await;
        let before = nodes[1].trust_status().certificate;
        hosts.write(
            if arrives_with_it { 2 } else { 1 },
            "revoked.pem",
            &admin.export_revocations(),
        );
        if !arrives_with_it {
            sleep(RELOAD_TIME).await;
        }
        let validity = (now - 7200 * SECOND, now + 7200 * SECOND);
        hosts.ca.issue_between(&hosts.dir(2), "shop/member/n2", validity.0, validity.1);
        call_all_for(RELOAD_TIME, &nodes).await;
        let detail = incident(&nodes[1], IncidentKind::ReloadFailed).unwrap();
        assert!(detail.contains("`n2` is revoked"), "{detail}");
        assert_eq!(nodes[1].trust_status().certificate, before);
    }
}

struct Closed;

impl Handler for Closed {
    fn handle(&self, call: Incoming) -> HandlerFuture {
        Echo.handle(call)
    }
}

#[tokio::test(start_paused = true)]
async fn leaf_is_hidden_without_asking_and_changes_no_view() {
    let hosts = Hosts::new();
    let members = hosts.start(2).await;
    let mut events = members[0].watch_members();
    hosts.ca.issue(&hosts.dir(3), "shop/leaf/till/eu");
    let leaf = hosts.builder(3, "boss").tag("admin").certs(hosts.dir(3)).start().await.unwrap();
    until(&leaf, PATIENCE, "the members", |it| it.view().nodes().len() == 2).await;
    call(&leaf, &members[1]).await.unwrap();
    members[1]
        .serve(Service::new(
            "Closed",
            [Method::new("m", 9, KEY, Gate::new(1, 0))],
            Arc::new(Closed),
        ))
        .unwrap();
    let response = leaf.call_to(members[1].id(), request(9, "")).await;
    assert_eq!(response.result, Err(RpcError::Denied(LEAF_DENIAL.into())));
    let certificate = members[1].certificate(&leaf.id()).unwrap();
    assert_eq!(certificate.id.to_string(), "spiffe://test.example/nebula/shop/leaf/till/eu");
    sleep(RELOAD_TIME).await;
    assert!(leaf.is_hidden() && events.try_recv().is_err());
    assert!(members.iter().all(|member| member.record(&leaf.id()).is_none()));
}

#[tokio::test(start_paused = true)]
async fn expiring_root_counts_where_the_policy_enforces_it() {
    let end = SystemTime::now() + 600 * SECOND;
    let ca = TestCa::with(|it| it.not_after = end.into());
    for mode in ["audit", "deny"] {
        let hosts = Hosts::new();
        ca.issue(&hosts.dir(1), "shop/member/n1");
        let policy = format!("mode = '{mode}'\n[services.'*']\nserve = ['allow *']");
        hosts.write(1, "policy.toml", &policy);
        let node = hosts.server(1).start().await.unwrap();
        sleep(RELOAD_TIME).await;
        assert_eq!(node.certificate_expiry().unwrap() <= end, mode == "deny");
        let warning = incident(&node, IncidentKind::CertificateExpiring);
        assert_eq!(warning.is_some(), mode == "deny");
    }
}
