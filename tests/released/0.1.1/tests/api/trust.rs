//! `nebula::trust` and typed start errors. The binary `fleet` has leaves, renewal and revocation.

use std::time::SystemTime;
use std::{fs, io};

use nebula::testing::TestRealm;
use nebula::trust::{CertificateError, RevokeError, Role, SpiffeId, TrustError};
use nebula::{Node, StartError};
use released_c0a4ff2c::{PATIENCE, REALM, Samples};

#[test]
fn spiffe_id_with_a_prefix_covers_replicas() {
    let id = SpiffeId::new("example.org", "shop", Role::Leaf, "till-", ["eu".to_owned()]).unwrap();
    assert_eq!(id, "spiffe://example.org/nebula/shop/leaf/till-/eu".parse().unwrap());
    assert!(id.is_prefix() && id.covers("till-7") && !id.covers("web-1"));
}

#[tokio::test]
async fn start_errors_keep_their_typed_source() {
    let samples = Samples::copy();
    let error = samples.node("web-1", "app").start().await.unwrap_err();
    let Some(StartError::Trust(TrustError::Certificate { source, .. })) = error.find() else {
        panic!("{error:?}");
    };
    assert!(matches!(source, CertificateError::Name { .. }));

    let socket = std::net::UdpSocket::bind("127.0.0.1:0").unwrap();
    let node = TestRealm::new().node("web").listen(socket.local_addr().unwrap());
    let error = node.start().await.unwrap_err();
    assert_eq!(error.find::<io::Error>().unwrap().kind(), io::ErrorKind::AddrInUse);
    assert!(nebula::Error::new(RevokeError::Full).find::<RevokeError>().is_some());
}

#[tokio::test]
async fn migrating_node_admits_certificates_and_the_secret() {
    let samples = Samples::copy();
    let config = samples.path("node.toml");
    fs::write(&config, format!("certs = {:?}\nallow_cookie = true", samples.certs("app"))).unwrap();
    let builder = |name| {
        let node = Node::builder(name).realm(REALM).cookie("the secret before the migration");
        node.local_discovery(false).seeds_from_env(false)
    };
    let app = builder("app-1").tags(["app", "eu"]).identity(samples.path("app.key"));
    let app = app.config_file(config).start().await.unwrap();
    assert!(!app.mesh().requires_certificates());
    let revoked = app.mesh().revoke("ops", SystemTime::now());
    assert!(matches!(revoked, Err(RevokeError::Signer(CertificateError::Role { .. }))));

    for (peer, role) in [(builder("web"), None), (samples.node("ops", "ops"), Some(Role::Admin))] {
        let peer = peer.seed(app.local_addr().to_string()).start().await.unwrap();
        peer.wait_for_nodes(2, PATIENCE).await.unwrap();
        assert_eq!(peer.mesh().trust_status().certificate.map(|it| it.id.role), role);
        peer.shutdown().await.unwrap();
    }
    app.shutdown().await.unwrap();
}
