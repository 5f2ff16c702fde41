//! The tokens from which leaves start.

use std::assert_matches;

use nebula::nodes::node;
use nebula::prelude::*;
use nebula::trust::{Role, Token, TrustError};
use stored::{Samples, read};

use crate::fixture::{Device, TillClient, with_shop_releases};

#[test]
fn token_keeps_its_identity_seeds_and_checksum() {
    for (release, realm, seeds) in [
        ("0.1.2", "released-stores", &["hubs.example.com:443", "192.0.2.1:9443"][..]),
        ("0.1.3", "released-depots", &["hubs.example.com:443"]),
    ] {
        let text = read(release, "seeded.token");
        let token: Token = text.parse().unwrap();
        let id = &token.certificate().id;
        assert_eq!((&*id.realm, id.role, &*id.name), (realm, Role::Leaf, "till-1"));
        assert_eq!(token.seeds(), seeds);
        assert_eq!(token.expose(), text);
        assert_matches!(text[..text.len() - 8].parse::<Token>(), Err(TrustError::Token(_)));
    }
}

#[test]
fn same_files_give_the_same_token() {
    let assert_same = |files: &Samples, name: &str| {
        let token = Token::read(files.path("certs").join(name), Vec::<String>::new()).unwrap();
        assert_eq!(token.expose(), files.read(&format!("{name}.token")));
    };
    assert_same(&Samples::copy("0.1.2"), "till-1");

    // These tokens have the identity rules of the policy next to their certificates.
    for release in with_shop_releases(&["0.1.3"]) {
        let files = Samples::copy(&release);
        files.add_policy(&["till-1"]);
        assert_same(&files, "till-1");
    }
}

#[tokio::test]
async fn leaf_starts_from_its_token() {
    let files = Samples::copy("0.1.2");
    files.add_policy(&["hub"]);
    let hub = files.node("hub-1", "hub").start().await.unwrap();
    let till = files.leaf("till-2").seed(hub.local_addr().to_string()).serve(Device(2));
    let till = till.start().await.unwrap();

    let tills = TillClient::new(&hub);
    assert_eq!(tills.number().on(node("till-2")).wait_for_provider().await, Ok(2));
    assert_eq!(tills.number().on(sel!(&till)).await, Ok(2));
    till.shutdown().await.unwrap();
    hub.shutdown().await.unwrap();
}

/// The leaf has no policy file, so only its token can map these certificates.
#[tokio::test]
async fn leaf_recognises_callers_by_the_identity_rules_of_its_token() {
    let files = Samples::copy("0.1.3");
    files.add_policy(&["hub", "mapped-uri", "mapped-dns"]);
    let hub = files.node("hub-1", "hub").start().await.unwrap();
    let seed = hub.local_addr().to_string();
    let till = files.leaf("till-2").seed(&seed).serve(Device(2)).start().await.unwrap();

    for (name, certs) in [("web-1", "mapped-uri"), ("db-7", "mapped-dns")] {
        let caller = files.node(name, certs).seed(&seed).start().await.unwrap();
        assert_eq!(TillClient::new(&caller).caller().wait_for_provider().await.unwrap(), name);
        caller.shutdown().await.unwrap();
    }
    till.shutdown().await.unwrap();
    hub.shutdown().await.unwrap();
}
