//! Records that only a modified node would publish.

use std::net::SocketAddr;
use std::time::Duration;

use test_support::TestCa;
use tokio::time::sleep;

use crate::MemoryNetwork;
use crate::builder::MeshBuilder;
use crate::identity::{Cookie, SecretKey};
use crate::trust::policy::TrustPolicy;

fn addr(host: u8) -> SocketAddr {
    SocketAddr::from(([10, 0, 0, host], 9443))
}

/// A node that still accepts the cluster secret forwards records that it cannot verify.
#[tokio::test(start_paused = true)]
async fn record_with_a_copied_credential_is_rejected_when_a_third_node_forwards_it() {
    let (network, ca, temp) = (MemoryNetwork::new(1), TestCa::new(), tempfile::tempdir().unwrap());
    let cookie = || Cookie::new(&b"of a test"[..]).unwrap();
    let builder = |host, name: &str| {
        let builder = MeshBuilder::new(name).realm("shop").seed(addr(1).to_string());
        builder.memory(network.clone(), addr(host))
    };
    let certified = |host, name: &str| {
        let dir = temp.path().join(name);
        ca.issue(&dir, &format!("shop/member/{name}"));
        builder(host, name).certs(dir)
    };
    let lenient =
        certified(1, "lenient").cookie(cookie()).allow_cookie(true).start().await.unwrap();
    let strict = certified(2, "strict").start().await.unwrap();

    // The liar has another name, a further tag, or another key than the certificate's holder.
    let forgeries = [
        (3, "a", true, "boss", None),
        (4, "b", true, "b", Some("admin")),
        (5, "c", false, "c", None),
    ];
    for (host, holder, has_same_key, name, tag) in forgeries {
        let key = || SecretKey::from_bytes([host; 32]);
        let honest = certified(host, holder).identity_in_life(key(), 1).start().await.unwrap();
        let credential = honest.record(&honest.id()).unwrap().optional.credential.clone();
        sleep(Duration::from_secs(5)).await;
        assert!(strict.certificate(&honest.id()).is_some(), "the credential itself is valid");
        honest.shutdown(Duration::ZERO).await;

        let key = if has_same_key { key() } else { SecretKey::generate() };
        let liar = builder(host + 10, name).cookie(cookie()).identity_in_life(key, 100);
        let liar = tag.into_iter().fold(liar, MeshBuilder::tag).start().await.unwrap();
        let trust = &liar.0.core.local.trust;
        let policy = TrustPolicy::clone(&trust.policy.load());
        trust.policy.store(TrustPolicy { credential: credential.clone(), ..policy }.into());
        liar.0.publisher.update_record(|_| ());
        sleep(Duration::from_secs(20)).await;

        let forged = lenient.record(&liar.id()).unwrap();
        assert!(forged.incarnation >= 100 && forged.optional.credential == credential);
        assert!(lenient.certificate(&liar.id()).is_none());
        assert!(strict.record(&liar.id()).is_none_or(|record| record.incarnation < 100), "{name}");
        liar.shutdown(Duration::ZERO).await;
    }
}
