//! An error from a start keeps its typed source.

use std::assert_matches;
use std::io;
use std::net::{TcpListener, UdpSocket};

use nebula::config::ConfigError;
use nebula::nodes::ShareError;
use nebula::nodes::StartError;
use nebula::testing::TestRealm;
use nebula::{Error, Service, ServiceError, Share};
use nebula_federation::{Bridge, BridgeError};
use nebula_jobs::JobsError;
use nebula_jobs::testing::MemoryStore;
use nebula_voter::{Voter, VoterError};

use crate::world::Tiny;

fn io_kind(error: &Error) -> Option<io::ErrorKind> {
    error.find::<io::Error>().map(io::Error::kind)
}

#[tokio::test]
async fn error_of_a_node_has_its_typed_source() {
    let (realm, dir) = (TestRealm::new(), tempfile::tempdir().unwrap());
    let node = || realm.node("db");

    let udp = UdpSocket::bind("127.0.0.1:0").unwrap();
    let error = node().listen(udp.local_addr().unwrap()).start().await.unwrap_err();
    assert_matches!(error.find(), Some(StartError::Bind { .. }), "{error}");
    assert_eq!(io_kind(&error), Some(io::ErrorKind::AddrInUse));

    let tcp = TcpListener::bind("127.0.0.1:0").unwrap();
    let error = node().relay_tcp(tcp.local_addr().unwrap()).start().await.unwrap_err();
    assert_eq!(io_kind(&error), Some(io::ErrorKind::AddrInUse));

    let error = node().cookie("").start().await.unwrap_err();
    assert_matches!(error.find(), Some(StartError::Cookie(_)), "{error}");

    let error = node().identity(dir.path()).start().await.unwrap_err();
    assert_matches!(error.find(), Some(StartError::Key(_)), "{error}");

    let error = node().certs(dir.path()).start().await.unwrap_err();
    assert_matches!(error.find(), Some(StartError::Trust(_)), "{error}");

    let file = dir.path().join("node.toml");
    let error = node().config_file(&file).start().await.unwrap_err();
    assert_eq!(io_kind(&error), Some(io::ErrorKind::NotFound));
    std::fs::write(&file, "grace = 5").unwrap();
    let error = node().config_file(&file).start().await.unwrap_err();
    assert!(error.find::<ConfigError>().is_some(), "{error}");

    let error = node().serve(Service::new(Tiny).mailbox(1)).start().await.unwrap_err();
    assert_matches!(error.find(), Some(ServiceError::NotKeyed(_)), "{error}");
}

#[tokio::test]
async fn errors_of_voters_queues_and_bridges_stay_typed_after_conversion() {
    let realm = TestRealm::new();
    let node = realm.node("db").start().await.unwrap();
    let error = Error::from(Voter::in_memory().among(["a"]).start_on(&node).await.unwrap_err());
    assert_matches!(error.find(), Some(VoterError::NotAmong { .. }), "{error}");

    let error = Error::from(MemoryStore::new().connect(&node).concurrency(0).await.unwrap_err());
    assert_matches!(error.find(), Some(JobsError::Invalid(_)), "{error}");

    let bridge = Bridge::builder("", realm.node("inner"), realm.node("outer"));
    let error = Error::from(bridge.start().await.unwrap_err());
    assert_matches!(error.find(), Some(BridgeError::Cluster(_)), "{error}");
    node.shutdown().await.unwrap();
}

/// A source with the same message would be printed twice in a chain of errors.
#[test]
fn other_errors_can_be_found_without_being_a_source() {
    let error = Error::from(Share::new(nebula::prelude::node("db"), 2.0).unwrap_err());
    assert!(error.find::<ShareError>().is_some());
    assert!(std::error::Error::source(&error).is_none());
}

#[tokio::test]
async fn remedy_for_a_duplicate_service_works() {
    let realm = TestRealm::new();
    let error = realm.node("db").serve(Tiny).serve(Tiny).start().await.unwrap_err().to_string();
    assert!(error.contains("`.serve(Service::new(..).name(\"…\"))`"), "{error}");
    let node = realm.node("db").serve(Tiny).serve(Service::new(Tiny).name("second"));
    node.start().await.unwrap().shutdown().await.unwrap();
}
