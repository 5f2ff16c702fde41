//! Five processes under load rotate the cluster secret, migrate to certificates, renew them, change
//! the CA and roll out an access policy. No permitted call fails.

use std::time::{Duration, SystemTime};

use e2e::{Five, LedgerClient, Rollout, Site, until};
use macula::identity::Cookie;
use nebula::CallError;
use nebula::trust::PolicyMode;
use test_support::TestCa;

const OLD: &str = "the old secret of the test";
const NEW: &str = "the new secret of the test";
/// Grants the methods of the load, but not `whoami`.
const GRANTS: &str = r#"
[services."*"]
serve = ["allow &ledger"]

[services.Ledger]
call = ["allow @client: add, add_slowly"]
"#;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn no_call_fails_from_a_rotation_to_an_enforced_policy() {
    let dir = tempfile::tempdir().unwrap();
    let site = Site::new(dir.path(), env!("CARGO_BIN_EXE_e2e")).subcommand("node");
    let mut cluster = Rollout::start(site, OLD).await;

    // The servers reload their files, and the client restarts.
    let fingerprint = |text: &str| Cookie::new(text).ok().map(|it| it.fingerprint());
    for (used, accepted) in [(OLD, Some(NEW)), (NEW, Some(OLD)), (NEW, None)] {
        cluster.write("test.cookie", used);
        cluster.write("test.accepted-cookie", accepted.unwrap_or_default());
        let accept = nebula::NodeBuilder::accept_cookie;
        cluster.restart_client(|it| accepted.into_iter().fold(it.cookie(used), accept)).await;
        let expected = [fingerprint(used), accepted.and_then(fingerprint)];
        let has_both = |it: &nebula::trust::TrustStatus| {
            [&it.cookie, &it.accepted_cookie] == expected.each_ref()
        };
        cluster.wait_for("the phase of the rotation", has_both).await;
    }

    let (old_ca, new_ca) = (TestCa::new(), TestCa::new());
    cluster.migrate(NEW, &old_ca).await;

    let expires = SystemTime::now() + Duration::from_secs(3600);
    cluster.issue(&old_ca.intermediate(expires));
    cluster.wait_for("the renewal", |it| it.certificate.as_ref().unwrap().expires <= expires).await;

    cluster.write("ca.crt", &format!("{}{}", old_ca.root, new_ca.root));
    cluster.wait_for("both CAs", |it| it.authorities.len() == 2).await;
    cluster.issue(&new_ca);
    let is_reissued = |it: &nebula::trust::TrustStatus| {
        it.certificate.as_ref().unwrap().authority == it.authorities[1]
    };
    cluster.wait_for("a certificate of the new CA", is_reissued).await;
    cluster.write("ca.crt", &new_ca.root);
    cluster.wait_for("only the new CA", |it| it.authorities.len() == 1).await;

    for mode in [PolicyMode::Audit, PolicyMode::Deny] {
        cluster.write("policy.toml", &format!("mode = '{mode}'{GRANTS}"));
        cluster
            .wait_for("the policy", |it| it.policy.as_ref().is_some_and(|it| it.mode == mode))
            .await;
        let ledger = LedgerClient::new(cluster.client());
        for name in Five::NAMES {
            let server = cluster.client().nodes().by_name(name).unwrap().id();
            until(&format!("{name} applies the mode {mode}"), async || {
                match ledger.whoami().to(server).await {
                    Ok(_) => mode == PolicyMode::Audit,
                    Err(CallError::Denied(_)) if mode == PolicyMode::Deny => true,
                    Err(error) => panic!("{name}, mode {mode}: {error}"),
                }
            })
            .await;
        }
    }
    println!("{} calls, none failed", cluster.finish().await);
}
