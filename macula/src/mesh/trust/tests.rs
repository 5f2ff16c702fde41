//! What needs a node that has been modified.

mod forged_records;

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use test_support::TestCa;
use tokio::time::sleep;

use crate::builder::MeshBuilder;
use crate::trust::files::folder::CertFolder;
use crate::trust::policy::TrustPolicy;
use crate::{IncidentKind, MemoryNetwork};

#[tokio::test(start_paused = true)]
async fn leaf_cannot_connect_as_a_member() {
    let (network, ca, dir) = (MemoryNetwork::new(1), TestCa::new(), tempfile::tempdir().unwrap());
    let start = async |name: &str, host: u8| {
        let (certs, addr) = (dir.path().join(name), SocketAddr::from(([10, 0, 0, host], 7000)));
        ca.issue(&certs, &format!("shop/member/{name}"));
        let builder = MeshBuilder::new(name).realm("shop").certs(certs).seed("10.0.0.1:7000");
        builder.memory(network.clone(), addr).start().await.unwrap()
    };
    let (member, till) = (start("db", 1).await, start("till", 2).await);
    sleep(Duration::from_secs(2)).await;
    assert_eq!(member.view().nodes().len(), 2);

    ca.issue(&dir.path().join("leaf"), "shop/leaf/till");
    let mut policy = TrustPolicy { version: 2, ..TrustPolicy::new("shop") };
    policy.set_certs(CertFolder::read(&dir.path().join("leaf"), 0).unwrap(), till.id()).unwrap();
    till.0.core.local.trust.policy.store(Arc::new(policy));
    sleep(Duration::from_secs(60)).await;
    assert_eq!((member.view().nodes().len(), member.connections()), (1, 0));
    let incidents = member.incidents();
    let rejected = incidents.iter().find(|it| it.kind == IncidentKind::CertificateRejected);
    assert!(rejected.unwrap().detail.contains("cannot be a member"), "{incidents:?}");
}
