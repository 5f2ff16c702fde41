//! The CLI reports the members that it rejects, lost revocations, and each expiring certificate.

use std::time::SystemTime;

use nebula_federation::Bridge;
use serde_json::Value;
use test_support::rcgen::DnType;

use super::*;

const DAY: Duration = Duration::from_secs(24 * 3600);
const WAIT_TIMEOUT: Duration = Duration::from_secs(60);

impl Workstation {
    fn path(&self, name: &str) -> std::path::PathBuf {
        self.0.path().join(name)
    }

    /// Prepares a node that finds no other node by itself.
    fn unlisted(&self, name: &str, realm: &str) -> nebula::NodeBuilder {
        let node = Node::builder(name).realm(realm).certs(self.path(name)).allow_cookie(false);
        let node = node.identity(self.path(&format!("{name}.key"))).seeds_from_env(false);
        node.local_discovery(false).listen(([127, 0, 0, 1], 0).into())
    }

    /// The findings of `doctor` with this id, as `✗` or `!`, the text and the remedy.
    async fn findings(&self, seed: &Node, id: &str) -> Vec<String> {
        let output = self.shell(&command(seed, "doctor --json")).await;
        let findings: Vec<Value> = serde_json::from_slice(&output.stdout).unwrap();
        let describe = |finding: &Value| {
            let mark = if finding["is_problem"] == true { '✗' } else { '!' };
            format!("{mark} {} {}", finding["text"], finding["remedy"])
        };
        findings.iter().filter(|finding| finding["id"] == id).map(describe).collect()
    }
}

fn command(seed: &Node, args: &str) -> String {
    format!("nebula --certs ops --seed {} {args}", seed.local_addr())
}

/// Asserts that a finding has all the parts between the ellipses.
#[track_caller]
fn assert_found(findings: &[String], parts: &str) {
    let matches = |finding: &String| parts.split('…').all(|part| finding.contains(part));
    assert!(findings.iter().any(matches), "{parts} is not in {findings:#?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn revocation_that_the_members_have_lost_fails_doctor_until_it_is_repeated() {
    let ops = Workstation::new();
    ops.run_guide("Issue certificates", str::to_owned).await;
    let db = ops.start("db-1", "db").await;
    ops.expect(&command(&db, "revoke web-1 --yes"), 0, "").await;
    assert_eq!(ops.findings(&db, "revocations-lost").await, [""; 0]);

    // The cluster restarts without its volume. `doctor` fails even before the holder is back.
    db.shutdown().await.unwrap();
    fs::remove_file(ops.path("db-1.key.revoked")).unwrap();
    let db = ops.start("db-1", "db").await;
    assert_found(&ops.findings(&db, "revocations-lost").await, "✗…`web-1`");
    ops.expect(&command(&db, "doctor"), 1, "revocations-lost").await;
    ops.expect(&command(&db, "revoke --list"), 0, "lack the CLI's revocations of `web-1`").await;

    let web = ops.start("web-1", "web").await;
    db.wait_for_nodes(2, WAIT_TIMEOUT).await.unwrap();
    for args in ["nodes", "services", "call Users.find 1 --all"] {
        ops.expect(&command(&db, args), 0, "web-1 (certificate `web-1` is revoked").await;
    }
    assert_found(&ops.findings(&db, "member-omitted").await, "web-1");
    assert_found(&ops.findings(&db, "revocations-lost").await, "✗…`web-1`");

    ops.expect(&command(&db, "revoke web-1 --yes"), 0, "disconnected web-1").await;
    assert!(db.nodes().get(web.id()).is_none());
    ops.expect(&command(&db, "doctor"), 0, "").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn member_of_a_ca_that_the_cli_lacks_is_named() {
    let (ops, old, new) = (Workstation::new(), TestCa::new(), TestCa::new());
    for name in ["db-1", "web-1"] {
        write_private(&ops.path(name).join("ca.crt"), format!("{}{}", old.root, new.root));
    }
    old.issue(&ops.path("ops"), "shop/admin/ops");
    old.issue(&ops.path("db-1"), "shop/member/db-1/db");
    new.issue(&ops.path("web-1"), "shop/member/web-1/web");
    let (db, _web) = (ops.start("db-1", "db").await, ops.start("web-1", "web").await);
    db.wait_for_nodes(2, WAIT_TIMEOUT).await.unwrap();

    let reason = "web-1 (certificate is not issued by a CA";
    ops.expect(&command(&db, "nodes"), 0, reason).await;
    assert_found(&ops.findings(&db, "member-omitted").await, reason);
}

#[tokio::test(flavor = "multi_thread")]
async fn doctor_names_the_expiring_intermediates_of_members_leaves_and_the_cli() {
    let (ops, root, now) = (Workstation::new(), TestCa::new(), SystemTime::now());
    for (name, id) in [("db-1", "member/db-1"), ("till", "leaf/till"), ("ops", "admin/ops")] {
        let issuer = root.intermediate_with(|params| {
            params.not_before = (now - 363 * DAY).into();
            params.not_after = (now + 2 * DAY).into();
            params.distinguished_name.push(DnType::CommonName, format!("for {name}"));
        });
        issuer.issue_between(&ops.path(name), &format!("shop/{id}"), now, now + 30 * DAY);
    }
    let db = ops.unlisted("db-1", "shop").start().await.unwrap();
    let till =
        ops.unlisted("till", "shop").seed(db.local_addr().to_string()).start().await.unwrap();
    till.wait_for_nodes(1, WAIT_TIMEOUT).await.unwrap();

    let findings = ops.findings(&db, "certificate-expiring").await;
    assert_found(&findings, "✗…`intermediate CA for db-1` of db-1…renew that CA first");
    assert_found(&findings, "!…leaves…`intermediate CA for till`…renew that CA first");
    assert_found(&findings, "!…CLI…`intermediate CA for ops`…renew that CA first");
    ops.expect("nebula cert show db-1", 0, "warning: `intermediate CA for db-1`").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn doctor_fails_for_the_expiring_outer_certificate_of_a_bridge() {
    let (ops, ca, now) = (Workstation::new(), TestCa::new(), SystemTime::now());
    ca.issue(&ops.path("ops"), "shop/admin/ops");
    ca.issue(&ops.path("in"), "shop/member/in");
    ca.issue_between(&ops.path("out"), "world/member/out/cluster.shop", now - 9 * DAY, now + DAY);
    let (inner, outer) = (ops.unlisted("in", "shop"), ops.unlisted("out", "world"));
    let bridge = Bridge::builder("shop", inner, outer.tag("cluster.shop")).start().await.unwrap();

    let is_reported = || {
        let incidents = bridge.inner().mesh().incidents();
        incidents.iter().any(|incident| incident.subject.contains("outer realm"))
    };
    let reported = async {
        while !is_reported() {
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    };
    tokio::time::timeout(WAIT_TIMEOUT, reported).await.unwrap();

    let findings = ops.findings(bridge.inner(), "certificate-expiring").await;
    assert_found(&findings, "✗…`out (outer realm)` of in expires at");
}
