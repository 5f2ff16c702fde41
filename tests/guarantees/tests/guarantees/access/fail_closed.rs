//! What a node does about a policy file that is invalid, missing or flawed, or that rejects it.

use macula::IncidentKind;
use nebula::trust::PolicyMode;
use tokio::time::sleep;

use super::RELOAD_TIME;
use super::shop::*;

#[tokio::test(start_paused = true)]
async fn invalid_file_leaves_the_previous_policy_in_force() {
    let mut shop = Shop::new();
    let (db, web) = shop.db_and_web().await;
    let invalid = POLICY.replace("allow @web:", "alow @web:");
    for (content, line) in [("", "line 1: "), (&invalid, "line 6: ")] {
        shop.reload(&[&db], content).await;
        assert_has(incidents(&db, IncidentKind::ReloadFailed), line);
        assert_eq!(db.mesh().trust_status().policy.unwrap().mode, PolicyMode::Deny);
        assert!(SalesClient::new(&web).erase().await.is_err());
    }
    assert_has(shop.unconfined("member/db-1").start().await.unwrap_err(), "line 6: ");
    std::fs::remove_file(shop.file("db-1")).unwrap();
    sleep(RELOAD_TIME).await;
    assert!(SalesClient::new(&web).erase().await.unwrap_err().is_denied_by_policy());
}

#[tokio::test(start_paused = true)]
async fn unavailable_file_does_not_lift_the_policy() {
    for is_required in [false, true] {
        let mut shop = Shop::new();
        let db = shop.node("member/db-1").require_policy(is_required);
        let db = db.serve(Ledger(1)).start().await.unwrap();
        let web = shop.node("member/web").start().await.unwrap();
        let is_denied = async || {
            sleep(RELOAD_TIME).await;
            SalesClient::new(&web).erase().await.is_err_and(|it| it.is_denied_by_policy())
        };
        let [dir, unmounted] = ["db-1", "unmounted"].map(|name| shop.dir.path().join(name));
        std::fs::rename(&dir, &unmounted).unwrap();
        assert!(is_denied().await, "without the directory");
        std::fs::create_dir(&dir).unwrap();
        assert!(is_denied().await, "with an empty directory");
        assert_has(incidents(&db, IncidentKind::ReloadFailed), "policy: ");
        std::fs::rename(&unmounted, &dir).unwrap();
        std::fs::remove_file(shop.file("db-1")).unwrap();
        assert!(is_denied().await, "without the file");
    }
}

#[tokio::test(start_paused = true)]
async fn node_without_the_file_does_not_start_or_warns() {
    let mut shop = Shop::new();
    let _nodes = shop.db_and_web().await;
    let required = shop.unconfined("member/db-2").require_policy(true).start().await;
    assert_has(required.unwrap_err(), "an access policy is required");
    let open = shop.unconfined("member/db-2").start().await.unwrap();
    sleep(2 * RELOAD_TIME).await;
    assert_has(incidents(&open, IncidentKind::PolicyMissing), "other members have a policy");
}

#[tokio::test(start_paused = true)]
async fn rule_that_never_matches_is_reported_or_rejected() {
    let mut shop = Shop::new();
    let (db, _web) = shop.db_and_web().await;
    assert_eq!(incidents(&db, IncidentKind::PolicyFlawed), "");
    shop.reload(&[&db], &POLICY.replace("ticks, total", "ticks, totl")).await;
    assert_has(incidents(&db, IncidentKind::PolicyFlawed), "line 6: `allow @web: ticks, totl`");
    assert_has(incidents(&db, IncidentKind::PolicyFlawed), "did you mean `total`?");

    let second = shop.node("member/db-2");
    let shadowed = POLICY.replace("['allow @web']", "['allow *', 'deny @web']");
    std::fs::write(shop.file("db-2"), shadowed).unwrap();
    assert_has(second.start().await.unwrap_err(), "line 9: `deny @web` never applies");
}

#[tokio::test(start_paused = true)]
async fn node_that_its_policy_and_its_peers_reject_is_excluded() {
    for is_partitioned in [false, true] {
        let mut shop = Shop::new();
        let db = shop.unconfined("member/db-1").start().await.unwrap();
        let _web = shop.unconfined("member/web").start().await.unwrap();
        let flawed = shop.unconfined("member/db-2");
        let id = "spiffe://test.example/nebula/shop/member/db-2";
        shop.ca.issue_with(&shop.dir.path().join("db-2"), &[id], |it| it.key_usages.clear());
        let flawed = flawed.start().await.unwrap();
        sleep(RELOAD_TIME).await;
        if is_partitioned {
            // No connection is left to close, so only a handshake tells the node.
            shop.network.partition(db.local_addr(), flawed.local_addr());
            sleep(60 * SECOND).await;
        }
        shop.reload(&[&db, &flawed], POLICY).await;
        shop.network.heal();
        sleep(60 * SECOND).await;
        assert!(flawed.is_excluded(), "partitioned: {is_partitioned}");

        shop.reload(&[&db, &flawed], "mode = 'audit'").await;
        sleep(60 * SECOND).await;
        assert!(!flawed.is_excluded(), "after the rollback");
        shop.reload(&[&flawed], POLICY).await;
        assert!(!flawed.is_excluded(), "no peer rejects it any more");
    }
}
