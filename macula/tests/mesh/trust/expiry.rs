//! Each certificate of a chain gets its own warning before it expires.

use std::assert_matches;
use std::time::SystemTime;

use macula::trust::Certificate;
use test_support::rcgen::{CertificateParams, DnType};

use super::*;

const DAY: Duration = Duration::from_secs(24 * 3600);

/// Gives a CA this name, and a validity of 400 days of which these are left.
fn with_days_left(name: &'static str, days: u32) -> impl FnOnce(&mut CertificateParams) {
    move |params| {
        let expires = SystemTime::now() + days * DAY;
        params.not_before = (expires - 400 * DAY).into();
        params.not_after = expires.into();
        params.distinguished_name.push(DnType::CommonName, name);
    }
}

/// Issues a certificate that is valid from now on.
fn issue_for_days(ca: &TestCa, hosts: &Hosts, host: u8, id: &str, days: u32) {
    let now = SystemTime::now();
    ca.issue_between(&hosts.dir(host), id, now, now + days * DAY);
}

fn ongoing(node: &Mesh, kind: IncidentKind) -> Vec<String> {
    let incidents = node.incidents().into_iter();
    let ongoing = incidents.filter(|incident| incident.kind == kind && incident.last <= SECOND);
    ongoing.map(|incident| incident.subject).collect()
}

#[tokio::test(start_paused = true)]
async fn expiring_intermediate_is_named_until_it_is_replaced() {
    let hosts = Hosts::new();
    let upper = hosts.ca.intermediate_with(with_days_left("upper", 2));
    let lower = upper.intermediate_with(with_days_left("lower", 101));
    issue_for_days(&lower, &hosts, 1, "shop/member/n1", 30);
    let node = hosts.server(1).start().await.unwrap();

    // The second certificate expires with its CA, as from an issuer that caps the validity.
    let capped = Certificate::read(hosts.dir(1)).unwrap().expires;
    for expires in [SystemTime::now() + 30 * DAY, capped] {
        lower.issue_between(&hosts.dir(1), "shop/member/n1", SystemTime::now(), expires);
        sleep(RELOAD_TIME).await;
        assert_eq!(ongoing(&node, IncidentKind::CertificateExpiring), ["intermediate CA upper"]);
    }

    let renewed = hosts.ca.intermediate_with(with_days_left("upper", 399));
    issue_for_days(&renewed, &hosts, 1, "shop/member/n1", 30);
    sleep(RELOAD_TIME).await;
    assert_eq!(ongoing(&node, IncidentKind::CertificateExpiring), [""; 0]);
    assert_eq!(ongoing(&node, IncidentKind::CertificateFlawed), [""; 0]);
}

#[tokio::test(start_paused = true)]
async fn cas_that_outlast_a_short_certificate_are_only_flaws() {
    let hosts = Hosts::new();
    let issuer =
        TestCa::with(with_days_left("root", 99)).intermediate_with(with_days_left("sub", 98));
    issue_for_days(&issuer, &hosts, 1, "shop/member/n1", 1);
    let node = hosts.server(1).start().await.unwrap();
    sleep(RELOAD_TIME).await;

    let (_, warnings) = Certificate::inspect(hosts.dir(1)).unwrap();
    let [intermediate, root] = &warnings[..] else { panic!("{warnings:?}") };
    assert!(
        intermediate.starts_with("`intermediate CA sub` in `tls.crt` expires"),
        "{intermediate}"
    );
    assert!(root.starts_with("the CA `root` in `ca.crt` expires"), "{root}");

    let flaws = ongoing(&node, IncidentKind::CertificateFlawed);
    assert!(flaws.contains(intermediate) && flaws.contains(root), "{flaws:?}");
    assert_eq!(ongoing(&node, IncidentKind::CertificateExpiring), [""; 0]);
}

#[tokio::test(start_paused = true)]
async fn intermediate_with_months_left_is_only_a_flaw() {
    let hosts = Hosts::new();
    let issuer = hosts.ca.intermediate_with(with_days_left("sub", 98));
    issue_for_days(&issuer, &hosts, 1, "shop/member/n1", 365);
    let node = hosts.server(1).start().await.unwrap();
    sleep(RELOAD_TIME).await;

    assert_eq!(ongoing(&node, IncidentKind::CertificateFlawed).len(), 1);
    assert_eq!(ongoing(&node, IncidentKind::CertificateExpiring), [""; 0]);
}

#[tokio::test(start_paused = true)]
async fn cas_with_a_year_left_are_no_flaw() {
    let hosts = Hosts::new();
    let with_a_tenth_left = |params: &mut CertificateParams| {
        params.not_before = (SystemTime::now() - 9 * 365 * DAY).into();
        params.not_after = (SystemTime::now() + 365 * DAY).into();
    };
    let issuer = TestCa::with(with_a_tenth_left).intermediate_with(with_a_tenth_left);
    issue_for_days(&issuer, &hosts, 1, "shop/member/n1", 30);
    let node = hosts.server(1).start().await.unwrap();
    sleep(RELOAD_TIME).await;

    assert_eq!(ongoing(&node, IncidentKind::CertificateFlawed), [""; 0]);
    assert_eq!(ongoing(&node, IncidentKind::CertificateExpiring), [""; 0]);
}

#[tokio::test(start_paused = true)]
async fn member_warns_of_an_expiring_root_that_only_its_leaves_use() {
    let (hosts, devices) = (Hosts::new(), TestCa::with(with_days_left("devices", 2)));
    for host in [1, 2] {
        hosts.write(host, "ca.crt", &format!("{}{}", hosts.ca.root, devices.root));
    }
    let member = hosts.certify(1).start().await.unwrap();
    issue_for_days(&devices, &hosts, 2, "shop/leaf/till", 30);
    let _leaf = hosts.builder(2, "till").certs(hosts.dir(2)).start().await.unwrap();
    sleep(RELOAD_TIME).await;

    let flaws = ongoing(&member, IncidentKind::CertificateFlawed);
    assert_matches!(&flaws[..], [only] if only.contains("`devices` in `ca.crt`"), "{flaws:?}");
}

#[tokio::test(start_paused = true)]
async fn ca_that_rotates_daily_is_no_flaw_in_its_last_quarter() {
    let now = SystemTime::now();
    let daily = |params: &mut CertificateParams| {
        params.not_before = (now - DAY * 5 / 6).into();
        params.not_after = (now + DAY / 6).into();
    };
    // The node's certificate ends before its CA, or with it.
    for validity in [DAY / 24, DAY / 6] {
        for issuer in [TestCa::with(daily), TestCa::new().intermediate_with(daily)] {
            let hosts = Hosts::new();
            issuer.issue_between(&hosts.dir(1), "shop/member/n1", now, now + validity);
            let node = hosts.server(1).start().await.unwrap();
            sleep(RELOAD_TIME).await;

            assert_eq!(ongoing(&node, IncidentKind::CertificateFlawed), [""; 0]);
            assert_eq!(ongoing(&node, IncidentKind::CertificateExpiring), [""; 0]);
        }
    }
}
