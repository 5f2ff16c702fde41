//! Certificate directories, and revocations in `revoked.pem` and `*.revoked`.

use std::fs;

use nebula::prelude::*;
use nebula::trust::Role;
use stored::shop::{CatalogClient, Replica};
use stored::{SECOND, Samples, shop_releases, until};

use crate::fixture::with_shop_releases;

#[test]
fn every_certificate_directory_is_read() {
    for release in with_shop_releases(&["0.1.1", "0.1.2", "0.1.3"]) {
        let files = Samples::copy(&release);
        // Its rules map the certificates of other issuers.
        let has_policy = files.path("policy.toml").exists();
        let realm = files.certificate("ops").id.realm;
        for dir in fs::read_dir(files.path("certs")).unwrap() {
            let name = dir.unwrap().file_name().into_string().unwrap();
            if has_policy {
                files.add_policy(&[&name]);
            }
            assert_eq!(files.certificate(&name).id.realm, realm, "{release}/{name}");
        }
    }
}

#[tokio::test]
async fn certificates_prove_their_identities() {
    let files = Samples::copy("0.1.1");
    for (name, role, path) in [
        ("app", Role::Member, "member/app-/app/eu"),
        ("ops", Role::Admin, "admin/ops"),
        ("ops-renewed", Role::Admin, "admin/ops"),
        ("till", Role::Leaf, "leaf/till-7/till"),
        ("stolen", Role::Member, "member/stolen%40h1"),
    ] {
        let id = files.certificate(name).id;
        assert_eq!(id.role, role);
        assert_eq!(id.to_string(), format!("spiffe://fleet.example/nebula/released-fleet/{path}"));
    }

    let app = files.node("app-1", "app").serve(Replica("app-1".into())).start().await.unwrap();
    let caller = files.node("stolen@h1", "stolen").seed(app.local_addr().to_string());
    let caller = caller.start().await.unwrap();
    let host = CatalogClient::new(&caller).host().on(sel!(&eu)).wait_for_provider().await;
    assert_eq!(host.unwrap(), "app-1");
    caller.shutdown().await.unwrap();
    app.shutdown().await.unwrap();
}

#[tokio::test]
async fn revoked_name_is_rejected() {
    for (from, to) in
        [("node.key.revoked", "app-1.key.revoked"), ("revoked.pem", "certs/app/revoked.pem")]
    {
        let files = Samples::copy("0.1.1");
        files.duplicate(from, to);
        let app = files.node("app-1", "app").start().await.unwrap();
        let [revocation] = &app.mesh().revocations()[..] else { panic!("{from} was not read") };
        assert_eq!((&*revocation.name, &*revocation.signer), ("stolen@h1", "ops"));
        assert_eq!(revocation.issued_until, files.certificate("stolen").issued);

        let stolen = files.node("stolen@h1", "stolen").seed(app.local_addr().to_string());
        let stolen = stolen.join_timeout(SECOND / 10).start().await.unwrap();
        until("the rejection", async || !app.mesh().refusals().is_empty()).await;
        assert!(app.nodes().get(stolen.id()).is_none());
        stolen.shutdown().await.unwrap();
        app.shutdown().await.unwrap();
    }
}

#[tokio::test]
async fn revoked_key_excludes_its_holder() {
    assert_key_is_revoked("0.1.2", "notified.key.revoked", "db-9.key.revoked").await;
    assert_key_is_revoked("0.1.2", "revoked.pem", "certs/db/revoked.pem").await;
    for release in shop_releases() {
        assert_key_is_revoked(&release, "db-1.key.revoked", "db-9.key.revoked").await;
        assert_key_is_revoked(&release, "revoked.pem", "certs/db/revoked.pem").await;
    }
}

/// Gives the node `db-9` the sample `from` under the name `to`.
async fn assert_key_is_revoked(release: &str, from: &str, to: &str) {
    let files = Samples::copy(release);
    files.add_policy(&["db", "stolen"]);
    files.duplicate(from, to);
    let db = files.node("db-9", "db").start().await.unwrap();
    let [revocation] = &db.mesh().revocations()[..] else { panic!("{from} was not read") };
    assert_eq!(revocation.name, files.certificate("stolen").key);
    assert_eq!(revocation.signer, "ops");

    let stolen = files.node("stolen-1", "stolen").seed(db.local_addr().to_string());
    let stolen = stolen.join_timeout(SECOND / 10).start().await.unwrap();
    until("the exclusion", async || stolen.is_excluded()).await;
    assert!(db.nodes().get(stolen.id()).is_none() && !db.is_excluded());
    stolen.shutdown().await.unwrap();
    db.shutdown().await.unwrap();
}
