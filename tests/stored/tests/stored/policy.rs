//! `policy.toml`, the access policy.

use std::assert_matches;

use nebula::extend::NodeExt as _;
use nebula::prelude::*;
use nebula::trust::{PolicyMode, PolicyStatus, Role};
use stored::{PATIENCE, Samples, read, sample};
use tokio::time::timeout;

use crate::fixture::{Price, Shelf, StockClient, with_shop_releases};

/// Operators compare the fingerprints of nodes with the one that `nebula policy check` has printed.
#[test]
fn policy_keeps_its_fingerprint() {
    for release in with_shop_releases(&["0.1.2", "0.1.3"]) {
        let (status, _) =
            PolicyStatus::read_with_flaws(sample(&release, "policy.toml"), &[]).unwrap();
        let checked: serde_json::Value =
            serde_json::from_str(&read(&release, "policy.json")).unwrap();
        assert_eq!(status.mode, PolicyMode::Deny);
        assert_eq!(checked["fingerprint"], status.fingerprint, "{release}");
    }
}

#[tokio::test]
async fn policy_grants_and_denies_to_own_and_mapped_identities() {
    let files = Samples::copy("0.1.2");
    files.add_policy(&["mapped-dns", "mapped-uri", "ops", "guest"]);
    let mapped = files.certificate("mapped-uri");
    assert_eq!((&*mapped.id.name, mapped.id.role), ("web-", Role::Member));
    assert_eq!(mapped.foreign_names, ["spiffe://mesh.example/ns/shop/sa/web"]);

    let price = |cents| Price { product: "tea".into(), cents };
    let db = files.node("db-7", "mapped-dns").serve(Shelf).start().await.unwrap();
    db.publish(price(250)).await.unwrap();
    let join = async |name, certs| {
        let node = files.node(name, certs).seed(db.local_addr().to_string());
        let node = node.start().await.unwrap();
        node.wait_for_services(["Stock"], PATIENCE).await.unwrap();
        node
    };
    let web = join("web-1", "mapped-uri").await;
    let ops = join("ops", "ops").await;
    let guest = join("guest-1", "guest").await;

    assert_eq!(StockClient::new(&web).count().await, Ok(7));
    assert_eq!(StockClient::new(&ops).purge().await, Ok(()));
    for caller in [&web, &guest] {
        let error = StockClient::new(caller).purge().await.unwrap_err();
        assert_matches!(error, CallError::Denied(_));
        assert_eq!(error.executed(), Executed::No);
    }
    assert!(web.serve(Shelf).await.is_err());

    let mut prices = web.subscribe::<Price>().await.unwrap();
    assert_eq!(timeout(PATIENCE, prices.next()).await.unwrap().unwrap().unwrap().cents, 250);
    assert!(ops.subscribe::<Price>().await.is_err());
    assert!(ops.publish(price(1)).await.is_err());

    assert!(ops.diagnostics().samples(db.id(), None, None).await.is_ok());
    assert_matches!(
        web.diagnostics().samples(db.id(), None, None).await,
        Err(CallError::Denied(_))
    );
    for node in [guest, ops, web, db] {
        node.shutdown().await.unwrap();
    }
}
