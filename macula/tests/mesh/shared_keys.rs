//! Nodes with the same private key, as with a cloned disk or replicas that share one secret.

use std::assert_matches;
use std::net::SocketAddr;
use std::time::Duration;

use macula::identity::{KeyError, SecretKey};
use macula::{IncidentKind, MemoryNetwork, Mesh, StartError};
use test_support::CapturedLog;
use tokio::time::{sleep, timeout};

use crate::fixture::{PATIENCE, Site};

fn addr(host: u8) -> SocketAddr {
    SocketAddr::from(([10, 0, 0, host], 1))
}

#[tokio::test(start_paused = true)]
async fn nodes_with_the_same_key_log_the_name_and_address_of_each_other() {
    test_support::isolate!();
    let log = CapturedLog::default();
    let to = tracing_subscriber::fmt().with_writer(log.clone()).with_ansi(false).finish();
    let _logged = tracing::subscriber::set_default(to);
    let (site, network, key) = (Site::new(), MemoryNetwork::new(1), SecretKey::generate());
    let hub = site.builder("hub").memory(network.clone(), addr(1)).start().await.unwrap();
    let mut twins: Vec<Mesh> = Vec::new();
    for (name, host) in [("east", 2), ("west", 3)] {
        let builder = site.builder(name).memory(network.clone(), addr(host)).identity(key.clone());
        twins.push(builder.seed(hub.addr().to_string()).start().await.unwrap());
        // Generations are derived from the system clock.
        std::thread::sleep(Duration::from_millis(2));
    }
    let told = async {
        let says = |own: &str, name: &str, addr: SocketAddr| {
            let lines = log.lines("another node has the same identity key");
            lines.iter().any(|line| {
                line.contains(&format!("own={own}"))
                    && line.contains(&format!("name={name}"))
                    && line.contains(&addr.to_string())
            })
        };
        while !says("east", "west", addr(3)) || !says("west", "east", addr(2)) {
            sleep(Duration::from_millis(100)).await;
        }
    };
    timeout(PATIENCE, told).await.unwrap_or_else(|_| panic!("{:#?}", log.lines("")));
    for (twin, other) in twins.iter().zip(["west", "east"]) {
        let incidents = twin.incidents();
        let is_named =
            incidents.iter().any(|it| it.kind == IncidentKind::SameKey && it.detail == other);
        assert!(is_named, "{incidents:?}");
    }
    // The two nodes do not cause continuous traffic in the cluster.
    sleep(PATIENCE).await;
    let before = log.lines("").len();
    sleep(Duration::from_secs(120)).await;
    assert!(log.lines("").len() - before < 20, "{:#?}", log.lines(""));
}

#[tokio::test(start_paused = true)]
async fn node_reports_why_it_cannot_join_when_its_seed_has_the_same_key() {
    let (site, network, key) = (Site::new(), MemoryNetwork::new(1), SecretKey::generate());
    let builder =
        |host| site.builder("twin").memory(network.clone(), addr(host)).identity(key.clone());
    let first = builder(1).start().await.unwrap();
    let second = builder(2).seed(first.addr().to_string()).join_timeout(Duration::ZERO);
    let second = second.start().await.unwrap();
    let mut joining = second.joining();
    let tried = timeout(PATIENCE, joining.wait_for(|joining| !joining.tried.is_empty()));
    let tried = tried.await.unwrap().unwrap().tried.clone();
    assert!(
        tried[0].outcome.contains("10.0.0.1:1 has the same identity key as this node"),
        "{tried:?}"
    );
    assert!(
        first.refusals()[0].reason.contains("10.0.0.2:1 has the same identity key as this node")
    );
}

#[tokio::test(start_paused = true)]
async fn node_and_its_seed_both_report_that_they_have_the_same_key() {
    test_support::isolate!();
    let log = CapturedLog::default();
    let to = tracing_subscriber::fmt().with_writer(log.clone()).with_ansi(false).finish();
    let _logged = tracing::subscriber::set_default(to);
    let (site, network, key) = (Site::new(), MemoryNetwork::new(1), SecretKey::generate());
    let builder =
        |name, host| site.builder(name).memory(network.clone(), addr(host)).identity(key.clone());
    let east = builder("east", 1).start().await.unwrap();
    let west = builder("west", 2).seed(east.addr().to_string()).join_timeout(Duration::ZERO);
    let west = west.start().await.unwrap();
    let has_reported = |twin: &Mesh| {
        let lines = log.lines("another node has the same identity key");
        lines.iter().any(|line| line.contains(&format!("own={}", twin.name())))
            && twin.incidents().iter().any(|it| it.kind == IncidentKind::SameKey)
    };
    let reported = async {
        while !has_reported(&east) || !has_reported(&west) {
            sleep(Duration::from_millis(100)).await;
        }
    };
    timeout(PATIENCE, reported).await.unwrap_or_else(|_| panic!("{:#?}", log.lines("")));
}

#[tokio::test]
async fn start_fails_when_a_running_node_has_the_identity_file() {
    let site = Site::new();
    let builder = |name| site.builder(name).identity_file(site.dir().join("node.key"));
    let first = builder("first").start().await.unwrap();
    let error = builder("second").start().await.unwrap_err();
    assert_matches!(error, StartError::Key(KeyError::InUse { .. }), "{error}");
    // Startup waits for a stopping node to release the key file.
    let (again, ()) = tokio::join!(builder("first").start(), first.shutdown(Duration::ZERO));
    assert_eq!(again.unwrap().id(), first.id());
}
